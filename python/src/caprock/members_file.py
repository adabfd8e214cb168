"""The members that earlier processes have learned. The CLI uses the same file."""

import contextlib
import json
import logging
import os
import uuid
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from .masters import Known, Masters, host

log = logging.getLogger("caprock")

ENTRIES_MAX = 64


class MembersFile:
    """The entry for one list of addresses. It is only a cache, so no failure is an error."""

    def __init__(self, path: Path, addresses: Iterable[str]) -> None:
        self._path = path
        # As in the CLI, a given address keeps an explicit https://.
        self._given = [url.removeprefix("http://") for url in Masters(addresses).given]
        self._key = ",".join(sorted(self._given))

    def load(self) -> Known:
        try:
            entry = self._entries()[self._key]
            members = tuple(host(str(it)) for it in entry["members"])
            return Known(entry["cluster_id"] or "", members, host(str(entry.get("last"))))
        except LookupError, TypeError:
            return Known()

    def save(self, known: Known) -> None:
        entry = {
            "cluster_id": known.cluster_id,
            "members": known.members,
            "last": next((it for it in self._given if host(it) == known.last), known.last),
        }
        temporary = self._path.with_suffix(f".{uuid.uuid4().hex}")
        others = [it for it in self._entries().items() if it[0] != self._key]
        entries = dict([*others, (self._key, entry)][-ENTRIES_MAX:])
        try:
            # With `sudo -E`, root would leave a file that the directory's owner cannot read.
            owner = next(it for it in self._path.parents if it.exists()).stat().st_uid
            if os.name == "posix" and owner != os.geteuid():
                return
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            temporary.touch(mode=0o600)
            temporary.write_text(json.dumps(entries))
            os.replace(temporary, self._path)
        except OSError as error:
            log.debug("cannot store the members in %s: %s", self._path, error)
            with contextlib.suppress(OSError):
                temporary.unlink()

    def _entries(self) -> dict[str, Any]:
        try:
            entries = json.loads(self._path.read_bytes())
        except (OSError, ValueError) as error:
            log.debug("cannot read the members in %s: %s", self._path, error)
            return {}
        return entries if isinstance(entries, dict) else {}

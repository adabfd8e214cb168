"""The login that `caprock login` has stored. Only the CLI refreshes it, so that both take turns."""

import base64
import json
import os
import shutil
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

from .errors import CaprockError

REFRESH_SECONDS = 90


class CliLogin:
    """The tokens of a login through the cluster's provider."""

    def __init__(self, directory: Path, context: str | None) -> None:
        self._directory, self._context = directory, context
        self._lock = threading.Lock()
        self._stored = self._read()
        self._principal = self._stored["principal"].lower()
        self._retry_at = 0.0

    @staticmethod
    def exists_in(directory: Path) -> bool:
        return os.path.isfile(directory / "login.json")

    @property
    def masters(self) -> list[str]:
        """The masters for which the user logged in. No others may see the token."""
        return list(self._stored["masters"]) or ["127.0.0.1:5050"]

    @property
    def authorities(self) -> bytes:
        """The CAs that were trusted at the login, in DER."""
        return b"".join(map(base64.b64decode, self._stored["authorities"]))

    def token(self) -> str:
        with self._lock:
            # Another process may have refreshed the login.
            if self._is_due():
                self._stored = self._read()
            cause = self._refresh() if self._is_due() else None
            if self._stored["principal"].lower() != self._principal:
                raise CaprockError(f"the login in {self._directory} was replaced by another")
            if time.time() >= self._stored["expires_at"]:
                detail = f" ({cause})" if cause else ""
                raise CaprockError(f"your login has expired: run `caprock login`{detail}")
            return str(self._stored["token"])

    def _is_due(self) -> bool:
        due_at = max(self._stored["refresh_at"], self._retry_at)
        return bool(time.time() >= min(due_at, self._stored["expires_at"] - 1))

    def _read(self) -> dict[str, Any]:
        path = self._directory / "login.json"
        try:
            stored = json.loads(path.read_bytes())
            fields = ("principal", "token", "refresh_at", "expires_at", "masters", "authorities")
            return {name: stored[name] for name in fields} | {"program": stored.get("program")}
        except (OSError, LookupError, TypeError, ValueError) as error:
            raise CaprockError(f"cannot read {path}: run `caprock login` ({error!r})") from error

    def _refresh(self) -> str | None:
        """Lets the CLI replace the token, and returns its complaint."""
        self._retry_at = time.time() + 1
        arguments = ["token", "print", "--identity", str(self._directory)]
        arguments += (
            ["--masters", ",".join(self._stored["masters"])] if self._stored["masters"] else []
        )
        arguments += ["--context", self._context] if self._context else []
        try:
            complaint = run(self._stored["program"], arguments, REFRESH_SECONDS)
        except (OSError, subprocess.TimeoutExpired) as error:
            return str(error)
        self._stored = self._read()
        return complaint


def run(program: str | None, arguments: list[str], seconds: float) -> str:
    """Runs the CLI that has stored a login, or else the one in PATH, and returns its stderr."""
    found = shutil.which(program or "caprock") or shutil.which("caprock")
    if found is None:
        raise FileNotFoundError("the command `caprock`, which refreshes it, is not in PATH")
    done = subprocess.run(
        [found, *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        env={k: v for k, v in os.environ.items() if not k.startswith("CAPROCK_")},
        timeout=seconds,
    )
    return done.stderr.decode(errors="replace").strip()

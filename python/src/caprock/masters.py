"""The addresses of the masters or gateways: those that were given, and those that were learned."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Protocol, Union
from urllib.parse import urlsplit

from .errors import BadAddress, BadAnswer
from .steps import Answer

Addresses = Union[str, Iterable[str]]

# Asks a master for the response header Caprock-Members.
DISCOVER = {"Caprock-Discover": "1"}


@dataclass(frozen=True)
class Known:
    """What a client has learned about its cluster. Addresses have no scheme."""

    cluster_id: str = ""
    members: tuple[str, ...] = ()
    # The master that answered last.
    last: str = ""


class Store(Protocol):
    def load(self) -> Known: ...

    def save(self, known: Known) -> None: ...


class Masters:
    """Threads may use it concurrently."""

    def __init__(
        self, addresses: Addresses, scheme: str = "http", store: Store | None = None
    ) -> None:
        """`scheme` applies to addresses that have none."""
        parts = addresses.split(",") if isinstance(addresses, str) else addresses
        self.given = [_base_url(part.strip(), scheme) for part in parts if part.strip()]
        if not self.given:
            raise BadAddress("no master given; write for example 10.0.0.1:5050,10.0.0.2:5050")
        self._store = store
        self._lock = threading.Lock()
        known = Known() if store is None else store.load()
        # A given address may belong to another cluster by now, and must get the chance to say so.
        is_given = known.last in map(host, self.given)
        self._known = known if is_given else replace(known, last=host(self.given[0]))
        # All addresses, beginning with the one that answered last.
        self.urls = self._ordered()

    def is_own(self, url: str, answer: Answer) -> bool:
        """Whether an answer is from this cluster. Another one may reuse a learned address."""
        # Older masters name their cluster only in the epoch.
        of_epoch = answer.headers.get("caprock-epoch", "").partition("/")[0]
        cluster_id = _discovery(answer).get("cluster") or of_epoch or None
        return url in self.given or cluster_id == self._known.cluster_id

    def prefer(self, url: str) -> None:
        with self._lock:
            if url in self.urls:
                self._update(replace(self._known, last=host(url)))

    def learn(self, url: str, answer: Answer) -> None:
        """Adopts the members that an answer names, unless it came through a proxy or a tunnel."""
        if answer.status >= 400:
            return
        fields = _discovery(answer)
        members = tuple(it.strip() for it in fields.get("members", "").split(",") if it)
        ends = fields.get("client"), fields.get("server")
        with self._lock:
            if fields.get("cluster") and (host(url) in members or answer.ends == ends):
                if members and self.is_own(url, answer):
                    self._update(Known(fields["cluster"], members, self._known.last))
            elif url in self.given:
                self._update(Known(last=self._known.last))

    def _update(self, known: Known) -> None:
        if known == self._known:
            return
        had_choice = len(self.urls) > 1
        self._known = known
        self.urls = self._ordered()
        if self._store is not None and (had_choice or len(self.urls) > 1):
            self._store.save(known)

    def _ordered(self) -> list[str]:
        urls = list(dict.fromkeys(self.given))
        scheme = "https" if any(url.startswith("https:") for url in urls) else "http"
        for member in self._known.members:
            if member not in map(host, urls):
                with contextlib.suppress(BadAddress):  # the other members are still useful
                    urls.append(_base_url(host(member), scheme))
        return sorted(urls, key=lambda url: host(url) != self._known.last)


def host(url: str) -> str:
    """Returns HOST:PORT."""
    return url.rpartition("://")[2]


def _discovery(answer: Answer) -> dict[str, str]:
    fields = (
        it.strip().partition("=") for it in answer.headers.get("caprock-members", "").split(";")
    )
    return {name: value for name, _, value in fields}


def _base_url(address: str, scheme: str) -> str:
    url = address if "://" in address else f"{scheme}://{address}"
    try:
        parts = urlsplit(url)
        sound = parts.scheme in ("http", "https") and parts.hostname and parts.port
    except ValueError:  # the port is not a number, or is too large
        sound = False
    if not sound or parts.path.strip("/") or parts.query or parts.fragment or parts.username:
        raise BadAddress(f"{address!r} is not the address of a master, such as 10.0.0.1:5050")
    return f"{parts.scheme}://{parts.netloc}"


def redirect_target(url: str, location: str) -> str:
    """Returns the target of a redirect from `url`. Mesos omits the scheme: `//host:port/path`."""
    target = urlsplit(location)
    if not target.netloc:
        raise BadAnswer(f"{url} redirects to {location!r}, which names no host")
    return f"{target.scheme or urlsplit(url).scheme}://{target.netloc}"

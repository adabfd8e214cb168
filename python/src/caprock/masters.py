"""The addresses of the masters or gateways: those that were given, and those that were learned.

A name with several IP addresses counts as several masters. The URL of each is http://IP@NAME:PORT.
"""

import contextlib
import functools
import threading
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Protocol
from urllib.parse import urlsplit

from .errors import BadAddress, BadAnswer
from .resolver import Resolver, is_ip
from .steps import Answer, Pending

type Addresses = str | Iterable[str]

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
        self,
        addresses: Addresses,
        scheme: str = "http",
        store: Store | None = None,
        names: Resolver | None = None,
    ) -> None:
        """`scheme` applies to addresses that have none. Without `names`, each is one master."""
        parts = addresses.split(",") if isinstance(addresses, str) else addresses
        self.given = [_base_url(part.strip(), scheme) for part in parts if part.strip()]
        if not self.given:
            raise BadAddress("no master given; write for example 10.0.0.1:5050,10.0.0.2:5050")
        self._store = store
        self._names = names
        # Which of the masters behind a name answered last.
        self._server = ""
        self._member_ids: dict[str, str] = {}
        self._lock = threading.Lock()
        known = Known() if store is None else store.load()
        # A given address may belong to another cluster by now, and must get the chance to say so.
        is_given = known.last in map(host, self.given)
        self._known = known if is_given else replace(known, last=host(self.given[0]))
        # All addresses, beginning with the one that answered last.
        self.urls = self._ordered()

    def servers(self) -> list[str]:
        """Returns a URL for each master, beginning with the one that answered last."""
        servers = []
        for url in self.urls:
            # The name server may be gone by the time that another master is needed.
            self.first_lookup(url)
            servers += self.behind(url)
        return sorted(servers, key=lambda url: url != self._server)

    def behind(self, url: str) -> list[str]:
        """Returns a URL for each master that is known to share this one."""
        # A learned address is that of one member, however many networks it is on.
        if self._names is None or url not in self.given or (name := _name(url)) is None:
            return [url]
        found = self._names.addresses(name)
        ipv6 = sum(":" in it for it in found)
        # One IPv4 and one IPv6 address are the usual two of a single machine.
        if ipv6 <= 1 and len(found) - ipv6 <= 1:
            return [url]
        return [url.replace("://", f"://{ip}@", 1) for ip in found]

    def first_lookup(self, url: str) -> Pending | None:
        """Keeps a name resolved. Returns its lookup while it has no addresses yet."""
        if self._names is None or (name := _name(url)) is None:
            return None
        wait = self._names.refresh(name)
        return wait.pending[0] if wait and not self._names.addresses(name) else None

    def is_resolved(self, url: str) -> bool:
        name = _name(url)
        return self._names is None or name is None or bool(self._names.addresses(name))

    def is_given(self, url: str) -> bool:
        return split_ip(url)[0] in self.given

    def is_own(self, url: str, answer: Answer) -> bool:
        """Whether an answer is from this cluster. Another one may reuse a learned address."""
        cluster_id = _discovery(answer).get("cluster")
        return self.is_given(url) or cluster_id == self._known.cluster_id

    def member_at(self, url: str) -> str:
        """Returns the ID of the member that answered there last, or "" if it has named none."""
        return self._member_ids.get(url, "")

    def prefer(self, url: str) -> None:
        server, (url, _) = url, split_ip(url)
        with self._lock:
            if url in self.urls:
                self._server = server
                self._update(replace(self._known, last=host(url)))

    def learn(self, url: str, answer: Answer) -> None:
        """Adopts the members that an answer names, unless it came through a proxy or a tunnel."""
        if answer.status >= 400:
            return
        fields = _discovery(answer)
        self._member_ids[url] = fields.get("member", "")
        url, _ = split_ip(url)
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


def split_ip(url: str) -> tuple[str, str | None]:
    """Returns the URL without the IP address that selects one master, and that address."""
    scheme, _, rest = url.partition("://")
    ip, at, rest = rest.partition("@")
    return (f"{scheme}://{rest}", ip) if at and is_ip(ip) else (url, None)


@functools.lru_cache
def _name(url: str) -> str | None:
    """Returns the host of a URL if it needs a lookup."""
    name = urlsplit(url).hostname or ""
    return None if is_ip(name) else name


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

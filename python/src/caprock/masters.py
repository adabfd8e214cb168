"""The addresses of the masters, or of gateways."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Union
from urllib.parse import urlsplit

from .errors import BadAddress, BadAnswer

Addresses = Union[str, Iterable[str]]


class Masters:
    """Tries one address after another, beginning with the one that worked last."""

    def __init__(self, addresses: Addresses, scheme: str = "http") -> None:
        """`scheme` applies to addresses that have none."""
        parts = addresses.split(",") if isinstance(addresses, str) else addresses
        self.urls = [_base_url(part.strip(), scheme) for part in parts if part.strip()]
        if not self.urls:
            raise BadAddress("no master given; write for example 10.0.0.1:5050,10.0.0.2:5050")
        self._at = 0

    @property
    def current(self) -> str:
        return self.urls[self._at]

    def next(self) -> None:
        self._at = (self._at + 1) % len(self.urls)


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
    host = urlsplit(location).netloc
    if not host:
        raise BadAnswer(f"{url} redirects to {location!r}, which names no host")
    return f"{urlsplit(location).scheme or urlsplit(url).scheme}://{host}"

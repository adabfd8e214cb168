"""The httpx transports, which connect to the addresses that the resolver knows.

httpx would look a name up for each connection. So a request gets an IP address in its URL, and
keeps the name in its Host header and for TLS.
"""

import asyncio
import contextlib
import ipaddress
import socket
import ssl
import threading
from collections.abc import Callable, Generator, Iterator

import httpx

from . import race, resolver
from .steps import Pending, Wait

# The extension of a request that selects one of the servers behind its name.
SELECTED_IP = "caprock_ip"
EXECUTOR_PATH = "/api/v1/executor"

_NOT_CONNECTED = (httpx.ConnectError, httpx.ConnectTimeout)


class _Pools[Pool: (httpx.HTTPTransport, httpx.AsyncHTTPTransport)]:
    """A pool for each name, so that a connection serves only the name that TLS has verified."""

    def __init__(self, create: Callable[[], Pool]) -> None:
        self._create: Callable[[], Pool] = create
        self._lock = threading.Lock()
        self._pools: dict[str, Pool] = {}

    def of(self, request: httpx.Request) -> Pool:
        with self._lock:
            if request.url.host not in self._pools:
                self._pools[request.url.host] = self._create()
            return self._pools[request.url.host]

    def all(self) -> list[Pool]:
        with self._lock:
            return list(self._pools.values())


class Transport(httpx.BaseTransport):
    def __init__(self, context: ssl.SSLContext, limits: httpx.Limits) -> None:
        self._pools = _Pools(lambda: httpx.HTTPTransport(verify=context, limits=limits))

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        pool, attempts = self._pools.of(request), _Attempts(request)
        for step in attempts:
            if isinstance(step, Wait):
                wait(step)
                continue
            with attempts.connecting(step):
                return pool.handle_request(step)
        raise attempts.failure()

    def close(self) -> None:
        for pool in self._pools.all():
            pool.close()


class AsyncTransport(httpx.AsyncBaseTransport):
    def __init__(self, context: ssl.SSLContext, limits: httpx.Limits) -> None:
        self._pools = _Pools(lambda: httpx.AsyncHTTPTransport(verify=context, limits=limits))

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        pool, attempts = self._pools.of(request), _Attempts(request)
        for step in attempts:
            if isinstance(step, Wait):
                await wait_async(step)
                continue
            with attempts.connecting(step):
                return await pool.handle_async_request(step)
        raise attempts.failure()

    async def aclose(self) -> None:
        for pool in self._pools.all():
            await pool.aclose()


class _Attempts:
    """What to wait for and what to send, until one address of a request's name accepts."""

    def __init__(self, request: httpx.Request) -> None:
        self._request = request
        self._name = request.url.raw_host.decode("ascii")
        self._error: httpx.TransportError | None = None

    def __iter__(self) -> Iterator[Wait | httpx.Request]:
        if resolver.is_ip(self._name):
            yield _protected(self._request)
            return
        selected = self._request.extensions.get(SELECTED_IP)
        if selected:
            yield self._to(selected)
            resolver.SHARED.refresh(self._name, has_failed=True)
            return
        tried: list[str] = []
        # The second round finds a server that has moved.
        for has_failed in False, True:
            if lookup := resolver.SHARED.refresh(self._name, has_failed):
                yield lookup
            while left := [it for it in resolver.SHARED.addresses(self._name) if it not in tried]:
                address = yield from self._choose(left)
                if address is None:
                    tried += left
                else:
                    tried.append(address)
                    yield self._to(address)
            if not tried:
                return

    def _choose(self, addresses: list[str]) -> Generator[Wait, None, str | None]:
        """Returns the address to try next, or None if none of them accepts a connection."""
        if len(addresses) == 1 or resolver.SHARED.has_worked(self._name, addresses[0]):
            return addresses[0]
        url, winner = self._request.url, Pending()
        port = url.port or (443 if url.scheme == "https" else 80)
        seconds = self._request.extensions["timeout"]["connect"]

        def run() -> None:
            try:
                winner.finish(race.first_to_accept(addresses, port, seconds))
            except OSError as error:
                winner.finish(error)

        resolver.in_background(run)
        while not winner.is_done:
            yield Wait([winner], seconds)
        try:
            return str(winner.outcome)
        except OSError as error:
            self._error = httpx.ConnectError(str(error))
            return None

    @contextlib.contextmanager
    def connecting(self, request: httpx.Request) -> Iterator[None]:
        """Suppresses an error after which another address may be tried."""
        try:
            yield
        except _NOT_CONNECTED as error:
            if _is_of_tls(error):
                raise
            self._error = error
        else:
            if not (resolver.is_ip(self._name) or self._request.extensions.get(SELECTED_IP)):
                resolver.SHARED.prefer(self._name, request.url.host)

    def failure(self) -> httpx.TransportError:
        return self._error or httpx.ConnectError(resolver.SHARED.error(self._name))

    def _to(self, address: str) -> httpx.Request:
        original = self._request
        request = httpx.Request(
            original.method,
            original.url.copy_with(host=address),
            headers=original.headers,
            stream=original.stream,
            extensions={**original.extensions, "sni_hostname": self._name},
        )
        return _protected(request)


def _protected(request: httpx.Request) -> httpx.Request:
    """Switches to TLS if a password or a token would go to another machine in plaintext."""
    url = request.url
    is_exposed = url.scheme == "http" and "Authorization" in request.headers
    # An executor's agent is on the same machine, although in a container it has another address.
    if is_exposed and url.path != EXECUTOR_PATH and not _is_this_machine(url.host):
        request.url = url.copy_with(scheme="https", port=url.port or 80)
    return request


def _is_this_machine(ip: str) -> bool:
    address = ipaddress.ip_address(ip)
    if address.is_loopback:
        return True
    # Connecting a datagram socket sends nothing, but selects the address of this side.
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((ip, 1))
            return ipaddress.ip_address(probe.getsockname()[0]) == address
    except OSError:  # there is no route, which the request will report
        return False


def _is_of_tls(error: BaseException | None) -> bool:
    while error is not None and not isinstance(error, ssl.SSLError):
        error = error.__cause__ or error.__context__
    return error is not None


def wait(step: Wait) -> None:
    done = threading.Event()
    with step.notifying(done.set):
        done.wait(step.seconds)


async def wait_async(step: Wait) -> None:
    loop, done, thread = asyncio.get_running_loop(), asyncio.Event(), threading.get_ident()

    def wake() -> None:
        if threading.get_ident() == thread:
            done.set()
            return
        # A lookup finishes in another thread, possibly after the loop has been closed.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(done.set)

    timer = loop.call_later(step.seconds, done.set)
    try:
        with step.notifying(wake):
            await done.wait()
    finally:
        timer.cancel()

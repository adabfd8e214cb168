"""The httpx configuration that both shells share."""

import asyncio
import functools
import os
import ssl
from collections.abc import AsyncIterator, Callable

import httpx

from . import bearer, connections
from .errors import CaprockError
from .masters import Addresses, Masters, split_ip
from .routing import RACE_SECONDS
from .steps import HELD_MAX, LANES, Answer, FileBody, Lost, Request

CONNECT_SECONDS = 2
# Masters hold a call for at most 5 seconds while there is no leader.
ANSWER_SECONDS = 15
# Masters send a heartbeat every 15 seconds. After three missed heartbeats the connection counts as
# dead, even if probes have found no better master.
SILENCE_SECONDS = 50
# A master is silent while it replicates a large upload, or tries the dead agents of a download.
TRANSFER_SECONDS = 300
NO_CONNECTION = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
# Attempts that wait for a silent master must not keep others from getting a connection.
LIMITS = httpx.Limits(max_connections=256, max_keepalive_connections=sum(LANES.values()) + HELD_MAX)


type File = str | os.PathLike[str]
Token = Callable[[], "str | None"]


class Tls:
    """The CA that a client trusts, and its own certificate or token."""

    def __init__(
        self,
        ca_file: File | None = None,
        cert_file: File | None = None,
        key_file: File | None = None,
        *,
        ca_data: bytes = b"",
        token: Token = bearer.token,
        context: ssl.SSLContext | None = None,
    ) -> None:
        """`ca_data` has CAs in DER. `ca_file` takes precedence over it, and `context` over both."""
        self.token = token
        if key_file is not None and cert_file is None:
            raise CaprockError("key_file needs the certificate that it belongs to in cert_file")
        ca_file = bearer.ca_file() if ca_file is None else ca_file
        self._has_files = ca_file is not None or cert_file is not None or bool(ca_data or context)
        # With None, httpx trusts the public CAs of certifi.
        self.context = context
        if context is not None:
            return
        if not (self._has_files or os.getenv("SSL_CERT_FILE") or os.getenv("SSL_CERT_DIR")):
            return
        cadata = ca_data if ca_data and ca_file is None else None
        try:
            self.context = ssl.create_default_context(cafile=ca_file, cadata=cadata)
        except OSError as error:
            raise CaprockError(f"cannot load the CA file {ca_file}: {error}") from error
        try:
            if cert_file is not None:
                self.context.load_cert_chain(cert_file, key_file)
        except OSError as error:
            files = f"{cert_file} with the key in {key_file or cert_file}"
            raise CaprockError(f"cannot load the certificate {files}: {error}") from error

    def urls(self, masters: Addresses) -> list[str]:
        """With a CA or a certificate, addresses without a scheme use TLS."""
        return Masters(masters, "https" if self._has_files else "http").urls


def client(read_seconds: float | None, tls: Tls | None) -> httpx.Client:
    """Returns a client that connects directly, ignoring proxy variables."""
    pools = connections.Transport(_context(tls), LIMITS)
    return httpx.Client(transport=pools, timeout=_timeout(read_seconds), trust_env=False)


def async_client(read_seconds: float | None, tls: Tls | None) -> httpx.AsyncClient:
    pools = connections.AsyncTransport(_context(tls), LIMITS)
    return httpx.AsyncClient(transport=pools, timeout=_timeout(read_seconds), trust_env=False)


def _context(tls: Tls | None) -> ssl.SSLContext:
    return (tls or Tls()).context or httpx.create_ssl_context(trust_env=False)


def _timeout(read_seconds: float | None) -> httpx.Timeout:
    return httpx.Timeout(read_seconds, connect=CONNECT_SECONDS)


def request(
    client: httpx.Client | httpx.AsyncClient, wanted: Request, tls: Tls | None = None
) -> httpx.Request:
    url, ip = split_ip(wanted.url)
    build = functools.partial(
        client.build_request, wanted.method, url, extensions={connections.SELECTED_IP: ip}
    )
    # Compression could delay events until more of them have arrived.
    headers = {"Accept-Encoding": "identity", **wanted.headers}
    if wanted.is_probe:
        seconds = SILENCE_SECONDS if wanted.is_held else RACE_SECONDS
        return build(headers=headers, timeout=_timeout(seconds))
    # Only masters accept the token, so an executor does not send it to its agent.
    is_for_master = not url.endswith(connections.EXECUTOR_PATH)
    current_token = bearer.token if tls is None else tls.token
    if "Authorization" not in headers and is_for_master and (token := current_token()):
        headers["Authorization"] = f"Bearer {token}"
    patient = httpx.Timeout(SILENCE_SECONDS, connect=CONNECT_SECONDS, read=TRANSFER_SECONDS)
    if wanted.upload is not None:
        headers |= {"Content-Type": "application/x-tar", "Content-Length": str(wanted.upload.size)}
        is_blocking = isinstance(client, httpx.Client)
        content = wanted.upload if is_blocking else _AsyncBody(wanted.upload)
        return build(headers=headers, content=content, timeout=patient)
    if wanted.download_to is not None:
        return build(headers=headers, timeout=patient)
    return build(headers=headers, content=wanted.body)


class _AsyncBody:
    def __init__(self, body: FileBody) -> None:
        self._body = body

    async def __aiter__(self) -> AsyncIterator[bytes]:
        pieces = iter(self._body)
        while piece := await asyncio.to_thread(next, pieces, b""):
            yield piece


def head(response: httpx.Response) -> Answer:
    """Returns an answer without its body. Call it while the connection is still open."""
    headers = {name.lower(): value for name, value in response.headers.items()}
    return Answer(response.status_code, headers, ends=_ends(response))


def _ends(response: httpx.Response) -> tuple[str, str] | None:
    def end(name: str) -> str:
        ip, port, *_ = response.extensions["network_stream"].get_extra_info(name)
        return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"

    try:
        return end("client_addr"), end("server_addr")
    except OSError, TypeError:  # the peer has already reset the connection
        return None


def lost(error: httpx.TransportError) -> Lost:
    reason = str(error) or type(error).__name__
    return Lost(reason, sent=not isinstance(error, NO_CONNECTION))

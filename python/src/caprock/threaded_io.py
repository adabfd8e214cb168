"""The HTTP steps of the blocking clients. Each runs in a thread, so that several can race."""

import contextlib
import socket
import tempfile
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import httpx

from . import connections, transport
from .steps import Answer, Lost, Open, Pending, Read, Send, Step, Wait


class ThreadedIo:
    def __init__(self, read_seconds: float | None, tls: transport.Tls | None) -> None:
        self._tls = tls
        self._client = transport.client(read_seconds, tls)
        # Guards the fields below, so that hanging up cannot miss a new stream.
        self._lock = threading.Lock()
        self._streams: set[_Stream] = set()
        self._has_hung_up = False

    def carry_out(self, step: Step) -> Pending | None:
        if isinstance(step, Wait):
            connections.wait(step)
            return None
        if isinstance(step, Read):
            return _start(step.stream.read)
        assert isinstance(step, (Send, Open)), step
        request = transport.request(self._client, step.request, self._tls)
        if directory := step.request.download_to:
            return _start(lambda: self._download(request, directory))
        if isinstance(step, Send):
            # An abandoned request cannot be interrupted, and ends with its timeout.
            return _start(lambda: self._send(request, None))
        stream = _Stream()
        pending = _start(lambda: self._send(request, stream))
        pending.close = lambda: self._close_stream(stream)
        return pending

    def hang_up(self) -> None:
        """Closes all streams, including those that are still being opened."""
        with self._lock:
            self._has_hung_up = True
            while self._streams:
                self._streams.pop().close()

    def close(self) -> None:
        self._client.close()

    def _send(self, request: httpx.Request, stream: _Stream | None) -> Answer | Lost:
        response = self._client.send(request, stream=True)
        head = transport.head(response)
        if stream is None or head.status != 200:
            with contextlib.closing(response):
                return replace(head, body=response.read())
        with self._lock:
            if self._has_hung_up or stream.is_closed:
                response.close()
                return Lost("closed by this client", sent=True)
            stream.attach(response)
            self._streams.add(stream)
        return replace(head, stream=stream)

    def _download(self, request: httpx.Request, directory: Path) -> Answer:
        with contextlib.closing(self._client.send(request, stream=True)) as response:
            head = transport.head(response)
            if head.status != 200:
                return replace(head, body=response.read())
            with contextlib.ExitStack() as on_failure:
                file = on_failure.enter_context(tempfile.TemporaryFile(dir=directory))
                file.writelines(response.iter_raw())
                on_failure.pop_all()
            return replace(head, stream=file)

    def _close_stream(self, stream: _Stream) -> None:
        with self._lock:
            self._streams.discard(stream)
            stream.close()


class _Stream:
    def __init__(self) -> None:
        self.is_closed = False
        self._response: httpx.Response | None = None
        self._reading = threading.Lock()

    def attach(self, response: httpx.Response) -> None:
        self._response, self._pieces = response, response.iter_raw()

    def read(self) -> bytes:
        with self._reading:
            return b"" if self.is_closed else next(self._pieces, b"")

    def close(self) -> None:
        """Closes the connection, even while another thread is reading from it."""
        self.is_closed = True
        # The connection of a finished response is back in the pool.
        if self._response is None or self._response.is_closed:
            return
        connection = self._response.extensions["network_stream"].get_extra_info("socket")
        with contextlib.suppress(OSError):  # the connection is already closed
            connection.shutdown(socket.SHUT_RDWR)
        with self._reading:
            self._response.close()


def _start(action: Callable[[], object]) -> Pending:
    pending = Pending()

    def run() -> None:
        try:
            outcome = action()
        except httpx.TransportError as error:
            outcome = transport.lost(error)
        except Exception as error:
            outcome = error
        pending.finish(outcome)

    try:
        threading.Thread(target=run, name="caprock-io", daemon=True).start()
    except RuntimeError:
        # An `atexit` handler cannot start threads.
        run()
    return pending

"""The blocking clients. A thread reads the events, so that the user may take time for each."""

from __future__ import annotations

import contextlib
import os
import queue
import socket
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Callable, TypeVar

import httpx

from . import transport
from .executor import ExecutorCalls, ExecutorSession
from .masters import Addresses
from .operator import OperatorSession
from .scheduler import SchedulerCalls, SchedulerSession
from .steps import Emit, Lost, Message, Open, Pause, Read, Send, Step, Steps
from .subscription import Subscription
from .transport import File, Tls

T = TypeVar("T")
C = TypeVar("C", bound="_Closing")


def _run(steps: Steps[T], carry_out: Callable[[Step], Any]) -> T:
    result = None
    while True:
        try:
            step = steps.send(result)
        except StopIteration as end:
            value: T = end.value
            return value
        result = carry_out(step)


class _Closing:
    """Closed at the end of a `with` block."""

    def close(self) -> None:
        raise NotImplementedError

    def __enter__(self: C) -> C:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


class _Caller(_Closing):
    def __init__(self, tls: Tls | None = None) -> None:
        self._client = httpx.Client(**transport.options(transport.ANSWER_SECONDS, tls))

    def run(self, steps: Steps[T]) -> T:
        return _run(steps, self._carry_out)

    def close(self) -> None:
        self._client.close()

    def _carry_out(self, step: Step) -> Any:
        if isinstance(step, Pause):
            return time.sleep(step.seconds)
        assert isinstance(step, Send), step
        try:
            response = self._client.send(transport.request(self._client, step.request))
        except httpx.TransportError as error:
            return transport.lost(error)
        return transport.answer(response, response.content)


class EventStream(_Closing, Iterator[Message]):
    """Events in their order, whoever leads. Each new connection begins with SUBSCRIBED."""

    def __init__(
        self, subscription: Subscription, silence_seconds: float | None, tls: Tls | None = None
    ) -> None:
        self._subscription = subscription
        self._client = httpx.Client(**transport.options(silence_seconds, tls))
        self._events: queue.Queue[Message | None] = queue.Queue()
        self._error: Exception | None = None
        self._closed = threading.Event()
        # Guards the response: whoever closes the stream must not miss a new one.
        self._lock = threading.Lock()
        self._response: httpx.Response | None = None
        self._pieces: Iterator[bytes] = iter(())
        threading.Thread(target=self._follow, name="caprock-events", daemon=True).start()

    def __next__(self) -> Message:
        event = self._events.get()
        if event is None:
            self._events.put(None)  # for whoever asks again
            raise self._error or StopIteration
        return event

    def close(self) -> None:
        self._subscription.close()
        self._closed.set()
        with self._lock:
            if self._response is not None:
                _hang_up(self._response)

    def _follow(self) -> None:
        try:
            _run(self._subscription.run(), self._carry_out)
        except Exception as error:
            self._error = error
        finally:
            self._events.put(None)
            # An executor still reports the ends of its tasks, for which it has to be connected.
            self._closed.wait()
            self._client.close()

    def _carry_out(self, step: Step) -> Any:
        if isinstance(step, Emit):
            return self._events.put(step.event)
        if isinstance(step, Pause):
            return self._closed.wait(step.seconds)
        try:
            if isinstance(step, Read):
                return next(self._pieces, b"")
            assert isinstance(step, Open), step
            return self._open(step)
        except httpx.TransportError as error:
            return transport.lost(error)

    def _open(self, step: Open) -> Any:
        request = transport.request(self._client, step.request)
        response = self._client.send(request, stream=True)
        if response.status_code != 200:
            return transport.answer(response, response.read())
        with self._lock:
            if self._closed.is_set():
                response.close()
                return Lost("closed by this client", sent=True)
            if self._response is not None:
                self._response.close()
            self._response = response
        self._pieces = response.iter_raw()
        return transport.answer(response, b"")


def _hang_up(response: httpx.Response) -> None:
    """Ends the connection under a thread that waits for its next bytes."""
    connection = response.extensions["network_stream"].get_extra_info("socket")
    with contextlib.suppress(OSError):  # it has ended already
        connection.shutdown(socket.SHUT_RDWR)


class Operator(_Closing):
    """Calls to whichever master answers, for up to `patience_seconds` each."""

    def __init__(
        self,
        masters: Addresses,
        *,
        credentials: tuple[str, str] | None = None,
        ca_file: File | None = None,
        cert_file: File | None = None,
        key_file: File | None = None,
        patience_seconds: float = 30,
    ) -> None:
        self._tls = Tls(ca_file, cert_file, key_file)
        masters = self._tls.urls(masters)
        self._session = OperatorSession(masters, credentials, patience_seconds, time.monotonic)
        self._caller = _Caller(self._tls)

    def call(self, message: Message) -> Message:
        """Any call in the form of Mesos' JSON, and its answer; empty if it has none."""
        return self._caller.run(self._session.send(message))

    def get(self, kind: str) -> Message:
        """The answer to a call that needs only its type, such as GET_AGENTS."""
        return self.call({"type": kind})

    def subscribe(self) -> EventStream:
        """The events of the cluster. SUBSCRIBED carries its whole state."""
        return EventStream(self._session.subscription(), transport.SILENCE_SECONDS, self._tls)

    def close(self) -> None:
        self._caller.close()


class Scheduler(_Closing, SchedulerCalls[None]):
    """A framework's scheduler: iterate over `events`, and make calls from any thread.

    Calls wait up to `patience_seconds` for a leader. Closing it leaves the framework to its
    `failover_timeout`; with its id in `framework` another scheduler can go on. `teardown` ends it.
    """

    def __init__(
        self,
        masters: Addresses,
        framework: Message,
        *,
        suppressed_roles: Iterable[str] = (),
        credentials: tuple[str, str] | None = None,
        ca_file: File | None = None,
        cert_file: File | None = None,
        key_file: File | None = None,
        patience_seconds: float = 30,
    ) -> None:
        self._tls = Tls(ca_file, cert_file, key_file)
        masters = self._tls.urls(masters)
        self._session = SchedulerSession(
            masters, framework, suppressed_roles, credentials, patience_seconds, time.monotonic
        )
        self._caller = _Caller(self._tls)
        self.events = EventStream(self._session.subscription, transport.SILENCE_SECONDS, self._tls)

    @property
    def framework_id(self) -> str | None:
        """None before the first SUBSCRIBED event."""
        return self._session.framework_id

    def call(self, message: Message) -> None:
        self._caller.run(self._session.send(message))

    def close(self) -> None:
        self.events.close()
        self._caller.close()


class Executor(_Closing, ExecutorCalls[None]):
    """An executor that an agent has started: iterate over `events`, which end with SHUTDOWN."""

    def __init__(
        self, environment: Mapping[str, str] = os.environ, *, patience_seconds: float = 30
    ) -> None:
        self._session = ExecutorSession(environment, patience_seconds, time.monotonic)
        self._caller = _Caller()
        # An agent may have nothing to say for days.
        self.events = EventStream(self._session.subscription, None)

    def call(self, message: Message) -> None:
        self._caller.run(self._session.send(message))

    def close(self) -> None:
        self.events.close()
        self._caller.close()

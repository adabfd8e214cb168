"""The blocking clients. A background thread reads events, so handlers may be slow."""

import contextlib
import os
import queue
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Self

from . import settings, transport
from .executor import ExecutorCalls, ExecutorSession
from .masters import Addresses
from .operator import OperatorSession
from .scheduler import SchedulerCalls, SchedulerSession
from .steps import LANES, Emit, Message, Pause, Step, Steps, Turn, Work
from .subscription import Subscription
from .threaded_io import ThreadedIo
from .transport import File, Tls


def _run[T](steps: Steps[T], carry_out: Callable[[Step], Any]) -> T:
    result = None
    # Closing ends the turns of a call that is interrupted.
    with contextlib.closing(steps):
        while True:
            try:
                step = steps.send(result)
            except StopIteration as end:
                value: T = end.value
                return value
            result = carry_out(step)


class _Closing:
    """A resource that is closed at the end of a `with` block."""

    def close(self) -> None:
        raise NotImplementedError

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


class _Caller(_Closing):
    def __init__(self, tls: Tls | None = None) -> None:
        self._io = ThreadedIo(transport.ANSWER_SECONDS, tls)
        self._lanes = {lane: threading.Semaphore(width) for lane, width in LANES.items()}

    def run[T](self, steps: Steps[T]) -> T:
        return _run(steps, self._carry_out)

    def close(self) -> None:
        self._io.close()

    def _carry_out(self, step: Step) -> Any:
        if isinstance(step, Pause):
            return time.sleep(step.seconds)
        if isinstance(step, Work):
            return step.action()
        if isinstance(step, Turn):
            self._lanes[step.lane].acquire()
            return self._lanes[step.lane].release
        return self._io.carry_out(step)


class EventStream(_Closing, Iterator[Message]):
    """An ordered event stream that survives failovers. Each connection starts with SUBSCRIBED."""

    def __init__(
        self, subscription: Subscription, silence_seconds: float | None, tls: Tls | None = None
    ) -> None:
        self._subscription = subscription
        self._io = ThreadedIo(silence_seconds, tls)
        self._events: queue.Queue[Message | None] = queue.Queue()
        self._error: Exception | None = None
        self._closed = threading.Event()
        threading.Thread(target=self._follow, name="caprock-events", daemon=True).start()

    def __next__(self) -> Message:
        event = self._events.get()
        if event is None:
            self._events.put(None)  # so that later calls also see the end of the stream
            raise self._error or StopIteration
        return event

    def close(self) -> None:
        self._subscription.close()
        self._closed.set()
        self._io.hang_up()

    def _follow(self) -> None:
        try:
            _run(self._subscription.run(), self._carry_out)
        except Exception as error:
            self._error = error
        finally:
            self._events.put(None)
            # An executor must stay connected to report the terminal states of its tasks.
            self._closed.wait()
            self._io.close()

    def _carry_out(self, step: Step) -> Any:
        if isinstance(step, Emit):
            return self._events.put(step.event)
        if isinstance(step, Pause):
            return self._closed.wait(step.seconds)
        return self._io.carry_out(step)


class Operator(_Closing):
    """An operator client. It retries each call on any master for up to `patience_seconds`."""

    def __init__(
        self,
        masters: Addresses | None = None,
        *,
        credentials: tuple[str, str] | None = None,
        ca_file: File | None = None,
        cert_file: File | None = None,
        key_file: File | None = None,
        patience_seconds: float = 30,
    ) -> None:
        found = settings.find(masters, credentials, ca_file, cert_file, key_file)
        self._tls = found.tls
        self._session = OperatorSession(
            found.masters(), found.credentials, patience_seconds, time.monotonic
        )
        self._caller = _Caller(self._tls)

    def call(self, message: Message) -> Message:
        """Sends a call in Mesos' JSON format, and returns the response, which may be empty."""
        return self._caller.run(self._session.send(message))

    def get(self, kind: str) -> Message:
        """Sends a call that has no arguments, such as GET_AGENTS, and returns the response."""
        return self.call({"type": kind})

    def subscribe(self) -> EventStream:
        """Subscribes to the cluster's events. SUBSCRIBED contains its full state."""
        return EventStream(self._session.subscription(), transport.SILENCE_SECONDS, self._tls)

    def close(self) -> None:
        self._caller.close()


class Scheduler(_Closing, SchedulerCalls[None]):
    """A framework's scheduler: iterate over `events`, and make calls from any thread.

    Calls wait up to `patience_seconds` for a leader. After closing, the framework remains for its
    `failover_timeout`, and another scheduler can resume it by passing its id in `framework`.
    `teardown` removes the framework. If `masters` is None, they are those of the CLI's context.
    """

    def __init__(
        self,
        masters: Addresses | None,
        framework: Message,
        *,
        suppressed_roles: Iterable[str] = (),
        credentials: tuple[str, str] | None = None,
        ca_file: File | None = None,
        cert_file: File | None = None,
        key_file: File | None = None,
        patience_seconds: float = 30,
    ) -> None:
        found = settings.find(masters, credentials, ca_file, cert_file, key_file)
        self._tls = found.tls
        self._session = SchedulerSession(
            found.masters(),
            framework,
            suppressed_roles,
            found.credentials,
            patience_seconds,
            time.monotonic,
        )
        self._caller = _Caller(self._tls)
        self.events = EventStream(self._session.subscription, transport.SILENCE_SECONDS, self._tls)

    @property
    def framework_id(self) -> str | None:
        """The framework's id, or None before the first SUBSCRIBED event."""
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
        # An agent may send nothing for days.
        self.events = EventStream(self._session.subscription, None)

    def call(self, message: Message) -> None:
        self._caller.run(self._session.send(message))

    def close(self) -> None:
        self.events.close()
        self._caller.close()

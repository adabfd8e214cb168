"""The asyncio clients. A background task reads events, so handlers may be slow."""

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, Self

from . import settings, transport
from .async_io import AsyncIo
from .executor import ExecutorCalls, ExecutorSession
from .masters import Addresses
from .operator import OperatorSession
from .scheduler import SchedulerCalls, SchedulerSession
from .steps import LANES, Emit, Message, Pause, Step, Steps, Turn, Work
from .subscription import Subscription
from .transport import File, Tls


async def _run[T](steps: Steps[T], carry_out: Callable[[Step], Awaitable[Any]]) -> T:
    result = None
    # Closing ends the turns of a call that is cancelled.
    with contextlib.closing(steps):
        while True:
            try:
                step = steps.send(result)
            except StopIteration as end:
                value: T = end.value
                return value
            result = await carry_out(step)


class _Closing:
    """A resource that is closed at the end of an `async with` block."""

    async def close(self) -> None:
        raise NotImplementedError

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()


class _Caller(_Closing):
    def __init__(self, tls: Tls | None = None) -> None:
        self._io = AsyncIo(transport.ANSWER_SECONDS, tls)
        self._lanes = {lane: asyncio.Semaphore(width) for lane, width in LANES.items()}

    async def run[T](self, steps: Steps[T]) -> T:
        return await _run(steps, self._carry_out)

    async def close(self) -> None:
        await self._io.close()

    async def _carry_out(self, step: Step) -> Any:
        if isinstance(step, Pause):
            return await asyncio.sleep(step.seconds)
        if isinstance(step, Work):
            return await asyncio.to_thread(step.action)
        if isinstance(step, Turn):
            await self._lanes[step.lane].acquire()
            return self._lanes[step.lane].release
        return await self._io.carry_out(step)


class AsyncEventStream(_Closing, AsyncIterator[Message]):
    """An ordered event stream that survives failovers. Each connection starts with SUBSCRIBED."""

    def __init__(
        self, subscription: Subscription, silence_seconds: float | None, tls: Tls | None = None
    ) -> None:
        self._subscription = subscription
        self._io = AsyncIo(silence_seconds, tls)
        self._events: asyncio.Queue[Message | None] = asyncio.Queue()
        self._error: Exception | None = None
        self._task = asyncio.get_running_loop().create_task(self._follow())

    async def __anext__(self) -> Message:
        event = await self._events.get()
        if event is None:
            self._events.put_nowait(None)  # so that later calls also see the end
            raise self._error or StopAsyncIteration
        return event

    async def close(self) -> None:
        self._subscription.close()
        self._task.cancel()
        await asyncio.wait([self._task])
        await self._io.close()

    async def _follow(self) -> None:
        try:
            await _run(self._subscription.run(), self._carry_out)
        except Exception as error:
            self._error = error
        finally:
            self._events.put_nowait(None)

    async def _carry_out(self, step: Step) -> Any:
        if isinstance(step, Emit):
            return self._events.put_nowait(step.event)
        if isinstance(step, Pause):
            return await asyncio.sleep(step.seconds)
        return await self._io.carry_out(step)


class AsyncOperator(_Closing):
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

    async def call(self, message: Message) -> Message:
        """Sends a call in Mesos' JSON format, and returns the response, which may be empty."""
        return await self._caller.run(self._session.send(message))

    async def get(self, kind: str) -> Message:
        """Sends a call that has no arguments, such as GET_AGENTS, and returns the response."""
        return await self.call({"type": kind})

    def subscribe(self) -> AsyncEventStream:
        """Subscribes to the cluster's events. SUBSCRIBED contains its full state."""
        return AsyncEventStream(self._session.subscription(), transport.SILENCE_SECONDS, self._tls)

    async def close(self) -> None:
        await self._caller.close()


class AsyncScheduler(_Closing, SchedulerCalls[Awaitable[None]]):
    """Like Scheduler, in an event loop: `async for event in scheduler.events`, `await` calls."""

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
        self.events = AsyncEventStream(
            self._session.subscription, transport.SILENCE_SECONDS, self._tls
        )

    @property
    def framework_id(self) -> str | None:
        """The framework's id, or None before the first SUBSCRIBED event."""
        return self._session.framework_id

    async def call(self, message: Message) -> None:
        await self._caller.run(self._session.send(message))

    async def close(self) -> None:
        await self.events.close()
        await self._caller.close()


class AsyncExecutor(_Closing, ExecutorCalls[Awaitable[None]]):
    """Like Executor, in an event loop: `async for event in executor.events`, `await` calls."""

    def __init__(
        self, environment: Mapping[str, str] = os.environ, *, patience_seconds: float = 30
    ) -> None:
        self._session = ExecutorSession(environment, patience_seconds, time.monotonic)
        self._caller = _Caller()
        # An agent may send nothing for days.
        self.events = AsyncEventStream(self._session.subscription, None)

    async def call(self, message: Message) -> None:
        await self._caller.run(self._session.send(message))

    async def close(self) -> None:
        await self.events.close()
        await self._caller.close()

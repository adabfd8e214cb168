"""The HTTP steps of the asyncio clients. Each runs in a task, so that several can race."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from dataclasses import replace
from typing import Any

import httpx

from . import connections, transport
from .steps import Lost, Open, Pending, Read, Send, Step, Wait

# httpx can miss a cancellation that arrives while it connects, so `close` repeats it.
CANCEL_SECONDS = 0.1


class AsyncIo:
    def __init__(self, read_seconds: float | None, tls: transport.Tls | None) -> None:
        self._tls = tls
        self._client = transport.async_client(read_seconds, tls)
        self._tasks: set[asyncio.Task[None]] = set()

    async def carry_out(self, step: Step) -> Pending | None:
        if isinstance(step, Wait):
            await connections.wait_async(step)
            return None
        pending = Pending()
        if isinstance(step, Read):
            self._start(pending, _read(step.stream, pending))
        else:
            assert isinstance(step, (Send, Open)), step
            request = transport.request(self._client, step.request, self._tls)
            self._start(pending, self._send(request, isinstance(step, Open), pending))
        return pending

    async def close(self) -> None:
        # Calls that are still running fail from here on, instead of starting further attempts.
        await self._client.aclose()
        while self._tasks:
            for task in self._tasks:
                task.cancel()
            await asyncio.wait(self._tasks, timeout=CANCEL_SECONDS)

    def _start(self, pending: Pending, action: Coroutine[Any, Any, None]) -> None:
        def finish(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            error = Lost("cancelled", sent=True) if task.cancelled() else task.exception()
            if not pending.is_done:
                pending.finish(
                    transport.lost(error) if isinstance(error, httpx.TransportError) else error
                )

        task = asyncio.get_running_loop().create_task(action)
        self._tasks.add(task)
        task.add_done_callback(finish)
        pending.close = task.cancel

    async def _send(self, request: httpx.Request, is_stream: bool, pending: Pending) -> None:
        response = await self._client.send(request, stream=True)
        try:
            head = transport.head(response)
            if is_stream and head.status == 200:
                pending.finish(replace(head, stream=response.aiter_raw()))
                # The stream stays open until this task is cancelled.
                await asyncio.Event().wait()
            else:
                pending.finish(replace(head, body=await response.aread()))
        finally:
            await response.aclose()


async def _read(pieces: AsyncIterator[bytes], pending: Pending) -> None:
    pending.finish(await anext(pieces, b""))

"""The HTTP steps of the asyncio clients. Each runs in a task, so that several can race."""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator, Coroutine
from dataclasses import replace
from pathlib import Path
from typing import IO, Any

import httpx

from . import connections, transport
from .steps import FileBody, Lost, Open, Pending, Read, Send, Step, Wait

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
            self._start(pending, self._send(request, step, pending))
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

    async def _send(self, request: httpx.Request, step: Send | Open, pending: Pending) -> None:
        response = await self._client.send(request, stream=True)
        try:
            head = transport.head(response)
            if (directory := step.request.download_to) and head.status == 200:
                pending.finish(replace(head, stream=await _download(response, directory)))
            elif isinstance(step, Open) and head.status == 200:
                pending.finish(replace(head, stream=response.aiter_raw()))
                # The stream stays open until this task is cancelled.
                await asyncio.Event().wait()
            else:
                pending.finish(replace(head, body=await response.aread()))
        finally:
            await response.aclose()


async def _download(response: httpx.Response, directory: Path) -> IO[bytes]:
    with contextlib.ExitStack() as on_failure:
        file = on_failure.enter_context(tempfile.TemporaryFile(dir=directory))
        async for piece in response.aiter_raw(FileBody.PIECE_BYTES):
            await asyncio.to_thread(file.write, piece)
        on_failure.pop_all()
    return file


async def _read(pieces: AsyncIterator[bytes], pending: Pending) -> None:
    pending.finish(await anext(pieces, b""))

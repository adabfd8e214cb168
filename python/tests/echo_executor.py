"""An executor: each task runs, sends its data to the scheduler, and finishes with
the id of this process as message. At SHUTDOWN it leaves
the file that its second argument names.

    echo_executor.py blocking|asyncio FILE
"""

import asyncio
import base64
import os
import sys
from pathlib import Path

from caprock import AsyncExecutor, Executor


def blocking() -> None:
    with Executor() as executor:
        for event in executor.events:
            if event["type"] == "LAUNCH":
                launched = event["launch"]["task"]
                task_id = launched["task_id"]["value"]
                executor.update(task_id, "TASK_RUNNING")
                executor.message(base64.b64decode(launched["data"]))
                executor.update(task_id, "TASK_FINISHED", message=str(os.getpid()))


async def nonblocking() -> None:
    async with AsyncExecutor() as executor:
        async for event in executor.events:
            if event["type"] == "LAUNCH":
                launched = event["launch"]["task"]
                task_id = launched["task_id"]["value"]
                await executor.update(task_id, "TASK_RUNNING")
                await executor.message(base64.b64decode(launched["data"]))
                await executor.update(task_id, "TASK_FINISHED", message=str(os.getpid()))


if __name__ == "__main__":
    if sys.argv[1] == "asyncio":
        asyncio.run(nonblocking())
    else:
        blocking()
    Path(sys.argv[2]).touch()

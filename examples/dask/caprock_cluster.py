"""A Dask cluster whose scheduler runs in this process, and whose workers are Caprock jobs."""

import os
import sys

from distributed import Scheduler
from distributed.deploy.spec import ProcessInterface, SpecCluster

import caprock


class Worker(ProcessInterface):  # type: ignore[misc]
    def __init__(self, scheduler: str, name: str | int) -> None:
        super().__init__()
        command = [sys.executable, "-m", "distributed.cli.dask_worker", scheduler]
        options = [f"--name={name}", "--nthreads=1", "--no-nanny", "--no-dashboard"]
        # A worker exits if it cannot reach its scheduler for this long.
        options.append("--death-timeout=60")
        self.job: caprock.Job = {
            "name": f"dask-{name}",
            "command": command + options,
            "cpus": 1,
            "mem": 768,
            # A worker finds the same files, modules and tools as this program.
            "work_dir": os.getcwd(),
            "env": {
                "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)),
                "PATH": os.environ["PATH"],
            },
        }

    async def start(self) -> None:
        async with caprock.AsyncJobs() as jobs:
            [self.job_id] = await jobs.submit(self.job)
        await super().start()

    async def close(self) -> None:
        async with caprock.AsyncJobs() as jobs:
            await jobs.cancel(self.job_id)
        await super().close()


def caprock_cluster(host: str) -> SpecCluster:
    """Starts a scheduler without workers. Agents must be able to reach it at `host`."""
    options = {"host": host, "dashboard": False, "dashboard_address": "127.0.0.1:0"}
    return SpecCluster(
        scheduler={"cls": Scheduler, "options": options},
        worker={"cls": Worker, "options": {}},
    )

"""Runs jobs of `sh -c true` on one HyperQueue worker, and prints the seconds that each takes.

The arguments are the worker's slots, and the size of each job. The tasks' output is kept in the
working directory, as Caprock keeps it in sandboxes. This runs in HyperQueue's own environment.
Its client polls only once per second, so a job ends at the time of its newest output file.
"""

import sys
import time
from pathlib import Path

from hyperqueue import Job  # type: ignore[import-not-found]
from hyperqueue.cluster import LocalCluster, WorkerConfig  # type: ignore[import-not-found]


def main() -> None:
    slots, *counts = map(int, sys.argv[1:])
    worker = WorkerConfig(cores=slots)
    with LocalCluster(server_dir=str(Path.cwd() / "server"), worker_config=worker) as cluster:
        client = cluster.client()
        for count in counts:
            job = Job()
            for _ in range(count):
                job.program(["/bin/sh", "-c", "true"])
            started = time.time()
            # This raises an error if a task has failed.
            client.wait_for_jobs([client.submit(job)])
            ended = max(it.stat().st_mtime for it in Path.cwd().rglob("*.stdout"))
            print(ended - started, flush=True)


if __name__ == "__main__":
    main()

"""Runs jobs on one HyperQueue worker, and prints the seconds until each starts its last task.

The arguments are the worker's slots, and a JSON list with the parameters of `run` for each job.
The tasks' output is kept below the working directory, as Caprock keeps it in sandboxes. This runs
in HyperQueue's own environment. Its client polls only once per second, so the time is that of the
newest output file.
"""

import json
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from hyperqueue import Job  # type: ignore[import-not-found]
from hyperqueue.cluster import LocalCluster, WorkerConfig  # type: ignore[import-not-found]


def run(client: Any, command: str, count: int, is_chain: bool) -> float:
    # In a shared directory, a job would reuse the output files of the previous one.
    directory = Path(tempfile.mkdtemp(dir=Path.cwd()))
    job = Job(default_workdir=directory)
    previous: list[Any] = []
    for _ in range(count):
        task = job.program(["/bin/sh", "-c", command], deps=previous)
        previous = [task] if is_chain else []
    submitted = time.time()
    # This raises an error if a task has failed.
    client.wait_for_jobs([client.submit(job)])
    return max(it.stat().st_mtime for it in directory.glob("*.stdout")) - submitted


def main() -> None:
    worker = WorkerConfig(cores=int(sys.argv[1]))
    with LocalCluster(server_dir=str(Path.cwd() / "server"), worker_config=worker) as cluster:
        client = cluster.client()
        print(json.dumps([run(client, *job) for job in json.loads(sys.argv[2])]), flush=True)


if __name__ == "__main__":
    main()

"""Measures jobs of short commands, with Caprock's default settings and with HyperQueue.

Both run the same shell commands in the same number of slots, and keep the output of each. Each
is polled once per second, so a job's end is taken from a timestamp.
"""

import getpass
import json
import os
import subprocess
import tempfile
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from clusters import WAIT_TIMEOUT, request, running, wait_until
from report import Row
from secured import TEAM, USER, SecuredCaprock

SLOTS = 16


@dataclass(frozen=True)
class Workload:
    count: int
    seconds: float = 0
    # HyperQueue confines nothing, so it runs these commands like the others.
    is_confined: bool = False
    # Each command waits for the previous one. HyperQueue has dependencies only within a job.
    is_chain: bool = False

    @property
    def command(self) -> str:
        return f"sleep {self.seconds}" if self.seconds else "true"

    def figure(self, elapsed: float) -> float:
        return 1000 * elapsed / self.count if self.is_chain else self.count / elapsed


CONFINED = Row("1,000 `true` commands of a team, which Caprock confines", "tasks/s", True)
# Each array lasts over a second at 800 tasks/s, and a round takes 45 seconds at 160.
MEASURED = {
    Row(f"2,000 `true` commands, {SLOTS} at a time", "tasks/s", True): Workload(2000),
    Row("800 commands of 10 ms", "tasks/s", True): Workload(800, seconds=0.01),
    Row("320 commands of 100 ms", "tasks/s", True): Workload(320, seconds=0.1),
    CONFINED: Workload(1000, is_confined=True),
    Row("a chain of 100 jobs, per step", "ms", False): Workload(100, is_chain=True),
}
WARM_UP = Workload(SLOTS)


def workloads(scale: float) -> list[Workload]:
    """Returns the warm-up, followed by the measured workloads."""
    scaled = [replace(it, count=max(SLOTS, round(it.count * scale))) for it in MEASURED.values()]
    return [WARM_UP, *scaled]


def figures(scale: float, elapsed: list[float]) -> dict[Row, float]:
    """Converts the seconds that each of the `workloads` has taken."""
    _, *measured = map(Workload.figure, workloads(scale), elapsed)
    return dict(zip(MEASURED, measured, strict=True))


def jobs_of(name: str, workload: Workload) -> list[dict[str, Any]]:
    # The agent has 1,000 CPUs.
    job = {"command": workload.command, "cpus": 1000 / SLOTS, "mem": 32}
    job |= {"team": TEAM, "user": USER} if workload.is_confined else {"user": getpass.getuser()}
    if not workload.is_chain:
        return [job | {"name": name, "count": workload.count}]
    names = [f"{name}-{step}" for step in range(workload.count)]
    return [job | {"name": it, "after": names[:step][-1:]} for step, it in enumerate(names)]


def run_on_caprock(cluster: SecuredCaprock, name: str, workload: Workload) -> float:
    """Returns the seconds from the submission until the leader has the last task's result."""
    leader, jobs = cluster.leader(), json.dumps(jobs_of(name, workload))
    submitted = time.time()
    last = request(leader, "/jobs", jobs, login=cluster.login)["ids"][-1]

    def finished_job() -> Any:
        job = request(leader, f"/jobs/{last}?runs=1", login=cluster.login)
        return job if "ended_at" in job else None

    job = wait_until("Caprock's job", finished_job, 5 * WAIT_TIMEOUT, pause=1)
    if job["state"] != "succeeded":
        raise RuntimeError(f"job {last} has not succeeded: {job}")
    return float(job["ended_at"]) / 1000 - submitted


def measure_caprock(binary: str, scale: float) -> dict[Row, float]:
    with running(SecuredCaprock(binary), 1) as cluster:
        numbered = enumerate(workloads(scale))
        return figures(scale, [run_on_caprock(cluster, f"job-{n}", it) for n, it in numbered])


def measure_hyperqueue(python: str, scale: float) -> dict[Row, float]:
    script = Path(__file__).resolve().with_name("hyperqueue_job.py")
    jobs = [[it.command, it.count, it.is_chain] for it in workloads(scale)]
    command = [python, "-B", str(script), str(SLOTS), json.dumps(jobs)]
    without_progress = os.environ | {"TQDM_DISABLE": "1"}
    with tempfile.TemporaryDirectory(prefix="compare-") as directory:
        output = subprocess.check_output(
            command, cwd=directory, env=without_progress, text=True, timeout=5 * WAIT_TIMEOUT
        )
    last_starts = zip(json.loads(output.splitlines()[-1]), workloads(scale), strict=True)
    return figures(scale, [start + workload.seconds for start, workload in last_starts])

"""Measures one job of many short commands, with Caprock's default settings and with HyperQueue."""

import getpass
import json
import os
import subprocess
import tempfile
import time
from pathlib import Path

from clusters import WAIT_TIMEOUT, request, running, wait_until
from report import Row
from secured import SecuredCaprock

SLOTS = 16
COUNT = 2000
RATE = Row(f"{COUNT:,} `true` commands, {SLOTS} at a time", "tasks/s", True)
WARM_UP_COUNT = 10


def count_at(scale: float) -> int:
    return max(SLOTS, round(COUNT * scale))


def run_job(cluster: SecuredCaprock, name: str, count: int) -> float:
    """Returns the seconds from the submission to the last task's success."""
    leader = cluster.leader()
    job = {"name": name, "user": getpass.getuser(), "command": "true", "count": count}
    # The agent has 1,000 CPUs.
    size = {"cpus": 1000 / SLOTS, "mem": 32}
    started = time.perf_counter()
    request(leader, "/jobs", json.dumps(job | size), login=cluster.login)

    def has_succeeded() -> bool:
        shown = request(leader, f"/jobs/{name}?runs=1", login=cluster.login)
        return bool(shown["state"] == "succeeded")

    wait_until("Caprock's job", has_succeeded, 5 * WAIT_TIMEOUT)
    return time.perf_counter() - started


def measure_caprock(binary: str, scale: float) -> dict[Row, float]:
    cluster, count = SecuredCaprock(binary), count_at(scale)
    with running(cluster, 1):
        run_job(cluster, "warm", WARM_UP_COUNT)
        return {RATE: count / run_job(cluster, "measured", count)}


def measure_hyperqueue(python: str, scale: float) -> dict[Row, float]:
    script, count = Path(__file__).resolve().with_name("hyperqueue_job.py"), count_at(scale)
    command = [python, "-B", str(script), str(SLOTS), str(WARM_UP_COUNT), str(count)]
    without_progress = os.environ | {"TQDM_DISABLE": "1"}
    with tempfile.TemporaryDirectory(prefix="compare-") as directory:
        output = subprocess.check_output(
            command, cwd=directory, env=without_progress, text=True, timeout=5 * WAIT_TIMEOUT
        )
    return {RATE: count / float(output.split()[-1])}

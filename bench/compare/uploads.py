"""Measures how much the upload of a large workspace delays the quorum's writes."""

import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clusters import request, running
from report import Row
from systems import Caprock

MEGABYTES = 1000
IDLE_SECONDS = 5
PAUSE_SECONDS = 0.005
IDLE = Row("99th percentile of a write, idle", "ms", False)
BUSY = Row("the same during an upload of 1 GB", "ms", False)
RATE = Row("that upload", "MB/s", True)


def slow_write(cluster: Caprock, leader: str, is_over: Callable[[], bool]) -> float:
    """Writes one value after another, and returns the 99th percentile in milliseconds."""
    times: list[float] = []
    while len(times) < 100 or not is_over():
        body = cluster.write.body.replace("KEY", "000").replace("VALUE", str(len(times) + 1))
        started = time.perf_counter()
        request(leader, cluster.write.path, body)
        times.append(1000 * (time.perf_counter() - started))
        time.sleep(PAUSE_SECONDS)
    return statistics.quantiles(times, n=100)[-1]


def term(cluster: Caprock, leader: str) -> int:
    status = [cluster.installation, "quorum", "status", f"--masters={leader}", "--output=json"]
    return max(int(member["term"]) for member in json.loads(cluster.run(status)))


def measure(binary: str, scale: float) -> dict[Row, float]:
    megabytes = max(1, round(MEGABYTES * scale))
    with tempfile.TemporaryDirectory() as project, running(Caprock(binary), 0) as cluster:
        with Path(project, "data").open("wb") as file:
            file.writelines(os.urandom(1_000_000) for _ in range(megabytes))
        os.sync()
        leader, end = cluster.leader(), time.monotonic() + IDLE_SECONDS
        first_term = term(cluster, leader)
        idle = slow_write(cluster, leader, lambda: time.monotonic() > end)

        def upload() -> float:
            flags = [f"--masters={leader}", f"--workspace={project}", "--command=true"]
            started = time.perf_counter()
            cluster.run([binary, "job", "submit", *flags])
            return megabytes / (time.perf_counter() - started)

        with ThreadPoolExecutor() as pool:
            rate = pool.submit(upload)
            busy = slow_write(cluster, leader, rate.done)
        if term(cluster, leader) != first_term:
            raise RuntimeError("the upload has caused an election")
        return {IDLE: idle, BUSY: busy, RATE: rate.result()}

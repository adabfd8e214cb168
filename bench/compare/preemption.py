"""Measures how long an urgent job waits on a cluster that preemptible tasks have filled.

Every system runs the same two scripts. They report through files, so that the result does not
depend on how quickly a system publishes the state of a task.
"""

import time
from pathlib import Path
from statistics import median

from clusters import running, wait_until
from quorum import SETTLE_SECONDS
from report import Row
from systems import MEMORY_MB, Caprock, Nomad

URGENT = Row("an urgent job on a full cluster, submission to start", "ms", False)

VICTIMS = 4
# The victims leave half of what another task needs.
TASK_MB = int(MEMORY_MB / (VICTIMS + 0.5))
SAMPLES = 5


def lines(path: Path) -> list[str]:
    return path.read_text().splitlines() if path.exists() else []


def live_victims(cluster: Caprock | Nomad) -> set[str]:
    return {pid for pid in lines(cluster.directory / "victims") if Path("/proc", pid).exists()}


def wait_until_full(cluster: Caprock | Nomad) -> None:
    wait_until("a full cluster", lambda: len(live_victims(cluster)) == VICTIMS)


def start_ms(cluster: Caprock | Nomad, name: str) -> float:
    """Runs one urgent job, and waits until its victim has been replaced."""
    script, started = cluster.directory / f"{name}.sh", cluster.directory / name
    script.write_text(f"exec date +%s.%N > '{started}'\n")
    time.sleep(SETTLE_SECONDS)
    leader, before = cluster.leader(), live_victims(cluster)
    submitted = time.time()
    cluster.submit(leader, script, 1, TASK_MB, is_urgent=True)
    seconds = float(wait_until("the urgent job", lambda: lines(started))[0]) - submitted
    if (evicted := len(before - live_victims(cluster))) != 1:
        raise RuntimeError(f"the urgent job started after {evicted} evictions instead of one")
    wait_until_full(cluster)
    return seconds * 1000


def measure(cluster: Caprock | Nomad, scale: float) -> dict[Row, float]:
    with running(cluster, 1):
        if isinstance(cluster, Nomad):
            cluster.enable_batch_preemption()
        # A victim exits immediately on SIGTERM, so no grace period is part of the result.
        script = cluster.directory / "victim.sh"
        script.write_text(f"echo $$ >> '{cluster.directory}/victims'\nexec sleep 3600\n")
        cluster.submit(cluster.leader(), script, VICTIMS, TASK_MB, is_urgent=False)
        try:
            wait_until_full(cluster)
            samples = range(max(1, round(SAMPLES * scale)))
            return {URGENT: median(start_ms(cluster, f"urgent-{number}") for number in samples)}
        finally:
            # Nomad's tasks and their helper processes would outlive the cluster.
            cluster.cancel(script.stem)
            wait_until("the victims to exit", lambda: not live_victims(cluster))
            time.sleep(SETTLE_SECONDS)

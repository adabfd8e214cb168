"""Measures a cluster through the Mesos API: launches, reads of /state, and memory."""

import os
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from clusters import WAIT_TIMEOUT, read_all_processes, running
from load import Framework, Scheduler
from report import Row
from systems import MesosApi

LATENCY = Row("one task at a time, ACCEPT to RUNNING, p50", "ms", False)
ONE_AGENT = Row("launches, 64 tasks in flight, 1 agent", "tasks/s", True)
ACCEPTS = Row("the same: ACCEPTs for 1,000 tasks", "", False)
CPU = Row("the same: CPU of masters and agent for a task", "ms", False)
FOLLOWER = Row("the same through a follower, which only Caprock has", "tasks/s", True)
WITH_READS = Row("the same while /state is read without a pause", "tasks/s", True)
CHANGING_STATE = Row("/state during these launches, 1 reader", "MB/s", True)
STATE = Row("/state with 1,000 finished tasks, 1 reader", "MB/s", True)
STATE_SHARED = Row("the same, 4 readers", "MB/s", True)
COMMANDS = Row("command `true`, 16 in flight", "tasks/s", True)
FRAMEWORKS = Row("frameworks that run one command and leave, 8 at a time", "/s", True)
THREE_AGENTS = Row("launches, 512 tasks in flight, 3 agents", "tasks/s", True)
MEMORY = Row("memory of an idle master", "MB", False)
HEAP = Row("the same without its binary and libraries", "MB", False)


def cpu_seconds(cluster: MesosApi) -> float:
    """Returns the CPU time that the masters and agents have used so far."""
    ticks = 0
    for process in cluster.processes:
        fields = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def resident_megabytes(pid: int) -> tuple[float, float]:
    """Returns a process's resident memory: the total, and the part that is not file-backed."""
    total, file_backed = map(int, Path(f"/proc/{pid}/statm").read_text().split()[1:3])
    page = os.sysconf("SC_PAGE_SIZE") / (1 << 20)
    return total * page, (total - file_backed) * page


def master_megabytes(pid: int) -> tuple[float, float]:
    """Adds the private memory of the watchdog, which shares the master's binary."""
    total, private = resident_megabytes(pid)
    for child, stat in read_all_processes("stat"):
        if int(stat.rsplit(b")", 1)[1].split()[1]) == pid:
            added = resident_megabytes(child)[1]
            total, private = total + added, private + added
    return total, private


def warm(
    address: str, agents: int, command: str | None = None, framework: Framework | None = None
) -> Scheduler:
    """Returns a scheduler whose executors are running."""
    scheduler = Scheduler(address, command, framework)
    scheduler.run("warm", 50 * agents, 10 * agents, agents)
    return scheduler


def read_state(address: str, done: threading.Event) -> int:
    """Reads continuously, and returns the number of bytes read."""
    total = 0
    while not done.is_set():
        with urllib.request.urlopen(f"http://{address}/state", timeout=WAIT_TIMEOUT) as response:
            while piece := response.read(1 << 18):
                total += len(piece)
    return total


def state_rate(address: str, readers: int, seconds: float = 2) -> float:
    done, started = threading.Event(), time.perf_counter()
    threading.Timer(seconds, done.set).start()
    with ThreadPoolExecutor(readers) as pool:
        total = sum(pool.map(read_state, [address] * readers, [done] * readers))
    return total / 1e6 / (time.perf_counter() - started)


def framework_rate(address: str, count: int) -> float:
    def run_framework(number: int) -> None:
        scheduler = Scheduler(address, "true")
        scheduler.run(f"small-{number}", 1, 1)
        scheduler.leave()

    started = time.perf_counter()
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(run_framework, range(count)))
    return count / (time.perf_counter() - started)


def measure(create: Callable[[], MesosApi], scale: float) -> dict[Row, float]:
    def tasks(count: int) -> int:
        return max(10, int(count * scale))

    found = {}
    with running(create(), 1) as cluster:
        leader = cluster.leader()
        masters = cluster.processes[: len(cluster.masters)]
        memory = max(master_megabytes(master.pid) for master in masters)
        scheduler = warm(leader, 1)
        found[LATENCY] = scheduler.run("single", tasks(200), 1).ms_to_running
        cpu, count = cpu_seconds(cluster), tasks(4000)
        many = scheduler.run("many", count, 64)
        found[ONE_AGENT], found[ACCEPTS] = many.tasks_per_second, many.accepts * 1000 / count
        found[CPU] = (cpu_seconds(cluster) - cpu) * 1000 / count
        done, started = threading.Event(), time.perf_counter()
        with ThreadPoolExecutor(1) as pool:
            reader = pool.submit(read_state, leader, done)
            try:
                with_reads = scheduler.run("read", tasks(1000), 64).tasks_per_second
            finally:
                done.set()
            changing = reader.result() / 1e6 / (time.perf_counter() - started)
        rates = state_rate(leader, 1), state_rate(leader, 4)
        scheduler.leave()
        found[FOLLOWER] = found[ONE_AGENT]
        if len(cluster.masters) > 1:
            scheduler = warm(cluster.follower(), 1)
            found[FOLLOWER] = scheduler.run("forwarded", count, 64).tasks_per_second
            scheduler.leave()
        found[WITH_READS], found[CHANGING_STATE] = with_reads, changing
        found[STATE], found[STATE_SHARED] = rates
        scheduler = warm(leader, 1, "true")
        found[COMMANDS] = scheduler.run("command", tasks(100), 16).tasks_per_second
        scheduler.leave()
        found[FRAMEWORKS] = framework_rate(leader, tasks(40))
    with running(create(), 3) as cluster:
        scheduler = warm(cluster.leader(), 3)
        found[THREE_AGENTS] = scheduler.run("three", tasks(4000), 512, 3).tasks_per_second
    found[MEMORY], found[HEAP] = memory
    return found

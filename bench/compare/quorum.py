"""Measures a three-member quorum: reads, writes, a batch job, and failover."""

import itertools
import os
import signal
import subprocess
import time
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from http.client import HTTPException
from pathlib import Path
from statistics import median

from clusters import WAIT_TIMEOUT, Call, Quorum, request, running, url, wait_until
from etcd import Etcd
from launches import master_megabytes
from report import Row

LEADER_WRITES = Row("writes, 64 clients at the leader", "/s", True)
FOLLOWER_WRITES = Row("writes, 64 clients at a follower", "/s", True)
LEADER_READS = Row("consistent reads of one key, 64 clients at the leader", "/s", True)
FOLLOWER_READS = Row("the same at a follower", "/s", True)
MEMORY = Row("memory of the idle leader", "MB", False)
JOB = Row("a job of 100 `true` commands", "tasks/s", True)
UNCONFINED_JOB = Row("the same without the namespaces that confine a team", "tasks/s", True)
SILENT = Row("silent leader (SIGSTOP) to the next write", "ms", False)
KILLED = Row("`kill -9` of the leader to the next write", "ms", False)

CLIENTS = 64
PAUSES = 3
RETRY_INTERVAL = 0.01
ATTEMPT_TIMEOUT = 0.5
# Lets the members catch up and become idle between measurements.
SETTLE_SECONDS = 2
# The TLS handshakes of all clients fall into this time, whose requests are not counted. They
# take wrk most of a second if its OpenSSL prefers P-384.
WARM_UP_SECONDS = 2
VALUES = itertools.count(20_000_000)


def rate(cluster: Quorum, call: Call, address: str, seconds: int) -> float:
    if isinstance(cluster, Etcd):
        return cluster.grpc_rate(call, address, CLIENTS, WARM_UP_SECONDS, seconds)
    script, login = Path(__file__).with_name("writes.lua"), cluster.login
    command = ["wrk", "--threads=1", f"--connections={CLIENTS}"]
    command += [f"--duration={WARM_UP_SECONDS + seconds}s"]
    command += [f"--script={script}", url(address, login), "--", str(WARM_UP_SECONDS)]
    command += [call.method, call.path, call.body]
    command += [login.authorization] if login else []
    output = subprocess.check_output(command, text=True, timeout=seconds + WAIT_TIMEOUT)
    count, failed, microseconds = map(int, output.splitlines()[-1].split())
    if failed or not count:
        raise RuntimeError(f"{failed} of {count} requests failed:\n{output}")
    return count * 1e6 / microseconds


def try_write(cluster: Quorum, address: str) -> float | None:
    """Returns the time at which a write was acknowledged, or None if it failed."""
    write, value = cluster.write, str(next(VALUES))
    body = write.body.replace("KEY", "000").replace("VALUE", value)
    path = write.path.replace("KEY", "000")
    try:
        request(address, path, body, write.method, ATTEMPT_TIMEOUT, cluster.login)
    except (OSError, HTTPException):
        return None
    return time.perf_counter()


def failover_ms(cluster: Quorum, fault: signal.Signals) -> float:
    """Signals the leader, and starts writes at a follower until the first is acknowledged.

    The attempts overlap, so that one that hangs on the old leader does not delay the next.
    """
    for address in cluster.masters:
        wait_until(f"a write at {address}", partial(try_write, cluster, address))
    time.sleep(SETTLE_SECONDS)
    follower = cluster.follower()
    leader = cluster.processes[cluster.masters.index(cluster.leader())]
    with ThreadPoolExecutor(round(2 * ATTEMPT_TIMEOUT / RETRY_INTERVAL)) as pool:
        started = time.perf_counter()
        leader.send_signal(fault)
        # Until the signal has taken effect, the old leader could still acknowledge a write.
        os.waitid(os.P_PID, leader.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        attempts: list[Future[float | None]] = []
        while not (times := [at for it in attempts if it.done() and (at := it.result())]):
            if time.perf_counter() > started + WAIT_TIMEOUT:
                raise TimeoutError("no write succeeded after the fault")
            attempts.append(pool.submit(try_write, cluster, follower))
            time.sleep(RETRY_INTERVAL)
    leader.send_signal(signal.SIGCONT)
    return (min(times) - started) * 1000


def bare_process_rate(count: int = 2000) -> float:
    """Returns how many `sh -c true` this machine runs per second, which no agent can exceed."""
    command = ["xargs", "--max-args=1", f"--max-procs={2 * (os.cpu_count() or 1)}", "sh", "-c"]
    started = time.perf_counter()
    subprocess.run(command, input=b"true\n" * count, check=True, timeout=WAIT_TIMEOUT)
    return count / (time.perf_counter() - started)


def job_rate(cluster: Quorum, name: str, tasks: int) -> float:
    started = time.perf_counter()
    cluster.run_job(name, tasks)
    seconds = time.perf_counter() - started
    time.sleep(SETTLE_SECONDS)
    return tasks / seconds


def request_rates(cluster: Quorum, seconds: int) -> dict[Row, float]:
    wait_until("a write", partial(try_write, cluster, cluster.leader()))
    return {
        row: rate(cluster, call, find(), duration)
        for row, call, find, duration in [
            (LEADER_READS, cluster.read, cluster.leader, max(1, seconds // 2)),
            (FOLLOWER_READS, cluster.read, cluster.follower, max(1, seconds // 2)),
            (LEADER_WRITES, cluster.write, cluster.leader, seconds),
            (FOLLOWER_WRITES, cluster.write, cluster.follower, seconds),
        ]
    }


def measure(cluster: Quorum, scale: float, *, with_rates: bool = True) -> dict[Row, float]:
    found, seconds, tasks = {}, max(1, round(5 * scale)), max(10, round(100 * scale))
    with running(cluster, 1):
        leader = cluster.processes[cluster.masters.index(cluster.leader())]
        found[MEMORY] = master_megabytes(leader.pid)[0]
        if cluster.run_job("warm", 2):
            found[JOB] = job_rate(cluster, "measured", tasks)
            if cluster.relax_confinement():
                found[UNCONFINED_JOB] = job_rate(cluster, "unconfined", tasks)
        if with_rates:
            found |= request_rates(cluster, seconds)
        pauses = range(max(1, round(PAUSES * scale)))
        found[SILENT] = median(failover_ms(cluster, signal.SIGSTOP) for _ in pauses)
        found[KILLED] = failover_ms(cluster, signal.SIGKILL)
    return found

"""A cluster of real processes on this machine, started by `caprock dev`."""

import os
import random
import re
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest.mock import patch

from caprock import Operator

START_SECONDS = 60
# The services of other suites, which may run at the same time, have the default ports.
TASK_PORTS = {"CAPROCK_RESOURCES": "ports:[25000-25999]"}


class Cluster:
    def __init__(self, output: str) -> None:
        found = re.findall(r"^ +master-\d+ +https?://(\S+) +pid (\d+)$", output, re.MULTILINE)
        self._pids = {address: int(pid) for address, pid in found}
        assert self._pids, f"no master in: {output}"
        (agent,) = re.findall(r"^ +agent-1 .* pid (\d+)$", output, re.MULTILINE)
        self._agent_pid = int(agent)

    @property
    def masters(self) -> list[str]:
        return list(self._pids)

    def leader_first(self) -> list[str]:
        """Lists the leader first, so that a client's stream comes from it and breaks with it."""
        # Otherwise later clients would start at the master that has answered this one.
        with (
            patch.dict(os.environ, XDG_CONFIG_HOME="", HOME=""),
            Operator(self.masters) as operator,
        ):
            info = operator.get("GET_MASTER")["get_master"]["master_info"]
        leader = f"{info['address']['ip']}:{info['address']['port']}"
        assert leader in self._pids, info
        return sorted(self.masters, key=lambda address: address != leader)

    def kill(self, master: str) -> None:
        os.kill(self._pids[master], signal.SIGKILL)

    @contextmanager
    def frozen(self, master: str) -> Iterator[None]:
        """Its connections stay open and silent, as when its machine loses power."""
        os.kill(self._pids[master], signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self._pids[master], signal.SIGCONT)

    @contextmanager
    def restarted_agent(self) -> Iterator[None]:
        """Kills the agent and restarts it."""
        command = Path(f"/proc/{self._agent_pid}/cmdline").read_bytes().split(b"\0")[:-1]
        os.kill(self._agent_pid, signal.SIGKILL)
        with subprocess.Popen(command, env={**os.environ, **TASK_PORTS}) as agent:
            try:
                yield
            finally:
                agent.terminate()


@contextmanager
def running_cluster(
    masters: int, directory: Path, *flags: str, **settings: str
) -> Iterator[Cluster]:
    """`settings` are master flags, given as environment variables."""
    program = os.environ.get("CAPROCK")
    assert program, "set CAPROCK to the program to test, such as target/debug/caprock"
    log = directory / "dev.log"
    options = ["--masters", str(masters), "--port", str(free_port(masters)), *flags]
    with log.open("wb") as output:
        process = subprocess.Popen(
            [program, "dev", *options, "--data-dir", str(directory / "data")],
            stdout=output,
            stderr=subprocess.STDOUT,
            env={**os.environ, **TASK_PORTS, **settings},
        )
    try:

        def is_up() -> bool:
            assert process.poll() is None, f"the cluster has ended: {log.read_text()}"
            return "Ctrl-C stops the cluster." in log.read_text()

        wait_until(is_up, "the cluster is up", START_SECONDS)
        yield Cluster(log.read_text())
    finally:
        process.send_signal(signal.SIGINT)
        try:
            process.wait(30)
        except subprocess.TimeoutExpired:
            process.kill()
            raise


def free_port(masters: int) -> int:
    """Picks the first master's port. Masters are 100 apart; the agent is next to the first."""
    for _ in range(100):
        # The kernel gives ports from 32768 to outgoing connections, even after this check.
        first = random.randrange(20000, 24500)
        with ExitStack() as sockets:
            try:
                for port in [first + 1, *range(first, first + 100 * masters, 100)]:
                    listener = sockets.enter_context(socket.socket())
                    listener.bind(("127.0.0.1", port))
            except OSError:
                continue
            return first
    raise AssertionError("no free ports between 20000 and 24500")


def wait_until(condition: Callable[[], bool], what: str, limit_seconds: float = 30) -> None:
    deadline = time.monotonic() + limit_seconds
    while not condition():
        assert time.monotonic() < deadline, f"waited {limit_seconds} s until {what}"
        time.sleep(0.05)

"""Starts and stops local clusters, with each member in its own process."""

import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from typing import Any, TypeVar

WAIT_TIMEOUT = 60

T = TypeVar("T")
C = TypeVar("C", bound="Cluster")


@dataclass(frozen=True)
class Login:
    """The CA that a client trusts, and the value of its Authorization header."""

    context: ssl.SSLContext
    authorization: str


def url(address: str, login: Login | None) -> str:
    return f"{'https' if login else 'http'}://{address}"


def request(
    address: str,
    path: str,
    body: str | None = None,
    method: str | None = None,
    timeout: float = 5,
    login: Login | None = None,
) -> Any:
    """Sends an HTTP request and returns its JSON response, or None if that is empty."""
    data = None if body is None else body.encode()
    headers = {"Content-Type": "application/json", "Accept": "application/json"}
    if login:
        headers["Authorization"] = login.authorization
    message = urllib.request.Request(url(address, login) + path, data, headers, method=method)
    context = login.context if login else None
    with urllib.request.urlopen(message, timeout=timeout, context=context) as response:
        return json.loads(response.read() or "null")


def wait_until(
    what: str, poll: Callable[[], T | None], timeout: float = WAIT_TIMEOUT, pause: float = 0.05
) -> T:
    """Returns the first true result of `poll`, which may fail while servers start."""
    deadline, failure = time.monotonic() + timeout, None
    while time.monotonic() < deadline:
        try:
            if result := poll():
                return result
        except (OSError, HTTPException, ValueError, KeyError) as error:
            failure = error
        time.sleep(pause)
    raise TimeoutError(f"timed out waiting for {what}") from failure


def free_addresses(count: int) -> list[str]:
    """Returns unused addresses whose ports are below the system's ephemeral range."""
    addresses: list[str] = []
    port = 5200 + os.getpid() % 1000 * 20
    while len(addresses) < count:
        port += 1
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)):
                addresses.append(f"127.0.0.1:{port}")
    return addresses


def port_of(address: str) -> int:
    return int(address.rsplit(":", 1)[1])


def read_all_processes(name: str) -> Iterator[tuple[int, bytes]]:
    """Yields each process ID with the contents of /proc/PID/NAME."""
    for number in filter(str.isdigit, os.listdir("/proc")):
        try:
            yield int(number), Path(f"/proc/{number}/{name}").read_bytes()
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue  # The process has exited, or is not ours.


@dataclass(frozen=True)
class Call:
    """A replicated write or a consistent read. KEY stands for three digits, and VALUE for eight."""

    method: str
    path: str
    body: str


class Cluster(ABC):
    """The first processes of a cluster are its masters, in the order of their addresses."""

    def __init__(self, installation: str) -> None:
        self.installation = installation
        self.directory = Path(tempfile.mkdtemp(prefix="compare-"))
        self.processes: list[subprocess.Popen[bytes]] = []
        self.masters: list[str] = []
        self.login: Login | None = None

    @abstractmethod
    def start(self, agents: int) -> None:
        """Starts the processes, and waits until the cluster is ready."""

    @abstractmethod
    def leader(self) -> str:
        """Returns the address of the leader's HTTP API."""

    def follower(self) -> str:
        """Returns the address of a follower, or of the only master."""
        leader = self.leader()
        return next((address for address in self.masters if address != leader), leader)

    def spawn(self, name: str, command: list[str], **variables: str) -> None:
        with open(self.directory / f"{name}.log", "ab") as log:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=os.environ | variables,
                start_new_session=True,
            )
        self.processes.append(process)

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
        # Executors and tasks run in their own sessions, but their sandbox path identifies them.
        mark = f"MESOS_SANDBOX={self.directory}/".encode()
        for pid, environment in read_all_processes("environ"):
            if mark in environment:
                try:
                    os.kill(pid, signal.SIGKILL)
                except ProcessLookupError:
                    continue


@contextmanager
def running(cluster: C, agents: int) -> Iterator[C]:
    """Starts and stops a cluster. Its directory is kept if anything fails."""
    try:
        cluster.start(agents)
        yield cluster
    except BaseException:
        print(f"the logs of the failed cluster are in {cluster.directory}", file=sys.stderr)
        raise
    finally:
        cluster.stop()
    shutil.rmtree(cluster.directory, ignore_errors=True)


class Quorum(Cluster):
    """Three members, each of which syncs its log."""

    write: Call
    read: Call

    def run_job(self, name: str, count: int) -> bool:
        """Runs `true` in so many tasks. Returns False if the system does not run tasks."""
        return False

    def relax_confinement(self) -> bool:
        """Lets later tasks run without namespaces. Returns False if that is not to be measured."""
        return False

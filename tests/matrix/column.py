"""One column of the matrix: a cluster, all clients and one fault, in namespaces of their own."""

import fcntl
import os
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from client import Cell, Client
from clusters import wait_until
from rows import ROOT, Row
from testbed import HOSTS, PRINCIPAL, Testbed

START_TIMEOUT = 300
# This tells a client that hangs from one on a busy machine.
ROUND_TIMEOUT = 45
ROUNDS_MAX = 10
PAUSES = [1, 2, 3]
# A task waits until the column unlocks its gate.
TASK = """cd "$(dirname "$0")"
echo "$1 $2" >>started
flock --shared "gate-$2" echo "$1 $2" >>finished
"""


def groups_at(address: str) -> set[int]:
    """Returns the process groups that have a connection to this address."""
    sockets = ["ss", "-Htnp", "state", "established", "dst", address]
    groups = set()
    for pid in re.findall(r"pid=(\d+)", subprocess.check_output(sockets, text=True)):
        with suppress(ProcessLookupError):
            groups.add(os.getpgid(int(pid)))
    return groups


class Column:
    def __init__(self, bed: Testbed, role: str, fault: str) -> None:
        self.bed, self.role, self.fault = bed, role, fault
        self.clients: list[Client] = []
        self.number = 0
        self.gates: dict[str, int] = {}
        for name in ["keeper", *map(str, range(ROUNDS_MAX))]:
            self.gates[name] = os.open(bed.file(f"gate-{name}", ""), os.O_RDONLY)
            fcntl.flock(self.gates[name], fcntl.LOCK_EX)
        for name in "started", "finished":
            bed.file(name, "")
        self.marks = bed.file("marks", "")

    def start(self, rows: list[Row]) -> None:
        bed = self.bed
        bed.start(1)
        variables, task = self.prepare_clients(), bed.file("task", TASK)
        bed.make_victim(self.role)
        for row in rows:
            own = variables | {"TASK": f"sh {task} {row.name}"}
            self.clients.append(Client(row, bed.directory / row.name, bed.config, own))
            if not row.is_command:
                self.start_alone(self.clients[-1])
        self.round("start", timeout=START_TIMEOUT)
        self.round("warm")
        self.round("healthy")

    def start_alone(self, client: Client) -> None:
        """Lets a client connect before the next starts. On busy CPUs it would change masters."""
        client.start()
        if client.row.runs_tasks:
            self.wait_for_tasks(START_TIMEOUT)
        elif client.row.is_direct:
            first = self.bed.given[0]
            with suppress(TimeoutError):  # The tables mark a client that is not at the victim.
                wait_until("a connection", lambda: client.process.pid in groups_at(first), 2)

    def prepare_clients(self) -> dict[str, str]:
        """Starts the job whose log the clients follow, and returns their variables."""
        bed, tail = self.bed, f"tail -n +1 -f {self.marks}"
        self.submit("log", tail)
        bed.wait_for_service("log", bed.masters)
        (task,) = bed.ask("/tasks")["tasks"]
        tools = bed.directory / "bin"
        tools.mkdir()
        (tools / "caprock").symlink_to(bed.installation)
        variables = {
            "PATH": f"{tools}:{os.environ['PATH']}",
            "PYTHON": sys.executable,
            "PYTHONUNBUFFERED": "1",
            "ROOT": str(ROOT),
            "MASTERS": ",".join(bed.urls() if bed.login else bed.given),
            "CAPROCK_DISCOVERY": " ".join(f"{url}/services" for url in bed.urls()),
            "TAIL": tail,
            "LOG_TASK": task["id"],
            "LOG_FRAMEWORK": task["framework_id"],
        }
        if bed.login:
            bed.file("header", f"Authorization: {bed.login.authorization}\n")
            ca_file = bed.file("ca.pem", bed.ca_file.read_text())
            variables |= {"PRINCIPAL": PRINCIPAL, "SECRET": bed.password, "SSL_CERT_FILE": ca_file}
            variables["TOKENS"] = str(bed.directory)
        return variables

    def submit(self, name: str, command: str) -> None:
        job = {"name": name, "user": "root", "command": command, "service": True, "ports": 1}
        self.bed.ask("/jobs", job)

    def round(
        self, name: str, event: Callable[[], None] = lambda: None, timeout: float = ROUND_TIMEOUT
    ) -> None:
        """Gives every client something to do immediately after the event, and waits for it."""
        number, mark = self.number, f"mark-{self.number}"
        # Commands need the service of a previous round.
        clients = [it for it in self.active() if number or not it.row.is_command]
        if name in ("fault", "absent"):
            # Such a stream ends after a timeout, for which the other columns should not wait.
            clients = [it for it in clients if not it.row.may_end]
        began = time.monotonic()
        event()
        fcntl.flock(self.gates[str(number)], fcntl.LOCK_UN)
        with open(self.marks, "a") as marks:
            print(mark, file=marks)
        for client in clients:
            if client.row.is_command:
                client.start(number)
        self.submit(mark, "exec sleep infinity")
        for client in clients:
            client.wait_for(number, name, began, began + timeout)
        self.bed.wait_for_service(mark, self.bed.survivors)
        self.number += 1
        self.wait_for_tasks(timeout)
        print(time.strftime("%T", time.gmtime()), f"round {number} ({name}) is complete")

    def active(self) -> list[Client]:
        return [client for client in self.clients if client.is_active()]

    def tasks(self, state: str) -> Counter[str]:
        return Counter((self.bed.directory / state).read_text().splitlines())

    def wait_for_tasks(self, timeout: float) -> None:
        """Waits until each client has started its latest task."""
        deadline = time.monotonic() + timeout
        for client in self.active():
            row = client.row
            number = self.number - row.is_command
            if not row.runs_tasks or (row.is_command and number < 1):
                continue
            while f"{row.name} {number}" not in self.tasks("started"):
                if time.monotonic() > deadline or not (row.is_command or client.reader.is_alive()):
                    client.cell.problems.append(f"task {number} does not start: {client.last_line}")
                    break
                time.sleep(0.05)

    def note_connections(self) -> None:
        """Notes the clients that have left the victim, as after an election on a busy machine."""
        groups = groups_at(HOSTS[0])
        for client in self.active():
            if client.row.is_direct and not client.row.is_command:
                client.cell.missed_the_fault = client.process.pid not in groups

    def inject(self) -> None:
        """Runs the rounds whose times are reported."""
        self.bed.make_victim(self.role)
        if self.role != "upstream":
            self.note_connections()
        self.injected = time.monotonic()
        if self.fault == "paused":
            for seconds in PAUSES:
                self.pause(seconds)
        else:
            self.round("fault", lambda: self.bed.inject(self.fault))
            self.round("absent")

    def pause(self, seconds: int) -> None:
        self.bed.make_victim(self.role)
        timer = threading.Timer(seconds, self.bed.repair, [self.fault])
        self.bed.inject(self.fault)
        self.round(f"fault of {seconds} s", timer.start)
        timer.join()
        self.wait_for_victim()

    def wait_for_victim(self) -> None:
        self.bed.wait_for_service(f"mark-{self.number - 1}", self.bed.masters)

    def finish(self, seconds: float) -> dict[str, Cell]:
        """Lets the victim return after this time, and checks what became of the tasks."""
        if self.fault != "paused":
            if (left := self.injected + seconds - time.monotonic()) > 0:
                time.sleep(left)
                self.round("long absent")
            self.round("return", lambda: self.bed.repair(self.fault))
            self.wait_for_victim()
        self.round("recovered")
        self.check_tasks()
        for client in self.clients:
            if client.row.is_log and any(len(times) > 1 for times in client.marks.values()):
                client.cell.problems.append("repeats lines of the log")
        return {client.row.name: client.cell for client in self.clients}

    def check_tasks(self) -> None:
        def lost() -> list[str]:
            unfinished = self.tasks("started").keys() - self.tasks("finished").keys()
            return sorted(task for task in unfinished if not task.endswith(f" {self.number}"))

        fcntl.flock(self.gates["keeper"], fcntl.LOCK_UN)
        with suppress(TimeoutError):  # The tasks are reported below.
            wait_until("the tasks", lambda: not lost(), ROUND_TIMEOUT)
        repeated = [task for task, count in self.tasks("started").items() if count > 1]
        cells = {client.row.name: client.cell for client in self.clients}
        for problem, tasks in ("was lost", lost()), ("ran twice", repeated):
            for row, name in map(str.split, tasks):
                cells[row].problems.append(f"task {name} {problem}")

"""A service, a stream of jobs and a framework on a site, and the checks of what became of them.

Tasks record their own starts and exits, so the checks do not rely on what the cluster reports.
"""

import ipaddress
import json
import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.host import wait_until
from harness.machine import Machine
from harness.site import Site

# Usage: task NAME COMMAND...
TASK = """\
#!/bin/sh -e
name=$1; shift
echo "$name $MESOS_EXECUTOR_ID $(hostname) $$" >>/shared/starts
"$@"
echo "$MESOS_EXECUTOR_ID" >>/shared/exits
"""
SERVICE = """\
name: web
every_agent: true
cpus: 0.01
ports: 1
service: {health: {http: /, interval: 1s, timeout: 30s}, min_healthy_time: 1s}
command: hostname >index.html; exec /shared/task web-$(hostname) busybox httpd -f -p $PORT0
"""
TASKS_PER_JOB = 3
# So many jobs must finish during a fault.
NEW_JOBS = 4
LEADER_ADDRESS = """
import caprock
print(caprock.Operator(None).get("GET_MASTER")["get_master"]["master_info"]["address"]["ip"])"""


@dataclass(frozen=True)
class Start:
    """One start of a process. All attempts of a task have its name, and each has its own ID."""

    name: str
    id: str
    machine: str
    pid: str

    def is_permanent(self) -> bool:
        return self.name.startswith(("web", "keeper"))


class Workload:
    def __init__(self, site: Site, lost_after: str | None = None) -> None:
        self._site = site
        for name in "starts", "exits", "requests":
            (site.shared / name).touch()
        (site.shared / "task").write_text(TASK)
        (site.shared / "task").chmod(0o755)
        site.laptop.run("caprock job submit -", stdin=SERVICE)
        script = Path(__file__).resolve().with_name("laptop") / "clients.py"
        command = [sys.executable, str(script), *([lost_after] if lost_after else [])]
        self._clients = site.laptop.start(command, site.directory / "clients.log")
        # A fault may end the tasks on its machine. Each check adds those that it has ended.
        self._killed: set[Start] = set()
        self._judged_launches: set[str] = set()

    def _lines(self, name: str) -> list[str]:
        # The last line is empty, or is still being written.
        return (self._site.shared / name).read_text().split("\n")[:-1]

    def _starts(self) -> list[Start]:
        return [Start(*line.split()) for line in self._lines("starts")]

    def _finished(self) -> list[Start]:
        exits = set(self._lines("exits"))
        return [it for it in self._starts() if it.id in exits]

    def _requests(self, kind: str) -> list[dict[str, Any]]:
        assert self._clients.poll() is None, "the clients have failed; see clients.log"
        return [it for it in map(json.loads, self._lines("requests")) if it["kind"] == kind]

    def _is_alive(self, start: Start) -> bool:
        machine = self._site.machines[start.machine]
        if not machine.is_on():
            return False
        # After a boot, another process may have the ID.
        return machine.succeeds(f"grep -qzx MESOS_EXECUTOR_ID={start.id} /proc/{start.pid}/environ")

    def wait_until_everywhere(self) -> None:
        """Waits until every server runs the service and a permanent task of the framework."""

        def keepers() -> set[str]:
            alive = (it for it in self._starts() if it not in self._killed)
            return {it.machine for it in alive if it.name.startswith("keeper")}

        servers = self._site.servers
        self._wait("the framework's tasks", lambda: {it.name for it in servers} - keepers())
        self.check_addresses(servers)

    def check_addresses(self, servers: list[Machine]) -> None:
        """Checks that the laptop reaches the service on these servers at its published address."""
        laptop = self._site.laptop

        def unpublished() -> set[str]:
            endpoints = laptop.run("caprock service resolve web").split()
            hosts = {it.rsplit(":", 1)[0]: it for it in endpoints}
            assert not [it for it in hosts if ipaddress.ip_address(it).is_loopback]
            found = [it for it in servers if it.address in hosts]
            for server in found:
                assert laptop.run(f"curl -fsS http://{hosts[server.address]}/") == server.name
            return {it.name for it in servers if it not in found}

        self._wait("the service", unpublished)
        leader = laptop.run([sys.executable, "-c", LEADER_ADDRESS])
        assert leader in [it.address for it in servers]

    def wait_for_new_work(self, since: float, servers: list[Machine]) -> None:
        """Waits until work that was requested after this time has finished on these servers."""
        names = {it.name for it in servers}

        def new(kind: str) -> list[str]:
            return [it["name"] for it in self._requests(kind) if it["sent"] > since]

        def finished() -> list[Start]:
            return [it for it in self._finished() if it.machine in names]

        def without_steps() -> set[str]:
            launched = new("launch")
            return names - {it.machine for it in finished() if it.name in launched}

        wait_until("new jobs to be accepted", lambda: len(new("job")) >= NEW_JOBS)
        tasks = tasks_of(new("job")[:NEW_JOBS])
        self._wait("new jobs", lambda: tasks - {it.name for it in finished()})
        self._wait("new tasks of the framework", without_steps)

    def check(self, restarted: Machine | list[Machine] | None) -> None:
        """Checks all work so far. Only a machine that was restarted may have lost its tasks."""
        machines = [restarted] if isinstance(restarted, Machine) else restarted or []
        excused = {it.name for it in machines}
        jobs, launches = self._requests("job"), self._requests("launch")
        self._wait_for_jobs(jobs)
        self._check_launches(launches, excused)

        names = tasks_of([it["name"] for it in jobs]) | {it["name"] for it in launches}
        finished, starts = self._finished(), self._starts()
        for start in set(starts) - set(finished) - self._killed:
            has_died = not self._is_alive(start) if start.is_permanent() else start.name in names
            if has_died:
                assert start.machine in excused, f"{start} was disturbed"
                self._killed.add(start)

        assert not repeated([it.id for it in starts]), "attempts were started twice"
        # A task that has finished just before the fault may not have been reported any more.
        self._killed |= superseded([it for it in starts if it.machine in excused], starts)
        assert not repeated([it.name for it in starts if it not in self._killed]), "tasks ran twice"
        assert len({it["id"] for it in self._requests("subscription")}) == 1

    def _wait_for_jobs(self, jobs: list[dict[str, Any]]) -> None:
        def unfinished() -> set[str]:
            listed = self._site.laptop.json("caprock job list --all -o json")
            states = {(it["id"], it["name"]): it["state"] for it in listed}
            found = {it["name"]: states.get((it["id"], it["name"]), "lost") for it in jobs}
            assert not [it for it in found.items() if it[1] in ("lost", "failed", "cancelled")]
            return {name for name, state in found.items() if state != "succeeded"}

        self._wait("all accepted jobs", unfinished)
        assert tasks_of([it["name"] for it in jobs]) <= {it.name for it in self._finished()}

    def _check_launches(self, launches: list[dict[str, Any]], excused: set[str]) -> None:
        def results() -> dict[str, dict[str, Any]]:
            return {it["name"]: it for it in self._requests("result")}

        # The masters wait for a machine that is off for much longer than a test does.
        launches = [it for it in launches if self._site.machines[it["machine"]].is_on()]
        steps = {it["name"] for it in launches if it["name"].startswith("step")}
        self._wait("the results of all launches", lambda: steps - results().keys())
        known = results()
        started, finished = ({it.name for it in of} for of in (self._starts(), self._finished()))
        for launch in launches:
            name = launch["name"]
            if name not in known or name in self._judged_launches:
                continue
            self._judged_launches.add(name)
            if known[name]["state"] == "TASK_FINISHED":
                assert name in finished
            elif known[name]["reason"] == "REASON_INVALID_OFFERS":
                # The offer has expired with its leader, so the launch was refused.
                assert name not in started
            else:
                assert launch["machine"] in excused, f"a launch was lost: {known[name]}"

    def _wait(self, what: str, missing: Callable[[], set[str]]) -> None:
        """Waits until nothing is missing, and otherwise names what is."""
        try:
            wait_until(what, lambda: not missing())
        except TimeoutError as error:
            raise TimeoutError(f"{error}; missing: {sorted(missing())}") from error


def tasks_of(jobs: list[str]) -> set[str]:
    return {f"{job}.{index}" for job in jobs for index in range(TASKS_PER_JOB)}


def repeated(values: list[str]) -> list[str]:
    return [value for value, count in Counter(values).items() if count > 1]


def superseded(candidates: list[Start], starts: list[Start]) -> set[Start]:
    """Returns the candidates that are not the last start of their task."""
    last = {it.name: it for it in starts}
    return {it for it in candidates if last[it.name] != it}

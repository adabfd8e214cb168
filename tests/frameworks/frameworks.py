"""How to start each framework, and how to read in its own output what it has seen."""

import json
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from cluster import GATEWAY, PRINCIPAL, USER, Cluster
from harness.host import wait_until
from harness.machine import SHARED

# script/suites/frameworks prepares this directory.
PROGRAMS = SHARED / "programs"
JAVA = f"{PROGRAMS}/jdk8/bin/java -XX:+UseSerialGC -XX:TieredStopAtLevel=1"
# One task runs through all failures. It finishes when the test kills its process.
KEEPER_PROCESS = "sleep 86400"
KEEPER, SHORT = f"{KEEPER_PROCESS} || true", "sleep 1"


@dataclass(frozen=True)
class Seen:
    # The address of the master in each subscription.
    subscriptions: list[str]
    errors: list[str]
    # Each task's states in their order, from its launch on. The first task is named `keeper`.
    tasks: dict[str, list[str]]


class Framework:
    """A scheduler that runs the keeper, and short tasks without end."""

    name: str
    subscribed = r"^subscribed (\S+)"
    error = r"^error (.*)"
    launch = r"^task (\S+) TASK_STAGING$"
    update = r"^task (\S+) (TASK_\w+) "

    def __init__(self, cluster: Cluster) -> None:
        self._home = cluster.home
        self._directory = cluster.site.directory
        self.log = self._directory / f"{self.name}.log"
        self._processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        raise NotImplementedError

    def _run(self, command: str, log: Path, **variables: str) -> None:
        variables |= {"PRINCIPAL": PRINCIPAL, "KEEPER": KEEPER, "SHORT": SHORT}
        settings = [f"{name}={value}" for name, value in variables.items()]
        self._processes.append(self._home.start(["env", *settings, *command.split()], log))

    def seen(self) -> Seen:
        # The last line may be incomplete.
        text = self.log.read_text(errors="replace").rpartition("\n")[0]
        tasks: dict[str, list[str]] = {}
        launches = [(it, "TASK_STAGING") for it in re.findall(self.launch, text, re.M)]
        for task, state in launches + re.findall(self.update, text, re.M):
            tasks.setdefault("keeper" if task.startswith("keeper") else task, []).append(state)
        errors = re.findall(self.error, text, re.M)
        errors += [
            f"exit status {it.returncode}" for it in self._processes if it.poll() is not None
        ]
        return Seen(re.findall(self.subscribed, text, re.M), errors, tasks)


class Java(Framework):
    """A scheduler and an executor on Mesos' own classes, with libcaprock_mesos.so."""

    name = "java"

    def start(self) -> None:
        java = f"{JAVA} -Xmx64m -cp {PROGRAMS}/mesos.jar:{PROGRAMS}/classes"
        self._run(
            f"{java} Steady {GATEWAY}",
            self.log,
            MESOS_NATIVE_JAVA_LIBRARY="/usr/lib/caprock/libcaprock_mesos.so",
            # The agent gives the library to the executor.
            EXECUTOR=f"exec {java} Commands",
        )


class MesosGo(Framework):
    name = "mesos-go"

    def start(self) -> None:
        self._run(f"{PROGRAMS}/busy {GATEWAY}", self.log)


class Singularity(Framework):
    """HubSpot's scheduler, which runs the short tasks on a schedule."""

    name = "singularity"
    subscribed = r"Starting up\.\.\. fetching state data from: http://([^/]+)"
    error = r"(Observable was unexpectedly closed|Could not connect|Abort called.*)"
    launch = r": Launching (\S+) with possible offers"
    update = r"Update: task (\S+) is now (TASK_\w+)"

    def start(self) -> None:
        jar = f"{PROGRAMS}/singularity.jar"
        # Singularity stores its own state in ZooKeeper, whose server is in the same archive.
        server = "org.apache.zookeeper.server.ZooKeeperServerMain 2181 /var/tmp/zookeeper"
        options = f"-Xmx128m -Dzookeeper.jmx.log4j.disable=true -cp {jar}"
        self._run(f"{JAVA} {options} {server}", self._directory / "zookeeper.log")
        self._home.path("/etc/singularity.yaml").write_text(json.dumps(SINGULARITY))
        self._run(f"{JAVA} -Xmx512m -jar {jar} server /etc/singularity.yaml", self.log)
        wait_until("Singularity to start", self._has_started, seconds=600)
        self._deploy({"id": "keeper", "requestType": "RUN_ONCE"}, KEEPER)
        for second in range(3):
            schedule = {"scheduleType": "QUARTZ", "quartzSchedule": f"{second}/3 * * * * ?"}
            self._deploy({"id": f"short{second}", "requestType": "SCHEDULED", **schedule}, SHORT)

    def _has_started(self) -> bool:
        errors = self.seen().errors
        assert not errors, errors
        text = self.log.read_text(errors="replace")
        return "Finished startup" in text and "Server: Started" in text

    def _deploy(self, request: dict[str, str], command: str) -> None:
        resources = {"cpus": 0.1, "memoryMb": 32, "numPorts": 0}
        deploy = {"requestId": request["id"], "id": "1", "command": command, "resources": resources}
        for path, body in ("requests", request), ("deploys", {"deploy": deploy}):
            url = f"127.0.0.1:7099/api/{path}"
            self._home.run(["curl", "--fail-with-body", "--json", json.dumps(body), url])


SINGULARITY = {
    "server": {
        "type": "simple",
        "applicationContextPath": "/",
        "connector": {"type": "http", "port": 7099},
    },
    "mesos": {
        "master": GATEWAY,
        "frameworkName": "singularity",
        "frameworkId": "singularity",
        "frameworkUser": USER,
        "credentialPrincipal": PRINCIPAL,
    },
    "zookeeper": {"quorum": "127.0.0.1:2181", "zkNamespace": "singularity"},
    "logging": {"loggers": {"com.hubspot.singularity.mesos": "DEBUG"}},
    # It then holds offers, and a failover finds some of them unanswered.
    "cacheOffers": True,
    "checkSchedulerEverySeconds": 1,
    "checkDeploysEverySeconds": 1,
}

FRAMEWORKS = {it.name: it for it in (Java, MesosGo, Singularity)}

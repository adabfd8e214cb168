"""The configuration of the compared schedulers: Mesos, Caprock and Nomad."""

import getpass
import json
import os
import socket
import subprocess
from pathlib import Path

from clusters import (
    WAIT_TIMEOUT,
    Call,
    Cluster,
    Quorum,
    free_addresses,
    port_of,
    request,
    wait_until,
)

MEMORY_MB = 1_000_000
RESOURCES = f"cpus:1000;mem:{MEMORY_MB};disk:1000000;ports:[20000-60000]"
# The other systems run without authentication too. `--tls require` cancels this variable.
OPEN = {"CAPROCK_OPEN": "127.0.0.0/8"}
MESOS_SCRIPTS = (Path(__file__).resolve().parents[2] / "tests" / "mesos").resolve(strict=True)


class MesosApi(Cluster):
    """A cluster that serves the Mesos API."""

    def wait_for_agents(self, count: int) -> None:
        def are_active() -> bool:
            agents = request(self.masters[0], "/slaves", login=self.login)["slaves"]
            return len([agent for agent in agents if agent["active"]]) == count

        wait_until(f"{count} agents", are_active)

    def leader(self) -> str:
        connection = socket.create_connection(("127.0.0.1", port_of(self.masters[0])), 5)
        if self.login:
            connection = self.login.context.wrap_socket(connection, server_hostname="127.0.0.1")
        with connection:
            connection.sendall(b"GET /redirect HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            for line in connection.makefile("rb"):
                if line.lower().startswith(b"location:"):
                    address = line.split(b"//")[1].split(b"/")[0].strip().decode()
                    return f"127.0.0.1:{port_of(address)}"
        raise OSError("there is no leader")


class Mesos(MesosApi):
    """One Mesos master with its registry on disk. It does not store tasks there."""

    def start(self, agents: int) -> None:
        addresses, home = free_addresses(agents + 1), self.installation
        self.masters = addresses[:1]
        is_replicated = os.path.exists(f"{home}/svn")
        for number, address in enumerate(addresses):
            role = "agent" if number else "master"
            work = self.directory / str(number)
            work.mkdir()
            self.spawn(
                f"{role}-{number}",
                [f"{home}/python2", f"{MESOS_SCRIPTS}/node.py", role, home]
                + (self.masters if number else []),
                LD_LIBRARY_PATH=f"{home}/lib",
                PYTHONPATH=f"{home}/site",
                LIBPROCESS_IP="127.0.0.1",
                LIBPROCESS_PORT=str(port_of(address)),
                MESOS_HOSTNAME="127.0.0.1",
                MESOS_WORK_DIR=str(work),
                MESOS_REGISTRY="replicated_log" if is_replicated and not number else "in_memory",
                MESOS_RESOURCES=RESOURCES,
                MESOS_CONTAINERIZERS="mesos",
                MESOS_LAUNCHER="posix",
                MESOS_ISOLATION="posix/cpu,posix/mem",
                MESOS_LAUNCHER_DIR=str(MESOS_SCRIPTS),
                MESOS_SYSTEMD_ENABLE_SUPPORT="false",
                MESOS_APPC_STORE_DIR=f"{work}/appc",
                MESOS_DOCKER_STORE_DIR=f"{work}/docker",
            )
            if not number:
                self.wait_for_agents(0)
        self.wait_for_agents(agents)


class Caprock(MesosApi, Quorum):
    write = Call(
        "POST",
        "/api/v1",
        '{"type":"UPDATE_WEIGHTS",'
        '"update_weights":{"weight_infos":[{"role":"kKEY","weight":VALUE}]}}',
    )
    read = Call("POST", "/api/v1", '{"type":"GET_WEIGHTS"}')
    # As for Mesos, whose default isolators set no limits.
    isolation = "posix/cpu,posix/mem"

    def __init__(self, binary: str, *agent_flags: str) -> None:
        super().__init__(binary)
        self.agent_flags = agent_flags
        self.master_flags: list[str] = []
        self.job_flags: list[str] = []

    def prepare_for_agents(self) -> None:
        """Runs after the masters have been started, and before the agents are."""

    def start(self, agents: int) -> None:
        addresses = free_addresses(3 + agents)
        self.masters = addresses[:3]
        quorum = ",".join(f"{number}={address}" for number, address in enumerate(self.masters, 1))
        for number, address in enumerate(self.masters, 1):
            name = f"master-{number}"
            flags = [f"--id={number}", f"--listen={address}", f"--quorum={quorum}"]
            flags += [f"--data-dir={self.directory / name}", *self.master_flags]
            self.spawn(name, [self.installation, "master", *flags], **OPEN)
        self.prepare_for_agents()
        for number, address in enumerate(addresses[3:], 1):
            name = f"agent-{number}"
            flags = [f"--masters={','.join(self.masters)}", f"--listen={address}"]
            flags += ["--hostname=127.0.0.1", f"--work-dir={self.directory / name}"]
            flags += [f"--isolation={self.isolation}"]
            flags += [f"--resources={RESOURCES}", *self.agent_flags]
            self.spawn(name, [self.installation, "agent", *flags], **OPEN)
        self.wait_for_agents(agents)

    def run_job(self, name: str, count: int) -> bool:
        flags = [f"--masters={','.join(self.masters)}", f"--name={name}", f"--count={count}"]
        flags += ["--command=true", "--cpus=0.01", "--mem=32", "--wait", *self.job_flags]
        command = [self.installation, "job", "submit", *flags]
        self.run(command)
        return True

    def run(self, command: list[str]) -> str:
        """Runs a command with a configuration directory of its own, which holds its login."""
        variables = os.environ | {"XDG_CONFIG_HOME": str(self.directory)}
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=WAIT_TIMEOUT, env=variables
        )
        if result.returncode:
            raise OSError(f"{' '.join(command[1:3])} failed: {result.stdout}{result.stderr}")
        return result.stdout

    def submit(self, address: str, script: Path, count: int, memory: int, is_urgent: bool) -> None:
        """Submits an urgent or a preemptible batch job, which is named after its script."""
        job = {
            "name": script.stem,
            "user": getpass.getuser(),
            "command": f". '{script}'",
            "count": count,
            "cpus": 1,
            "mem": memory,
            "priority": 90 if is_urgent else 10,
            "preemptible": not is_urgent,
        }
        request(address, "/jobs", json.dumps(job))

    def cancel(self, name: str) -> None:
        request(self.leader(), f"/jobs/{name}", method="DELETE")


class Nomad(Quorum):
    """Three Nomad servers, and clients that run tasks with the raw_exec driver."""

    write = Call("PUT", "/v1/var/kKEY", '{"Items":{"value":"VALUE"}}')
    read = Call("GET", "/v1/var/k000", "")
    is_tuned = False

    def start(self, agents: int) -> None:
        # Nomad probes cloud metadata addresses and checks for updates unless it is told not to.
        if [name for _, name in socket.if_nameindex()] != ["lo"]:
            raise RuntimeError("Nomad must run in a network namespace that has only loopback")
        addresses = free_addresses(3 * (3 + agents))
        http, self.rpc, serf = addresses[0::3], addresses[1::3], addresses[2::3]
        self.masters = http[:3]
        server = {"enabled": True, "bootstrap_expect": 3, "server_join": {"retry_join": serf[:3]}}
        if self.is_tuned:
            server["raft_multiplier"] = 1
        client = {
            "enabled": True,
            "servers": self.rpc[:3],
            "network_interface": "lo",
            "cpu_total_compute": 1_000_000,
            "memory_total_mb": MEMORY_MB,
            # Otherwise Nomad would spend the measurement on removing finished allocations.
            "gc_max_allocs": 10_000,
            "gc_disk_usage_threshold": 100,
            "options": {
                "fingerprint.denylist": "consul,env_aws,env_gce,env_azure,env_digitalocean",
                # The Docker driver would connect to this machine's daemon.
                "driver.allowlist": "raw_exec",
            },
        }
        for number in range(3 + agents):
            if number == 3:
                # A client that registers before the keyring exists retries only after 15 s or more.
                wait_until("Nomad's keyring", self.has_keyring)
            own = {"http": http[number], "rpc": self.rpc[number], "serf": serf[number]}
            config = {
                "name": f"n{number}",
                "data_dir": f"{self.directory}/n{number}",
                "bind_addr": "127.0.0.1",
                "advertise": own,
                "ports": {name: port_of(address) for name, address in own.items()},
                "disable_update_check": True,
                "limits": {"http_max_conns_per_client": 0},
                "consul": dict.fromkeys(
                    ["auto_advertise", "server_auto_join", "client_auto_join"], False
                ),
            }
            raw_exec = {"raw_exec": {"config": {"enabled": True}}}
            config |= {"server": server} if number < 3 else {"client": client, "plugin": raw_exec}
            path = self.directory / f"n{number}.json"
            path.write_text(json.dumps(config))
            self.spawn(f"n{number}", [self.installation, "agent", f"-config={path}"])

        def is_ready() -> bool:
            nodes = request(self.leader(), "/v1/nodes")
            health = request(self.leader(), "/v1/operator/autopilot/health")
            ready = [node for node in nodes if node["Status"] == "ready"]
            return len(ready) == agents and health["FailureTolerance"] == 1

        wait_until("Nomad", is_ready)

    def has_keyring(self) -> bool:
        """Stores a variable, which the leader has to encrypt."""
        return bool(request(self.leader(), "/v1/var/ready", self.write.body, "PUT"))

    def stop(self) -> None:
        super().stop()
        # Nomad mounts a file system for the secrets of each task.
        points = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        if own := [point for point in points if point.startswith(f"{self.directory}/")]:
            subprocess.run(["umount", "--lazy", *own], check=True)

    def leader(self) -> str:
        return self.masters[self.rpc.index(request(self.masters[0], "/v1/status/leader"))]

    def run_job(self, name: str, count: int) -> bool:
        task = {
            "Name": "true",
            "Driver": "raw_exec",
            "Config": {"command": "/bin/sh", "args": ["-c", "true"]},
            "Resources": {"CPU": 20, "MemoryMB": 32},
            "LogConfig": {"Disabled": self.is_tuned},
        }
        group = {"Name": "true", "Count": count, "Tasks": [task]}
        leader = self.leader()
        job = {"ID": name, "Type": "batch", "TaskGroups": [group]}
        request(leader, "/v1/jobs", json.dumps({"Job": job}))

        def is_complete() -> bool:
            summary = request(leader, f"/v1/job/{name}/summary")["Summary"]["true"]
            return bool(summary["Complete"] == count)

        wait_until("Nomad's job", is_complete, 5 * WAIT_TIMEOUT)
        return True

    def enable_batch_preemption(self) -> None:
        path = "/v1/operator/scheduler/configuration"
        config = request(self.leader(), path)["SchedulerConfig"]
        config["PreemptionConfig"]["BatchSchedulerEnabled"] = True
        request(self.leader(), path, json.dumps(config))

    def submit(self, address: str, script: Path, count: int, memory: int, is_urgent: bool) -> None:
        """Submits an urgent or a preemptible batch job, which is named after its script."""
        task = {
            "Name": "script",
            "Driver": "raw_exec",
            "Config": {"command": "/bin/sh", "args": ["-c", f". '{script}'"]},
            "KillSignal": "SIGTERM",
            "Resources": {"CPU": 1000, "MemoryMB": memory},
        }
        job = {
            "ID": script.stem,
            "Type": "batch",
            "Priority": 90 if is_urgent else 10,
            "TaskGroups": [{"Name": "script", "Count": count, "Tasks": [task]}],
        }
        request(address, "/v1/jobs", json.dumps({"Job": job}))

    def cancel(self, name: str) -> None:
        request(self.leader(), f"/v1/job/{name}", method="DELETE")


class TunedNomad(Nomad):
    """It has the lowest `raft_multiplier`, and starts no log collector for each task.

    That multiplier is also the default of Nomad 1.11, which has no shorter election timeout.
    """

    is_tuned = True

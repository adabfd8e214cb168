"""The cluster of one column: three masters in network namespaces, an agent and a gateway.

The agent, the gateway and the clients share the namespace that has the switch.
"""

import base64
import json
import os
import secrets
import signal
import ssl
import subprocess
from typing import Any

from clusters import WAIT_TIMEOUT, Cluster, Login, request, url, wait_until
from harness import network
from harness.host import Host

MASTER_NUMBERS = [1, 2, 3]
CLIENT_NUMBER = 9
HOSTS = [network.address(number) for number in MASTER_NUMBERS]
CLIENT_HOST = network.address(CLIENT_NUMBER)
SWITCH = network.Switch(Host())
GATEWAY = "127.0.0.1:5060"
DNS_PORT = 8600
PRINCIPAL = "ops"


def create_network() -> None:
    # This hides the machine's named namespaces, and keeps the agent's runtime state apart.
    subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run"], check=True)
    SWITCH.create(CLIENT_NUMBER)
    for number in MASTER_NUMBERS:
        SWITCH.add_port(number)


class Testbed(Cluster):
    """Faults hit the first master. Every client starts there, unless the role is `upstream`."""

    def __init__(self, binary: str, uses_tls: bool, role: str) -> None:
        super().__init__(binary)
        self.masters = [f"{host}:5050" for host in HOSTS]
        self.survivors = self.masters[1:]
        self.given = self.masters[::-1] if role == "upstream" else self.masters
        self.password = secrets.token_hex() if uses_tls else ""
        self.ca_file = self.directory / "master-2/tls/authorities.pem"
        self.config = self.directory / "config"
        self.master_flags: list[str] = []
        self.variables = {} if uses_tls else {"CAPROCK_OPEN": "0.0.0.0/0"}

    def file(self, name: str, text: str) -> str:
        path = self.directory / name
        path.touch(0o600)
        path.write_text(text)
        return str(path)

    def cli(self, arguments: str) -> str:
        command = [self.installation, *arguments.split()]
        variables = os.environ | {"XDG_CONFIG_HOME": str(self.config)}
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=WAIT_TIMEOUT, env=variables
        )
        if result.returncode:
            raise OSError(f"{arguments} failed: {result.stdout}{result.stderr}")
        return result.stdout

    def retry_cli(self, arguments: str) -> str:
        return wait_until(arguments, lambda: [self.cli(arguments)])[0]

    def ask(self, path: str, body: object = None) -> Any:
        """Repeats a request until a master that the fault spares answers it."""
        address, text = self.survivors[0], json.dumps(body) if body else None
        return wait_until(path, lambda: [request(address, path, text, login=self.login)])[0]

    def urls(self) -> list[str]:
        return [url(address, self.login) for address in self.given]

    def join_flags(self, role: str) -> list[str]:
        if not self.password:
            return []
        kind = "--new-cluster" if role == "master" else f"--role={role}"
        token = self.file(f"{role}.token", self.retry_cli(f"token create {kind}"))
        return [f"--join-token-file={token}"]

    def start(self, agents: int) -> None:
        create_network()
        masters = f"--masters={','.join(self.given)}"
        self.cli(f"context set matrix {masters}")
        self.master_flags = self.join_flags("master")
        if self.password:
            credentials = self.file("credentials", f"{PRINCIPAL} {self.password}\n")
            self.master_flags.append(f"--credentials={credentials}")
        for number in 3, 2, 1:
            self.start_master(number)
        self.victim = self.processes[-1]
        if self.password:
            self.retry_cli(f"login --name={PRINCIPAL} --data-dir={self.directory}/master-2")
            pair = base64.b64encode(f"{PRINCIPAL}:{self.password}".encode()).decode()
            self.login = Login(ssl.create_default_context(cafile=self.ca_file), f"Basic {pair}")
        flags = [masters, f"--listen={CLIENT_HOST}:5051", f"--hostname={CLIENT_HOST}"]
        flags += [f"--work-dir={self.directory}/agent", *self.join_flags("agent")]
        # The agents of all columns share the machine's cgroups, so they must not enforce limits.
        flags += ["--isolation=posix/cpu,posix/mem", "--resources=cpus:100;mem:100000"]
        self.spawn("agent", [self.installation, "agent", *flags], **self.variables)
        flags = [masters, f"--listen={GATEWAY}", f"--data-dir={self.directory}/gateway"]
        flags += self.join_flags("gateway")
        self.spawn("gateway", [self.installation, "gateway", *flags], **self.variables)
        flags = [f"--server=/caprock/{host}#{DNS_PORT}" for host in HOSTS]
        flags += ["--all-servers", "--no-daemon", "--no-resolv", "--conf-file=/dev/null"]
        self.spawn("resolver", ["dnsmasq", *flags])
        wait_until("the agent", lambda: len(self.ask("/slaves")["slaves"]) == agents)
        wait_until("the gateway", lambda: request(GATEWAY, "/version"))

    def start_master(self, number: int) -> None:
        quorum = ",".join(f"{member}={address}" for member, address in enumerate(self.masters, 1))
        flags = [f"--id={number}", f"--listen={self.masters[number - 1]}", f"--quorum={quorum}"]
        flags += [f"--data-dir={self.directory}/master-{number}", *self.master_flags]
        flags += [f"--dns-listen={HOSTS[number - 1]}:{DNS_PORT}"]
        # Real masters do not compete with their clients for CPUs.
        machine = ["nice", "-n", "-10", "nsenter", f"--net={network.namespace(number)}"]
        command = [*machine, self.installation, "master", *flags]
        self.spawn(f"master-{number}", command, **self.variables)

    def leader(self) -> str:
        info = self.ask("/api/v1", {"type": "GET_MASTER"})["get_master"]["master_info"]
        return f"{info['address']['ip']}:{info['address']['port']}"

    def make_victim(self, role: str) -> None:
        """Makes the first master the leader or a follower."""

        def has_role() -> bool:
            if (self.leader() == self.masters[0]) == (role != "follower"):
                return True
            self.cli(f"quorum transfer-leader --to={3 if role == 'follower' else 1}")
            return False

        wait_until(f"the first master as {role}", has_role)

    def inject(self, fault: str) -> None:
        if fault == "unplugged":
            SWITCH.unplug(1)
        elif fault == "killed":
            self.victim.kill()
        else:
            self.victim.send_signal(signal.SIGSTOP)
            # Its threads keep serving until one of them has taken the signal.
            os.waitpid(self.victim.pid, os.WUNTRACED)

    def repair(self, fault: str) -> None:
        if fault == "unplugged":
            SWITCH.plug(1)
        elif fault == "killed":
            self.victim.wait()
            self.start_master(1)
            self.victim = self.processes[-1]
        else:
            self.victim.send_signal(signal.SIGCONT)

    def wait_for_service(self, name: str, masters: list[str]) -> None:
        def is_listed() -> bool:
            path = f"/services/{name}"
            return all(request(it, path, login=self.login)["instances"] for it in masters)

        wait_until(f"the service {name} at {masters}", is_listed)

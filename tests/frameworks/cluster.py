"""The cluster that the frameworks run on, and the failures of its masters."""

import json
from collections.abc import Callable

from harness.host import wait_until
from harness.machine import Machine
from harness.site import ACLS, Site, full_name, on_each

GATEWAY = "127.0.0.1:5060"
PRINCIPAL = "scheduler"
USER = "nobody"
SUBMITTER = {"role": "submitter", "principals": [PRINCIPAL], "users": [USER]}
VIEWER = {"role": "viewer", "principals": [PRINCIPAL]}


class Cluster:
    """Three masters, whose only opening is that of a gateway. The gateway, the schedulers and the
    only agent run on the laptop, so that no failure of a master's machine is a reason to lose a
    task."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.home = site.laptop

    def form(self) -> None:
        on_each(self.site.machines.values(), self._install)
        masters = [full_name(it.name) for it in self.site.servers]
        first, *others = self.site.servers
        token = first.run(["caprock-setup", "master", "--new-cluster", *masters])
        on_each(others, lambda it: it.run(["caprock-setup", "master", *masters], stdin=token))
        first.retry("caprock login --name ops")
        for role, name in ("agent", ""), ("gateway", "--name laptop"):
            token = first.run(f"caprock token create --role {role} {name}")
            self.home.run(["caprock-setup", role, *masters], stdin=token)
        token = first.run("caprock token create --role operator --name ops")
        addresses = ",".join(f"{it}:5050" for it in masters)
        self.home.run(f"caprock context set site --masters {addresses}")
        self.home.run("cat >ops.token; caprock login --join-token-file ops.token", stdin=token)
        self.home.run(f"caprock cluster open gateway/laptop --for frameworks,read --as {PRINCIPAL}")
        self.home.retry(f"curl --fail {GATEWAY}/roles")
        self.wait_for_masters()

    def _install(self, machine: Machine) -> None:
        self.site.install(machine)
        acls = {"role_bindings": [*ACLS["role_bindings"], SUBMITTER, VIEWER]}
        machine.path("/etc/caprock/acls.json").write_text(json.dumps(acls))
        machine.run("""echo 'resources = "cpus:4;mem:4096"' >>/etc/caprock/agent.toml""")

    def wait_for_masters(self) -> None:
        wait_until("all masters", lambda: all(it["ready"] for it in self.site.masters().values()))

    def leader(self) -> Machine:
        def find() -> Machine | None:
            leaders = [it for it, row in self.site.masters().items() if row["role"] == "leader"]
            return leaders[0] if len(leaders) == 1 else None

        return wait_until("a leader", find)


# Each failure calls this while it lasts. It returns when the framework has done more work.
Work = Callable[[], None]


def kill(cluster: Cluster, work: Work) -> None:
    leader = cluster.leader()
    # Stopping the unit keeps systemd from starting the master again.
    leader.run("""
        kill -KILL "$(systemctl show --value -p MainPID caprock-master)"
        systemctl stop caprock-master""")
    work()
    leader.run("systemctl start caprock-master")


def terminate(cluster: Cluster, work: Work) -> None:
    leader = cluster.leader()
    leader.run("systemctl stop caprock-master")
    work()
    leader.run("systemctl start caprock-master")


def transfer(cluster: Cluster, work: Work) -> None:
    cluster.home.retry("caprock quorum transfer-leader")
    work()


def power_off(cluster: Cluster, work: Work) -> None:
    leader = cluster.leader()
    leader.power_off()
    work()
    leader.power_on()


def unplug(cluster: Cluster, work: Work) -> None:
    """Unlike a machine that was off, this one returns with its term and its connections."""
    leader = cluster.leader()
    leader.unplug()
    work()
    leader.plug()


def rolling_restart(cluster: Cluster, work: Work) -> None:
    for server in cluster.site.servers:
        server.run("systemctl restart caprock-master")
        cluster.wait_for_masters()
        work()


FAILURES = [*[kill, terminate, transfer, power_off, unplug] * 2, rolling_restart]

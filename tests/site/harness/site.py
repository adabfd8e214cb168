"""Three servers and a laptop, and the cluster of docs/operating/first-cluster.md on them."""

import shutil
import sys
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from . import debian, network
from .host import CHECKOUT, wait_until
from .machine import Machine
from .sandbox import Sandbox, sandbox, workspace

DOMAIN = "site.test"
SERVERS = {"m1": 1, "m2": 2, "m3": 3}
NAME_SERVERS = ["m1", "m2"]
# These are off and empty until a test adds them.
RESERVE = {f"m{number}": number for number in range(4, 10)}
NUMBERS = {**SERVERS, **RESERVE, "laptop": 100}
# The virtual environment and its interpreter. The machines have their own /usr.
PYTHON = [Path(it) for it in sorted({sys.prefix, sys.base_prefix} - {"/usr"})]
ACLS = {"role_bindings": [{"role": "admin", "principals": ["ops"]}]}
NAME_SERVER_UNIT = """\
[Unit]
Before=network-online.target

[Service]
Type=forking
ExecStart=/usr/sbin/dnsmasq --no-resolv --no-hosts --addn-hosts=/etc/zone --local=/#/ \\
  --interface=eth0 --bind-interfaces
ExecReload=kill -HUP $MAINPID
"""


def full_name(machine: str) -> str:
    return f"{machine}.{DOMAIN}"


def write_settings(layer: Path, name: str) -> None:
    """Writes what Debian's installer and the site's administrator have put on an empty machine."""
    servers = "".join(f"nameserver {network.address(NUMBERS[it])}\n" for it in NAME_SERVERS)
    files = {
        "hostname": f"{name}\n",
        "hosts": f"127.0.0.1 localhost\n127.0.1.1 {full_name(name)} {name}\n::1 localhost\n",
        "resolv.conf": f"search {DOMAIN}\n{servers}",
        "systemd/journald.conf": "[Journal]\nForwardToConsole=yes\n",
    }
    units = layer / "etc/systemd/system"
    (units / "multi-user.target.wants").mkdir(parents=True)
    # A login prompt would share the console with the log, and timers would run apt.
    for unit in "console-getty.service", "timers.target":
        (units / unit).symlink_to("/dev/null")
    if name in NAME_SERVERS:
        records = (f"{network.address(number)} {full_name(it)}\n" for it, number in NUMBERS.items())
        files["zone"] = "".join(records)
        files["systemd/system/dns.service"] = NAME_SERVER_UNIT
        (units / "multi-user.target.wants/dns.service").symlink_to("../dns.service")
    for path, text in files.items():
        (layer / "etc" / path).write_text(text)


def on_each(machines: Iterable[Machine], action: Callable[[Machine], object]) -> None:
    """Acts on several machines concurrently."""
    with ThreadPoolExecutor() as pool:
        list(pool.map(action, machines))


class Site:
    """A running site. The first two servers are also its name servers."""

    def __init__(self, directory: Path) -> None:
        own = Sandbox(directory)
        self.directory = directory
        self.shared = directory / "shared"
        self.machines: dict[str, Machine] = {}
        self.reserve: dict[str, Machine] = {}
        for name, number in NUMBERS.items():
            layers = [directory / "settings" / name, (directory / "system").readlink()]
            if (directory / "programs").exists():
                layers.insert(1, (directory / "programs").readlink())
            # The laptop can run the checkout's scripts, with the Python that runs this one.
            mounts = [CHECKOUT, *PYTHON] if name == "laptop" else []
            group = self.reserve if name in RESERVE else self.machines
            group[name] = Machine(own, name, number, layers, mounts)
        self.servers = [self.machines[name] for name in SERVERS]
        self.laptop = self.machines["laptop"]

    def install(self, machine: Machine) -> None:
        """Installs the site's package."""
        machine.install((self.directory / "caprock.deb").readlink())

    def add_machine(self, name: str) -> Machine:
        """Boots a machine of the reserve, and installs the package on it."""
        machine = self.reserve.pop(name)
        self.machines[name] = machine
        machine.power_on()
        self.install(machine)
        return machine

    def form_cluster(
        self, by_name: bool = True, configure: Callable[[Machine], None] | None = None
    ) -> None:
        """Starts a master and an agent on each server, and logs the laptop in as `ops`.

        `configure` can change the settings of each server before its services start.
        """
        on_each(self.machines.values(), self.install)
        if configure:
            on_each(self.servers, configure)
        masters = [full_name(it.name) if by_name else it.address for it in self.servers]
        first, *others = self.servers
        token = first.run(["caprock-setup", "master", "--new-cluster", *masters])
        on_each(others, lambda it: it.run(["caprock-setup", "master", *masters], stdin=token))
        on_each(self.servers, lambda it: it.run(["caprock-setup", "agent", *masters]))
        first.retry("caprock login --name ops")
        token = first.run("caprock token create --role operator --name ops")
        addresses = ",".join(f"{it}:5050" for it in masters)
        self.laptop.run(f"caprock context set site --masters {addresses}")
        self.laptop.run("cat >ops.token; caprock login --join-token-file ops.token", stdin=token)
        self.wait_until_whole()

    def masters(self) -> dict[Machine, dict[str, Any]]:
        """Returns the row of `caprock quorum status` for each server."""
        rows = self.laptop.json("caprock quorum status -o json")
        by_host = {row["address"].removesuffix(":5050"): row for row in rows}
        return {it: by_host.get(full_name(it.name)) or by_host[it.address] for it in self.servers}

    def working_voters(self) -> set[str]:
        """Returns the hosts of the masters that vote and are ready."""
        rows = self.laptop.json("caprock quorum status -o json")
        working = (it for it in rows if it["voter"] and it["ready"] and not it["vote_changes"])
        return {it["address"].removesuffix(":5050") for it in working}

    def active_agents(self) -> dict[str, str]:
        """Returns the ID of each active agent by the name of its machine."""
        agents = self.laptop.json("caprock agent list -o json")
        return {it["hostname"]: it["id"] for it in agents if it["state"] == "active"}

    def wait_until_whole(self) -> None:
        """Waits until the master and the agent of every server work."""
        wait_until("all masters", lambda: all(it["ready"] for it in self.masters().values()))
        wait_until("all agents", lambda: self.active_agents().keys() == SERVERS.keys())

    def leader(self) -> Machine | None:
        rows = self.masters().items()
        return next((it for it, row in rows if row["role"] == "leader" and row["ready"]), None)

    def make_leader(self, machine: Machine) -> None:
        def leads() -> bool:
            member = self.masters()[machine]["member_id"]
            self.laptop.run(f"caprock quorum transfer-leader --to {member}")
            return self.leader() is machine

        wait_until(f"{machine.name} to lead", leads)


@contextmanager
def empty_site(
    package: Path,
    directory: Path | None = None,
    packages: list[str] = debian.SITE,
    programs: Path | None = None,
) -> Iterator[Site]:
    """Boots the machines of a site, on which Caprock is not installed yet.

    Each disk has Debian with `packages`, and the contents of the directory `programs`.
    """
    system = debian.system(packages)
    with workspace(directory) as directory:
        (directory / "system").symlink_to(system)
        if programs:
            (directory / "programs").symlink_to(programs.resolve(strict=True))
        (directory / "caprock.deb").symlink_to(package.resolve(strict=True))
        (directory / "shared").mkdir()
        (directory / "shared").chmod(0o1777)
        (directory / "disks").mkdir()
        for name in NUMBERS:
            write_settings(directory / "settings" / name, name)
        try:
            with sandbox(directory):
                site = Site(directory)
                on_each(site.machines.values(), Machine.power_on)
                yield site
        finally:
            # Each disk has a copy of the binary, which is large and is no evidence.
            for programs in directory.glob("disks/*/changes/usr"):
                shutil.rmtree(programs)


@contextmanager
def site_with_cluster(
    package: Path,
    directory: Path | None = None,
    by_name: bool = True,
    configure: Callable[[Machine], None] | None = None,
) -> Iterator[Site]:
    with empty_site(package, directory) as site:
        site.form_cluster(by_name, configure)
        yield site

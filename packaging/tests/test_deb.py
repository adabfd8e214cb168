"""Installs the Debian package on a minimal system, and forms a cluster with it on a site."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from common import check_documents
from harness import debian
from harness.host import Host, wait_until
from harness.machine import Machine
from harness.site import empty_site, on_each

UNITS = ["caprock-master", "caprock-agent", "caprock-gateway"]
MASTER_OVERRIDES = "/etc/systemd/system/caprock-master.service.d"


class System(Host):
    """A copy of a minimal Debian system. Unlike a site, it can fetch dependencies with apt."""

    name = "the minimal system"
    deadline_seconds = 600

    def __init__(self, root: Path) -> None:
        self.root = root
        Host().run(["cp", "--archive", debian.system(debian.MINIMAL), root])
        shutil.copy("/etc/resolv.conf", root / "etc")

    def entry(self) -> list[str]:
        # Mounts end with the command that has made them.
        return ["unshare", "--mount", "chroot", str(self.root)]

    def apt(self, arguments: str) -> None:
        self.run(f"apt-get --quiet --yes {arguments}")


@pytest.fixture
def system(package: Path, tmp_path: Path) -> Iterator[System]:
    created = System(tmp_path / "root")
    shutil.copy(package, created.root / "package.deb")
    yield created
    shutil.rmtree(created.root)


def check_installation(system: System, package: Path) -> None:
    version = Host().run(["dpkg-deb", "--field", package, "Version"])
    assert system.run("caprock --version") == f"caprock {version}"
    check_documents(system.root / "usr")
    assert system.run("env LD_PRELOAD=/usr/lib/caprock/libcaprock_mesos.so true 2>&1") == ""
    system.run(["systemd-analyze", "verify", "--man=no", *(f"{it}.service" for it in UNITS)])
    system.run("systemd-analyze verify --man=no caprock-tasks.service caprock-dns.service")
    for unit in UNITS:
        assert system.attempt(["systemctl", "is-enabled", unit]).stdout == "disabled\n"


def make_newer_package(system: System) -> None:
    system.run("""
        dpkg-deb --raw-extract /package.deb /newer
        sed -i 's/^Version: .*/&+1/' /newer/DEBIAN/control
        echo '# new' >>/newer/etc/caprock/master.toml
        dpkg-deb -Znone --build /newer /newer.deb""")


def check_upgrade_keeps_settings(system: System) -> None:
    system.run("echo '# mine' >>/etc/caprock/master.toml")
    options = "-o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold"
    system.apt(f"install {options} /newer.deb")
    assert system.run("tail -n 1 /etc/caprock/master.toml") == "# mine"


def check_low_pin_prevents_an_upgrade(system: System, package: Path) -> None:
    version = Host().run(["dpkg-deb", "--field", package, "Version"])
    for file, pin in [
        ("/etc/caprock/master.toml", "pin-revision = 11"),
        (f"{MASTER_OVERRIDES}/pin.conf", "Environment=CAPROCK_PIN_REVISION=8"),
    ]:
        system.run(f"mkdir -p {MASTER_OVERRIDES}; echo '{pin}' >>{file}")
        refused = system.attempt("dpkg --force-confold --install /newer.deb")
        assert refused.returncode != 0
        assert f"{file} pins log revision" in refused.stderr
        installed = system.run("dpkg-query --show --showformat='${Version} ${Status}' caprock")
        assert installed == f"{version} install ok installed"
        # The following upgrades show that a comment is no pin.
        system.run(f"sed -i '$s/^/# /' {file}")


def check_old_cluster_prevents_an_upgrade(master: Machine) -> None:
    """Lets the script stand in for that of a later release, for which this cluster is too old."""
    script = "/var/lib/dpkg/info/caprock.preinst"
    master.run(f"sed 's/^floor=.*/floor=1000/' {script} >/tmp/later")
    version = master.run("caprock --version").split()[1]
    assert master.run(f"sh {script} upgrade {version} 2>&1") == ""
    without_acls = master.attempt(f"sh {script} upgrade 0.8.0")
    assert without_acls.returncode != 0
    assert '"principals": ["root"]' in without_acls.stderr
    master.run("""echo 'acls = "{}"' >>/etc/caprock/master.toml""")
    refusals = {
        f"sh {script} upgrade 0.8.0": "the master runs 0.8.0",
        f"sh /tmp/later upgrade {version}": "the cluster has log revision",
    }
    for command, reason in refusals.items():
        refused = master.attempt(command)
        assert refused.returncode != 0
        assert reason in refused.stderr
        assert "stop all masters" in refused.stderr
    master.run("systemctl stop caprock-master")
    for command in refusals:
        master.run(command)


def check_setup_reports_a_bad_token(
    machine: Machine, master: Machine, masters: str, package: Path
) -> None:
    machine.install(package)
    expired = master.run("caprock token create --role agent --ttl 1ms")
    token = master.run("caprock token create --role agent")
    for bad, reason in (expired, "expire"), (token[:-3], "mistyped"):
        refused = machine.attempt(f"echo {bad} | caprock-setup agent {masters}")
        assert refused.returncode != 0
        assert reason in refused.stderr
    machine.run(f"caprock-setup agent {masters}", stdin=token)
    master.retry(f"caprock agent list | grep {machine.name}")


def check_purge(system: System) -> None:
    system.run("mkdir -p /var/lib/caprock/agent")
    system.run(f"rm -r {MASTER_OVERRIDES}")
    system.apt("purge caprock")
    search = "find /etc /usr /var/lib /lib -xdev -name '*caprock*' ! -path '*/deb-systemd-helper*'"
    assert system.run(search) == ""
    assert not system.succeeds("getent passwd caprock")

    system.apt("install /package.deb")
    system.run("mount --mkdir -t tmpfs data /var/lib/caprock; dpkg --purge caprock")
    system.apt("install /package.deb")


def test_package_is_installed_upgraded_and_purged(system: System, package: Path) -> None:
    system.apt("update")
    system.apt("install /package.deb")
    check_installation(system, package)
    make_newer_package(system)
    check_low_pin_prevents_an_upgrade(system, package)
    check_upgrade_keeps_settings(system)
    check_purge(system)


def test_three_machines_form_a_cluster_whose_tasks_outlive_a_restart(package: Path) -> None:
    with empty_site(package) as site:
        on_each(site.servers, lambda it: it.install(package))
        first, second, third = site.servers

        first.run("systemctl start --no-block caprock-master")
        first.retry("systemctl is-failed caprock-master")
        # The journal may receive the message after systemd has seen the exit.
        journal = "journalctl --unit=caprock-master"
        wait_until("the error", lambda: "invalid member '1='" in first.run(journal))

        masters = f"{first.address} {second.address}:5050 {third.address}"
        token = first.run(f"caprock-setup master --new-cluster {masters}")
        for machine in second, third:
            machine.run(f"caprock-setup master {masters}", stdin=token)
        first.retry("caprock login")
        first.retry("caprock quorum status")
        first.run(f"caprock-setup agent {masters}")
        first.run(f"caprock-setup gateway {masters}")
        assert not first.succeeds(f"caprock-setup master {first.address}"), "the quorum is changed"
        assert not first.succeeds("CAPROCK_IDENTITY=none caprock agents")

        # The scheduler knows only the gateway, and its tasks run as an ordinary user.
        certificates = first.json("caprock cert list -o json")
        (gateway,) = {it["id"] for it in certificates if it["role"] == "gateway"}
        first.run(f"caprock cluster open gateway/{gateway} --for frameworks,read --as root")
        run = ["caprock", "run", "--masters=127.0.0.1:5060", "--user=games", "--deadline=60secs"]
        command = 'echo "$(id -un) on $(hostname)"'
        assert "games on m1" in first.run([*run, "--name=hello", "--command", command])

        log = site.directory / "steady.log"
        command = "touch /tmp/steady; until [ -e /tmp/restarted ]; do sleep 0.1; done; echo resumed"
        steady = first.start([*run, "--name=steady", "--command", command], log)
        first.retry("test -e /tmp/steady")
        first.run("systemctl restart caprock-agent caprock-master; touch /tmp/restarted")
        assert steady.wait(first.deadline_seconds) == 0, "the task has exited with its agent"
        assert "resumed" in log.read_text()

        check_setup_reports_a_bad_token(site.laptop, first, masters, package)
        check_old_cluster_prevents_an_upgrade(second)

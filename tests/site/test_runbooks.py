"""Runs the commands of the runbooks as they are written, while a service with a secret runs."""

import re
import shutil
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from harness.host import Host, wait_until
from harness.machine import Machine
from harness.site import SERVERS, Site, full_name, site_with_cluster
from reader import PAGES, Runbook, as_reader

LOST_MASTER = Runbook("lost-master.md")
LOST_QUORUM = Runbook("lost-quorum.md")
RESTORE = Runbook("restore.md")
UPGRADE = Runbook("upgrading.md")
CLOUD_GROUP = Runbook("cloud-group.md")
LINES_OF_A_SCREEN = 45
# Each instance records its starts, so the checks do not rely on what the cluster reports.
SERVICE = """\
name: {name}
every_agent: true
cpus: 0.01
ports: 1
secrets: {{PASSWORD: db}}
service: {{health: {{http: /, interval: 1s, timeout: 30s}}, min_healthy_time: 1s}}
command: |
  echo "$(hostname) $PASSWORD" >index.html
  hostname >>/shared/starts-{name}
  exec busybox httpd -f -p $PORT0
"""
READ_SECRET = """\
name: read-{number}
cpus: 0.01
secrets: {{PASSWORD: db}}
command: echo "$PASSWORD" >/shared/read-{number}
"""


class Cluster:
    """A site with a service on every agent, and what its users expect to find there."""

    def __init__(self, site: Site, package: Path) -> None:
        self.site = site
        self.laptop = site.laptop
        self._password = ""
        self._checks = 0
        self._starts = Counter(SERVERS.keys())
        self.bring(package)
        masters = ",".join(f"{full_name(it)}:5050" for it in SERVERS)
        token = self.laptop.run("caprock token create --role operator --name ops")
        (site.shared / "ops.token").write_text(token)
        as_reader(self.laptop, f"caprock context set prod --masters {masters}")
        as_reader(self.laptop, "caprock login --join-token-file ops.token")
        self.set_password("first")
        self.deploy("web")

    def bring(self, package: Path) -> None:
        """Gives the reader a package, under the name that its version implies."""
        name = "${Package}_${Version}_${Architecture}.deb"
        name = Host().run(["dpkg-deb", "--show", f"--showformat={name}", package])
        shutil.copy(package, self.site.shared / name)

    def set_password(self, password: str) -> None:
        self.laptop.run("caprock secret set db", stdin=password)
        self._password = password

    def deploy(self, name: str) -> None:
        self.laptop.run("caprock job submit --wait -", stdin=SERVICE.format(name=name))

    def reinstall_debian(self, machine: Machine) -> None:
        """Loses a machine's master, agent and tasks."""
        machine.empty_disk()
        machine.power_on()
        self._starts[machine.name] += 1

    def voters(self) -> list[dict[str, Any]]:
        """Waits until the cluster has three masters that are ready and vote, and no others."""

        def whole() -> list[dict[str, Any]] | None:
            rows: list[dict[str, Any]] = self.laptop.json("caprock quorum status -o json")
            members = [it for it in rows if it["member_id"]]
            working = [it for it in members if it["voter"] and it["ready"]]
            return working if len(working) == len(members) == 3 else None

        return wait_until("a whole quorum", whole)

    def check(self) -> None:
        """Checks the quorum, the secret and the service. The newest master has to lead for it."""
        newest = max(it["member_id"] for it in self.voters())
        self.laptop.retry(f"caprock quorum transfer-leader --to {newest}")
        wait_until("all agents", lambda: self.site.active_agents().keys() == SERVERS.keys())

        self._checks += 1
        job = READ_SECRET.format(number=self._checks)
        self.laptop.run("caprock job submit --wait --timeout 1mins -", stdin=job)
        assert (self.site.shared / f"read-{self._checks}").read_text().strip() == self._password

        def answering() -> list[str]:
            endpoints = self.laptop.run("caprock service resolve web").split()
            return sorted(self.laptop.run(f"curl -fsS http://{it}/").split()[0] for it in endpoints)

        wait_until("all instances", lambda: answering() == sorted(SERVERS))
        assert self.starts("web") == self._starts, "instances were restarted"

    def starts(self, service: str) -> Counter[str]:
        return Counter((self.site.shared / f"starts-{service}").read_text().split())

    def save_and_move_on(self) -> None:
        """Saves a snapshot, and makes two changes that a restore from it loses."""
        as_reader(self.laptop, "caprock snapshot save backup.snapshot")
        self.laptop.run("caprock secret set db", stdin="lost")
        self.deploy("late")

    def check_restored(self) -> None:
        self.check()
        self.laptop.retry("caprock restore status | grep late")
        for server in self.site.servers:
            assert server.run("pgrep --count --full '^busybox httpd'") == "2"
        assert self.starts("late") == Counter(SERVERS.keys())


def stop_masters(*machines: Machine) -> None:
    for machine in machines:
        machine.run("systemctl stop caprock-master")


@pytest.mark.parametrize(
    ("runbook", "steps"),
    [(LOST_MASTER, 6), (LOST_QUORUM, 6), (RESTORE, 7), (UPGRADE, 6), (CLOUD_GROUP, 4)],
    ids=["lost-master", "lost-quorum", "restore", "upgrading", "cloud-group"],
)
def test_page_fits_on_a_screen_and_has_only_tested_steps(runbook: Runbook, steps: int) -> None:
    assert len(runbook.text.splitlines()) <= LINES_OF_A_SCREEN
    assert list(runbook.steps) == list(range(1, steps + 1))
    assert runbook.text.count("```") == 2 * len(runbook.steps)


def test_one_cluster_loses_a_master_then_its_quorum_then_all_masters(package: Path) -> None:
    """Each runbook also has to work on what the previous one has left."""
    with site_with_cluster(package) as site:
        cluster = Cluster(site, package)
        _, second, third = site.servers

        site.make_leader(third)
        cluster.reinstall_debian(third)
        LOST_MASTER.follow(site, 1, 3, 4, 5, 6)
        cluster.check()

        stop_masters(second, third)
        LOST_QUORUM.follow(site, 1, 2, 3, 4, 5, 6)
        cluster.check()

        cluster.save_and_move_on()
        RESTORE.follow(site, 1, 2, 3, 4)
        cluster.check_restored()


@pytest.mark.long
def test_master_with_damaged_data_is_replaced_then_two_machines_are_lost(package: Path) -> None:
    with site_with_cluster(package) as site:
        cluster = Cluster(site, package)
        _, second, third = site.servers

        stop_masters(third)
        third.run("truncate --size=1 /var/lib/caprock/master/raft/MANIFEST-*")
        LOST_MASTER.follow(site, 1, 2, 3, 4)
        cluster.check()

        for machine in second, third:
            cluster.reinstall_debian(machine)
        LOST_QUORUM.follow(site, 1, 2, 3, 5, 6)
        LOST_MASTER.follow(site, 5, 6)
        for number, machine in (5, site.laptop), (6, second):
            script = LOST_MASTER.steps[number].script
            as_reader(machine, script.replace("gone m3", "gone m2"))
        cluster.check()


@pytest.mark.long
def test_snapshot_is_restored_on_new_machines_with_other_names(package: Path) -> None:
    with site_with_cluster(package) as site:
        cluster = Cluster(site, package)
        cluster.save_and_move_on()
        new = RESTORE.steps[5].machines
        for name in new:
            site.machines[name] = site.reserve.pop(name)
            site.machines[name].power_on()

        RESTORE.follow(site, 1, 2, 5, 6, 7, 4)
        site.laptop.run(f"caprock context set site --masters {','.join(new)}")
        cluster.check_restored()

        for name in new:
            site.machines[name].reboot()
        cluster.check()


@pytest.mark.long
def test_rclone_copies_a_complete_backup_to_another_machine(package: Path) -> None:
    page = (PAGES / "backup.md").read_text()
    [example] = re.findall(r"^```sh\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    with site_with_cluster(package) as site:
        master, laptop = site.servers[0], site.laptop
        for machine in master, laptop:
            shutil.copy("/usr/bin/rclone", machine.path("/usr/bin"))
        laptop.run("mkdir /srv/offsite; systemd-run rclone serve webdav /srv/offsite --addr :8080")
        remote = f"[offsite]\ntype = webdav\nurl = http://{laptop.address}:8080\n"
        (site.shared / "rclone.conf").write_text(remote)
        master.run("caprock settings set snapshot-interval 5secs")

        as_reader(master, example)

        newest = "$(ls /srv/offsite/caprock/*.snapshot | tail -n 1)"
        assert "CA: restored" in laptop.retry(f"caprock snapshot rehearse {newest}")

        # rclone stores a renewed token as it stores this setting: in a new file, which it renames.
        [config] = re.findall(r"--config (\S+)", example)
        master.run(f"""
            pid=$(systemctl show --value --property=MainPID caprock-master)
            nsenter --mount --target "$pid" \\
                runuser -u caprock -- rclone --config {config} config update offsite user renewed
            grep 'user = renewed' {config}""")


@pytest.mark.upgrade
def test_upgrade_is_rolled_back_and_then_finished(package: Path, previous_package: Path) -> None:
    with site_with_cluster(previous_package) as site:
        cluster = Cluster(site, previous_package)
        cluster.bring(package)

        def check(installed: Path, password: str) -> None:
            """Also changes the secret, which the next version has to find."""
            cluster.check()
            version = Host().run(["dpkg-deb", "--field", installed, "Version"])
            assert {it["version"] for it in cluster.voters()} == {version}
            cluster.set_password(password)

        site.make_leader(site.servers[-1])
        UPGRADE.follow(site, 1, 2, 3, 4)
        check(package, "pinned")
        UPGRADE.follow(site, 6)
        check(previous_package, "back")

        as_reader(site.laptop, "rm before-upgrade.snapshot*")
        UPGRADE.follow(site, 1, 2, 3, 4, 5)
        check(package, "final")
        site.laptop.retry("caprock quorum status | grep 'Log revision: .*final'")

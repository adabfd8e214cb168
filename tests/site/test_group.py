"""Masters that a cloud group replaces from one template, without an operator."""

import json
import sys
import time
from pathlib import Path

import pytest

from harness.host import DEADLINE_SECONDS, wait_until
from harness.machine import Machine
from harness.site import Site, full_name, site_with_cluster
from reader import Runbook, as_reader
from workload import Workload

GROUP = full_name("masters")
RUNBOOK = Runbook("cloud-group.md")
# A failover takes less than a second, but the site's machines share a few busy CPUs.
CALL_SECONDS = 10
# The default of spare-delay, for which only a loss of power may hold the group back.
SPARE_DELAY_SECONDS = 180


def shorten_delay(machine: Machine) -> None:
    machine.run("""echo 'spare-delay = "8secs"' >>/etc/caprock/master.toml""")


def boot_from_template(site: Site, name: str, token: str, group: list[Machine]) -> Machine:
    machine = site.add_machine(name)
    # This stands in for the record that a cloud keeps of the machines of a group.
    machine.run("cat >>/etc/hosts", stdin="".join(f"{it.address} {GROUP}\n" for it in group))
    machine.run(["caprock-setup", "master", "--join", GROUP], stdin=token)
    return machine


def lose_master(site: Site, machine: Machine) -> None:
    """The first servers keep their agents, whose files name only the first masters."""
    if machine in site.servers:
        machine.run("""
            systemctl kill --signal KILL caprock-master
            systemctl disable --now caprock-master""")
    else:
        machine.power_off()


def is_whole(site: Site, group: list[Machine]) -> bool:
    """Returns whether exactly these machines are members, and all are ordinary voters."""
    rows = [it for it in site.laptop.json("caprock quorum status -o json") if it["member_id"]]
    hosts = {it["address"].removesuffix(":5050") for it in rows}
    expected = {full_name(it.name) if it in site.servers else it.address for it in group}
    are_voters = all(it["voter"] and it["ready"] and it["intent"] == "voter" for it in rows)
    return hosts == expected and are_voters


@pytest.mark.long
def test_all_masters_are_replaced_twice_from_one_template(package: Path) -> None:
    with site_with_cluster(package, configure=shorten_delay) as site:
        token = site.laptop.run("caprock token create --spare --uses 100 --ttl 90days")
        work = Workload(site)
        work.wait_until_everywhere()

        # From here on, nobody sends a command to the cluster.
        group = list(site.servers)
        for name in list(site.reserve):
            lose_master(site, group.pop(0))
            work.wait_for_new_work(time.time(), site.servers)
            group.append(boot_from_template(site, name, token, group))
            wait_until(f"{name} to have a seat", lambda: is_whole(site, group))
            work.wait_for_new_work(time.time(), site.servers)
            work.check(restarted=None)
        assert [it.name for it in group] == ["m7", "m8", "m9"]

        # The agents find the third generation of masters even after a restart.
        for server in site.servers:
            server.run("systemctl restart caprock-agent")
        work.wait_for_new_work(time.time(), site.servers)
        work.check(restarted=None)


@pytest.mark.long
def test_group_replaces_all_masters_twice_as_fast_as_they_are_ready(package: Path) -> None:
    """It starts a machine first in one update, and stops one first in the next."""
    with site_with_cluster(package) as site:
        images = [site.add_machine(name) for name in list(site.reserve)]
        group = list(site.servers)
        token = site.laptop.run("caprock token create --role operator --name ops")
        (site.shared / "ops.token").write_text(token)
        as_reader(site.laptop, f"caprock context set prod --masters {full_name('m1')}:5050")
        as_reader(site.laptop, "caprock login --join-token-file ops.token")
        RUNBOOK.follow(site, 1)
        script = Path(__file__).resolve().with_name("laptop") / "results.py"
        stream = site.laptop.start([sys.executable, script], site.directory / "results.log")
        runs = site.shared / "runs"
        wait_until("the first job", runs.exists)

        def boot() -> float:
            machine, started = images.pop(0), time.monotonic()
            machine.run(
                "cat >>/etc/hosts", stdin="".join(f"{it.address} masters\n" for it in group)
            )
            for step in 2, 3:
                as_reader(machine, RUNBOOK.steps[step].script)
            group.append(machine)
            seconds = time.monotonic() - started
            print(f"{machine.name} is ready after {seconds:.1f} s")
            return seconds

        def shut_down() -> None:
            machine = group.pop(0)
            as_reader(machine, RUNBOOK.steps[4].script)
            # The first servers keep their agents.
            if machine not in site.servers:
                machine.power_off()

        for _ in range(3):
            assert boot() < SPARE_DELAY_SECONDS / 2
            shut_down()
        for _ in range(2):
            shut_down()
            assert boot() < SPARE_DELAY_SECONDS / 2
        group.pop(0).power_off()
        boot()
        assert site.working_voters() == {it.address for it in group}

        (site.shared / "stop").touch()
        assert stream.wait(2 * DEADLINE_SECONDS) == 0, "a call has failed; see results.log"
        measured = json.loads((site.shared / "results.json").read_text())
        print(measured)
        assert runs.read_text().split() == [str(it) for it in range(measured.pop("jobs"))]
        assert max(measured.values()) < CALL_SECONDS


@pytest.mark.long
def test_master_that_gets_another_address_returns_by_itself(package: Path) -> None:
    with site_with_cluster(package, by_name=False) as site:
        mover = site.servers[2]
        address = mover.address.rsplit(".", 1)[0] + ".77"

        def has_moved() -> bool:
            rows = site.laptop.json("caprock quorum status -o json")
            return any(it["address"] == f"{address}:5050" and it["ready"] for it in rows)

        mover.run(f"ip -4 address flush dev eth0; ip address add {address}/24 dev eth0")
        wait_until("the new address", has_moved)
        mover.run("systemctl restart caprock-master")
        wait_until("the new address after a restart", has_moved)

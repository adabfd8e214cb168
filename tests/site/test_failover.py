"""The leader's whole machine fails, with its agent and perhaps with a name server."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from harness.host import wait_until
from harness.machine import Machine
from harness.site import Site, full_name, site_with_cluster
from workload import Workload

Action = Callable[[Machine], None]


def fail_leader(site: Site, work: Workload, victim: Machine, fault: Action, repair: Action) -> None:
    survivors = [it for it in site.servers if it is not victim]
    work.wait_until_everywhere()
    site.make_leader(victim)
    fault(victim)
    work.wait_for_new_work(time.time(), survivors)
    work.check_addresses(survivors)
    # A new process has to resolve the masters' names, perhaps without its first name server.
    wait_until("`quorum status` to show a new leader", lambda: site.leader() in survivors)
    has_kept_running = victim.is_on()
    repair(victim)
    site.wait_until_whole()
    work.check(restarted=None if has_kept_running else victim)


def test_work_continues_while_each_machine_is_powered_off(package: Path) -> None:
    with site_with_cluster(package) as site:
        work = Workload(site)
        for victim in site.servers:
            fail_leader(site, work, victim, Machine.power_off, Machine.power_on)
        work.wait_until_everywhere()


@pytest.mark.long
@pytest.mark.parametrize("by_name", [True, False], ids=["names", "addresses"])
def test_work_continues_while_a_machine_is_unplugged_or_reboots(
    package: Path, by_name: bool
) -> None:
    with site_with_cluster(package, by_name=by_name) as site:
        work = Workload(site)
        fail_leader(site, work, site.servers[0], Machine.unplug, Machine.plug)
        fail_leader(site, work, site.servers[0], Machine.shut_down, Machine.power_on)
        work.wait_until_everywhere()


@pytest.mark.long
def test_machine_with_an_empty_disk_is_replaced_and_leads_again(package: Path) -> None:
    with site_with_cluster(package) as site:
        old_agents = site.active_agents()

        def replace(machine: Machine) -> None:
            """Follows docs/operating/lost-master.md."""
            member = full_name(site.servers[1].name)
            site.laptop.run(["caprock", "agent", "gone", "--yes", old_agents[machine.name]])
            machine.power_on()
            site.install(machine)
            token = site.laptop.run("caprock token create --replace 1")
            machine.run(["caprock-setup", "master", "--join", member], stdin=token)
            machine.run(["caprock-setup", "agent", member])

        work = Workload(site)
        fail_leader(site, work, site.servers[0], Machine.empty_disk, replace)
        # Without the second machine, the cluster needs the new master.
        fail_leader(site, work, site.servers[1], Machine.power_off, Machine.power_on)
        site.make_leader(site.servers[0])
        work.wait_until_everywhere()

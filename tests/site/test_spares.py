"""Masters that join with a token, and machines that are lost permanently."""

import time
from pathlib import Path

import pytest

from harness.host import DEADLINE_SECONDS, wait_until
from harness.machine import Machine
from harness.site import Site, full_name, on_each, site_with_cluster
from workload import Workload

# The default of --spare-delay.
SPARE_DELAY_SECONDS = 180


def add_spare(site: Site, name: str) -> Machine:
    machine = site.add_machine(name)
    member = full_name(site.servers[1].name)
    token = site.laptop.run("caprock token create --spare")
    machine.run(["caprock-setup", "master", "--join", member], stdin=token)
    machine.run(["caprock-setup", "agent", member])
    return machine


@pytest.mark.long
def test_work_continues_without_commands_while_three_machines_are_lost(package: Path) -> None:
    with site_with_cluster(package) as site:
        spares = [add_spare(site, name) for name in ("m4", "m5")]
        hosts = {it: full_name(it.name) for it in site.servers} | {it: it.address for it in spares}
        agents = site.active_agents()
        # By default, a task of a lost machine would restart only after ten minutes.
        work = Workload(site, lost_after="45s")
        work.wait_until_everywhere()
        m1, m2, m3 = site.servers
        site.make_leader(m3)

        # From here on, the test only observes. It loses every master that any configuration names,
        # and with them both name servers.
        for victim in m3, m2:
            victim.power_off()
            del hosts[victim]
            work.wait_for_new_work(time.time(), list(hosts))
            seconds = SPARE_DELAY_SECONDS + DEADLINE_SECONDS
            wait_until("a spare's vote", lambda: len(site.working_voters()) == 3, seconds, 5)
            work.wait_for_new_work(time.time(), list(hosts))
            work.check(restarted=victim)
        m1.power_off()
        wait_until("two agents", lambda: site.active_agents().keys() == {"m4", "m5"})
        work.wait_for_new_work(time.time(), spares)
        assert site.working_voters() == {it.address for it in spares}

        # While three agents are missing, the leader suspects the network and restarts none of their
        # tasks. Only the operator can know better.
        for server in site.servers:
            site.laptop.run(["caprock", "agent", "gone", "--yes", agents[server.name]])
        work.check(restarted=m1)

        # The survivors find each other again, although they were given only a lost master.
        on_each(spares, lambda it: it.run("systemctl restart caprock-master caprock-agent"))
        work.wait_for_new_work(time.time(), spares)
        work.check(restarted=None)


@pytest.mark.long
def test_master_joins_with_a_token_and_an_address_alone(package: Path) -> None:
    with site_with_cluster(package) as site:
        machine = site.add_machine("m4")
        setup = ["caprock-setup", "master", "--join", site.servers[0].address]
        # On a master, the command needs no login, also to look up a member by its name.
        token = site.servers[1].run("caprock token create --replace m3")
        machine.run(setup, stdin=token)
        kept = {full_name(it.name) for it in site.servers[:2]}
        assert site.working_voters() == {*kept, machine.address}

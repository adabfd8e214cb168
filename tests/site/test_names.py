"""Caprock's DNS names through systemd-resolved, on a machine that runs no master."""

import time
from pathlib import Path

import pytest

from harness import debian, names
from harness.host import wait_until
from harness.machine import Machine
from harness.site import Site, empty_site, on_each

# systemd-resolved waits 5 seconds for a silent server.
DELAY_SECONDS = 4
OTHER_LINKS = "[Match]\nType=ether\nName=!eth0\n[Network]\nDHCP=yes\n"


def look_up(machine: Machine, name: str) -> set[str]:
    found = machine.attempt(["getent", "ahosts", name]).stdout
    return {line.split()[0] for line in found.splitlines()}


def wait_for_masters(machine: Machine, masters: list[Machine]) -> None:
    """Waits until the machine resolves the masters' addresses, and asks only these."""
    expected = {it.address for it in masters}
    wait_until("the masters' names", lambda: look_up(machine, "master.caprock") == expected)
    servers = r"sed -n 's/^server=\(.*\)#.*/\1/p' /var/lib/caprock/dns/servers"
    wait_until("the list of servers", lambda: set(machine.run(servers).split()) == expected)


def check_no_delay(site: Site) -> None:
    """The second search domain completes `m2`."""
    for _ in range(4):
        for name, expected in [
            ("m2", {site.servers[1].address}),
            ("typo.site.test.", set()),
            ("0.typo.jobs.caprock.", set()),
            ("10-0-0-7.addr.caprock.", {"10.0.0.7"}),
        ]:
            started = time.monotonic()
            assert look_up(site.laptop, name) == expected, name
            assert time.monotonic() - started < DELAY_SECONDS, name


def replace(site: Site, old: Machine, name: str) -> Machine:
    """Replaces a master. The old machine stays on, because it may be a name server of the site."""
    old.run("systemctl disable --now caprock-master")
    machine = site.add_machine(name)
    names.serve_names(machine)
    token = site.laptop.retry(f"caprock token create --replace {old.number}")
    members = [it.address for it in site.machines.values() if it not in (machine, site.laptop)]
    machine.run(["caprock-setup", "master", "--join", *members], stdin=token)
    return machine


@pytest.mark.long
def test_only_caprock_names_go_to_the_masters_and_follow_them(package: Path) -> None:
    with empty_site(package, packages=debian.RESOLVED) as site:
        site.form_cluster(by_name=False, configure=names.serve_names)
        laptop, (m1, _, m3) = site.laptop, site.servers
        # The server m1 also runs a master, an agent and a name server.
        clients = [laptop, m1]
        on_each(clients, names.use_resolved)
        refused = laptop.attempt("caprock-setup dns 10.0.0.1:8601")
        assert refused.returncode == 1
        assert "--dns-listen has port 8601" in refused.stderr
        on_each(clients, names.follow_guide)
        on_each(clients, lambda it: wait_for_masters(it, site.servers))

        site.make_leader(m1)
        m3.power_off()
        check_no_delay(site)

        # No other name depends on the masters, and their return ends all delays.
        silence = "OUTPUT -p udp --dport 8600 -j DROP"
        laptop.run(f"iptables -A {silence}; iptables -A {silence.replace('udp', 'tcp')}")
        assert not look_up(laptop, "leader.caprock.")
        started = time.monotonic()
        assert look_up(laptop, "m2")
        assert time.monotonic() - started < DELAY_SECONDS
        laptop.run("iptables -F OUTPUT")
        wait_for_masters(laptop, site.servers)
        check_no_delay(site)

        for disturbance in [
            "systemctl restart systemd-resolved",
            "resolvectl revert caprock-dns",
            "ip link set caprock-dns down",
            "ip address flush dev caprock-dns",
            "ip link delete caprock-dns",
            "kill -KILL $(cat /run/caprock-dns/pid)",
        ]:
            # The pause outlasts a cached answer.
            laptop.run(f"{disturbance}; sleep 2")
            wait_until(disturbance, lambda: look_up(laptop, "leader.caprock."))

        m3.power_on()
        masters = list(site.servers)
        for place, name in enumerate(["m4", "m5", "m6"]):
            masters[place] = replace(site, masters[place], name)
            on_each(clients, lambda it: wait_for_masters(it, masters))
        laptop.reboot()
        assert look_up(laptop, "master.caprock") == {it.address for it in masters}
        check_no_delay(site)

        # A boot would wait for each link that systemd-networkd configures.
        laptop.path("/etc/systemd/network/10-all.network").write_text(OTHER_LINKS)
        laptop.run("systemctl start systemd-networkd")
        laptop.retry("test $(networkctl list 'caprock-dns*' | grep -c unmanaged) = 2")

        laptop.run("dpkg --remove caprock")
        assert not laptop.succeeds("ip link show caprock-dns")
        assert look_up(laptop, "m2")

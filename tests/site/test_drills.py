"""`caprock cluster drill` on machines that each have a master and an agent."""

import os
import re
import shutil
from pathlib import Path
from xml.etree import ElementTree

import pytest

from drills import FAULTS, Report, broken, drill, taking_orders
from harness.host import CHECKOUT, wait_until
from harness.machine import Machine
from harness.site import Site, site_with_cluster
from workload import Workload

pytestmark = pytest.mark.long

# The tests of the drill's checks must not judge the speed of a busy machine.
PATIENT = "--max-gap=45s"
RECOVERY = "jobs recover if an agent goes away with the fault"


def agents_away(report: Report) -> list[list[str]]:
    return [list(it["agents_away"].values()) for it in report["rounds"]]


def start_service(site: Site, name: str, machine: Machine, command: str) -> None:
    job = f"name: {name}\nservice: {{health: {{command: 'true', interval: 1s}}}}\n"
    job += f"constraints: [hostname == {machine.name}]\ncommand: {command}\n"
    site.laptop.run("caprock job submit --wait -", stdin=job)


def test_ten_drills_in_a_row_are_clean_under_steady_use(package: Path) -> None:
    transfers: list[str] = []
    lasting = [*FAULTS, "--fault-duration=3m", "--rounds=1"]
    followers = [*FAULTS, "--followers"]
    series = [transfers, FAULTS, transfers, lasting, transfers, FAULTS, transfers, followers]
    with site_with_cluster(package) as site, taking_orders(site):
        work = Workload(site)
        for flags in [*series, transfers, FAULTS]:
            work.wait_until_everywhere()
            report = drill(site, *flags)
            victims = [site.servers[it["member"] - 1] for it in report["rounds"] if flags]
            if flags:
                assert agents_away(report) == [[it.name] for it in victims]
                recovered = [it["round"] for it in report["recoveries"] if it["name"] == "web"]
                assert recovered == [it["number"] for it in report["rounds"]]
            if flags is lasting:
                (only,) = report["rounds"]
                assert only["held_until_ms"] - only["begin_ms"] >= 180_000
                assert re.search(r"after 1m, lost_after .* service web", report["plan"])
            work.check(restarted=victims)


def test_leadership_returns_from_a_master_that_an_agent_cannot_reach(package: Path) -> None:
    with site_with_cluster(package) as site:
        m1, m2, m3 = site.servers
        site.make_leader(m1)
        start_service(site, "db", m3, "sleep infinity")
        # The rule spares the master on the same machine, which does not run as root.
        rule = f"OUTPUT -d {m2.address} -p tcp --dport 5050 -m owner --uid-owner 0 -j DROP"
        m3.run(f"iptables -A {rule}")
        remark = "m3 cannot reach m2.site.test:5050"
        wait_until("the remark", lambda: remark in site.laptop.run("caprock status"))

        report = drill(site, PATIENT, verdict="broken")
        ((promise, [violation]),) = broken(report).items()
        assert promise == "agents reach each new leader"
        assert re.match(r"agent m3 .* had no session with member 2", violation)
        assert site.leader() is m1
        assert site.laptop.json("caprock job status db -o json")["runs"][0]["id"] == "db.1.0.1"

        m3.run(f"iptables -D {rule}")
        wait_until("no remark", lambda: remark not in site.laptop.run("caprock status"))


def test_work_that_does_not_recover_or_is_lost_elsewhere_breaks_the_drill(package: Path) -> None:
    with site_with_cluster(package) as site:
        m1, _, m3 = site.servers
        flags = [*FAULTS, PATIENT, "--rounds=1"]
        site.make_leader(m1)
        start_service(site, "once", m1, "mkdir /shared/started && sleep infinity")
        with taking_orders(site):
            report = drill(site, *flags, "--deadline=60s", verdict="broken")
        assert list(broken(report)) == [RECOVERY]
        assert report["restarts"][0]["rounds"][0] > 0
        site.laptop.run("caprock job cancel once")

        def also_reboot_another(machine: Machine) -> None:
            machine.power_on()
            site.wait_until_whole()
            m3.power_off()
            m3.power_on()

        site.make_leader(m1)
        start_service(site, "bystander", m3, "sleep infinity")
        with taking_orders(site, repair=also_reboot_another):
            report = drill(site, *flags, verdict="broken")
        assert agents_away(report) == [["m1"]]
        assert "bystander" in broken(report)["no task is lost"][0]


def test_orderly_reboot_is_clean_although_the_agent_stops_after_the_master(package: Path) -> None:
    def stop_master(machine: Machine) -> None:
        machine.run("systemctl stop caprock-master")

    with site_with_cluster(package) as site, taking_orders(site, stop_master, Machine.reboot):
        m1 = site.servers[0]
        site.make_leader(m1)
        start_service(site, "db", m1, "sleep infinity")
        report = drill(site, *FAULTS, PATIENT, "--rounds=1")
        assert agents_away(report) == [["m1"]]
        assert report["restarts"][0]["rounds"] == [1]


def test_chaos_toolkit_example_works_as_written(package: Path) -> None:
    toolkit = Path(os.environ["CAPROCK_TEST_CHAOS_TOOLKIT"])
    page = (CHECKOUT / "examples/chaos-toolkit/README.md").read_text()
    blocks = dict(re.findall(r"^```(\w+)\n(.*?)^```", page, re.MULTILINE | re.DOTALL))
    # The site has no route to PyPI, so the suite has installed the version that the page names.
    install, run = blocks["sh"].split("\n", 1)
    version = install.removeprefix("pip install chaostoolkit==")
    assert (toolkit / f"chaostoolkit-{version}.dist-info").exists()

    with site_with_cluster(package) as site, taking_orders(site):
        shutil.copytree(toolkit, site.shared / "toolkit")
        (site.shared / "failover.yaml").write_text(blocks["yaml"])
        variables = "export PYTHONPATH=/shared/toolkit PATH=$PATH:/shared/toolkit/bin"
        script = f"cd /shared; {variables}\n{run}"
        site.laptop.run(f"export CAPROCK_MAX_GAP=45s; {script}", seconds=300)
        assert "round 1: failover from member 1" in (site.shared / "drill.log").read_text()
        suite = ElementTree.parse(site.shared / "drill.xml").getroot()[0]
        assert (suite.get("failures"), suite.get("errors")) == ("0", "0")

        # With a limit that no failover meets, the experiment must fail.
        failed = site.laptop.attempt(f"export CAPROCK_MAX_GAP=1ms; {script}", seconds=300)
        assert failed.returncode == 1
        assert "Experiment ended with status: deviated" in failed.stdout + failed.stderr

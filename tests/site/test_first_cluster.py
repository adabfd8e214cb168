"""Runs the commands of docs/operating/first-cluster.md as they are written.

All machines share one working directory, as if the reader had copied the package and the tokens.
"""

import re
import shutil
from pathlib import Path

from harness.host import CHECKOUT
from harness.machine import Machine
from harness.site import empty_site, on_each

PAGE = CHECKOUT / "docs/operating/first-cluster.md"
# On a busy machine, the drill would report needless elections and slow responses.
PREPARE = """
useradd --uid 1000 --create-home reader
echo 'reader ALL=NOPASSWD: ALL' >/etc/sudoers.d/reader
echo 'Defaults env_keep += "CAPROCK_*"' >>/etc/sudoers.d/reader
mkdir /etc/systemd/system/caprock-master.service.d
cat >/etc/systemd/system/caprock-master.service.d/timers.conf <<END
[Service]
Environment=CAPROCK_HEARTBEAT_INTERVAL=200ms CAPROCK_HOLD=30secs
Environment=CAPROCK_ELECTION_TIMEOUT_MIN=2secs CAPROCK_ELECTION_TIMEOUT_MAX=4secs
END"""
VARIABLES = ["CAPROCK_TIMEOUT=30secs", "CAPROCK_MAX_GAP=45secs"]


def as_reader(machine: Machine, script: str) -> str:
    """Runs a script whose every command must succeed, and returns both of its outputs."""
    shell = ["bash", "-eo", "pipefail", "-c", f"exec 2>&1; cd /shared\n{script}"]
    return machine.run(["runuser", "--user=reader", "--", "env", *VARIABLES, *shell], seconds=300)


def test_page_works_as_written(package: Path) -> None:
    with empty_site(package) as site:
        on_each(site.machines.values(), lambda it: it.run(PREPARE))
        shutil.copy(package, site.shared / "caprock_test.deb")
        site.laptop.install(package)

        for block in re.findall(r"^```sh\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL):
            place = re.match(r"# On (.*)", block)
            assert place, f"no machine is named: {block}"
            for name in re.split(", | and ", place[1]):
                output = as_reader(site.machines[name], block)
                for shown in re.findall(r"# prints: (.*)", block):
                    assert shown in output

        jobs = as_reader(site.laptop, "caprock job list")
        assert "shop" in jobs
        assert "blog" not in jobs
        for forbidden in (
            "job cancel web@blog",
            "token create --role agent",
            "agents --identity none",
        ):
            as_reader(site.laptop, f"! caprock {forbidden}")
        assert as_reader(site.laptop, "caprock exec web.1.0 id -un").endswith("shop")
        rehearse = "sudo sh -c 'caprock snapshot rehearse /var/lib/caprock/snapshots/*.snapshot'"
        assert "CA: restored" in as_reader(site.servers[0], rehearse)

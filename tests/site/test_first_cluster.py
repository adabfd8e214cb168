"""Runs the commands of first-cluster.md and deploying.md in docs/operating as they are written."""

import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.host import wait_until
from harness.site import empty_site, on_each
from reader import PAGES, as_reader

KEPT = "systemctl show --property=MainPID caprock-master caprock-agent; cat /shared/cluster.token"
# On a busy machine, the drill would report needless elections and slow responses.
PREPARE = """
mkdir /etc/systemd/system/caprock-master.service.d
cat >/etc/systemd/system/caprock-master.service.d/timers.conf <<END
[Service]
Environment=CAPROCK_HEARTBEAT_INTERVAL=200ms CAPROCK_HOLD=30secs
Environment=CAPROCK_ELECTION_TIMEOUT_MIN=2secs CAPROCK_ELECTION_TIMEOUT_MAX=4secs
END"""


def steps(page: str) -> Iterator[tuple[str, str]]:
    """Yields each block of a page, once for every machine that its first line names."""
    text = (PAGES / page).read_text()
    for block in re.findall(r"^```sh\n(.*?)^```", text, re.MULTILINE | re.DOTALL):
        place = re.match(r"# On (.*)", block)
        assert place, f"no machine is named: {block}"
        for name in re.split(", | and ", place[1]):
            yield name, block


def test_page_works_as_written_and_can_be_repeated(package: Path) -> None:
    with empty_site(package) as site:
        on_each(site.machines.values(), lambda it: it.run(PREPARE))
        shutil.copy(package, site.shared / "caprock_test.deb")
        site.laptop.install(package)

        for name, block in steps("first-cluster.md"):
            as_reader(site.machines[name], block)

        before = [it.run(KEPT) for it in site.servers]
        for name, block in steps("first-cluster.md"):
            if "drill" not in block:
                as_reader(site.machines[name], block)
        after = [it.run(KEPT) for it in site.servers]
        assert after == before, "repeating the page has restarted a server, or changed the token"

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


@pytest.mark.long
def test_cluster_is_started_by_hand_and_admits_an_unchanged_framework(package: Path) -> None:
    with empty_site(package) as site:
        on_each(site.servers, site.install)
        site.add_machine("m4")
        for name, block in steps("deploying.md"):
            # The reader leaves each server running in a terminal.
            script = re.sub(r"sudo (caprock (master|agent) )", r"sudo systemd-run -d \1", block)
            as_reader(site.machines[name], script)
        master = site.servers[0]
        master.retry("caprock agent list | grep 'm4.* active'")

        info = {"name": "plain", "user": "nobody"}
        call = json.dumps({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}})
        url = f"http://{master.address}:5050/api/v1/scheduler"
        subscribe = ["curl", "--silent", "--max-time", "10", "--json", call, url]
        assert "SUBSCRIBED" not in site.laptop.attempt(subscribe).stdout
        master.run(f"caprock cluster open {site.laptop.address} --for frameworks --as ops")
        wait_until("an offer", lambda: "OFFERS" in site.laptop.attempt(subscribe).stdout)

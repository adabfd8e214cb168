"""Runs the commands of docs/operating/first-cluster.md as they are written."""

import re
import shutil
from pathlib import Path

from harness.site import empty_site, on_each
from reader import PAGES, as_reader

PAGE = PAGES / "first-cluster.md"
# On a busy machine, the drill would report needless elections and slow responses.
PREPARE = """
mkdir /etc/systemd/system/caprock-master.service.d
cat >/etc/systemd/system/caprock-master.service.d/timers.conf <<END
[Service]
Environment=CAPROCK_HEARTBEAT_INTERVAL=200ms CAPROCK_HOLD=30secs
Environment=CAPROCK_ELECTION_TIMEOUT_MIN=2secs CAPROCK_ELECTION_TIMEOUT_MAX=4secs
END"""


def test_page_works_as_written(package: Path) -> None:
    with empty_site(package) as site:
        on_each(site.machines.values(), lambda it: it.run(PREPARE))
        shutil.copy(package, site.shared / "caprock_test.deb")
        site.laptop.install(package)

        for block in re.findall(r"^```sh\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL):
            place = re.match(r"# On (.*)", block)
            assert place, f"no machine is named: {block}"
            for name in re.split(", | and ", place[1]):
                as_reader(site.machines[name], block)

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

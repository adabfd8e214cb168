"""What systemd and the packaged units do to tasks when their machine shuts down."""

import json
from pathlib import Path

import pytest

from harness.site import empty_site

# This stands for the network, and is stopped as that is: after the units that need it.
LINK = """\
[Unit]
Before=network.target
Wants=network.target

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=true
ExecStop=sh -c 'echo link down >>/shared/events'
"""
# systemd does not order these before its targets. No process keeps them busy.
FSTAB = """\
/shared /mnt/remote none bind,nofail,_netdev
/shared /mnt/local none bind,nofail
/shared /mnt/missing none bind,nofail,_netdev,x-systemd.requires=file-server.service
"""
# It never finishes starting.
FILE_SERVER = """\
[Service]
Type=oneshot
ExecStart=sleep infinity
"""
# It needs longer than a kill allows by default, and exits as if it had succeeded.
SAVER = """
trap 'sleep 5; echo saved | tee -a /mnt/remote/events >>/mnt/local/events; exit 0' TERM
echo started >>/shared/events
while :; do sleep 1 & wait; done
"""
DEAF = "trap '' TERM; touch /shared/deaf; exec sleep 7001"


@pytest.mark.long
def test_only_a_shutdown_stops_tasks_and_the_network_and_mounts_outlast_them(package: Path) -> None:
    with empty_site(package) as site:
        machine, events = site.servers[0], site.shared / "events"
        events.touch()
        events.chmod(0o666)
        site.install(machine)
        machine.path("/run/systemd/system/link.service").write_text(LINK)
        machine.path("/etc/systemd/system/file-server.service").write_text(FILE_SERVER)
        machine.path("/etc/fstab").write_text(FSTAB)
        machine.run("""systemctl daemon-reload; systemctl start mnt-remote.mount mnt-local.mount
            systemctl start --no-block mnt-missing.mount""")
        machine.run(f"systemctl start link; caprock-setup master --new-cluster {machine.address}")
        machine.retry("caprock login --name ops")
        machine.run(f"caprock-setup agent {machine.address}")
        jobs = [
            {"name": "saver", "user": "nobody", "command": SAVER},
            {"name": "deaf", "user": "nobody", "command": DEAF, "stop_grace": "2s"},
        ]
        machine.run("caprock job submit -", stdin=json.dumps(jobs))
        machine.retry("test -e /shared/deaf; grep started /shared/events")

        machine.run("systemctl stop caprock-agent caprock-tasks; systemctl start caprock-agent")
        assert events.read_text().splitlines() == ["started"]

        machine.shut_down()
        assert events.read_text().splitlines() == ["started", "saved", "saved", "link down"]
        assert "Waiting for process" not in (site.directory / "m1.log").read_text()

        # The job has no retries.
        machine.power_on()
        machine.retry("test $(grep -c started /shared/events) = 2")
        # Neither the agent nor the unit of the tasks has waited for the missing file server.
        machine.run("systemctl is-active caprock-tasks; systemctl list-jobs | grep mnt-missing")

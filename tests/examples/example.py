"""Runs an example on a site as its README says, and disturbs the cluster meanwhile."""

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness import debian, names
from harness.host import CHECKOUT, wait_until
from harness.machine import Machine
from harness.network import address
from harness.site import NAME_SERVERS, NUMBERS, Site, empty_site, full_name, on_each

# Several JVMs may have to share a busy CPU.
LIMIT_SECONDS = 900
# The agents of a site share one machine, so they offer what real ones would have.
SIZE = "cpus:8;mem:16384"
USER = "nobody"
# These programs are short-lived, so optimizing them would cost more CPU time than it saves. YARN
# does not pass its environment on to containers, so the options are put into the command itself.
CHEAP_JAVA = """
java=$(realpath /usr/bin/java)
mv "$java" "$java.real"
options="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData"
printf '#!/bin/sh\\nexec %s.real %s "$@"\\n' "$java" "$options" >"$java"
chmod 755 "$java"
"""


def eventually[T](what: str, poll: Callable[[], T | None]) -> T:
    return wait_until(what, poll, LIMIT_SECONDS, pause_seconds=2)


class Example:
    """An example on three servers, which require TLS. Its user works on the laptop."""

    def __init__(self, site: Site, name: str) -> None:
        self.site = site
        self._name = name
        self._readme = (CHECKOUT / "examples" / name / "README.md").read_text()
        self._shell: subprocess.Popen[bytes] | None = None
        self._output = site.directory / "readme.log"

    def prepare(self) -> None:
        on_each(self.site.machines.values(), lambda it: it.run(CHEAP_JAVA))
        on_each((self.site.machines[it] for it in NAME_SERVERS), self._remove_reverse_records)
        on_each(self.site.machines.values(), names.use_resolved)
        self.site.form_cluster(configure=self._configure)
        on_each(self.site.machines.values(), names.follow_guide)
        if settings := self.blocks("toml"):
            on_each(self.site.servers, lambda it: self._reconfigure(it, "".join(settings)))
            self.site.wait_until_whole()
        self.site.laptop.run(["cp", "-r", CHECKOUT / "examples" / self._name, "example"])

    def _remove_reverse_records(self, machine: Machine) -> None:
        lines = [f"address=/{full_name(it)}/{address(NUMBERS[it])}\n" for it in NUMBERS]
        machine.path("/etc/dnsmasq.conf").write_text("".join(lines))
        machine.run(": >/etc/zone; systemctl restart dns")

    def _configure(self, machine: Machine) -> None:
        names.serve_names(machine)
        machine.run(f"""echo 'resources = "{SIZE}"' >>/etc/caprock/agent.toml""")

    def _reconfigure(self, machine: Machine, settings: str) -> None:
        settings = settings.replace('resources = "', f'resources = "{SIZE};')
        machine.run(
            """
            sed -i '/^resources = /d' /etc/caprock/agent.toml
            cat >>/etc/caprock/agent.toml
            systemctl restart caprock-agent""",
            stdin=settings.replace("rack:r1", f"rack:r{machine.number}"),
        )

    def blocks(self, language: str) -> list[str]:
        return re.findall(rf"```{language}\n(.*?)```", self._readme, re.S)

    def start(self, commands: str | None = None) -> None:
        """Starts commands in the example's directory, by default the last ones of its README."""
        script = f"cd example; export CAPROCK_USER={USER}\n{commands or self.blocks('sh')[-1]}"
        self._output.write_text("")
        self._shell = self.site.laptop.start(script, self._output)

    def is_running(self) -> bool:
        return self._shell is not None and self._shell.poll() is None

    def wait_for[T](self, what: str, poll: Callable[[], T | None]) -> T:
        """Waits for something that must happen while the commands run."""

        def checked() -> T | None:
            assert self.is_running(), f"the commands have exited while waiting for {what}"
            return poll()

        return eventually(what, checked)

    def finish(self) -> str:
        """Waits until the commands have succeeded, and returns their output."""
        assert self._shell, "no commands were started"
        status = self._shell.wait(LIMIT_SECONDS)
        assert status == 0, self._output.read_text()
        return self._output.read_text()

    def check_promised_output(self, output: str) -> None:
        (promised,) = re.findall(r"The output includes `(.*?)`", self._readme)
        assert promised in output, output

    def job(self, name: str) -> Any:
        return self.site.laptop.json(["caprock", "job", "status", name, "-o", "json"])

    def machine_of(self, name: str, index: int = 0) -> Machine:
        """Returns the machine on which this task of a job runs."""
        (run,) = (it for it in self.job(name)["runs"] if it["index"] == index)
        by_id = {agent: host for host, agent in self.site.active_agents().items()}
        return self.site.machines[by_id[run["agent"]["id"]]]

    def exits(self, name: str) -> list[str]:
        """Returns the reason for each exit of a job's tasks, in alphabetical order."""
        return sorted(it["reason"] for it in self.job(name).get("timeline", []))

    def kill_leader(self) -> None:
        """Kills the leader's process, and starts it again when another master leads."""
        leader = eventually("a leader", self.site.leader)
        # Stopping the unit keeps systemd from starting the master again.
        leader.run("""
            kill -KILL "$(systemctl show --value -p MainPID caprock-master)"
            systemctl stop caprock-master""")
        eventually("a new leader", lambda: self.site.leader() not in (None, leader))
        leader.run("systemctl start caprock-master")

    def drain(self, machine: Machine, *flags: str) -> None:
        command = ["caprock", "agent", "drain", "--yes", "--wait", *flags, machine.name]
        self.site.laptop.run(command, seconds=LIMIT_SECONDS)

    def reactivate(self, machine: Machine) -> None:
        self.site.laptop.run(["caprock", "agent", "reactivate", machine.name])

    def save_output_of_tasks(self) -> None:
        """Copies the output of all tasks to logs of the site, which a failed test prints."""
        for machine in self.site.servers:
            work = self.site.directory / "disks" / machine.name / "data/agent"
            for run in work.glob("slaves/*/frameworks/*/executors/*/runs/latest"):
                sandbox = run.with_name(run.readlink().name)
                output = b"".join(it.read_bytes() for it in sorted(sandbox.glob("std???")))
                (self.site.directory / f"task-{run.parents[1].name}.log").write_bytes(output)


def processes(machine: Machine, pattern: str) -> list[str]:
    """Returns the IDs of the tasks' processes whose command line matches."""
    found = machine.attempt(["pgrep", "--euid", USER, "--full", pattern])
    assert found.returncode in (0, 1), found.stderr
    return found.stdout.split()


@contextmanager
def running_example(name: str) -> Iterator[Example]:
    package = Path(os.environ["CAPROCK_TEST_DEB"])
    programs = Path(os.environ["CAPROCK_TEST_PROGRAMS"])
    packages = [*debian.RESOLVED, "openjdk-17-jre-headless"]
    with empty_site(package, packages=packages, programs=programs) as site:
        example = Example(site, name)
        try:
            example.prepare()
            yield example
        finally:
            example.save_output_of_tasks()

"""Masters, an agent and the CLI of one binary, in namespaces that the caller has created."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

Json = dict[str, Any]
T = TypeVar("T")

# Paths are stored, so every cluster sees its directory here.
ROOT = Path("/run/fixture")
# Tasks write what they have read into this directory, which is not part of a recording.
RESULTS = ROOT / "results"
# Tasks of other users must be able to run the binary.
PROGRAM = Path("/run/bin/caprock")
# Nothing in a recording expires within this time.
FOREVER = "7000days"
VOTERS = (1, 2, 3)
WAIT_SECONDS = 60
TAR = ["tar", "--gzip", "--numeric-owner", "--xattrs", "--xattrs-include=*", f"--directory={ROOT}"]


class NotYetError(Exception):
    """A command has failed, or a condition does not hold."""


def require(condition: object, state: object) -> None:
    if not condition:
        raise NotYetError(state)


def eventually(attempt: Callable[[], T]) -> T:
    """Repeats an attempt until it succeeds or the deadline passes."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        try:
            return attempt()
        except (NotYetError, FileNotFoundError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)


def system(*command: str | Path) -> None:
    subprocess.run(command, check=True)


def address(member: int) -> str:
    return f"127.0.0.1:{5050 + member}"


def only(fields: Json, names: str) -> Json:
    """Returns those of the named fields that exist."""
    return {name: fields[name] for name in names.split() if name in fields}


class Cluster:
    """The processes of a scenario. The process `NAME` has the directory `NAME`, and `NAME.log`."""

    def __init__(self, program: Path, directory: Path) -> None:
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.environment = {
            "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(ROOT),
            "USER": "root",
            "CAPROCK_MASTERS": ",".join(map(address, VOTERS)),
            # Up to 0.8.0, the recorded clusters were open by default.
            "CAPROCK_OPEN": "127.0.0.0/8",
        }
        os.umask(0o022)
        system("ip", "link", "set", "lo", "up")
        system("mount", "-t", "tmpfs", "-o", "mode=755", "none", "/run")
        ROOT.mkdir()
        system("mount", "--bind", directory, ROOT)
        ROOT.chmod(0o755)
        PROGRAM.parent.mkdir()
        PROGRAM.touch()
        system("mount", "--bind", program, PROGRAM)
        RESULTS.mkdir()
        RESULTS.chmod(0o777)

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if error:
            for log in sorted(ROOT.glob("*.log")):
                lines = log.read_text(errors="replace").splitlines()
                print(f"== {log.name}", *lines[-15:], sep="\n", file=sys.stderr)
        # All processes exit with the namespace, but only the agent removes the cgroups of tasks.
        if agent := self.processes.get("agent"):
            agent.send_signal(signal.SIGUSR1)
            agent.wait(WAIT_SECONDS)

    def start(self, name: str, *arguments: str) -> None:
        with (ROOT / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [PROGRAM, *arguments],
                env=self.environment,
                cwd=ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def start_master(self, member: int, *flags: str) -> None:
        name = f"master-{member}"
        own = [f"--listen={address(member)}", f"--data-dir={ROOT / name}"]
        self.start(name, "master", *own, f"--certificate-lifetime={FOREVER}", *flags)

    def start_voter(self, member: int, *flags: str) -> None:
        quorum = ",".join(f"{it}={address(it)}" for it in VOTERS)
        self.start_master(member, f"--id={member}", f"--quorum={quorum}", *flags)

    def start_single_master(self) -> None:
        self.environment["CAPROCK_MASTERS"] = address(1)
        self.start_master(1)

    def use_other_boot_id(self) -> None:
        """Lets a recorded agent find that its machine has rebooted, even where it was recorded."""
        (ROOT / "boot_id").write_text("00000000-0000-4000-8000-000000000000\n")
        system("mount", "--bind", ROOT / "boot_id", Path("/proc/sys/kernel/random/boot_id"))

    def start_agent(self) -> None:
        self.start(
            "agent",
            "agent",
            "--listen=127.0.0.1:5060",
            "--hostname=localhost",
            f"--work-dir={ROOT}/agent",
            "--resources=cpus:8;mem:8192;disk:8192;ports:[31000-32000]",
            f"--image-gc-delay={FOREVER}",
        )

    def kill(self, *names: str) -> None:
        """Kills processes as if at the same instant, so that none of them is elected in between."""
        processes = [self.processes.pop(name) for name in names]
        for process in processes:
            process.send_signal(signal.SIGSTOP)
        for process in processes:
            process.kill()
            process.wait()

    def attempt(self, *arguments: str, program: Path = PROGRAM) -> str:
        """Runs a command of the CLI once, and returns its output."""
        ended = subprocess.run(
            [program, *arguments],
            env=self.environment,
            cwd=ROOT,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=WAIT_SECONDS,
        )
        require(ended.returncode == 0, f"{' '.join(arguments)}: {ended.stdout}{ended.stderr}")
        return ended.stdout

    def run(self, line: str, program: Path = PROGRAM) -> str:
        """Runs a command of the CLI until it succeeds, and returns its output."""
        return eventually(lambda: self.attempt(*line.split(), program=program))

    def query(self, line: str) -> Any:
        return json.loads(self.run(f"{line} -o json"))

    def submit(self, *jobs: Json) -> None:
        (ROOT / "jobs.json").write_text(json.dumps(jobs))
        self.run("job submit jobs.json")

    def result(self, name: str) -> str:
        """Waits until a task has written a complete line to this file."""

        def read() -> str:
            text = (RESULTS / name).read_text()
            require(text.endswith("\n"), f"{name} has {text!r}")
            return text.strip()

        return eventually(read)

    def settled_members(self, running: int) -> list[Json]:
        """Waits until this many members have applied the same entries, and returns all members."""

        def ask() -> list[Json]:
            rows: list[Json] = self.query("quorum status")
            rows = [row for row in rows if row["voter"] is not None]
            applied = [row["applied_index"] for row in rows if row["applied_index"] is not None]
            require(len(applied) == running and len(set(applied)) == 1, rows)
            require(not any(row["vote_changes"] for row in rows), rows)
            rows.sort(key=lambda row: row["member_id"])
            return [only(row, "member_id address voter intent") for row in rows]

        return eventually(ask)

    def read_masters(self) -> Json:
        """Returns what the binary reads from each master's directory, without changing it."""
        # The other fields depend on the time, or on other masters.
        kept = "cluster_id epoch term snapshot_index last_index digest counts"
        names = sorted(path.name for path in ROOT.glob("master-?"))
        return {it: only(self.query(f"quorum recover --data-dir {it}"), kept) for it in names}

    def pack(self, archive: Path, names: list[str]) -> None:
        # RocksDB's info logs are not data, and the mounts of containers do not survive a reboot.
        omitted = ["--exclude=LOG", "--exclude=LOG.old.*", "--one-file-system"]
        system(*TAR, "--create", "--file", archive, "--warning=no-file-ignored", *omitted, *names)

    def unpack(self, archive: Path) -> None:
        system(*TAR, "--extract", "--file", archive, "--warning=no-timestamp")

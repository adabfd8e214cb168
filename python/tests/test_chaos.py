"""Runs the manual's scheduler under `caprock dev --chaos`, with and without mistakes."""

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
from cluster import free_port, wait_until
from test_manual import scheduler_example


def chaos(command: list[str], *flags: str) -> tuple[int, dict[str, str]]:
    """Returns the exit status, and the result of each promise."""
    status, report = report_of(command, *flags)
    return status, {each["promise"]: each["status"] for each in report["findings"]}


def report_of(command: list[str], *flags: str) -> tuple[int, dict[str, Any]]:
    options = ["--chaos", "--seed=1", "-o=json", f"--port={free_port(3)}", *flags]
    # Unlike the SIGKILL of `subprocess`, SIGTERM also stops the cluster.
    limit = ["timeout", "--foreground", "--kill-after=60", "240"]
    ended = subprocess.run(
        [*limit, os.environ["CAPROCK"], "dev", *options, "--", *command],
        stdout=subprocess.PIPE,
        check=False,
    )
    return ended.returncode, json.loads(ended.stdout)


def test_scheduler_example_survives_every_fault() -> None:
    endless = scheduler_example({"range(20)": "range(1000)"})
    status, results = chaos(endless, "--rounds=7", "--max-gap=45s")
    assert status == 0, results
    assert results["frameworks resubscribe in time"] == "ok"
    assert results["frameworks acknowledge status updates"] == "ok"


def test_missing_acknowledgement_is_reported() -> None:
    mistake = 'if "uuid" in status and status["state"] != "TASK_FINISHED":'
    changes = {'if "uuid" in status:': mistake, "range(20)": "range(1000)", "sleep 2": "sleep 1"}
    status, results = chaos(scheduler_example(changes), "--max-gap=15s")
    assert (status, results["frameworks acknowledge status updates"]) == (1, "broken")


def test_command_without_a_framework_does_not_pass() -> None:
    assert chaos(["true"], "--max-gap=45s")[0] == 3
    status, results = chaos(["false"], "--max-gap=45s")
    assert (status, results["the command does not fail"]) == (1, "broken")


@pytest.mark.parametrize("member", [2, 3])
def test_first_fault_hits_the_master_of_the_scheduler_and_launches_are_shown(member: int) -> None:
    scheduler = scheduler_example({"range(20)": "range(1000)", "sleep 2": "sleep 0.1"})
    only = f'CAPROCK_MASTERS=$(echo $CAPROCK_MASTERS | cut -d, -f{member}) exec "$@"'
    _, report = report_of(["sh", "-c", only, "sh", *scheduler], "--rounds=2", "--max-gap=45s")
    assert report["rounds"][0]["member"] == member
    assert report["rounds"][0]["election_timeout_ms"] >= 180
    (launches,) = report["launches"]
    assert sum(launches["rounds"]) > 0


def test_background_processes_of_the_command_are_stopped(tmp_path: Path) -> None:
    pids = tmp_path / "pids"
    starts = ["sleep 600", "setsid sleep 600", "env -i sleep 600"]
    script = "".join(f"{it} >/dev/null & echo $! >>{pids}; " for it in starts)
    assert chaos(["sh", "-c", script], "--max-gap=45s")[0] == 3

    def is_running(pid: str) -> bool:
        # A zombie has no command line.
        try:
            return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
        except FileNotFoundError, ProcessLookupError:
            return False

    wait_until(lambda: not any(map(is_running, pids.read_text().split())), "they have exited")

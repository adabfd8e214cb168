"""Runs the manual's scheduler under `caprock dev --chaos`, with and without mistakes."""

from __future__ import annotations

import json
import os
import subprocess

from cluster import free_port
from test_manual import scheduler_example


def chaos(command: list[str], *flags: str) -> tuple[int, dict[str, str]]:
    """Returns the exit status, and the result of each promise."""
    options = ["--chaos", "--seed=1", "-o=json", f"--port={free_port(3)}", *flags]
    # Unlike the SIGKILL of `subprocess`, SIGTERM also stops the cluster.
    limit = ["timeout", "--foreground", "--kill-after=60", "240"]
    ended = subprocess.run(
        [*limit, os.environ["CAPROCK"], "dev", *options, "--", *command],
        stdout=subprocess.PIPE,
        check=False,
    )
    findings = json.loads(ended.stdout)["findings"]
    return ended.returncode, {each["promise"]: each["status"] for each in findings}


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

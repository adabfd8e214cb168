"""Runs the programs of the manual's Python pages as written, except for addresses and sizes."""

import os
import re
import subprocess
import sys
import threading
from pathlib import Path

from cluster import Cluster

DOCS = Path(__file__).parents[2] / "docs"
MANUAL = "".join((DOCS / page).read_text() for page in ("guides/python.md", "mesos/libraries.md"))


def program(beginning: str, **replacements: str) -> list[str]:
    """Returns the command that runs the example which starts with this text."""
    programs = re.findall(r"```python\n(.*?)```", MANUAL, re.DOTALL)
    (text,) = (each for each in programs if each.startswith(beginning))
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new)
    return [sys.executable, "-u", "-c", text]


def test_command_example_runs(cluster: Cluster) -> None:
    port = cluster.masters[0].rpartition(":")[2]
    command = program("from mesos", **{"localhost:5050": f"localhost:{port}"})
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        # The example keeps running after its task has finished, and may print nothing before that.
        limit = threading.Timer(30, process.kill)
        limit.start()
        assert process.stdout is not None
        line = process.stdout.readline()
        limit.cancel()
        process.kill()
    assert re.fullmatch(r"Task finished: [0-9a-f-]{36} TASK_FINISHED\n", line)


def scheduler_example(replacements: dict[str, str]) -> list[str]:
    return program("import getpass", **replacements)


def test_scheduler_example_finishes_or_gives_up(cluster: Cluster) -> None:
    for command, status, states in [("true", 0, ["FINISHED"] * 2), ("false", 1, ["FAILED"] * 3)]:
        ended = subprocess.run(
            scheduler_example({"range(20)": "range(2)", "sleep 2": command}),
            env={**os.environ, "CAPROCK_MASTERS": cluster.masters[0]},
            stdout=subprocess.PIPE,
            text=True,
            timeout=60,
            check=False,
        )
        assert ended.returncode == status
        assert re.findall(r"TASK_(FINISHED|FAILED)", ended.stdout) == states


def test_jobs(cluster: Cluster) -> None:
    command = program("import caprock", **{"10.0.0.1:5050": cluster.masters[0]})
    printed = subprocess.check_output(command, text=True, timeout=90)
    assert re.fullmatch(r"\[\('127.0.0.1', \d+\)\]\n", printed)

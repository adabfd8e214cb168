"""Runs the Dask, Ray and Snakemake examples while the leader is killed.

Only `script/suites/examples` runs this file: it needs large packages and a network namespace.
"""

import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cluster import Cluster, running_cluster, wait_until

from caprock import Jobs

EXAMPLES = Path(__file__).parents[2] / "examples"
LIMIT_SECONDS = 600
pytestmark = pytest.mark.timeout(3 * LIMIT_SECONDS)

# Ray replaces 127.0.0.1 by the address of the route to the internet. This command keeps it.
RAY_ON_LOOPBACK = """#!/usr/bin/env python
import ray.scripts.scripts as cli
cli.ray_constants.ENABLE_RAY_CLUSTER = True
cli.services.node_ip_address_from_perspective = lambda *_: "127.0.0.1"
cli.main()
"""
# The first variable keeps Ray's other processes on loopback. The others allow for a busy machine.
RAY_SETTINGS = """RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER=0 RAY_raylet_start_wait_time_s=300
RAY_agent_register_timeout_ms=300000 RAY_worker_register_timeout_seconds=300
RAY_health_check_timeout_ms=120000"""


@pytest.fixture(autouse=True)
def only_loopback() -> None:
    """Ray queries the metadata addresses of cloud providers, so it must not have a network."""
    interfaces = [name for _, name in socket.if_nameindex()]
    if interfaces != ["lo"]:
        pytest.exit(f"found the interfaces {interfaces}: use script/suites/examples", returncode=1)


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    with running_cluster(3, tmp_path, "--agents=2") as started:
        monkeypatch.setenv("CAPROCK_MASTERS", ",".join(started.masters))
        folders = [Path(sys.executable).parent, Path(os.environ["CAPROCK"]).parent]
        monkeypatch.setenv("PATH", ":".join(map(str, folders)), prepend=":")
        yield started


def commands_of(example: str) -> str:
    (block,) = re.findall(r"```sh\n(.*?)```", (EXAMPLES / example / "README.md").read_text(), re.S)
    return str(block)


def run_across_failover(
    cluster: Cluster, directory: Path, commands: str, is_busy: Callable[[], bool]
) -> str:
    """Runs commands in a copy of an example, kills the leader meanwhile, and returns the output."""
    shutil.copytree(EXAMPLES / directory.name, directory)
    log = directory / "output"
    with log.open("wb") as output:
        shell = subprocess.Popen(
            ["bash", "-ec", commands], cwd=directory, stdout=output, stderr=subprocess.STDOUT
        )
    try:
        wait_until(lambda: shell.poll() is not None or is_busy(), "it is busy", LIMIT_SECONDS)
        assert shell.poll() is None, "the example has ended before the leader was killed"
        cluster.kill(cluster.leader_first()[0])
        assert shell.wait(LIMIT_SECONDS) == 0
    finally:
        shell.kill()
        print(log.read_text())
    return log.read_text()


def states() -> list[str]:
    with Jobs() as jobs:
        return [job["state"] for job in jobs.summaries(finished=True)]


def logs_of(job: str) -> str:
    return subprocess.run(["caprock", "job", "logs", job], capture_output=True, text=True).stdout


def test_dask_scales_up_and_down(cluster: Cluster, tmp_path: Path) -> None:
    output = run_across_failover(
        cluster, tmp_path / "dask", commands_of("dask"), lambda: "running" in states()
    )
    assert "the sum is 70210" in output
    assert "the idle workers have been stopped" in output
    assert len(states()) > 1
    wait_until(lambda: set(states()) <= {"succeeded", "cancelled"}, "all workers have exited")


def test_ray_job_has_the_result_of_its_program(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The job finds the `ray` below, and the `python` of Ray's own environment.
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['CAPROCK_TEST_RAY']}/bin", prepend=":")
    (tmp_path / "ray").write_text(RAY_ON_LOOPBACK)
    (tmp_path / "ray").chmod(0o755)
    settings = " ".join(f"--env {setting}" for setting in RAY_SETTINGS.split())
    commands = commands_of("ray").replace("job submit", f"job submit {settings}")
    try:
        output = run_across_failover(
            cluster, tmp_path / "copy/ray", commands, lambda: "have joined" in logs_of("ray")
        )
    finally:
        print(logs_of("ray"))
    assert "the sum is 8555, computed by 2 nodes" in output
    with Jobs() as jobs:
        job = jobs.status("ray")
    assert job["state"] == "succeeded"
    assert not any(run["failures"] or run.get("attempts") for run in job["runs"]), job


def test_snakemake_runs_each_step_once(cluster: Cluster, tmp_path: Path) -> None:
    directory = tmp_path / "snakemake"
    run_across_failover(cluster, directory, commands_of("snakemake"), lambda: len(states()) > 1)
    assert (directory / "total").read_text().split() == ["0", "1", "2"]
    assert states() == ["succeeded"] * 4

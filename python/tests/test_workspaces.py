"""Workspaces and results against real clusters."""

import asyncio
import os
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from cluster import Cluster
from projects import describe, files_of_git, generated_project, git, tricky_project, write

from caprock import AsyncJobs, IncompleteCopy, Job, JobFailed, Jobs, Refused
from caprock.steps import FileBody


def test_directory_has_the_same_name_as_with_the_cli(cluster: Cluster, tmp_path: Path) -> None:
    project = tricky_project(tmp_path)
    flags = ["--name", "of-cli", "--command", "true"]
    command = [os.environ["CAPROCK"], "job", "submit", "--masters", cluster.masters[0], *flags]
    subprocess.run([*command, "--workspace", project], check=True)
    with Jobs(cluster.masters) as jobs:
        job: Job = {"name": "of-python", "command": "true"}
        jobs.submit({**job, "workspace": str(project)})
        names = [jobs.wait(it, 60)["spec"]["workspace"] for it in ("of-cli", "of-python")]
    assert names[0] == names[1]


@pytest.mark.parametrize("seed", [10, 11])
def test_generated_repository_comes_back_as_git_sees_it(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    def cli(*arguments: str | Path) -> None:
        command = [os.environ["CAPROCK"], "job", *arguments, "--masters", cluster.masters[0]]
        subprocess.run(command, check=True)

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    project = generated_project(tmp_path, seed, 60)
    expected = {name: describe(project, name) for name in files_of_git(project)}
    command = "mkdir out; tar -c --posix --exclude=./std* --exclude=./out . | tar -xp -C out"
    flags = ["--command", command, "--result", "out", "--workspace", str(project), "--wait"]
    cli("submit", "--name", f"cli-{seed}", *flags)
    cli("cp", f"cli-{seed}", "out", tmp_path / "of-cli")
    with Jobs(cluster.masters) as jobs:
        job: Job = {"name": f"python-{seed}", "command": command, "results": ["out"]}
        jobs.deploy({**job, "workspace": str(project)}, timeout_seconds=60)
        jobs.copy(f"python-{seed}", "out", tmp_path / "of-python")
        specs = [jobs.status(f"{it}-{seed}")["spec"] for it in ("cli", "python")]
    commit = git(project, "rev-parse", "HEAD")[0].strip()
    assert [(it["commit"], it["dirty"]) for it in specs] == [(commit, True)] * 2
    assert specs[0]["workspace"] == specs[1]["workspace"]
    for copy in (tmp_path / "of-cli", tmp_path / "of-python"):
        names = [str(it.relative_to(copy)) for it in copy.rglob("*") if not it.is_dir()]
        assert {name: describe(copy, name) for name in names} == expected


def test_project_runs_and_its_results_are_copied(cluster: Cluster, tmp_path: Path) -> None:
    script = "#!/bin/sh\nmkdir out && cp run out/ && echo $CAPROCK_JOB_INDEX > out/loss\n"
    write(tmp_path, {"project/run": script + "test $CAPROCK_JOB_INDEX = 2 || touch log\n"})
    (tmp_path / "project/run").chmod(0o755)
    sweep: Job = {"name": "sweep", "command": "./run", "array": "1-2", "results": ["out"]}
    sweep["workspace"] = str(tmp_path / "project")

    async def run() -> None:
        async with AsyncJobs(cluster.masters) as jobs:
            await jobs.deploy(sweep, timeout_seconds=60)
            assert await jobs.copy("sweep", "out", tmp_path / "all") == tmp_path / "all"

    asyncio.run(run())
    assert [(tmp_path / f"all/{it}/out/loss").read_text() for it in (1, 2)] == ["1\n", "2\n"]
    assert os.access(tmp_path / "all/1/out/run", os.X_OK)
    with Jobs(cluster.masters) as jobs:
        assert jobs.copy("sweep", "out/loss", tmp_path, index=2).read_text() == "2\n"
        with pytest.raises(IncompleteCopy, match="task 2: there is no 'log'"):
            jobs.copy("sweep", "log", tmp_path / "logs")
        assert (tmp_path / "logs/1/log").exists()
        with pytest.raises(Refused, match="there is no 'typo'"):
            jobs.copy("sweep", "typo", tmp_path)
        assert len(jobs.status("sweep")["results"]) == 2
        stored = {it["name"]: it for it in jobs.storage()["jobs"]}["sweep"]
        assert stored["workspace_bytes"] > 0 and stored["results_bytes"] > 0
        jobs.clean("sweep")
        assert "results" not in jobs.status("sweep")

        jobs.submit({"name": "broken", "command": "false > loss", "results": ["loss"]})
        with pytest.raises(JobFailed):
            jobs.wait("broken", 60)
        with pytest.raises(IncompleteCopy, match=r"kept .*loss"):
            jobs.copy("broken", "loss", tmp_path)
        assert (tmp_path / "loss").read_text() == "2\n"
        assert jobs.copy("broken", "loss", tmp_path, force=True).read_text() == ""


def test_large_workspace_is_refused_before_the_upload(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("caprock.workspace.Workspace.pack")
    with (tmp_path / "checkpoint.pt").open("wb") as sparse:
        sparse.truncate(2 << 30)
    with Jobs(cluster.masters) as jobs, pytest.raises(Refused, match=r"checkpoint\.pt \(2048"):
        jobs.submit({"name": "large", "command": "true", "workspace": str(tmp_path)})


def test_upload_survives_the_loss_of_the_leader(
    quorum: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = random.Random(1).randbytes(8 << 20)
    (tmp_path / "data").write_bytes(data)
    masters, read = quorum.leader_first(), FileBody.__iter__
    victims = masters[:1]

    def interrupted(body: FileBody) -> Iterator[bytes]:
        for number, piece in enumerate(read(body)):
            if number == 4 and victims:
                quorum.kill(victims.pop())
            yield piece

    monkeypatch.setattr(FileBody, "__iter__", interrupted)
    with Jobs(masters) as jobs:
        job: Job = {"name": "keep", "command": "mv data out", "results": ["out"]}
        jobs.deploy({**job, "workspace": str(tmp_path)}, timeout_seconds=60)
        assert not victims
        assert jobs.copy("keep", "out", tmp_path).read_bytes() == data

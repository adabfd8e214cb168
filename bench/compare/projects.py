"""Measures the time from the submission of a project's directory until its command runs."""

import os
import random
import secrets
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from clusters import Cluster, free_addresses, port_of, running, wait_until
from report import Row
from secured import SecuredCaprock

FILES = 5000
BYTES = 100_000_000
FIRST = Row("first submission of a project of 100 MB", "ms", False)
SECOND = Row("second submission, after one edit", "ms", False)
EDITED = "part-50/edited.txt"
# The edited file proves that the job has the submitted version.
COMMAND = f"date +%s.%N && cat {EDITED}"

# It submits a directory, and returns the time of the submission and the output of the job.
Submit = Callable[[Path], tuple[float, str]]


def write_project(directory: Path, files: int, size: int) -> None:
    """Writes files that differ in size by orders of magnitude, and cannot be compressed."""
    numbers = random.Random(files)
    weights = [numbers.lognormvariate(0, 1.5) for _ in range(files)]
    unit = size / sum(weights)
    for number, weight in enumerate(weights):
        file = directory / f"part-{number % 100}" / f"file-{number}"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(numbers.randbytes(int(weight * unit)))
    (directory / EDITED).parent.mkdir(exist_ok=True)


def milliseconds_to_start(submit: Submit, project: Path, version: str) -> float:
    (project / EDITED).write_text(version)
    # Nothing that was written earlier may count for this submission.
    os.sync()
    submitted, output = submit(project)
    *_, started, found = output.split()
    if found != version:
        raise RuntimeError(f"the job has not printed '{version}': {output}")
    return 1000 * (float(started) - submitted)


def measure(submit: Submit, scale: float) -> dict[Row, float]:
    with tempfile.TemporaryDirectory(prefix="compare-") as directory:
        small, project = Path(directory, "small"), Path(directory, "project")
        write_project(small, 1, 100)
        write_project(project, max(1, round(FILES * scale)), round(BYTES * scale))
        milliseconds_to_start(submit, small, "warm")
        return {
            FIRST: milliseconds_to_start(submit, project, "first"),
            SECOND: milliseconds_to_start(submit, project, "the-second"),
        }


def measure_caprock(binary: str, scale: float) -> dict[Row, float]:
    with running(SecuredCaprock(binary), 1) as cluster:
        masters = f"--masters={','.join(cluster.masters)}"

        def submit(project: Path) -> tuple[float, str]:
            job = ["--name=project", f"--workspace={project}", f"--command={COMMAND}", "--wait"]
            submitted = time.time()
            cluster.run([binary, "job", "submit", masters, *job, *cluster.job_flags])
            return submitted, cluster.run([binary, "job", "logs", masters, "project"])

        return measure(submit, scale)


class Ray(Cluster):
    """One head node, which also runs the jobs. The installation is a virtual environment."""

    def start(self, agents: int) -> None:
        dashboard, server = free_addresses(2)
        self.masters = [dashboard]
        flags = ["--head", "--block", "--disable-usage-stats", "--node-ip-address=127.0.0.1"]
        flags += [f"--port={port_of(server)}", f"--dashboard-port={port_of(dashboard)}"]
        # The default range of the workers overlaps that of `free_addresses`.
        flags += ["--min-worker-port=26000", "--max-worker-port=26999"]
        flags += [f"--temp-dir={self.directory}"]
        self.token = {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": secrets.token_hex()}
        self.spawn("head", [f"{self.installation}/bin/ray", "start", *flags], **self.token)
        log = self.directory / "head.log"
        wait_until("Ray", lambda: "Ray runtime started" in log.read_text())

    def leader(self) -> str:
        return self.masters[0]

    def stop(self) -> None:
        # Only the command that has started Ray's processes knows them all.
        for process in self.processes:
            process.terminate()
            process.wait()

    def submit(self, project: Path) -> tuple[float, str]:
        script = Path(__file__).resolve().with_name("ray_job.py")
        command = [f"{self.installation}/bin/python", "-B", str(script)]
        # Ray's own messages can overwrite the start of a job's log.
        output = self.directory / "output"
        command += [f"http://{self.leader()}", str(project), f"({COMMAND}) > '{output}'"]
        submitted = subprocess.check_output(command, env=os.environ | self.token, timeout=300)
        return float(submitted), output.read_text()


def measure_ray(environment: str, scale: float) -> dict[Row, float]:
    with running(Ray(environment), 0) as cluster:
        return measure(cluster.submit, scale)

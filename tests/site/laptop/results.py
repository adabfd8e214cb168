"""Runs one job with a result after the other, and copies each result, until it is told to stop.

It then copies all of them again, and writes the longest time that each kind of call has taken to
/shared/results.json. Any error, and any wrong result, ends it with a failure.
"""

import json
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import caprock

SHARED = Path("/shared")
longest_seconds: dict[str, float] = {}


@contextmanager
def timed(call: str) -> Iterator[None]:
    started = time.monotonic()
    yield
    longest_seconds[call] = max(longest_seconds.get(call, 0), time.monotonic() - started)


def check_result(jobs: caprock.Jobs, job: int, number: int) -> None:
    with tempfile.TemporaryDirectory() as directory, timed("copy"):
        assert jobs.copy(job, "out", directory).read_text() == f"{number}\n"


def main() -> None:
    accepted: list[int] = []
    with caprock.Jobs() as jobs:
        while not (SHARED / "stop").exists():
            number = len(accepted)
            job: caprock.Job = {"name": f"result-{number}", "cpus": 0.01, "results": ["out"]}
            job["command"] = f"echo {number} | tee out >>/shared/runs"
            with timed("submit"):
                accepted += jobs.submit(job)
            with timed("wait"):
                jobs.wait(accepted[number])
            check_result(jobs, accepted[number], number)
        for number, finished in enumerate(accepted):
            check_result(jobs, finished, number)
    (SHARED / "results.json").write_text(json.dumps({"jobs": len(accepted), **longest_seconds}))


if __name__ == "__main__":
    main()

"""Measures the time from the power-off of the leader's machine to the start of the first job."""

import argparse
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

from harness.host import wait_until
from harness.machine import Machine
from harness.site import Site, site_with_cluster

CLIENT = Path(__file__).resolve().with_name("laptop") / "first_job.py"


def seconds_to_first_job(site: Site, victim: Machine, name: str) -> float:
    def started(job: str) -> float:
        file = site.shared / job
        return float(wait_until(job, lambda: file.read_text() if file.exists() else None))

    site.make_leader(victim)
    command = site.laptop.arguments([sys.executable, CLIENT])
    with subprocess.Popen(command, stdin=subprocess.PIPE, text=True) as client:
        assert client.stdin
        # The first job connects the client.
        print(f"before-{name}", file=client.stdin, flush=True)
        started(f"before-{name}")
        site.laptop.run(["caprock", "job", "wait", f"before-{name}"])
        site.make_leader(victim)
        # The machine falls silent during this call, so the result is rather too long.
        began = time.time()
        victim.power_off()
        print(name, file=client.stdin, flush=True)
        seconds = started(name) - began
    victim.power_on()
    site.wait_until_whole()
    return seconds


def summary(seconds: list[float]) -> str:
    median, low, high = (round(1000 * it(seconds)) for it in (statistics.median, min, max))
    return f"{median} ms ({low} to {high})"


def main() -> None:
    parser = argparse.ArgumentParser(prog="script/suites/site --benchmark", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="faults per machine (default: 5)")
    rounds = parser.parse_args().rounds
    results: dict[str, list[float]] = defaultdict(list)
    with site_with_cluster(Path(os.environ["CAPROCK_TEST_DEB"])) as site:
        for number in range(rounds):
            for victim in site.servers:
                seconds = seconds_to_first_job(site, victim, f"{victim.name}-{number}")
                print(f"{victim.name}: {seconds * 1000:.0f} ms", file=sys.stderr)
                results[victim.name].append(seconds)
    for name, times in results.items():
        print(f"power-off of {name} to the first job: {summary(times)}")
    print(f"all {rounds * len(results)}: {summary([t for it in results.values() for t in it])}")


if __name__ == "__main__":
    main()

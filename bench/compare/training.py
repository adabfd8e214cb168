"""Runs the workloads that `script/release/build-program --profile-guided` profiles.

They are short versions of the benchmarks: writes, reads, launches, jobs, snapshots and failovers,
with and without TLS. Their figures mean nothing, because the binary is instrumented.
"""

import os
import subprocess
import sys
from functools import partial

import launches
import quorum
from systems import Caprock

SCALE = 0.4
# The instrumentation slows a master down too much for the default timers.
TIMERS = {"CAPROCK_ELECTION_TIMEOUT_MIN": "1secs", "CAPROCK_ELECTION_TIMEOUT_MAX": "2secs"}
BENCHMARKS = [
    ["failover", "--tls=require", "--agents=100", "--tasks=2000", "--faults=kill", "--kills=1"],
    ["scale", "--agents=1000", "--agents-per-connection=10", "--kills=1"],
    ["scale", "--agents=200", "--jobs=5000", "--kills=1"],
]


def main(binary: str) -> None:
    os.environ.update(TIMERS)
    cluster = partial(Caprock, binary, "--launcher=posix")
    quorum.measure(cluster(), SCALE)
    launches.measure(cluster, SCALE)
    for flags in BENCHMARKS:
        subprocess.run([binary, "bench", *flags], check=True, stdout=subprocess.DEVNULL)


if __name__ == "__main__":
    main(sys.argv[1])

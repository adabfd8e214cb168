"""Measures Caprock, Mesos, Nomad and etcd in turn, and prints their medians side by side."""

import argparse
import os
import shutil
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import launches
import overload
import preemption
import quorum
import secured
from report import BASELINE, Results, Row, chart, table
from secured import LimitedCaprock, SecuredCaprock
from systems import Caprock, Etcd, Mesos, Nomad

Systems = dict[str, Callable[[], dict[Row, float]]]

CHARTED = [
    launches.ONE_AGENT,
    quorum.JOB,
    quorum.LEADER_WRITES,
    quorum.FOLLOWER_WRITES,
    quorum.KILLED,
    quorum.SILENT,
]


def alternate(systems: Systems, rounds: int) -> Results:
    """Measures the systems in turn, so that a temporary slowdown affects all of them."""
    results: Results = {}
    for number in range(1, rounds + 1):
        for system, measure in systems.items():
            found = measure()
            for row, value in found.items():
                results.setdefault(row, {}).setdefault(system, []).append(value)
            values = ", ".join(f"{value:.1f}" for value in found.values())
            print(f"round {number} of {rounds}, {system}: {values}", file=sys.stderr)
    print("", *table(results), sep="\n", flush=True)
    return results


def main() -> None:
    parser = argparse.ArgumentParser(prog="script/compare", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="Number of rounds (default: 3)")
    parser.add_argument(
        "--scale", type=float, default=1, help="Factor for the amount of work; 0.1 for a quick try"
    )
    parser.add_argument(
        "--only",
        choices=["confinement", "mesos", "overload", "preemption", "quorum", "secured"],
        help="Print only one table; those for confinement and overload need this flag",
    )
    parser.add_argument("--svg", type=Path, metavar="FILE", help="Write a chart to this file")
    parser.add_argument("--baseline", metavar="FILE", help="Also measure this other caprock binary")
    for installation in "caprock", "load", "mesos", "peers":
        parser.add_argument(f"--{installation}", help=argparse.SUPPRESS)
    flags = parser.parse_args()
    if flags.rounds < 1 or flags.scale <= 0:
        parser.error("--rounds and --scale must be positive")
    if flags.baseline and not shutil.which(flags.baseline):
        parser.error(f"--baseline {flags.baseline} is not an executable file; use an absolute path")
    if flags.svg and flags.only in ("confinement", "overload", "preemption", "secured"):
        parser.error(f"the chart does not include {flags.only}; omit --svg")

    print(f"{os.cpu_count()} cores, {flags.rounds} rounds. A ratio above 1 favours Caprock.")
    results: Results = {}
    nomad = f"{flags.peers}/bin/nomad"
    binaries = {"Caprock": flags.caprock} | ({BASELINE: flags.baseline} if flags.baseline else {})

    def of_each(measure: Callable[[str], dict[Row, float]]) -> Systems:
        return {name: partial(measure, binary) for name, binary in binaries.items()}

    if flags.only in (None, "quorum"):
        results |= alternate(
            {
                **of_each(lambda binary: quorum.measure(Caprock(binary), flags.scale)),
                "Nomad": lambda: quorum.measure(Nomad(nomad), flags.scale),
                "etcd": lambda: quorum.measure(Etcd(f"{flags.peers}/bin/etcd"), flags.scale),
            },
            flags.rounds,
        )
        print(f"\nBare `sh -c true`: {quorum.bare_process_rate():,.0f} /s")
    if flags.only in (None, "secured"):
        print("\nWith --tls require, ACLs and a team:")
        unsecured = partial(LimitedCaprock, flags.caprock)
        alternate(
            {
                **of_each(lambda it: secured.measure(partial(SecuredCaprock, it), flags.scale)),
                "Unsecured": lambda: secured.measure(unsecured, flags.scale),
            },
            flags.rounds,
        )
    if flags.only == "confinement":

        def team_job(binary: str, is_confined: bool = True) -> dict[Row, float]:
            return secured.job_rate(SecuredCaprock(binary), flags.scale, is_confined=is_confined)

        unconfined = partial(team_job, flags.caprock, is_confined=False)
        alternate({**of_each(team_job), "Unconfined": unconfined}, flags.rounds)
    if flags.only in (None, "preemption"):
        results |= alternate(
            {
                "Caprock": lambda: preemption.measure(Caprock(flags.caprock), flags.scale),
                "Nomad": lambda: preemption.measure(Nomad(nomad), flags.scale),
            },
            flags.rounds,
        )
    if flags.only in (None, "mesos"):
        # Mesos' agent cannot use cgroups in this setup, so neither does Caprock's.
        def measure(binary: str) -> dict[Row, float]:
            return launches.measure(partial(Caprock, binary, "--launcher=posix"), flags.scale)

        results |= alternate(
            {
                **of_each(measure),
                "Mesos": partial(launches.measure, partial(Mesos, flags.mesos), flags.scale),
            },
            flags.rounds,
        )
    if flags.only == "overload":
        alternate(of_each(lambda it: overload.measure(flags.load, it, flags.scale)), flags.rounds)
    if flags.svg:
        charted = {row: results[row] for row in CHARTED if row in results}
        for values in charted.values():
            values.pop(BASELINE, None)
        flags.svg.write_text("\n".join(chart(charted)) + "\n")


if __name__ == "__main__":
    main()

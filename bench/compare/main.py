"""Measures Caprock, Mesos, Nomad, etcd, HyperQueue and Ray in turn, and prints their medians."""

import argparse
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import commands
import launches
import overload
import preemption
import projects
import quorum
import secured
import uploads
from etcd import Etcd, TunedEtcd
from report import BASELINE, Results, Row, chart, table, two_digits
from secured import LimitedCaprock, SecuredCaprock
from systems import Caprock, Mesos, Nomad, TunedNomad

Systems = dict[str, Callable[[], dict[Row, float]]]

DEFAULT_TABLES = ["quorum", "secured", "preemption", "mesos", "commands", "projects"]
CHARTED = [
    quorum.SILENT,
    quorum.KILLED,
    quorum.LEADER_WRITES,
    quorum.FOLLOWER_WRITES,
    quorum.JOB,
    launches.ONE_AGENT,
    commands.CONFINED,
    projects.SECOND,
]


def version(binary: str) -> str:
    output = subprocess.check_output([binary, "--version"], text=True)
    if found := re.search(r"\d+\.\d+\.\d+", output):
        return found[0]
    raise RuntimeError(f"{binary} printed no version: {output}")


def package_version(python: str, package: str) -> str:
    code = f"from importlib.metadata import version; print(version('{package}'))"
    return subprocess.check_output([python, "-c", code], text=True).strip()


def alternate(systems: Systems, rounds: int) -> Results:
    """Measures the systems in turn, so that a temporary slowdown affects all of them.

    Every other round reverses the order, because a system can slow down the next one. For example,
    ext4 without a journal creates files more slowly after many have been deleted.
    """
    results: Results = {}
    for number in range(1, rounds + 1):
        for system in systems if number % 2 else reversed(systems):
            found = systems[system]()
            for row, value in found.items():
                results.setdefault(row, {}).setdefault(system, []).append(value)
            values = ", ".join(f"{value:.1f}" for value in found.values())
            print(f"round {number} of {rounds}, {system}: {values}", file=sys.stderr)
    print("", *table(results), sep="\n", flush=True)
    return results


def main() -> None:
    parser = argparse.ArgumentParser(prog="script/compare", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="Number of rounds (default: 5)")
    parser.add_argument(
        "--scale", type=float, default=1, help="Factor for the amount of work; 0.1 for a quick try"
    )
    parser.add_argument(
        "--only",
        action="append",
        choices=sorted([*DEFAULT_TABLES, "confinement", "overload", "uploads"]),
        help="Print only this table; may be repeated. Confinement, overload and uploads need it",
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
    tables = flags.only or DEFAULT_TABLES
    if flags.svg and not {"commands", "mesos", "projects", "quorum"}.intersection(tables):
        parser.error(f"the chart does not include {' or '.join(tables)}; omit --svg")

    print(f"{os.cpu_count()} cores, {flags.rounds} rounds. A ratio above 1 favours Caprock.")
    notes = [f"Medians of {flags.rounds} rounds on one machine with {os.cpu_count()} cores."]
    results: Results = {}
    nomad, etcd = f"{flags.peers}/bin/nomad", f"{flags.peers}/bin/etcd"
    binaries = {"Caprock": flags.caprock} | ({BASELINE: flags.baseline} if flags.baseline else {})

    def of_each(measure: Callable[[str], dict[Row, float]]) -> Systems:
        return {name: partial(measure, binary) for name, binary in binaries.items()}

    if "quorum" in tables:
        peers = [
            f"Nomad {version(nomad)}. Tuned: no task logs, and raft_multiplier = 1, which is"
            " both its minimum and its default.",
            f"etcd {version(etcd)}, with rates over gRPC. Tuned: {' '.join(TunedEtcd.timers)}.",
        ]
        print(*peers, "Each ratio is against the best other column.", sep="\n", flush=True)
        notes += peers
        # The tuning makes no request faster, and short timers risk elections under load.
        measure_tuned = partial(quorum.measure, scale=flags.scale, with_rates=False)
        results |= alternate(
            {
                **of_each(lambda binary: quorum.measure(Caprock(binary), flags.scale)),
                "Nomad": lambda: quorum.measure(Nomad(nomad), flags.scale),
                "Nomad, tuned": lambda: measure_tuned(TunedNomad(nomad)),
                "etcd": lambda: quorum.measure(Etcd(etcd), flags.scale),
                "etcd, tuned": lambda: measure_tuned(TunedEtcd(etcd)),
            },
            flags.rounds,
        )
        print(f"\nBare `sh -c true`: {two_digits(quorum.bare_process_rate())} /s")
    if "secured" in tables:
        print("\nWith --tls require, ACLs and a team:")
        unsecured = partial(LimitedCaprock, flags.caprock)
        alternate(
            {
                **of_each(lambda it: secured.measure(partial(SecuredCaprock, it), flags.scale)),
                "Unsecured": lambda: secured.measure(unsecured, flags.scale),
            },
            flags.rounds,
        )
    if "confinement" in tables:
        with ExitStack() as clusters:
            start = partial(secured.team_jobs, scale=flags.scale)
            jobs = {name: clusters.enter_context(start(it)) for name, it in binaries.items()}
            jobs["Unconfined"] = clusters.enter_context(start(flags.caprock, is_confined=False))
            alternate(jobs, flags.rounds)
    if "preemption" in tables:
        results |= alternate(
            {
                "Caprock": lambda: preemption.measure(Caprock(flags.caprock), flags.scale),
                "Nomad": lambda: preemption.measure(Nomad(nomad), flags.scale),
            },
            flags.rounds,
        )
    if "mesos" in tables:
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
    if "commands" in tables:
        python = f"{flags.peers}/hyperqueue/bin/python"
        notes += [f"HyperQueue {package_version(python, 'hyperqueue')}, with one worker."]
        print(f"\n{notes[-1]}")
        results |= alternate(
            {
                **of_each(partial(commands.measure_caprock, scale=flags.scale)),
                "HyperQueue": partial(commands.measure_hyperqueue, python, flags.scale),
            },
            flags.rounds,
        )
    if "projects" in tables:
        ray = f"{flags.peers}/ray"
        notes += [f"Ray {package_version(f'{ray}/bin/python', 'ray')}, with one node."]
        print(f"\n{notes[-1]}")
        results |= alternate(
            {
                **of_each(partial(projects.measure_caprock, scale=flags.scale)),
                "Ray": partial(projects.measure_ray, ray, flags.scale),
            },
            flags.rounds,
        )
    if "overload" in tables:
        alternate(of_each(lambda it: overload.measure(flags.load, it, flags.scale)), flags.rounds)
    if "uploads" in tables:
        alternate(of_each(partial(uploads.measure, scale=flags.scale)), flags.rounds)
    if flags.svg:
        charted = {row: results[row] for row in CHARTED if row in results}
        for values in charted.values():
            values.pop(BASELINE, None)
        flags.svg.write_text("\n".join(chart(charted, notes)) + "\n")


if __name__ == "__main__":
    main()

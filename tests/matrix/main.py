"""Runs every client through every failure of one master, and prints how long each needed.

Exits with 1 if a task is lost or repeated, or if a client does not continue.
"""

import argparse
import fcntl
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path

from client import Cell
from column import Column
from rows import ROWS, Row
from tables import markdown
from testbed import Testbed

COLUMNS = [
    f"{role}-{fault}-{security}"
    for fault in ("killed", "frozen", "unplugged", "paused")
    for role in ("leader", "follower", "upstream")
    # The upstream is a leader that the clients reach through a follower.
    if role != "upstream" or fault == "frozen"
    for security in ("plain", "tls")
]
# The kernel kills every process of a column when the first one exits.
UNSHARE = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
# Other variables could change the defaults, or name a proxy.
INHERITED = r"PATH|PYTHON\w+|JAVA_HOME|CHROMIUM|MESOS_NATIVE_JAVA_LIBRARY|CAPROCK(_TEST_\w+)?"


def run_inside(directory: Path, rows: list[Row], seconds: float) -> None:
    if os.getpid() != 1:
        sys.exit("a column changes the network and the mounts, so it needs its own namespaces")
    role, fault, security = directory.name.split("-")
    column = Column(Testbed(os.environ["CAPROCK"], security == "tls", role), role, fault)
    # Only one column at a time starts its clients and measures them. The others mostly wait.
    with open(directory.parent / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        column.start(rows)
        column.inject()
    (directory / "cells.json").write_text(json.dumps(column.finish(seconds), default=asdict))


def run(directory: Path, rows: list[Row]) -> dict[str, Cell]:
    directory.mkdir()
    variables = {key: value for key, value in os.environ.items() if re.fullmatch(INHERITED, key)}
    variables |= {"HOME": str(directory), "TMPDIR": str(directory), "USER": "root"}
    command = ["setpriv", "--pdeathsig=KILL", *UNSHARE, sys.executable, "-u", *sys.argv]
    log = directory / "column.log"
    with log.open("w") as output:
        command.append(f"--inside={directory}")
        status = subprocess.call(command, env=variables, stdout=output, stderr=output)
    if status:
        print(f"{directory.name}: {log.read_text()}", file=sys.stderr)
        return {row.name: Cell(problems=["the column did not finish"]) for row in rows}
    stored = json.loads((directory / "cells.json").read_text())
    cells = {row: Cell(**cell) for row, cell in stored.items()}
    problems = [f"{row}: {problem}" for row, cell in cells.items() for problem in cell.problems]
    for line in problems or ["ok"]:
        print(f"{directory.name}: {line}", file=sys.stderr)
    return cells


def main() -> None:
    parser = argparse.ArgumentParser(prog="script/suites/matrix", description=__doc__)
    add = parser.add_argument
    for flag, names in ("--rows", [row.name for row in ROWS]), ("--columns", COLUMNS):
        add(flag, default="", metavar="REGEX", help=f"select among {', '.join(names)}")
    add("--seconds", type=float, default=180, help="minimum length of a fault (default: 180)")
    add("--parallel", type=int, default=5, help="columns at a time, 2 GB each (default: 5)")
    add("--json", type=Path, metavar="FILE", help="write the time of every round to this file")
    add("--inside", type=Path, help=argparse.SUPPRESS)
    flags = parser.parse_args()
    rows = [row for row in ROWS if re.search(flags.rows, row.name)]
    columns = [name for name in COLUMNS if re.search(flags.columns, name)]
    if not rows or not columns:
        parser.error("no row or no column is selected; --help lists them")
    if flags.inside:
        return run_inside(flags.inside, rows, flags.seconds)
    directory = Path(tempfile.mkdtemp(prefix="matrix-"))
    with ThreadPoolExecutor(flags.parallel) as pool:
        cells = pool.map(lambda name: run(directory / name, rows), columns)
        results = dict(zip(columns, cells, strict=True))
    print(markdown(rows, results))
    if flags.json:
        flags.json.write_text(json.dumps(results, default=asdict, indent=1))
    if any(cell.problems for column in results.values() for cell in column.values()):
        sys.exit(f"the matrix has failed; the logs are in {directory}")
    if not os.environ.get("CAPROCK_TEST_KEEP"):
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()

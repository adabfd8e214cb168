"""Runs `caprock-load overload`, which no other system takes part in."""

import json
import os
import subprocess

from report import Row

SECONDS = 120
ROWS = [
    Row("ACCEPT to RUNNING, quiet, p99", "ms", False),
    Row("ACCEPT to RUNNING, overloaded, p50", "ms", False),
    Row("ACCEPT to RUNNING, overloaded, p99", "ms", False),
    Row("peak memory of a master", "MB", False),
]


def measure(load: str, binary: str, scale: float) -> dict[Row, float]:
    command = [load, "overload", "-ojson", f"--seconds={max(1, round(SECONDS * scale))}"]
    environment = os.environ | {"CAPROCK": binary}
    result = subprocess.run(command, env=environment, capture_output=True, text=True)
    if result.returncode:
        raise RuntimeError(f"the overload benchmark failed with {binary}:\n{result.stderr}")
    figures = {figure["what"]: figure["value"] for figure in json.loads(result.stdout)}
    return {row: figures[row.name] for row in ROWS}

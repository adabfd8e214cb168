"""Runs the client of one row, and records when it passes each round."""

import os
import re
import shutil
import subprocess
import threading
import time
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from rows import Row


@dataclass
class Cell:
    """The result of one row in one column."""

    # The time that the client needed in each round, by the round's name.
    seconds: dict[str, float] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    has_ended: bool = False
    missed_the_fault: bool = False


class Client:
    def __init__(self, row: Row, directory: Path, config: Path, variables: dict[str, str]) -> None:
        self.row, self.directory, self.cell = row, directory, Cell()
        self.marks: dict[int, list[float]] = defaultdict(list)
        # Clients must not learn from each other which master answers.
        shutil.copytree(config, directory, ignore=shutil.ignore_patterns("members.json"))
        self.variables = os.environ | variables | {"XDG_CONFIG_HOME": str(directory)}
        self.last_line = ""

    def start(self, number: int = 0) -> None:
        self.started = time.monotonic()
        script = self.row.script + ("\necho passed-$N" if self.row.is_command else "")
        self.process = subprocess.Popen(
            ["bash", "-e", "-o", "pipefail", "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=self.directory,
            env=self.variables | {"N": str(number), "SERVICE": f"mark-{number - 1}"},
            text=True,
            errors="replace",
            process_group=0,
        )
        self.reader = threading.Thread(target=self.read, args=[self.process], daemon=True)
        self.reader.start()

    def read(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout
        pattern = r"^passed-(\d+)" if self.row.is_command else r"\bmark-(\d+)"
        with open(self.directory.with_suffix(".log"), "a", buffering=1) as log:
            for line in process.stdout:
                for number in re.findall(pattern, line):
                    self.marks[int(number)].append(time.monotonic())
                log.write(f"{time.strftime('%T', time.gmtime())} {line}")
                self.last_line = line.strip()[:300] or self.last_line
        process.wait()

    def is_active(self) -> bool:
        return not (self.cell.problems or self.cell.has_ended)

    def wait_for(self, number: int, name: str, began: float, deadline: float) -> None:
        while not self.marks[number] and self.reader.is_alive() and time.monotonic() < deadline:
            time.sleep(0.05)
        if self.marks[number]:
            start = self.started if self.row.is_command else began
            self.cell.seconds[name] = round(self.marks[number][0] - start, 3)
        elif self.reader.is_alive():
            self.cell.problems.append(f"hangs in the round '{name}': {self.last_line}")
        elif self.row.may_end and "healthy" in self.cell.seconds:
            self.cell.has_ended = True
        else:
            status = self.process.returncode
            self.cell.problems.append(f"exits with {status} in '{name}': {self.last_line}")

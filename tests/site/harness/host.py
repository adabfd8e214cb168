"""Runs commands, on this machine or in a namespace, and waits for conditions."""

import json
import shlex
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

CHECKOUT = Path(__file__).resolve().parents[3]
# No test measures speed, so the deadline only has to end a test that is stuck.
DEADLINE_SECONDS = 120
PAUSE_SECONDS = 0.2

T = TypeVar("T")
# A string is a script for bash, in which every command must succeed.
Command = str | Sequence[str | Path]


class CommandError(Exception):
    """A command has failed, or could not be started because its machine is off."""


def wait_until(
    what: str,
    poll: Callable[[], T | None],
    seconds: float = DEADLINE_SECONDS,
    pause_seconds: float = PAUSE_SECONDS,
) -> T:
    """Returns the first true result of `poll`, whose commands may fail until then."""
    deadline = time.monotonic() + seconds
    while True:
        failure = None
        try:
            if result := poll():
                return result
        except CommandError as error:
            failure = error
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}") from failure
        time.sleep(pause_seconds)


class Host:
    """The machine that runs this process. Subclasses run their commands elsewhere."""

    name = "this machine"
    deadline_seconds: float = DEADLINE_SECONDS
    pause_seconds: float = PAUSE_SECONDS

    def entry(self) -> list[str]:
        """Returns the arguments that precede a command to run it on this host."""
        return []

    def arguments(self, command: Command) -> list[str]:
        if isinstance(command, str):
            return [*self.entry(), "bash", "-euo", "pipefail", "-c", command]
        return [*self.entry(), *map(str, command)]

    def attempt(
        self, command: Command, stdin: str = "", seconds: float | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail."""
        return subprocess.run(
            self.arguments(command),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=seconds or self.deadline_seconds,
        )

    def run(self, command: Command, stdin: str = "", seconds: float | None = None) -> str:
        """Runs a command that must succeed, and returns its output without surrounding space."""
        result = self.attempt(command, stdin, seconds)
        if result.returncode:
            text = command if isinstance(command, str) else shlex.join(map(str, command))
            status = f"exited with status {result.returncode} on {self.name}"
            raise CommandError(f"`{text}` {status}:\n{result.stdout}{result.stderr}")
        return result.stdout.strip()

    def succeeds(self, command: Command) -> bool:
        return self.attempt(command).returncode == 0

    def retry(self, command: Command) -> str:
        """Repeats a command until it succeeds."""
        what = f"`{command}` on {self.name}"
        return wait_until(
            what, lambda: [self.run(command)], self.deadline_seconds, self.pause_seconds
        )[0]

    def json(self, command: Command) -> Any:
        return json.loads(self.run(command))

    def start(self, command: Command, log: Path) -> subprocess.Popen[bytes]:
        """Starts a command in the background, and appends its output to a file of the test."""
        with log.open("ab") as output:
            return subprocess.Popen(
                self.arguments(command),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

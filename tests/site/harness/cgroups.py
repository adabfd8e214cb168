"""A cgroup in every hierarchy of this machine, with cgroups v1, v2 or both."""

import errno
import os
from dataclasses import dataclass
from pathlib import Path

from .host import wait_until

ROOT = Path("/sys/fs/cgroup")


@dataclass(frozen=True)
class Cgroup:
    directories: list[Path]

    @staticmethod
    def parent_of_sites() -> "Cgroup":
        directories = []
        for line in Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, own = line.split(":", 2)
            if controllers:
                directories.append(ROOT / controllers.removeprefix("name=") / own.lstrip("/"))
            else:
                # In v2, a cgroup with processes cannot pass on its controllers, except the root.
                directories.append(ROOT / "unified" if (ROOT / "unified").exists() else ROOT)
        return Cgroup([it for it in directories if (it / "cgroup.procs").exists()])

    def child(self, name: str) -> "Cgroup":
        return Cgroup([it / name for it in self.directories])

    def create(self) -> None:
        for directory in self.directories:
            directory.mkdir()
            # A cpuset of v1 accepts no process until it has CPUs and memory.
            if (directory / "cpuset.effective_cpus").exists():
                for name in "cpuset.cpus", "cpuset.mems":
                    (directory / name).write_text((directory.parent / name).read_text())

    def delegate(self) -> None:
        """Makes the controllers of v2 available to the children."""
        for available in self._files("cgroup.controllers"):
            names = " ".join(f"+{name}" for name in available.read_text().split())
            available.with_name("cgroup.subtree_control").write_text(names)

    def weigh_as(self, processes: int) -> None:
        """By default, a whole cgroup gets only as much CPU time as one process beside it."""
        for name, unit in ("cpu.shares", 1024), ("cpu.weight", 100):
            for file in self._files(name):
                file.write_text(str(unit * processes))

    def entry(self) -> list[str]:
        """Returns the arguments that precede a command to run it in this cgroup."""
        script = 'while [ "$1" != -- ]; do echo $$ >"$1"; shift; done; shift; exec "$@"'
        return ["sh", "-ec", script, "sh", *map(str, self._files("cgroup.procs")), "--"]

    def processes(self) -> list[int]:
        """Returns the processes that are directly in this cgroup, in any hierarchy."""
        found: set[int] = set()
        for file in self._files("cgroup.procs"):
            found.update(map(int, file.read_text().split()))
        return sorted(found)

    def remove(self) -> None:
        """Removes the cgroup and its descendants, as soon as their processes have exited."""
        wait_until(f"the processes in {self.directories[0]} to exit", self._try_to_remove)

    def _try_to_remove(self) -> bool:
        try:
            for directory in self.directories:
                for descendant, _, _ in os.walk(directory, topdown=False):
                    os.rmdir(descendant)
        except OSError as error:
            if error.errno not in (errno.EBUSY, errno.ENOENT):
                raise
            return False
        return True

    def _files(self, name: str) -> list[Path]:
        return [it / name for it in self.directories if (it / name).exists()]

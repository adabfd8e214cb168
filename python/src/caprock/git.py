"""Asks Git what a repository tracks, which ignore files it has, and what is checked out.

A repository may come from a stranger, so nothing that its configuration names is run: no hook,
file system monitor, filter or transport. That makes it safe to name the repository explicitly,
which Git allows for one of another owner, as in a container with a mounted checkout.
"""

import os
import subprocess
import sys
import unicodedata
from dataclasses import dataclass
from pathlib import Path

from .errors import CaprockError

# In a hook, these would select parts of the hook's repository.
LOCAL_VARIABLES = (
    "GIT_INDEX_FILE",
    "GIT_COMMON_DIR",
    "GIT_OBJECT_DIRECTORY",
    "GIT_ALTERNATE_OBJECT_DIRECTORIES",
    "GIT_CONFIG",
)
# A submodule has its own configuration, so it is asked separately.
STATUS = "status --porcelain --untracked-files=normal --ignore-submodules=dirty --no-renames -- ."


@dataclass(frozen=True)
class Repository:
    """What Git knows about one directory of a repository."""

    directory: Path
    # The ignore files beside those in the directories, in rising precedence.
    ignore_files: tuple[Path, ...]
    # The tracked paths below the directory. A directory that has some ends with a slash.
    tracked: frozenset[bytes] = frozenset()
    ignores_case: bool = False
    commit: str | None = None
    is_dirty: bool = False
    # Why Git could not be asked. Only the usual ignore files are known then.
    obstacle: str | None = None

    @staticmethod
    def open(top: Path, directory: Path) -> Repository:
        """`top` has the `.git`, and `directory` is in it. Both are resolved."""
        git = _Git(top, directory)
        configuration = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
        of_user = Path(configuration, "git/ignore")
        usual = (of_user, top / ".git/info/exclude")
        try:
            exclude = git.run("rev-parse", "--git-path", "info/exclude")
        except FileNotFoundError:
            return Repository(directory, usual, obstacle="git is not installed")
        if exclude.returncode:
            return Repository(directory, usual, obstacle=_message(exclude))
        if (configured := git.find("config", "--path", "core.excludesFile")) is not None:
            of_user = top / configured
        ignores_case = git.find("config", "--bool", "core.ignoreCase") == "true"
        tracked: set[bytes] = set()
        for path in git.entries("ls-files", "-z"):
            tracked.add(name := _key(path, ignores_case))
            while (name := name.rpartition(b"/")[0]) and name + b"/" not in tracked:
                tracked.add(name + b"/")
        return Repository(
            directory,
            (of_user, directory / _line(exclude)),
            frozenset(tracked),
            ignores_case,
            git.find("rev-parse", "--verify", "--quiet", "HEAD"),
            git.is_dirty(),
        )

    def tracks(self, path: Path, is_directory: bool) -> bool:
        """Returns whether Git tracks a file, a submodule, or anything in a directory."""
        name = _key("/".join(path.parts[len(self.directory.parts) :]), self.ignores_case)
        return name in self.tracked or (is_directory and name + b"/" in self.tracked)


@dataclass(frozen=True)
class _Git:
    top: Path
    directory: Path

    def run(self, *arguments: str) -> subprocess.CompletedProcess[bytes]:
        variables = {name: it for name, it in os.environ.items() if name not in LOCAL_VARIABLES}
        variables |= {"GIT_DIR": str(self.top / ".git"), "GIT_WORK_TREE": str(self.top)}
        # The index stays as it is, and a partial clone fetches nothing.
        variables |= {"GIT_OPTIONAL_LOCKS": "0", "GIT_ALLOW_PROTOCOL": "none"}
        settings = ["-c", "core.fsmonitor=", "-c", f"core.hooksPath={os.devnull}"]
        command = ["git", "-C", str(self.directory), *settings, *arguments]
        return subprocess.run(
            command, env=variables, stdin=subprocess.DEVNULL, capture_output=True, check=False
        )

    def find(self, *arguments: str) -> str | None:
        """Returns the output of a command that exits with 1 if there is nothing to print."""
        done = self.run(*arguments)
        return None if done.returncode == 1 else _line(self._checked(done))

    def entries(self, *arguments: str) -> list[str]:
        return os.fsdecode(self._checked(self.run(*arguments)).stdout).split("\0")[:-1]

    def is_dirty(self) -> bool:
        """In doubt, there are changes: without its filter, a file with a new time may differ."""
        keys = self.entries("config", "-z", "--name-only", "--list")
        filters = [it for it in keys if it.startswith("filter.")]
        # No argument can override such a key.
        if any("=" in it for it in filters):
            return True
        done = self.run(*(word for it in filters for word in ("-c", f"{it}=")), *STATUS.split())
        return bool(done.returncode or done.stdout)

    def _checked(
        self, done: subprocess.CompletedProcess[bytes]
    ) -> subprocess.CompletedProcess[bytes]:
        if done.returncode:
            raise CaprockError(
                f"Git cannot list the files of {self.top} ({_message(done)}): repair the "
                "repository, so that 'git status' works"
            )
        return done


def _key(name: str, ignores_case: bool) -> bytes:
    # Git composes the accents that macOS may store decomposed.
    key = os.fsencode(unicodedata.normalize("NFC", name) if sys.platform == "darwin" else name)
    return key.lower() if ignores_case else key


def _line(done: subprocess.CompletedProcess[bytes]) -> str:
    return os.fsdecode(done.stdout).removesuffix("\n")


def _message(done: subprocess.CompletedProcess[bytes]) -> str:
    return done.stderr.decode(errors="replace").strip().replace("\n", "; ")

"""Decides which paths of a directory belong to a workspace, as `caprock job submit` does.

The nearest `.caprockignore` that matches a path decides. Otherwise it is sent if Git tracks it or
does not ignore it. Outside a repository, only `.gitignore` files take the place of Git.
"""

import enum
import itertools
import os
from dataclasses import dataclass, replace
from pathlib import Path

from .git import Repository
from .patterns import Patterns

# The agent's patterns for a task that submits its own directory. They override every ignore file.
SANDBOX_VARIABLE = "CAPROCK_SANDBOX_IGNORE"

# In rising precedence.
type _Files = tuple[Patterns, ...]


class Verdict(enum.Enum):
    IGNORED = enum.auto()
    SENT = enum.auto()
    # A line with `!` in a `.caprockignore` names the path.
    REQUESTED = enum.auto()


def current_sandbox() -> Path | None:
    """Returns the sandbox of the task in which this process runs."""
    directory = os.environ.get("MESOS_SANDBOX")
    return Path(directory).resolve() if directory and SANDBOX_VARIABLE in os.environ else None


@dataclass(frozen=True)
class Rules:
    """The rules in one directory."""

    of_git: _Files = ()
    of_caprock: _Files = ()
    of_sandbox: _Files = ()
    # Git ignores this directory, which is entered only for the files that it tracks.
    is_ignored: bool = False
    repository: Repository | None = None

    @staticmethod
    def at(directory: Path) -> Rules:
        """Returns the rules in a resolved path, with those of the repository or sandbox around it.

        A directory that the repository ignores, such as a build's output, is no part of it.
        """
        ancestors, sandbox, rules = [directory, *directory.parents], current_sandbox(), Rules()
        if sandbox is not None and sandbox in ancestors:
            lines = os.fsencode(os.environ[SANDBOX_VARIABLE]).split(b":")
            rules = Rules(of_sandbox=(Patterns(lines, sandbox),))
        top = next((at for at, it in enumerate(ancestors) if _has_git(it) or it == sandbox), 0)
        if _has_git(ancestors[top]):
            rules = rules._start(ancestors[top], Repository.open(ancestors[top], directory))
        for parent, child in itertools.pairwise(ancestors[top::-1]):
            rules = rules._read(parent)
            if _verdict(rules.of_git, child, is_directory=True):
                rules = Rules(of_sandbox=rules.of_sandbox)
                break
            # The user has named this directory, whatever a `.caprockignore` above it says.
            if _verdict(rules.of_caprock, child, is_directory=True):
                rules = replace(rules, of_caprock=())
        return rules._read(directory)

    def enter(self, directory: Path) -> tuple[Rules, Repository | None]:
        """Returns the rules in a subdirectory, and its repository if it is the top of one."""
        is_requested = self.judge(directory, is_directory=True) is Verdict.REQUESTED
        is_ignored = not is_requested and self._git_ignores(directory, is_directory=True)
        rules = replace(self, is_ignored=is_ignored)
        nested = Repository.open(directory, directory) if _has_git(directory) else None
        if nested and nested.obstacle:
            rules = replace(rules, of_git=rules.of_git + _ignore_files(directory, nested))
        elif nested:
            rules = rules._start(directory, nested)
        return rules._read(directory), nested

    def judge(self, path: Path, is_directory: bool) -> Verdict:
        if path.name == ".git":
            return Verdict.IGNORED
        own = _verdict(self.of_caprock + self.of_sandbox, path, is_directory)
        if own is not None:
            return Verdict.IGNORED if own else Verdict.REQUESTED
        if self.repository and self.repository.tracks(path, is_directory):
            return Verdict.SENT
        return Verdict.IGNORED if self._git_ignores(path, is_directory) else Verdict.SENT

    def _git_ignores(self, path: Path, is_directory: bool) -> bool:
        return self.is_ignored or bool(_verdict(self.of_git, path, is_directory))

    def _start(self, top: Path, repository: Repository) -> Rules:
        """Git's patterns do not reach into another repository."""
        of_git = _ignore_files(top, repository)
        return replace(self, of_git=of_git, is_ignored=False, repository=repository)

    def _read(self, directory: Path) -> Rules:
        """Adds the ignore files of a directory."""
        ignores_case = bool(self.repository and self.repository.ignores_case)
        own = Patterns.read(directory / ".caprockignore", directory, ignores_case)
        file = directory / ".gitignore"
        # Git does not follow such a link.
        is_read = not (self.repository and file.is_symlink())
        of_git = Patterns.read(file, directory, ignores_case) if is_read else ()
        return replace(self, of_git=self.of_git + of_git, of_caprock=self.of_caprock + own)


def _has_git(directory: Path) -> bool:
    return (directory / ".git").exists()


def _ignore_files(top: Path, repository: Repository) -> _Files:
    files = (Patterns.read(it, top, repository.ignores_case) for it in repository.ignore_files)
    return tuple(itertools.chain.from_iterable(files))


def _verdict(files: _Files, path: Path, is_directory: bool) -> bool | None:
    verdicts = (it.ignores(path, is_directory) for it in reversed(files))
    return next((it for it in verdicts if it is not None), None)

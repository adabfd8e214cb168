"""The ignore files that apply to a directory of a workspace, as `caprock job submit` reads them.

Patterns are those of Git. The nearest `.caprockignore` that matches a path decides, and otherwise
the nearest `.gitignore`.
"""

import contextlib
import itertools
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from pathspec.patterns.gitignore.spec import GitIgnoreSpecPattern

from .errors import CaprockError

# The library also applies a pattern to everything below a directory that it matches, so `!data/`
# would include `data/.env`. With this mark after each pattern and each path, it does not.
END = "\0"


class _Line(NamedTuple):
    pattern: GitIgnoreSpecPattern
    needs_directory: bool


# The directory of each ignore file with its lines, from the nearest file and the last line.
type _Levels = tuple[tuple[Path, list[_Line]], ...]


@dataclass(frozen=True)
class Rules:
    of_caprock: _Levels = ()
    of_git: _Levels = ()

    @staticmethod
    def above(directory: Path) -> Rules:
        """Returns the rules that a resolved path inherits from the Git repository around it.

        A directory that the repository ignores, such as a build's output, is no part of it.
        """
        ancestors = [directory, *directory.parents]
        top = next((at for at, it in enumerate(ancestors) if (it / ".git").exists()), 0)
        repository = ancestors[top]
        excluded = _read(repository / ".git/info/exclude")
        rules = Rules((), tuple((repository, lines) for _, lines in excluded))
        for parent, child in itertools.pairwise(ancestors[top::-1]):
            rules = rules.enter(parent)
            if rules.ignores(child, is_directory=True):
                return Rules()
        return rules

    def enter(self, directory: Path) -> Rules:
        """Adds the ignore files of a directory."""
        return Rules(
            _read(directory / ".caprockignore") + self.of_caprock,
            _read(directory / ".gitignore") + self.of_git,
        )

    def ignores(self, path: Path, is_directory: bool) -> bool:
        for directory, lines in self.of_caprock + self.of_git:
            name = "/".join(path.parts[len(directory.parts) :]) + END
            for pattern, needs_directory in lines:
                if (is_directory or not needs_directory) and pattern.match_file(name):
                    return bool(pattern.include)
        return False


def _read(path: Path) -> _Levels:
    if not path.is_file():
        return ()
    text = path.read_bytes().decode("utf-8-sig", errors="replace")
    # PowerShell writes UTF-16, in which no pattern would match.
    if END in text:
        raise CaprockError(f"{path} is not UTF-8: save it as UTF-8")
    lines = []
    # Otherwise a carriage return may be part of a name, as in the usual pattern for macOS' icons.
    separator = "\n" if "\n" in text else "\r"
    for line in reversed(text.replace("\r\n", "\n").split(separator)):
        line = line if line.endswith("\\ ") else line.rstrip()
        body = line.removesuffix("/")
        if body.removeprefix("!").rpartition("/")[2] == "**":
            body += "/*"
        # In Git, too, a malformed pattern matches nothing.
        with contextlib.suppress(ValueError):
            lines.append(_Line(GitIgnoreSpecPattern(body + END), line.endswith("/")))
    return ((path.parent, lines),)

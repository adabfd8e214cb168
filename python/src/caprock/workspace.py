"""Selects the files of a workspace as `caprock job submit` does, and packs them into a tar.

The masters sort and normalize the archive, so both clients give a directory the same name.
"""

import collections
import os
import posixpath
import re
import stat
import tarfile
import warnings
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import IO

from .errors import CaprockError
from .git import Repository
from .ignore_rules import Rules, Verdict, current_sandbox
from .job_types import Job
from .patterns import line_for
from .times import TimedEntry

TREE_NAME = re.compile(r"sha256:[0-9a-f]{64}(\+[0-9a-f]{64})?")
# The logs of a task, rotated ones, and the marks of its agent.
OF_AGENT = re.compile(r"std(out|err)(\.\d+)?|\.std(out|err)\.[^/]*|\.caprock-not-started")
# The link `inputs/JOB/0` points into this directory, and only repeats the files beside it.
INDEX_LINKS = ".caprock-inputs"
# The number of links that Linux follows in one path.
LINKS_MAX = 40
INPUTS = "inputs"
LARGEST_SHOWN = 5
# Windows has no executable bits, so scripts and Linux programs are recognised by their start.
HAS_MODES = os.name != "nt"
EXECUTABLE_STARTS = (b"#!", b"\x7fELF")


def directory_of(job: Job) -> tuple[Path, frozenset[str]] | None:
    """Returns the directory that a job needs uploaded, and its results that exist in it."""
    name = job.get("workspace")
    if name is None or TREE_NAME.fullmatch(os.fspath(name)):
        return None
    directory = Path(name).expanduser().resolve()
    if not (name and directory.is_dir()):
        raise CaprockError(f"the workspace '{name}' of job '{job.get('name')}' is not a directory")
    results = job.get("results") or []
    paths = {str(PurePosixPath(it)) for it in ([results] if isinstance(results, str) else results)}
    # Jobs with different results share their upload, unless one of them has been downloaded.
    return directory, frozenset(it for it in paths if os.path.lexists(directory / it))


@dataclass(frozen=True)
class Workspace:
    directory: Path
    entries: dict[str, TimedEntry]
    commit: str | None
    # Whether the directory or a repository in it differs from its commit.
    is_dirty: bool

    @staticmethod
    def select(directory: Path, results: frozenset[str]) -> Workspace:
        """Lists what Git tracks or does not ignore in a resolved directory.

        `results` are the paths that the job will write.
        """
        entries: dict[str, TimedEntry] = {}
        old_results, has_ignored, is_sandbox = [], False, directory == current_sandbox()
        try:
            top = Rules.at(directory)
            pending, repositories = [("", top)], [top.repository]
            while pending:
                parent, rules = pending.pop()
                for path in (directory / parent).iterdir():
                    name = posixpath.join(parent, path.name)
                    is_link = path.is_symlink() or path.is_junction()
                    verdict = rules.judge(path, not is_link and path.is_dir())
                    if verdict is Verdict.IGNORED or (is_sandbox and OF_AGENT.fullmatch(name)):
                        has_ignored = True
                    elif entry := _describe(path, name, is_link):
                        entries[name] = entry
                        if verdict is Verdict.SENT and name in results:
                            old_results.append(name)
                        if entry.isdir():
                            inner, nested = rules.enter(path)
                            pending.append((name, inner))
                            repositories.append(nested)
        except OSError as error:
            raise CaprockError(f"cannot read the workspace {directory}: {error}") from error
        if has_ignored and all(it.isdir() for it in entries.values()):
            raise CaprockError(
                f"all files of the workspace {directory} are ignored: include some with lines "
                "such as !NAME in .caprockignore"
            )
        workspace = Workspace(directory, entries, *_checkout(directory, repositories))
        for name in sorted(old_results):
            workspace._remove_old_result(name)
        for entry in entries.values():
            if entry.issym():
                workspace._check_link(entry)
        return workspace

    def _remove_old_result(self, result: str) -> None:
        """Only its owner knows whether a file that the job writes is a download or an input."""
        below = [it for it in self.entries if it == result or it.startswith(f"{result}/")]
        if not all(self.entries.pop(it).isdir() for it in below):
            raise CaprockError(
                f"'{result}' is a result of the job, and exists already in {self.directory}: add "
                f"the line {line_for(result)} to .caprockignore to leave it out, or "
                f"!{line_for(result)} to send it"
            )

    def _check_link(self, link: tarfile.TarInfo) -> None:
        """Refuses a link that leaves the workspace, or whose destination stays behind."""
        start = f"the link {self.directory / link.name} points to {link.linkname}"
        reached: list[str] = []
        rest, followed = link.name.split("/")[::-1], 0
        is_outside = False
        while rest and not is_outside:
            name = rest.pop()
            if name == "..":
                is_outside = not reached
                del reached[-1:]
            elif name not in ("", "."):
                entry = self.entries.get("/".join([*reached, name]))
                if entry is None or not entry.issym():
                    reached.append(name)
                    continue
                if (followed := followed + 1) > LINKS_MAX:
                    return
                is_outside = entry.linkname.startswith("/") or os.path.isabs(entry.linkname)
                rest += entry.linkname.split("/")[::-1]
        if is_outside:
            raise CaprockError(
                f"{start}, outside the workspace: replace it with a copy or a relative link "
                "inside the workspace, or add it to .caprockignore"
            )
        way = ("/".join(reached[: end + 1]) for end in range(len(reached)))
        ignored = next((it for it in way if it not in self.entries), None)
        if ignored is not None and (self.directory / link.name).exists():
            raise CaprockError(
                f"{start}, which is ignored: add the line !{line_for(ignored)} to .caprockignore "
                "to send its destination, or add it to .caprockignore"
            )

    def check_inputs(self, job: Job) -> None:
        """Refuses a workspace that occupies the path where a job receives stored results."""
        if INPUTS not in self.entries or not (job.get("inputs") or job.get("results")):
            return
        is_shared = self.entries[INPUTS].isdir() and not job.get("inputs")
        taken = f"{INPUTS}/{job.get('name')}" if is_shared else INPUTS
        if taken in self.entries:
            raise CaprockError(
                f"the workspace {self.directory} contains '{taken}', where the job receives "
                f"stored results: rename that, or add /{taken} to .caprockignore"
            )

    def size(self) -> int:
        """Returns the size of the archive, without the headers of long names."""
        blocks = sum(1 - -it.size // tarfile.BLOCKSIZE for it in self.entries.values())
        return (blocks + 2) * tarfile.BLOCKSIZE

    def largest(self) -> str:
        """Lists the largest parts of the top level, each by the path that has nearly all of it."""
        totals: collections.Counter[str] = collections.Counter()
        for name, entry in self.entries.items():
            while name:
                totals[name] += (1 - -entry.size // tarfile.BLOCKSIZE) * tarfile.BLOCKSIZE
                name = name.rpartition("/")[0]
        top = collections.Counter({name: it for name, it in totals.items() if "/" not in name})
        parts = []
        for start, total in top.most_common(LARGEST_SHOWN):
            below = (it for it in totals if it.startswith(f"{start}/"))
            name = max((it for it in below if totals[it] >= 0.9 * total), key=len, default=start)
            part = f"those in {name}/" if self.entries[name].isdir() else name
            parts.append(f"{part} ({totals[name] / 2**20:.2f} MiB)")
        return ", ".join(parts)

    def pack(self, output: IO[bytes]) -> None:
        try:
            with tarfile.open(
                fileobj=output, mode="w", format=tarfile.GNU_FORMAT, encoding="utf-8"
            ) as archive:
                for entry in self.entries.values():
                    self._add(archive, entry)
        except OSError as error:
            raise CaprockError(f"cannot pack the workspace {self.directory}: {error}") from error

    def _add(self, archive: tarfile.TarFile, entry: TimedEntry) -> None:
        if not entry.isfile():
            archive.addfile(entry)
            return
        with (self.directory / entry.name).open("rb") as file:
            # An editor may have replaced the file since it was listed.
            status = os.fstat(file.fileno())
            entry.size = status.st_size
            entry.set_time(status.st_mtime_ns)
            if not HAS_MODES:
                entry.mode = 0o755 if file.read(4).startswith(EXECUTABLE_STARTS) else 0o644
                file.seek(0)
            archive.addfile(entry, file)


def _checkout(directory: Path, repositories: list[Repository | None]) -> tuple[str | None, bool]:
    """Returns the commit of the first repository, and whether any has changes."""
    known = [it for it in repositories if it]
    if obstacle := next((it.obstacle for it in known if it.obstacle), None):
        text = f"only ignore files have chosen the files of {directory}: {obstacle}"
        warnings.warn(text, stacklevel=2)
    commit = repositories[0].commit if repositories[0] else None
    return commit, commit is not None and any(it.is_dirty for it in known)


def _describe(path: Path, name: str, is_link: bool) -> TimedEntry | None:
    """Returns None for a socket, a pipe, a device, or a copy of the link `inputs/JOB/0`."""
    entry, status = TimedEntry(name), path.lstat()
    entry.mode = stat.S_IMODE(status.st_mode) if HAS_MODES else 0o755
    entry.set_time(status.st_mtime_ns)
    if is_link:
        entry.type, entry.linkname = tarfile.SYMTYPE, os.readlink(path).replace(os.sep, "/")
        if PurePosixPath(entry.linkname).parent.name == INDEX_LINKS:
            return None
    elif stat.S_ISDIR(status.st_mode):
        entry.type = tarfile.DIRTYPE
    elif stat.S_ISREG(status.st_mode):
        entry.size = status.st_size
    else:
        return None
    return entry

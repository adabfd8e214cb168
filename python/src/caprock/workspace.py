"""Selects the files of a workspace as `caprock job submit` does, and packs them into a tar.

The masters sort and normalize the archive, so both clients give a directory the same name.
"""

import heapq
import os
import posixpath
import re
import stat
import tarfile
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import IO

from .errors import CaprockError
from .ignore_rules import Rules
from .job_types import Job

TREE_NAME = re.compile(r"sha256:[0-9a-f]{64}")
INPUTS = "inputs"
LARGEST_SHOWN = 5
# Windows has no executable bits, so scripts and Linux programs are recognised by their start.
HAS_MODES = os.name != "nt"
EXECUTABLE_STARTS = (b"#!", b"\x7fELF")


def directory_of(job: Job) -> tuple[Path, frozenset[str]] | None:
    """Returns the directory that a job needs uploaded, and the paths in it that are left out."""
    name = job.get("workspace")
    if name is None or TREE_NAME.fullmatch(os.fspath(name)):
        return None
    directory = Path(name).expanduser().resolve()
    if not (name and directory.is_dir()):
        raise CaprockError(f"the workspace '{name}' of job '{job.get('name')}' is not a directory")
    results = job.get("results") or []
    paths = {str(PurePosixPath(it)) for it in ([results] if isinstance(results, str) else results)}
    # An old download must not pass for a new result. Otherwise, jobs share their upload.
    return directory, frozenset(it for it in paths if os.path.lexists(directory / it))


@dataclass(frozen=True)
class Workspace:
    directory: Path
    entries: dict[str, tarfile.TarInfo]

    @staticmethod
    def select(directory: Path, excluded: frozenset[str]) -> Workspace:
        """Lists a resolved directory without `.git`, `excluded` and the ignored paths."""
        entries, has_ignored = {}, False
        try:
            pending = [("", Rules.above(directory))]
            while pending:
                parent, outer = pending.pop()
                rules = outer.enter(directory / parent)
                for path in (directory / parent).iterdir():
                    name = posixpath.join(parent, path.name)
                    is_link = path.is_symlink() or path.is_junction()
                    is_directory = not is_link and path.is_dir()
                    if path.name == ".git" or name in excluded or rules.ignores(path, is_directory):
                        has_ignored = True
                    elif entry := _describe(path, name, is_link):
                        entries[name] = entry
                        if is_directory:
                            pending.append((name, rules))
        except OSError as error:
            raise CaprockError(f"cannot read the workspace {directory}: {error}") from error
        if has_ignored and all(it.isdir() for it in entries.values()):
            raise CaprockError(
                f"all files of the workspace {directory} are ignored: include some with lines "
                "such as !NAME in .caprockignore"
            )
        return Workspace(directory, entries)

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
        files = [it for it in self.entries.values() if it.isfile()]
        largest = heapq.nlargest(LARGEST_SHOWN, files, key=lambda it: it.size)
        return ", ".join(f"{it.name} ({it.size / 2**20:.2f} MiB)" for it in largest)

    def pack(self, output: IO[bytes]) -> None:
        try:
            with tarfile.open(
                fileobj=output, mode="w", format=tarfile.GNU_FORMAT, encoding="utf-8"
            ) as archive:
                for entry in self.entries.values():
                    self._add(archive, entry)
        except OSError as error:
            raise CaprockError(f"cannot pack the workspace {self.directory}: {error}") from error

    def _add(self, archive: tarfile.TarFile, entry: tarfile.TarInfo) -> None:
        if not entry.isfile():
            archive.addfile(entry)
            return
        with (self.directory / entry.name).open("rb") as file:
            # An editor may have replaced the file since it was listed.
            entry.size = os.fstat(file.fileno()).st_size
            if not HAS_MODES:
                entry.mode = 0o755 if file.read(4).startswith(EXECUTABLE_STARTS) else 0o644
                file.seek(0)
            archive.addfile(entry, file)


def _describe(path: Path, name: str, is_link: bool) -> tarfile.TarInfo | None:
    """Returns None for a socket, a pipe or a device."""
    entry, status = tarfile.TarInfo(name), path.lstat()
    entry.mode = stat.S_IMODE(status.st_mode) if HAS_MODES else 0o755
    if is_link:
        target = os.readlink(path)
        entry.type, entry.linkname = tarfile.SYMTYPE, target.replace(os.sep, "/")
        # The masters also refuse a link that leaves by way of other links.
        reached = posixpath.normpath(posixpath.join(posixpath.dirname(name), entry.linkname))
        if os.path.isabs(target) or reached.partition("/")[0] == "..":
            raise CaprockError(
                f"the link {path} points to {target}, outside the workspace: replace it with a "
                "copy or a relative link inside the workspace, or add it to .caprockignore"
            )
    elif stat.S_ISDIR(status.st_mode):
        entry.type = tarfile.DIRTYPE
    elif stat.S_ISREG(status.st_mode):
        entry.size = status.st_size
    else:
        return None
    return entry

"""Unpacks the archive of `GET /jobs/JOB/files` where `cp -r` would put the files."""

import os
import re
import tarfile
from collections.abc import Callable
from pathlib import Path, PurePosixPath
from typing import IO

from . import times
from .errors import BadAnswer, IncompleteCopy

# The owner of the last entry of an incomplete archive, whose content says what is missing.
REPORT_OWNER = "caprock-error"
END = bytes(2 * tarfile.BLOCKSIZE)
KEPT = (
    "because its task has failed or was cancelled, and has left a different version that may be "
    "incomplete: copy to another place, or pass force=True"
)


def top_name(path: str) -> str | None:
    """Returns the name of the copy. `.` and `DIRECTORY/.` have none, and mean the contents."""
    name = path.rstrip("/").rpartition("/")[2]
    return None if name in ("", ".") else name


def unpack(file: IO[bytes], top: str | None, destination: Path, failed: str = "") -> Path:
    """Unpacks an archive that holds only `top`, or else the contents of a directory.

    Returns the file or the directory that the copy has become. `failed` is the header
    Caprock-Failed, whose entries replace no different local file.
    """
    entries, problems = _read(file)
    root, names = destination, [it.name for it in entries]
    written, is_failed = destination, _selection(failed)
    if top is not None and entries:
        first, *others = names
        is_inside = all(entries[0].isdir() and it.startswith(f"{top}/") for it in others)
        if first != top or not is_inside:
            raise BadAnswer(f"the archive has other files than '{top}'")
        if destination.is_dir():
            written = destination / top
        elif entries[0].isdir():
            names = [".", *(it.removeprefix(f"{top}/") for it in others)]
        else:
            root, names = destination.parent, [destination.name]
    file.seek(0)
    is_new = not root.exists()
    if entries or not problems:
        root.mkdir(exist_ok=True)
    if entries:
        spellings, known_times = _Spellings(root), dict[Path, int]()
        with tarfile.open(fileobj=file, mode="r:", encoding="utf-8") as archive:
            for entry, name in zip(entries, names, strict=True):
                try:
                    spellings.claim(name)
                    if is_failed(entry.name) and _differs(root / name, entry, archive):
                        problems.append(f"kept {root / name}, {KEPT}")
                        continue
                    # A directory of the user keeps its time.
                    is_own = is_new if name == "." else not (root / name).is_dir()
                    renamed = entry.replace(name=name, mtime=None)  # type: ignore[arg-type]
                    archive.extract(renamed, root, filter="data")
                    if is_own and times.time_in(entry):
                        known_times[root / name] = times.time_in(entry)
                except (OSError, tarfile.TarError) as error:
                    problems.append(f"cannot write {root / name}: {error}")
        try:
            times.set_all(known_times)
        except OSError as error:
            problems.append(f"cannot set the times in {root}: {error}")
    if problems:
        raise IncompleteCopy(problems)
    return written


class _Spellings:
    """Notices when a file system takes a name for another, as one that ignores case does."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._listings: dict[Path, set[str]] = {}

    def claim(self, name: str) -> None:
        """Fails if writing to this relative path would replace a file of another name."""
        directory = self._root
        for part in PurePosixPath(name).parts:
            names = self._listings.setdefault(directory, set())
            if part not in names and os.path.lexists(directory / part):
                names.update(os.listdir(directory))
                if part not in names and part != "..":
                    raise FileExistsError(
                        f"this file system takes '{part}' for another name in {directory}: copy "
                        "it to a different directory"
                    )
            names.add(part)
            directory /= part


def _selection(header: str) -> Callable[[str], bool]:
    """Selects all entries for `*`, and else the directories of indexes such as `1,4-8:2`."""
    indexes: set[str] = set()
    for part in re.finditer(r"(\d+)(?:-(\d+)(?::(\d+))?)?", header):
        first, last, step = int(part[1]), int(part[2] or part[1]), int(part[3] or 1)
        indexes.update(map(str, range(first, last + 1, step)))
    return lambda name: header == "*" or name.partition("/")[0] in indexes


def _differs(local: Path, entry: tarfile.TarInfo, archive: tarfile.TarFile) -> bool:
    """Returns whether an entry would replace a local file or link with another one."""
    if entry.isdir() or not os.path.lexists(local):
        return False
    if entry.issym():
        return not local.is_symlink() or os.readlink(local) != entry.linkname
    content = archive.extractfile(entry)
    if content is None or not local.is_file() or local.stat().st_size != entry.size:
        return True
    with local.open("rb") as own:
        return any(own.read(len(it)) != it for it in iter(lambda: content.read(1 << 20), b""))


def _read(file: IO[bytes]) -> tuple[list[tarfile.TarInfo], list[str]]:
    """Returns the entries that have arrived completely, and why the others have not."""
    entries: list[tarfile.TarInfo] = []
    size = file.seek(0, os.SEEK_END)
    cut = ["the download has ended early"]
    file.seek(0)
    try:
        with tarfile.open(fileobj=file, mode="r:", encoding="utf-8") as archive:
            for entry in archive:
                if entry.uname == REPORT_OWNER:
                    file.seek(entry.offset_data)
                    return entries, file.read().decode(errors="replace").strip().splitlines() or cut
                if entry.offset_data + entry.size > size:
                    return entries, cut
                entries.append(entry)
            # The library also accepts an archive that ends between two entries.
            file.seek(archive.offset)
            return entries, [] if file.read(len(END)) == END else cut
    except tarfile.ReadError:
        return entries, cut

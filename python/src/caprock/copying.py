"""Unpacks the archive of `GET /jobs/JOB/files` where `cp -r` would put the files."""

import os
import tarfile
from pathlib import Path
from typing import IO

from .errors import BadAnswer, IncompleteCopy

# The owner of the last entry of an incomplete archive, whose content says what is missing.
REPORT_OWNER = "caprock-error"
END = bytes(2 * tarfile.BLOCKSIZE)


def top_name(path: str) -> str | None:
    """Returns the name of the copy. `.` and `DIRECTORY/.` have none, and mean the contents."""
    name = path.rstrip("/").rpartition("/")[2]
    return None if name in ("", ".") else name


def unpack(file: IO[bytes], top: str | None, destination: Path) -> Path:
    """Unpacks an archive that holds only `top`, or else the contents of a directory.

    Returns the file or the directory that the copy has become.
    """
    entries, problems = _read(file)
    root, names = destination, [it.name for it in entries]
    written = destination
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
    if entries or not problems:
        root.mkdir(exist_ok=True)
    if entries:
        with tarfile.open(fileobj=file, mode="r:", encoding="utf-8") as archive:
            for entry, name in zip(entries, names, strict=True):
                try:
                    archive.extract(entry.replace(name=name), root, filter="data")
                except (OSError, tarfile.TarError) as error:
                    problems.append(f"cannot write {root / name}: {error}")
    if problems:
        raise IncompleteCopy(problems)
    return written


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

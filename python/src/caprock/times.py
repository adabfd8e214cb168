"""Modification times in the archives that go to the masters and come from them.

A tar header has whole seconds. The masters keep the fraction in the device numbers: the major one
has the milliseconds, and the minor one the nanoseconds after those.
"""

import errno
import os
import tarfile
import time
from pathlib import Path
from typing import Any, override

SECOND = 10**9
MILLISECOND = 10**6
# The clock from which a kernel takes the time of a new file may be behind by a tick.
MARGIN = 20 * MILLISECOND
STEP = 1_000
CHECKSUM = slice(148, 156)
DEVICE_NUMBERS = slice(329, 345)


class TimedEntry(tarfile.TarInfo):
    """The library writes device numbers only for devices."""

    def set_time(self, nanoseconds: int) -> None:
        # Zero would mean that the time is unknown.
        self.mtime, fraction = divmod(max(nanoseconds, 1), SECOND)
        self.devmajor, self.devminor = divmod(fraction, MILLISECOND)

    @override
    def tobuf(self, *arguments: Any, **options: Any) -> bytes:
        blocks = super().tobuf(*arguments, **options)
        header = bytearray(blocks[-tarfile.BLOCKSIZE :])
        header[DEVICE_NUMBERS] = b"%07o\0%07o\0" % (self.devmajor, self.devminor)
        header[CHECKSUM] = b" " * 8
        header[CHECKSUM] = b"%06o\0 " % sum(header)
        return blocks[: -tarfile.BLOCKSIZE] + header


def time_in(entry: tarfile.TarInfo) -> int:
    """Returns the nanoseconds since 1970, or zero if they are unknown."""
    return int(entry.mtime) * SECOND + entry.devmajor * MILLISECOND + entry.devminor


def set_all(times: dict[Path, int]) -> None:
    """Sets times. Those in the future move to just before the present, and keep their order."""
    limit, moved = time.time_ns() - MARGIN, {}
    for own in sorted(set(times.values()), reverse=True):
        if own < limit:
            break
        limit = moved[own] = limit - STEP
    can_spare_target = os.utime in os.supports_follow_symlinks
    for path, own in times.items():
        if not can_spare_target and path.is_symlink():
            continue
        try:
            both = (path.lstat().st_atime_ns, moved.get(own, own))
            os.utime(path, ns=both, follow_symlinks=not can_spare_target)
        except OSError as error:
            # Some network and FUSE file systems let nobody set a time.
            if error.errno not in (errno.EPERM, errno.EACCES, errno.ENOTSUP, errno.ENOSYS):
                raise

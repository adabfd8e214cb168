"""Debian systems of this machine's release, which are fetched once and then cached."""

import fcntl
import os
import platform
import shutil
import sys
import zlib
from pathlib import Path

from .host import Host

MINIMAL = ["systemd-sysv"]
# A site cannot reach a mirror. So its machines already have what the package depends on and
# recommends, what the manual installs beside it, and the tools of the tests.
SITE = [
    *MINIMAL,
    *("adduser", "ca-certificates", "containernetworking-plugins", "crun", "tzdata"),
    *("busybox", "haproxy", "sudo"),
    *("curl", "dnsmasq-base", "iproute2", "iptables", "procps", "python3"),
]
RESOLVED = [*SITE, "systemd-resolved"]


def system(packages: list[str]) -> Path:
    """Returns the root directory of a system with these packages. It must not be changed."""
    suite = platform.freedesktop_os_release()["VERSION_CODENAME"]
    names = ",".join(sorted(packages))
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "caprock/systems"
    cache.mkdir(parents=True, exist_ok=True, mode=0o700)
    root = cache / f"{suite}-{zlib.crc32(names.encode()):08x}"
    with root.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            print("fetching a Debian system", file=sys.stderr)
            partial, archive = root.with_suffix(".part"), root.with_suffix(".tar")
            shutil.rmtree(partial, ignore_errors=True)
            partial.mkdir()
            # The user _apt cannot enter the cache, so mmdebstrap has to work elsewhere.
            flags = ["--quiet", "--variant=minbase", f"--include={names}"]
            Host().run(["mmdebstrap", *flags, suite, archive], seconds=1800)
            Host().run(["tar", "--extract", "--file", archive, "--directory", partial], seconds=600)
            archive.unlink()
            partial.rename(root)
    return root

"""The namespaces, cgroup and directory that separate a site from everything else on the machine."""

import fcntl
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from .cgroups import Cgroup
from .host import CommandError, Host
from .network import Switch

# The number of the sandbox's own address. It forwards nothing, and has no other network.
ROUTER = 254
# This process reads from a pipe of the owner. When the owner exits, so does this process, and the
# kernel then kills all others in the sandbox and drops its mounts and its network.
FIRST_PROCESS = "mount -t tmpfs -o mode=755 tmpfs /run; echo ready; read -r || true"


class Sandbox(Host):
    """A running sandbox. Any process of root can open it by its directory."""

    name = "the sandbox"

    def __init__(self, directory: Path) -> None:
        with (directory / "sandbox.json").open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                state = json.load(file)
            else:
                # Its process ID may now belong to another process.
                raise CommandError(f"the site in {directory} is not running")
        self.directory = directory
        self.cgroup = Cgroup([Path(it) for it in state["cgroups"]])
        self.switch = Switch(self)
        self._namespaces = f"/proc/{state['pid']}/ns"

    def entry(self) -> list[str]:
        files = {"mount": "mnt", "net": "net", "pid": "pid_for_children"}
        return ["nsenter", *(f"--{kind}={self._namespaces}/{it}" for kind, it in files.items())]


@contextmanager
def workspace(directory: Path | None = None) -> Iterator[Path]:
    """Creates a directory. After a failure, its logs and other evidence are kept."""
    if directory:
        directory.mkdir(mode=0o700)
    else:
        directory = Path(tempfile.mkdtemp(prefix="caprock-site-"))
    keep = bool(os.environ.get("CAPROCK_TEST_KEEP"))
    try:
        yield directory.resolve()
    except Exception:
        keep = True
        # The directory may be lost with the machine that runs the tests.
        for log in sorted(directory.glob("*.log")):
            lines = log.read_text(errors="replace").splitlines()[-30:]
            print(f"== the end of {log.name}", *lines, sep="\n", file=sys.stderr)
        raise
    finally:
        if keep:
            print(f"the logs are in {directory}", file=sys.stderr)
        else:
            shutil.rmtree(directory)


@contextmanager
def sandbox(directory: Path) -> Iterator[Sandbox]:
    """Starts a sandbox with a switch, and finally kills all its processes."""
    if os.geteuid() != 0:
        raise PermissionError("a site needs root, to create namespaces and cgroups")
    with ExitStack() as stack:
        cgroup = Cgroup.parent_of_sites().child(f"caprock-site-{os.urandom(4).hex()}")
        stack.callback(cgroup.remove)
        cgroup.create()
        cgroup.delegate()
        cgroup.weigh_as(processes=16)
        command = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        command += ["bash", "-ec", FIRST_PROCESS]
        pipe = subprocess.PIPE
        holder = subprocess.Popen(command, stdin=pipe, stdout=pipe, start_new_session=True)
        stack.enter_context(holder)
        if not holder.stdout or holder.stdout.readline() != b"ready\n":
            raise CommandError("cannot create the namespaces of the site")
        state = stack.enter_context((directory / "sandbox.json").open("w"))
        json.dump({"pid": holder.pid, "cgroups": list(map(str, cgroup.directories))}, state)
        state.flush()
        fcntl.flock(state, fcntl.LOCK_EX)
        created = Sandbox(directory)
        created.switch.create(ROUTER)
        yield created

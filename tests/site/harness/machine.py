"""A machine that boots Debian with systemd, and the faults that it can have."""

import os
import shutil
import signal
from pathlib import Path

from . import network
from .host import CommandError, Host, wait_until
from .sandbox import ROUTER, Sandbox

# Every machine sees the site's directory `shared` here. It outlasts all faults.
SHARED = Path("/shared")
# This is the cgroup of systemd, relative to that of its machine.
SYSTEMD = "payload/init.scope"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
# An agent writes to the controllers of cgroups v1 and to the settings of the network, which
# systemd-nspawn mounts read-only. Both show only what belongs to this machine.
BOOT = """
mount --bind /proc/sys/net /proc/sys/net
for mount in /proc/sys/net $(awk '$3 == "cgroup" { print $2 }' /proc/mounts); do
  mount -o remount,bind,rw "$mount"
done
exec /lib/systemd/systemd"""


class Machine(Host):
    """It keeps no state in this object, so that several processes can control one machine.

    Its disk is an overlay of `layers`. Its journal is copied to NAME.log in the site's directory.
    """

    def __init__(
        self, sandbox: Sandbox, name: str, number: int, layers: list[Path], mounts: list[Path]
    ) -> None:
        """The machine sees the directories in `mounts` at the same paths, read-only."""
        self.name = name
        self.number = number
        self.address = network.address(number)
        self._sandbox = sandbox
        self._layers = layers
        self._mounts = mounts
        self._disk = sandbox.directory / "disks" / name
        # Processes need a moment to exit, so this file records whether the machine has power.
        self._power = self._disk / "power"
        self._root = Path("/run/machines") / name
        self._cgroup = sandbox.cgroup.child(name)

    def __repr__(self) -> str:
        return self.name

    def entry(self) -> list[str]:
        variables = [f"PATH={PATH}", "HOME=/root", "USER=root", "PYTHONDONTWRITEBYTECODE=1"]
        enter = ["nsenter", f"--target={self._systemd()}", "--all"]
        return [*enter, "env", "--ignore-environment", "--chdir=/root", *variables]

    def is_on(self) -> bool:
        return self._power.exists() and bool(self._cgroup.child(SYSTEMD).processes())

    def _systemd(self) -> int:
        # Its children are in this cgroup too for a moment, but have other IDs in the machine.
        for pid in self._cgroup.child(SYSTEMD).processes():
            try:
                if "\t1\nNSpgid" in Path(f"/proc/{pid}/status").read_text():
                    return pid
            except (FileNotFoundError, ProcessLookupError):
                continue
        raise CommandError(f"{self.name} is off")

    def power_on(self) -> None:
        """Boots the machine, plugged in, and waits until systemd has started its services."""
        if self.is_on():
            raise CommandError(f"{self.name} is already on")
        self._release()
        for name in "changes", "work", "data":
            (self._disk / name).mkdir(parents=True, exist_ok=True)
        layers = ":".join(map(str, self._layers))
        options = f"lowerdir={layers},upperdir={self._disk}/changes,workdir={self._disk}/work"
        self._sandbox.run(["mount", "--mkdir", "-t", "overlay", "-o", options, "disk", self._root])
        self._sandbox.switch.add_port(self.number, ROUTER)
        self._cgroup.create()
        self._power.touch()
        command = [*self._cgroup.entry(), *self._sandbox.entry(), "systemd-nspawn", "--quiet"]
        command += ["--keep-unit", "--register=no", "--console=read-only", "--link-journal=no"]
        command += ["--resolv-conf=off", "--timezone=off", f"--machine={self.name}"]
        command += [f"--network-namespace-path={network.namespace(self.number)}"]
        # An agent needs these to run containers.
        command += ["--capability=CAP_NET_ADMIN", "--system-call-filter=@keyring bpf"]
        command += [
            f"--directory={self._root}",
            f"--bind={self._sandbox.directory}/shared:{SHARED}",
        ]
        # An agent cannot mount the layers of an image from an overlay.
        command += [f"--bind={self._disk}/data:/var/lib/caprock"]
        command += [f"--bind-ro={it}" for it in self._mounts]
        Host().start([*command, "sh", "-ec", BOOT], self._sandbox.directory / f"{self.name}.log")
        self.retry(["systemctl", "is-active", "multi-user.target"])

    def power_off(self) -> None:
        """Kills all processes, unnoticed by other machines, and does not wait for their exit.

        Unlike on real hardware, data that was written but not synced survives.
        script/suites/power-failure tests its loss.
        """
        systemd = self._systemd()
        self.unplug()
        os.kill(systemd, signal.SIGKILL)
        self._power.unlink()

    def shut_down(self) -> None:
        """Lets systemd stop all services, as before a reboot."""
        # The command may be killed before it exits, so only its effect is checked.
        self.attempt(["systemctl", "--no-block", "reboot"])
        wait_until(f"{self.name} to shut down", lambda: not self.is_on())

    def reboot(self) -> None:
        self.shut_down()
        self.power_on()

    def unplug(self) -> None:
        self._sandbox.switch.unplug(self.number)

    def plug(self) -> None:
        self._sandbox.switch.plug(self.number)

    def empty_disk(self) -> None:
        """Powers the machine off, and leaves only Debian and its network settings on the disk."""
        if self.is_on():
            self.power_off()
        self._release()
        shutil.rmtree(self._disk)
        self._disk.mkdir()

    def install(self, package: Path) -> None:
        """Installs or upgrades a Debian package, and keeps modified configuration files."""
        with package.open("rb") as source, self.path("/tmp/package.deb").open("wb") as copy:
            shutil.copyfileobj(source, copy)
        self.run("dpkg --force-confold --install /tmp/package.deb; rm /tmp/package.deb")

    def path(self, path: str) -> Path:
        """Returns the path by which this process reaches a file of the running machine."""
        return Path(f"/proc/{self._systemd()}/root{path}")

    def _release(self) -> None:
        """Removes what the previous boot has left, so that not even a socket survives."""
        self._cgroup.remove()
        if self._sandbox.switch.has_port(self.number):
            self._sandbox.switch.remove_port(self.number)
            self._sandbox.run(["umount", self._root])

"""Runs a site for experiments: three servers with a master and an agent each, and a laptop."""

import argparse
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from harness.host import CommandError
from harness.machine import Machine
from harness.site import NUMBERS, Site, empty_site

ACTIONS: dict[str, tuple[Callable[[Machine], None], str]] = {
    "power-off": (Machine.power_off, "kill all processes of a machine, unnoticed by the others"),
    "power-on": (Machine.power_on, "boot a machine that is off"),
    "reboot": (Machine.reboot, "shut a machine down in order, and boot it"),
    "unplug": (Machine.unplug, "drop all packets of a machine"),
    "plug": (Machine.plug, "connect an unplugged machine"),
    "empty-disk": (Machine.empty_disk, "power a machine off, and leave only Debian on its disk"),
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="script/site", description=__doc__)
    parser.add_argument(
        "--dir",
        type=Path,
        default=os.environ.get("CAPROCK_SITE", "/tmp/caprock-site"),
        help="directory of the site (default: $CAPROCK_SITE, or else /tmp/caprock-site)",
    )
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")
    up = commands.add_parser("up", help="start a site, and run it until this command is stopped")
    up.add_argument("--by-address", action="store_true", help="list the masters by IP address")
    up.add_argument("--empty", action="store_true", help="install the package, but start nothing")
    on = commands.add_parser("on", help="run a command or a shell on a machine")
    on.add_argument("machine", choices=NUMBERS)
    on.add_argument("arguments", nargs=argparse.REMAINDER)
    install = commands.add_parser("install", help="install a package on a machine")
    install.add_argument("machine", choices=NUMBERS)
    install.add_argument("package", type=Path, nargs="?", help="default: the site's package")
    for name, (_, text) in ACTIONS.items():
        commands.add_parser(name, help=text).add_argument("machine", choices=NUMBERS)
    return parser.parse_args()


def keep_up(flags: argparse.Namespace) -> None:
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, signal.default_int_handler)
    package = Path(os.environ["CAPROCK_TEST_DEB"])
    with suppress(KeyboardInterrupt), empty_site(package, flags.dir) as site:
        if flags.empty:
            for machine in site.machines.values():
                site.install(machine)
        else:
            site.form_cluster(by_name=not flags.by_address)
        print(
            f"The site is up, and its logs are in {site.directory}. Ctrl-C removes it.", flush=True
        )
        signal.pause()


def control(flags: argparse.Namespace) -> None:
    site = Site(flags.dir.resolve())
    machine = (site.machines | site.reserve)[flags.machine]
    if flags.command == "on":
        terminal = f"TERM={os.environ.get('TERM', 'dumb')}"
        command = machine.arguments(["env", terminal, *(flags.arguments or ["bash", "--login"])])
        os.execvp(command[0], command)
    elif flags.command != "install":
        ACTIONS[flags.command][0](machine)
    elif flags.package:
        machine.install(flags.package)
    else:
        site.install(machine)


def main() -> None:
    flags = parse_arguments()
    try:
        if flags.command == "up":
            keep_up(flags)
        else:
            control(flags)
    except FileExistsError:
        sys.exit(f"site: {flags.dir} exists; remove it, or choose another directory with --dir")
    except (CommandError, FileNotFoundError) as error:
        sys.exit(f"site: {error}")


if __name__ == "__main__":
    main()

"""Prints the names of the functions that a master runs, for script/link-in-order.

Three masters start, run a job, answer some calls and stay idle. They run in QEMU, which logs each
block of code before its first execution.
"""

import platform
import re
import sys
import time
from functools import partial

import quorum
from clusters import request, running, wait_until
from systems import Caprock

# The emulator slows a master down too much for the default timers.
TIMERS = ["--election-timeout-min=3secs", "--election-timeout-max=6secs"]
# Long enough for most of the periodic work of an idle master.
IDLE_SECONDS = 15
BLOCK = re.compile(r"^IN: (\S+)$", re.MULTILINE)


class Traced(Caprock):
    def spawn(self, name: str, command: list[str], **variables: str) -> None:
        if name.startswith("master"):
            tracer = [f"qemu-{platform.machine()}", "-d", "in_asm"]
            command = [*tracer, "-D", f"{self.directory / name}.trace", *command, *TIMERS]
        super().spawn(name, command, **variables)

    def functions(self) -> set[str]:
        traces = (path.read_text() for path in self.directory.glob("*.trace"))
        return {name for trace in traces for name in BLOCK.findall(trace)}


def main(binary: str) -> None:
    with running(Traced(binary, "--launcher=posix"), 1) as cluster:
        cluster.run_job("traced", 2)
        for address in cluster.masters:
            wait_until("a write", partial(quorum.try_write, cluster, address))
            request(address, cluster.read.path, cluster.read.body)
        time.sleep(IDLE_SECONDS)
        functions = cluster.functions()
    if not functions:
        sys.exit(f"QEMU has logged no function of {binary}; is it stripped?")
    print(*sorted(functions), sep="\n")


if __name__ == "__main__":
    main(sys.argv[1])

"""The reader of the manual: a user with sudo, who types its commands as they are written.

All machines share one working directory, as if the reader had copied packages and tokens.
"""

import re
import textwrap
from dataclasses import dataclass

from harness.host import CHECKOUT
from harness.machine import Machine
from harness.site import Site

PAGES = CHECKOUT / "docs/operating"
ADD_USER = """
! id reader || exit 0
useradd --uid 1000 --create-home reader
echo 'reader ALL=NOPASSWD: ALL' >/etc/sudoers.d/reader
echo 'Defaults env_keep += "CAPROCK_*"' >>/etc/sudoers.d/reader"""
# On a busy machine, elections and responses are slow.
VARIABLES = ["CAPROCK_TIMEOUT=30secs", "CAPROCK_MAX_GAP=45secs"]
STEP = re.compile(r"(\d+)\. On ((?:`\w+`(?:, | and )?)+).*?```sh\n(.*?) *```\n", re.DOTALL)


def as_reader(machine: Machine, script: str) -> str:
    """Runs a script whose every command must succeed, and returns both of its outputs.

    The output must contain the text of each comment of the form `# prints: TEXT`.
    """
    machine.run(ADD_USER)
    shell = ["bash", "-eo", "pipefail", "-c", f"exec 2>&1; cd /shared\n{script}"]
    command = ["runuser", "--user=reader", "--", "env", *VARIABLES, *shell]
    output = machine.run(command, seconds=300)
    print(f"{machine.name}$ {script.strip()}\n{output}\n")
    for shown in re.findall(r"# prints: (.*)", script):
        assert shown in output
    return output


@dataclass(frozen=True)
class Step:
    machines: list[str]
    script: str


class Runbook:
    """A page whose steps begin with "1. On `m1` and `m2`", and have one block of commands each.

    The runbook ends with its last block. Sections that follow it describe other cases.
    """

    def __init__(self, page: str) -> None:
        text, fence, rest = (PAGES / page).read_text().rpartition("```")
        self.text = text + fence + rest.partition("\n## ")[0]
        self.steps = {
            int(number): Step(re.findall(r"`(\w+)`", place), textwrap.dedent(script))
            for number, place, script in STEP.findall(self.text)
        }

    def follow(self, site: Site, *numbers: int) -> None:
        """Runs these steps, each on one machine after the other."""
        for number in numbers:
            for name in self.steps[number].machines:
                as_reader(site.machines[name], self.steps[number].script)

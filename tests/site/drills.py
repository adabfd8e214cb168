"""Runs drills on the laptop, and lets their commands act on the other machines."""

import json
import shlex
import subprocess
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from harness.machine import Machine
from harness.site import Site

# Usage: order ACTION HOST [WORD...]. It returns when the test has carried out the order.
ORDER = """\
#!/bin/sh -e
id=/shared/orders/$$
echo "$@" >$id.new
mv $id.new $id.order
until [ -e $id.status ]; do sleep 0.05; done
status=$(cat $id.status)
rm $id.status
exit $status
"""
POLL_SECONDS = 0.05
# A drill ends by itself much earlier, because each of its steps has a deadline.
DRILL_SECONDS = 1800
FAULTS = ["--break=/shared/order break $MASTER_HOST", "--repair=/shared/order repair $MASTER_HOST"]

Action = Callable[[Machine], None]
Report = dict[str, Any]


@contextmanager
def taking_orders(
    site: Site, fault: Action = Machine.power_off, repair: Action = Machine.power_on
) -> Iterator[None]:
    """Carries out `FAULTS`, and the laptop's `ssh HOST COMMAND`. The site has no SSH servers."""
    orders = site.shared / "orders"
    orders.mkdir(exist_ok=True)
    orders.chmod(0o1777)
    for path, text in (
        (site.shared / "order", ORDER),
        (site.laptop.path("/usr/local/bin/ssh"), '#!/bin/sh\nexec /shared/order ssh "$@"\n'),
    ):
        path.write_text(text)
        path.chmod(0o755)
    finished = threading.Event()

    def carry_out(action: str, host: str, *command: str) -> None:
        machine = site.machines[host.split(".")[0]]
        if action == "ssh":
            machine.run(list(command))
        else:
            {"break": fault, "repair": repair}[action](machine)

    def serve() -> None:
        while not finished.wait(POLL_SECONDS):
            for order in orders.glob("*.order"):
                try:
                    carry_out(*order.read_text().split())
                    order.write_text("0")
                except Exception:
                    # The command fails with it, and so does the test.
                    traceback.print_exc()
                    order.write_text("1")
                order.rename(order.with_suffix(".status"))

    server = threading.Thread(target=serve)
    server.start()
    try:
        yield
    finally:
        finished.set()
        server.join()


def drill(site: Site, *flags: str, verdict: str = "clean") -> Report:
    """Runs a drill, prints its progress, checks its verdict, and returns its report."""
    command = ["caprock", "cluster", "drill", "--yes", "-o", "json", *flags]
    print(f"laptop$ {shlex.join(command)}", flush=True)
    arguments = site.laptop.arguments(command)
    ended = subprocess.run(arguments, stdout=subprocess.PIPE, timeout=DRILL_SECONDS, check=False)
    report: Report = json.loads(ended.stdout)
    with (site.directory / "drills.jsonl").open("a") as log:
        print(json.dumps(report), file=log)
    assert report["verdict"] == verdict, (broken(report), report["errors"])
    assert ended.returncode == {"clean": 0, "broken": 1}[verdict]
    return report


def broken(report: Report) -> dict[str, list[str]]:
    """Returns the violations of each broken promise."""
    return {it["promise"]: it["violations"] for it in report["findings"] if it["count"]}

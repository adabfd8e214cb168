"""Runs each framework through every failure of the leader and a restart of its agent."""

import argparse
import os
import shutil
import time
from collections.abc import Callable
from pathlib import Path

from cluster import FAILURES, GATEWAY, Cluster
from frameworks import FRAMEWORKS, KEEPER_PROCESS, PROGRAMS, Framework, Seen
from harness.host import wait_until
from harness.site import empty_site

ACTIVE = {"TASK_STAGING", "TASK_STARTING", "TASK_RUNNING"}
FINISHED = "TASK_FINISHED"
# The number of short tasks that a framework launches and finishes to show that it works.
WORK = 3


class Observer:
    """Fails as soon as a framework has noticed a failure."""

    def __init__(self, framework: Framework) -> None:
        self._framework = framework
        # These tasks were launched on an agent that was restarting, which may drop them.
        self.excused: set[str] = set()

    def seen(self) -> Seen:
        seen = self._framework.seen()
        assert not seen.errors, f"the scheduler reports {seen.errors}"
        assert seen.subscriptions in ([], [GATEWAY]), f"it has subscribed at {seen.subscriptions}"
        for task, states in seen.tasks.items():
            assert states[0] == "TASK_STAGING", f"the launch of task {task} is not in the log"
            is_excused = task in self.excused and "TASK_RUNNING" not in states
            assert is_excused or set(states) <= {*ACTIVE, FINISHED}, f"task {task} was {states}"
        return seen

    def wait_for(self, what: str, holds: Callable[[dict[str, list[str]]], bool]) -> None:
        wait_until(what, lambda: holds(self.seen().tasks))

    def work(self) -> None:
        """Waits until all short tasks so far have finished, and some later ones too."""
        earlier = set(self.seen().tasks) - {"keeper"}

        def has_worked(tasks: dict[str, list[str]]) -> bool:
            ended = {task for task, states in tasks.items() if set(states) - ACTIVE}
            return earlier <= ended and len(ended - earlier) >= WORK

        self.wait_for("the launched tasks and further ones to finish", has_worked)


def run(cluster: Cluster, framework: Framework) -> int:
    """Returns the number of tasks that have finished."""
    observer = Observer(framework)

    def keeper_processes() -> list[str]:
        return cluster.home.run(["pgrep", "--full", "--exact", KEEPER_PROCESS]).split()

    framework.start()
    observer.wait_for("the keeper to run", lambda it: "TASK_RUNNING" in it.get("keeper", []))
    keeper = wait_until("the keeper's process", keeper_processes)
    observer.work()
    for failure in FAILURES:
        began = time.monotonic()
        failure(cluster, observer.work)
        cluster.wait_for_masters()
        print(f"{framework.name}: {failure.__name__}, {time.monotonic() - began:.0f} s", flush=True)
    observer.work()

    earlier = {task for task, states in observer.seen().tasks.items() if "TASK_RUNNING" in states}
    cluster.home.run("systemctl restart caprock-agent")
    wait_until("the agent to run a new task", has_new_run(framework))
    observer.excused = set(framework.seen().tasks) - earlier
    observer.work()

    assert keeper_processes() == keeper, "the keeper was started again"
    cluster.home.run(["kill", *keeper])
    observer.wait_for("the keeper to finish", lambda it: FINISHED in it["keeper"])
    seen = observer.seen()
    assert seen.subscriptions == [GATEWAY], f"it has subscribed at {seen.subscriptions}"
    return sum(FINISHED in states for states in seen.tasks.values())


def has_new_run(framework: Framework) -> Callable[[], bool]:
    """Returns a condition that holds once a task runs that has not been launched yet."""
    launched = set(framework.seen().tasks)

    def holds() -> bool:
        tasks = framework.seen().tasks
        return any("TASK_RUNNING" in tasks[it] for it in tasks.keys() - launched)

    return holds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with the frameworks' programs")
    parser.add_argument("frameworks", nargs="+", choices=FRAMEWORKS)
    flags = parser.parse_args()
    for name in flags.frameworks:
        # Each has a cluster of its own, so that none takes resources that another was offered.
        with empty_site(Path(os.environ["CAPROCK_TEST_DEB"])) as site:
            programs = site.shared / PROGRAMS.name
            shutil.copytree(flags.programs, programs, symlinks=True)
            try:
                cluster = Cluster(site)
                cluster.form()
                finished = run(cluster, FRAMEWORKS[name](cluster))
            finally:
                shutil.rmtree(programs)
        print(f"{name}: ok, {finished} tasks and one subscription", flush=True)


if __name__ == "__main__":
    main()

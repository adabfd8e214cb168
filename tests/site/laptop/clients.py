"""Submits a stream of jobs and runs a framework, until it is killed or meets an error.

It records what the masters have accepted and reported, as lines of JSON in /shared/requests.
Its optional argument is the `lost_after` of the jobs.
"""

import itertools
import json
import os
import sys
import threading
import time
import traceback
from typing import Any

import caprock

PAUSE_SECONDS = 0.5
CPUS, MEM = 0.01, 32
# Without a limit, the framework launches faster than it reads updates on a busy machine.
LIVE_PER_AGENT = 3
LIVE = {"TASK_STAGING", "TASK_STARTING", "TASK_RUNNING"}
# A busy machine must not look like a cluster that has stopped.
PATIENCE_SECONDS = 90


def record(kind: str, **fields: object) -> None:
    with open("/shared/requests", "a") as file:
        file.write(json.dumps({"kind": kind, **fields}) + "\n")


def submit_jobs() -> None:
    with caprock.Jobs(patience_seconds=PATIENCE_SECONDS) as jobs:
        for number in itertools.count():
            # The scheduler tries to use every agent for such a job, also one that has just died.
            job: caprock.Job = {"name": f"job-{number}", "count": 3, "spread": "hostname"}
            job["command"] = "/shared/task $CAPROCK_JOB_NAME.$CAPROCK_JOB_INDEX sleep 1"
            job["cpus"] = CPUS
            job["mem"] = MEM
            if len(sys.argv) > 1:
                job["lost_after"] = sys.argv[1]
            sent = time.time()
            (accepted,) = jobs.submit(job)
            record("job", name=job["name"], id=accepted, sent=sent)
            time.sleep(PAUSE_SECONDS)


class Framework:
    """Keeps one task running on every agent, and starts a short one on every other offer."""

    def __init__(self, scheduler: caprock.Scheduler) -> None:
        self._scheduler = scheduler
        self._numbers = itertools.count()
        # This maps each task that is not terminal to its agent.
        self._live: dict[str, str] = {}

    def run(self) -> None:
        for event in self._scheduler.events:
            if event["type"] == "SUBSCRIBED":
                record("subscription", id=self._scheduler.framework_id)
                self._scheduler.reconcile(self._live)
            elif event["type"] == "OFFERS":
                for offer in event["offers"]["offers"]:
                    self._launch(offer)
            elif event["type"] == "UPDATE":
                self._update(event["update"]["status"])

    def _launch(self, offer: dict[str, Any]) -> None:
        agent = offer["agent_id"]["value"]
        # An offer may hold only what another task has left, such as CPUs without memory.
        amounts = {it["name"]: it.get("scalar", {}).get("value", 0) for it in offer["resources"]}
        is_too_small = amounts.get("cpus", 0) < CPUS or amounts.get("mem", 0) < MEM
        if is_too_small or list(self._live.values()).count(agent) >= LIVE_PER_AGENT:
            self._scheduler.decline([offer["id"]], refuse_seconds=2 * PAUSE_SECONDS)
            return
        has_keeper = any(it.startswith("keeper") and at == agent for it, at in self._live.items())
        kind, seconds = ("step", "1") if has_keeper else ("keeper", "infinity")
        name = f"{kind}-{next(self._numbers)}"
        task = {
            "name": kind,
            "task_id": {"value": name},
            "agent_id": offer["agent_id"],
            "command": {"value": f"/shared/task {name} sleep {seconds}"},
            "resources": [
                {"name": resource, "type": "SCALAR", "scalar": {"value": amount}}
                for resource, amount in (("cpus", CPUS), ("mem", MEM))
            ],
        }
        launch = {"type": "LAUNCH", "launch": {"task_infos": [task]}}
        sent = time.time()
        self._scheduler.accept([offer["id"]], [launch], refuse_seconds=2 * PAUSE_SECONDS)
        self._live[name] = agent
        record("launch", name=name, machine=offer["hostname"], sent=sent)

    def _update(self, status: dict[str, Any]) -> None:
        name = status["task_id"]["value"]
        if status["state"] not in LIVE and name in self._live:
            del self._live[name]
            details = {key: status.get(key) for key in ("state", "reason", "message")}
            record("result", name=name, **details)
        if "uuid" in status:
            self._scheduler.acknowledge(status)


def run_framework() -> None:
    info = {"name": "steps", "user": "root", "checkpoint": True}
    with caprock.Scheduler(None, info, patience_seconds=PATIENCE_SECONDS) as scheduler:
        Framework(scheduler).run()


def exit_after_error(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


if __name__ == "__main__":
    threading.excepthook = exit_after_error
    threading.Thread(target=submit_jobs, daemon=True).start()
    run_framework()

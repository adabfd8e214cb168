"""The decisions of the schedulers in tests/matrix. libmesos needs this file to be Python 2.7.

A scheduler runs the task `keeper`, and beside it the tasks 0, 1, 2 and so on, one after the other.
"""

import os

MYPY = False
if MYPY:
    from typing import Any  # noqa: F401

NEEDS = [("cpus", 0.1), ("mem", 32)]


class Chain:
    def __init__(self):
        # type: () -> None
        self.waiting = ["keeper", "0"]
        self.current = 0

    def offered(self, amounts, **fields):
        # type: (dict[str, float], **Any) -> tuple[list[dict[str, Any]], dict[str, int]]
        """Returns the tasks and the filters for an offer of these amounts."""
        if not self.waiting or any(amounts.get(kind, 0) < amount for kind, amount in NEEDS):
            return [], {"refuse_seconds": 3600}
        name = self.waiting.pop(0)
        fields["command"] = {"value": os.environ["TASK"] + " " + name}
        fields["resources"] = [
            {"name": kind, "type": "SCALAR", "scalar": {"value": amount}} for kind, amount in NEEDS
        ]
        return [dict(fields, name=name, task_id={"value": name})], {"refuse_seconds": 0}

    def offered_as_json(self, offer):
        # type: (dict[str, Any]) -> tuple[list[dict[str, Any]], dict[str, int]]
        amounts = {it["name"]: it["scalar"]["value"] for it in offer["resources"] if "scalar" in it}
        return self.offered(amounts, agent_id=offer["agent_id"])

    def updated(self, name, state, reason):
        # type: (str, str, str | None) -> bool
        """Returns whether the scheduler must revive its offers."""
        if state == "TASK_FINISHED" and name == str(self.current):
            print("mark-" + name)
            self.current += 1
            self.waiting.append(str(self.current))
        elif reason == "REASON_INVALID_OFFERS":
            # The offer has expired with its leader, so the task has not started.
            self.waiting.append(name)
        elif state not in ("TASK_STAGING", "TASK_STARTING", "TASK_RUNNING", "TASK_FINISHED"):
            self.fail("task %s is %s: %s" % (name, state, reason))
        return bool(self.waiting)

    def fail(self, message):
        # type: (str) -> None
        print(message)
        # Drivers catch the exceptions of their callbacks.
        os._exit(1)

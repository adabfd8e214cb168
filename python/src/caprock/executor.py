"""The executor's calls to its agent, and the state that it keeps for resubscribing."""

import base64
import re
import uuid
from abc import ABC, abstractmethod
from collections.abc import Mapping

from .delivery import Call, Clock, deliver
from .errors import NotAnExecutor
from .masters import Masters
from .steps import Message, Steps
from .subscription import Subscription

PATH = "/api/v1/executor"

_UNITS = {
    "ns": 1e-9,
    "us": 1e-6,
    "ms": 1e-3,
    "secs": 1,
    "mins": 60,
    "hrs": 3600,
    "days": 86400,
    "weeks": 604800,
}


class ExecutorSession:
    """An executor's session, configured by the environment variables that its agent sets."""

    def __init__(
        self, environment: Mapping[str, str], patience_seconds: float, clock: Clock
    ) -> None:
        self._patience_seconds = patience_seconds
        self._clock = clock
        self._ids = {
            "framework_id": {"value": _variable(environment, "MESOS_FRAMEWORK_ID")},
            "executor_id": {"value": _variable(environment, "MESOS_EXECUTOR_ID")},
        }
        token = environment.get("MESOS_EXECUTOR_AUTHENTICATION_TOKEN")
        self._headers = {"Authorization": f"Bearer {token}"} if token else {}
        # The tasks and updates that a restarted agent may not know.
        self._tasks: dict[str, Message] = {}
        self._updates: dict[str, Message] = {}
        # An agent without checkpointing does not recover its executors.
        checkpoint = environment.get("MESOS_CHECKPOINT") == "1"
        recovery = environment.get("MESOS_RECOVERY_TIMEOUT", "15mins")
        self.subscription = Subscription(
            Masters(_variable(environment, "MESOS_AGENT_ENDPOINT")),
            self._subscribe,
            self._note,
            clock,
            patience_seconds,
            reconnect_seconds=seconds(recovery) if checkpoint else 0,
        )

    def send(self, message: Message) -> Steps[None]:
        if message["type"] == "UPDATE":
            update = message["update"]
            self._updates[update["status"]["uuid"]] = update
        # The agent deduplicates updates by their uuid.
        call = self._call(message, repeatable=message["type"] == "UPDATE")
        yield from deliver(self.subscription, call, self._clock, self._patience_seconds)

    def _call(self, message: Message, repeatable: bool = True) -> Call:
        return Call(PATH, message, self._ids, self._headers, repeatable)

    def _subscribe(self) -> Call:
        subscribe = {
            "unacknowledged_tasks": list(self._tasks.values()),
            "unacknowledged_updates": list(self._updates.values()),
        }
        return self._call({"type": "SUBSCRIBE", "subscribe": subscribe})

    def _note(self, event: Message) -> None:
        kind = event.get("type")
        if kind == "LAUNCH":
            self._launched(event["launch"]["task"])
        elif kind == "LAUNCH_GROUP":
            for task in event["launch_group"]["task_group"]["tasks"]:
                self._launched(task)
        elif kind == "ACKNOWLEDGED":
            self._updates.pop(event["acknowledged"]["uuid"], None)
            self._tasks.pop(event["acknowledged"]["task_id"]["value"], None)
        elif kind == "SHUTDOWN":
            self.subscription.final = True

    def _launched(self, task: Message) -> None:
        self._tasks[task["task_id"]["value"]] = task


class ExecutorCalls[R](ABC):
    @abstractmethod
    def call(self, message: Message) -> R:
        """Sends a call in Mesos' JSON format. The ids are filled in."""

    def update(self, task_id: str, state: str, **fields: object) -> R:
        """Reports a task's state, such as TASK_RUNNING. `fields` are further TaskStatus fields."""
        status = {
            "task_id": {"value": task_id},
            "state": state,
            "source": "SOURCE_EXECUTOR",
            "uuid": base64.b64encode(uuid.uuid4().bytes).decode(),
            **fields,
        }
        return self.call({"type": "UPDATE", "update": {"status": status}})

    def message(self, data: bytes) -> R:
        """Sends data to the scheduler. Delivery is best effort."""
        message = {"data": base64.b64encode(data).decode()}
        return self.call({"type": "MESSAGE", "message": message})


def seconds(duration: str) -> float:
    """Parses a duration in the agent's format, such as 15mins, into seconds."""
    match = re.fullmatch(r"([0-9.]+)([a-z]+)", duration)
    if match is None or match[2] not in _UNITS:
        raise NotAnExecutor(f"{duration!r} is not a duration such as 15mins")
    return float(match[1]) * _UNITS[match[2]]


def _variable(environment: Mapping[str, str], name: str) -> str:
    if name not in environment:
        raise NotAnExecutor(f"{name} is not set; executors are started by an agent")
    return environment[name]

"""A client for programs that only want to run commands. It handles offers itself."""

import getpass
import threading
import uuid
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from caprock import CaprockError, Scheduler, settings
from caprock.masters import Addresses
from caprock.steps import Message
from caprock.transport import File

from .constants import TaskState

# How long get_tasks() waits for a change, so that a polling loop does not keep a CPU busy.
NEWS_SECONDS = 0.5


@dataclass
class _Task:
    task_id: str
    name: str
    command: str
    # Amounts are in thousandths, as masters count them, so that 0.1 + 0.2 fits into 0.3.
    resources: dict[str, int]
    state: str = TaskState.TASK_STAGING.value
    agent_id: str | None = None
    message: str = ""
    # No offer has been large enough so far.
    waiting: bool = True

    def info(self) -> Message:
        resources = [
            {"name": name, "type": "SCALAR", "scalar": {"value": amount / 1000}}
            for name, amount in self.resources.items()
        ]
        return {
            "name": self.name,
            "task_id": {"value": self.task_id},
            "resources": resources,
            "command": {"value": self.command},
        }

    def public(self) -> dict[str, Any]:
        names = ("task_id", "name", "command", "state", "agent_id", "message")
        return {name: getattr(self, name) for name in names}


class MesosClient:
    """Runs commands on the cluster of these masters.

    When the program exits, the framework is removed and its tasks are killed after a few seconds.
    `close` does this immediately.
    """

    def __init__(
        self,
        masters: Addresses | None = None,
        *,
        credentials: tuple[str, str] | None = None,
        ca_file: File | None = None,
        cert_file: File | None = None,
        key_file: File | None = None,
        patience_seconds: float = 30,
    ) -> None:
        """Calls fail after `patience_seconds` without a leader."""
        self._masters = masters if masters is None or isinstance(masters, str) else list(masters)
        # Invalid arguments are reported here, and not only at the registration.
        settings.find(self._masters, credentials, ca_file, cert_file, key_file)
        self._ca_file, self._cert_file, self._key_file = ca_file, cert_file, key_file
        self._credentials = credentials
        self._patience_seconds = patience_seconds
        self._scheduler: Scheduler | None = None
        self._tasks: dict[str, _Task] = {}
        self._error: Exception | None = None
        # Guards the fields above, and is notified whenever one of them changes.
        self._changed = threading.Condition()
        self._changes = 0
        self._changes_seen = 0

    def register_framework(self, name: str, version: str) -> str:
        """Connects as a framework of this name, and returns its id."""
        if self._scheduler is not None:
            raise CaprockError("this client has a framework already; use another MesosClient")
        labels = {"labels": [{"key": "version", "value": version}]}
        framework = {"user": getpass.getuser(), "name": name, "labels": labels}
        scheduler = Scheduler(
            self._masters,
            framework,
            credentials=self._credentials,
            ca_file=self._ca_file,
            cert_file=self._cert_file,
            key_file=self._key_file,
            patience_seconds=self._patience_seconds,
        )
        self._scheduler = scheduler
        threading.Thread(
            target=self._serve, args=(scheduler,), name="mesos-client", daemon=True
        ).start()
        with self._changed:
            self._changed.wait_for(lambda: scheduler.framework_id or self._error)
            error = self._error
            if error is not None:
                # Allow another attempt.
                self._scheduler = self._error = None
        if error is not None:
            scheduler.close()
            raise error
        return str(scheduler.framework_id)

    def launch(self, task: Mapping[str, Any]) -> str:
        """Runs a task as soon as an agent has capacity, and returns its id.

        The task is `{"name": ..., "command": ..., "resources": {"cpus": ..., "mem": ...}}`, with
        `mem` in MB.
        """
        scheduler = self._registered()
        new = _parse(task)
        with self._changed:
            self._check()
            self._tasks[new.task_id] = new
            self._change()
        scheduler.revive()
        return new.task_id

    def get_tasks(self) -> list[dict[str, Any]]:
        """Returns all launched tasks: task_id, name, command, state, agent_id and message.

        If nothing has changed since the last call, it waits up to half a second for a change.
        """
        with self._changed:
            self._changed.wait_for(
                lambda: self._changes != self._changes_seen or self._error, NEWS_SECONDS
            )
            self._check()
            self._changes_seen = self._changes
            return [task.public() for task in self._tasks.values()]

    def kill(self, task_id: str) -> None:
        """Kills a task. Its state becomes TASK_KILLED once it has exited."""
        scheduler = self._registered()
        with self._changed:
            if task_id not in self._tasks:
                raise KeyError(f"no task {task_id!r} was launched by this client")
            task = self._tasks[task_id]
            if task.waiting:
                task.waiting, task.state = False, TaskState.TASK_KILLED.value
                self._change()
                return
        scheduler.kill(task_id)

    def close(self) -> None:
        """Removes the framework and kills its tasks."""
        if self._scheduler is not None:
            try:
                self._scheduler.teardown()
            finally:
                self._scheduler.close()

    def _registered(self) -> Scheduler:
        if self._scheduler is None:
            raise CaprockError("there is no framework yet; call register_framework first")
        return self._scheduler

    def _check(self) -> None:
        if self._error is not None:
            raise CaprockError(f"the framework has ended: {self._error}") from self._error

    def _change(self) -> None:
        self._changes += 1
        self._changed.notify_all()

    def _serve(self, scheduler: Scheduler) -> None:
        try:
            for event in scheduler.events:
                if event["type"] == "SUBSCRIBED":
                    self._subscribed(scheduler)
                elif event["type"] == "OFFERS":
                    for offer in event["offers"]["offers"]:
                        self._use(scheduler, offer)
                elif event["type"] == "UPDATE":
                    self._update(scheduler, event["update"]["status"])
            raise CaprockError("closed")
        except Exception as error:
            with self._changed:
                self._error = error
                self._change()

    def _subscribed(self, scheduler: Scheduler) -> None:
        with self._changed:
            self._change()
            started = [
                task.task_id
                for task in self._tasks.values()
                if not task.waiting and not TaskState(task.state).is_terminal
            ]
        # Updates that the master itself generated during the disconnection are not resent.
        if started:
            scheduler.reconcile(started)

    def _use(self, scheduler: Scheduler, offer: Message) -> None:
        with self._changed:
            tasks = list(self._fitting(_unreserved(offer)))
            for task in tasks:
                task.waiting = False
        if tasks:
            scheduler.launch(offer, [task.info() for task in tasks])
        else:
            scheduler.decline([offer["id"]])

    def _fitting(self, free: dict[str, int]) -> Iterator[_Task]:
        for task in self._tasks.values():
            needs = task.resources.items()
            if task.waiting and all(free.get(name, 0) >= amount for name, amount in needs):
                for name, amount in needs:
                    free[name] -= amount
                yield task

    def _update(self, scheduler: Scheduler, status: Message) -> None:
        # The offer became invalid before the task started, for example because its leader died. Use
        # the next offer.
        void = status.get("reason") == "REASON_INVALID_OFFERS"
        with self._changed:
            task = self._tasks.get(status["task_id"]["value"])
            if task is not None:
                if void:
                    task.waiting = True
                else:
                    task.state = status["state"]
                    task.agent_id = status.get("agent_id", {}).get("value")
                    task.message = status.get("message", "")
                self._change()
        if "uuid" in status:
            scheduler.acknowledge(status)
        if void:
            scheduler.revive()


def _unreserved(offer: Message) -> dict[str, int]:
    """Returns the resources of an offer that any task may use: no reservations or volumes."""
    free: dict[str, int] = {}
    for resource in offer.get("resources", []):
        if resource["type"] == "SCALAR" and not resource.keys() & {"reservations", "disk"}:
            amount = round(resource["scalar"]["value"] * 1000)
            free[resource["name"]] = free.get(resource["name"], 0) + amount
    return free


def _parse(task: Mapping[str, Any]) -> _Task:
    unknown = task.keys() - {"name", "command", "resources"}
    missing = {"name", "command", "resources"} - task.keys()
    if unknown or missing:
        wrong = ", ".join(sorted(unknown or missing))
        problem = "does not know" if unknown else "lacks"
        raise ValueError(f"the task {problem}: {wrong}; it has name, command and resources")
    resources = {name: round(amount * 1000) for name, amount in task["resources"].items()}
    if not resources or min(resources.values()) <= 0:
        raise ValueError("resources are amounts above 0, such as {'cpus': 0.5, 'mem': 128}")
    return _Task(str(uuid.uuid4()), task["name"], task["command"], resources)

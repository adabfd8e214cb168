"""The scheduler's calls. The I/O shells deliver them to the master."""

import itertools
from abc import ABC, abstractmethod
from collections.abc import Iterable
from dataclasses import replace

from .delivery import Call, Clock, authorization, deliver, new_key
from .errors import SubscriptionEnded
from .masters import Masters
from .steps import Message, Steps
from .subscription import Subscription

PATH = "/api/v1/scheduler"


class SchedulerSession:
    """A framework, its id once it has one, and its subscription."""

    def __init__(
        self,
        masters: Masters,
        framework: Message,
        suppressed_roles: Iterable[str],
        credentials: tuple[str, str] | None,
        patience_seconds: float,
        clock: Clock,
    ) -> None:
        self._framework = dict(framework)
        self._suppressed_roles = list(suppressed_roles)
        self._authorization = authorization(credentials)
        self._patience_seconds = patience_seconds
        self._clock = clock
        self._ids: dict[str, Message] = {}
        if "id" in self._framework:
            self._ids["framework_id"] = self._framework["id"]
        # Every SUBSCRIBE uses this key, so a retry after a lost response does not create a second
        # framework.
        self._subscribe_key = new_key()
        self._attempts = itertools.count(1)
        self._was_subscribed = False
        self.subscription = Subscription(
            masters, self._subscribe, self._note, clock, patience_seconds
        )

    @property
    def framework_id(self) -> str | None:
        framework_id = self._ids.get("framework_id")
        return None if framework_id is None else str(framework_id["value"])

    def send(self, message: Message) -> Steps[None]:
        kind = message.get("type")
        if kind == "TEARDOWN":
            self.subscription.leaving = True
        # The master logs the key, and does not execute a call twice. Messages to executors are not
        # logged.
        call = self._call(message, new_key(), repeatable=kind != "MESSAGE")
        try:
            yield from deliver(self.subscription, call, self._clock, self._patience_seconds)
        except SubscriptionEnded:
            # The framework is gone, so an earlier attempt succeeded but its response was lost.
            if kind != "TEARDOWN":
                raise
        if kind == "TEARDOWN":
            self.subscription.close()

    def _call(self, message: Message, key: str, repeatable: bool = True) -> Call:
        headers = {"Caprock-Idempotency-Key": key, **self._authorization}
        return Call(PATH, message, self._ids, headers, repeatable)

    def _subscribe(self) -> Call:
        subscribe = {
            "framework_info": self._framework,
            "suppressed_roles": self._suppressed_roles,
        }
        call = self._call({"type": "SUBSCRIBE", "subscribe": subscribe}, self._subscribe_key)
        return replace(call, attempt_headers=self._number_attempt)

    def _number_attempt(self) -> dict[str, str]:
        """The leader ignores an attempt that a thawed master delivers after a later one."""
        # A scheduler that only moves must not take the framework back from its successor.
        moves = "~moves" if self._was_subscribed else ""
        return {"Caprock-Attempt": f"{self._subscribe_key}~{next(self._attempts)}{moves}"}

    def _note(self, event: Message) -> None:
        if event.get("type") == "SUBSCRIBED":
            self._was_subscribed = True
            self._ids["framework_id"] = event["subscribed"]["framework_id"]
            self._framework["id"] = self._ids["framework_id"]


class SchedulerCalls[R](ABC):
    """The calls of a scheduler.

    Each returns when the master has accepted it. For launches and other changes, this means that a
    majority has it in its log.
    """

    @abstractmethod
    def call(self, message: Message) -> R:
        """Sends a call in Mesos' JSON format. The framework id is filled in."""

    def accept(
        self,
        offer_ids: Iterable[Message],
        operations: Iterable[Message],
        refuse_seconds: float | None = None,
    ) -> R:
        """Accepts offers of one agent. Unused resources are declined for a while."""
        accept = {"offer_ids": list(offer_ids), "operations": list(operations)}
        return self.call({"type": "ACCEPT", "accept": {**accept, **_filters(refuse_seconds)}})

    def launch(self, offer: Message, tasks: Iterable[Message]) -> R:
        """Launches tasks on an offer; the agent's id is filled in."""
        infos = [{"agent_id": offer["agent_id"], **task} for task in tasks]
        return self.accept([offer["id"]], [{"type": "LAUNCH", "launch": {"task_infos": infos}}])

    def decline(self, offer_ids: Iterable[Message], refuse_seconds: float | None = None) -> R:
        decline = {"offer_ids": list(offer_ids), **_filters(refuse_seconds)}
        return self.call({"type": "DECLINE", "decline": decline})

    def acknowledge(self, status: Message) -> R:
        """Acknowledges a status that has a `uuid`, so that the agent stops resending it."""
        acknowledge = {name: status[name] for name in ("agent_id", "task_id", "uuid")}
        return self.call({"type": "ACKNOWLEDGE", "acknowledge": acknowledge})

    def kill(self, task_id: str, agent_id: str | None = None) -> R:
        return self.call({"type": "KILL", "kill": _task(task_id, agent_id)})

    def reconcile(self, task_ids: Iterable[str] = ()) -> R:
        """Asks for the latest status of these tasks, or of all."""
        tasks = [_task(task_id) for task_id in task_ids]
        return self.call({"type": "RECONCILE", "reconcile": {"tasks": tasks}})

    def revive(self, roles: Iterable[str] = ()) -> R:
        """Resumes offers, including for resources that were declined."""
        return self.call({"type": "REVIVE", "revive": {"roles": list(roles)}})

    def suppress(self, roles: Iterable[str] = ()) -> R:
        """Stops offers until they are revived."""
        return self.call({"type": "SUPPRESS", "suppress": {"roles": list(roles)}})

    def teardown(self) -> R:
        """Removes the framework permanently and kills its tasks."""
        return self.call({"type": "TEARDOWN"})


def _filters(refuse_seconds: float | None) -> Message:
    return {} if refuse_seconds is None else {"filters": {"refuse_seconds": refuse_seconds}}


def _task(task_id: str, agent_id: str | None = None) -> Message:
    agent = {} if agent_id is None else {"agent_id": {"value": agent_id}}
    return {"task_id": {"value": task_id}, **agent}

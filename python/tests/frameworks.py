"""What the end-to-end tests launch, and how they read the events."""

import getpass
from collections.abc import Callable

from caprock import AsyncScheduler, Scheduler
from caprock.steps import Message

FRAMEWORK = {"user": getpass.getuser(), "name": "python-test", "failover_timeout": 60}


def task(task_id: str, command: str) -> Message:
    return {
        "name": task_id,
        "task_id": {"value": task_id},
        "resources": [
            {"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.1}},
            {"name": "mem", "type": "SCALAR", "scalar": {"value": 32}},
        ],
        "command": {"value": command},
    }


def is_offer(event: Message) -> bool:
    return bool(event["type"] == "OFFERS")


def is_subscribed(event: Message) -> bool:
    return bool(event["type"] == "SUBSCRIBED")


def has_state(task_id: str, state: str) -> Callable[[Message], bool]:
    def matches(event: Message) -> bool:
        status = event["update"]["status"] if event["type"] == "UPDATE" else None
        return bool(status and status["task_id"]["value"] == task_id and status["state"] == state)

    return matches


def await_event(scheduler: Scheduler, wanted: Callable[[Message], bool]) -> Message:
    """Returns the next matching event, acknowledging updates on the way."""
    for event in scheduler.events:
        if event["type"] == "UPDATE" and "uuid" in event["update"]["status"]:
            scheduler.acknowledge(event["update"]["status"])
        if wanted(event):
            return event
    raise AssertionError("the events have ended")


def await_all(scheduler: Scheduler, *wanted: Callable[[Message], bool]) -> list[Message]:
    """Returns one event for each condition, in any order of arrival."""
    found: dict[int, Message] = {}

    def completes(event: Message) -> bool:
        found.update({i: event for i, matches in enumerate(wanted) if matches(event)})
        return len(found) == len(wanted)

    await_event(scheduler, completes)
    return [found[i] for i in range(len(wanted))]


async def next_event(scheduler: AsyncScheduler, wanted: Callable[[Message], bool]) -> Message:
    """The asyncio version of `await_event`."""
    async for event in scheduler.events:
        if event["type"] == "UPDATE" and "uuid" in event["update"]["status"]:
            await scheduler.acknowledge(event["update"]["status"])
        if wanted(event):
            return event
    raise AssertionError("the events have ended")

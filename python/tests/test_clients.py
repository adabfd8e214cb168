"""Schedulers, executors and operators against one master."""

import asyncio
import base64
import json
import shlex
import sys
from pathlib import Path

import pytest
from cluster import Cluster, running_cluster, wait_until
from frameworks import FRAMEWORK, await_all, await_event, has_state, is_offer, is_subscribed, task

from caprock import (
    AsyncOperator,
    Operator,
    Refused,
    Scheduler,
    SubscriptionEnded,
    Unreachable,
)
from caprock.steps import Message


def echo(task_id: str, kind: str, ended: Path) -> Message:
    """A task for the executor in echo_executor.py."""
    program = [sys.executable, str(Path(__file__).with_name("echo_executor.py")), kind, str(ended)]
    launched = task(task_id, "")
    del launched["command"]
    launched["data"] = base64.b64encode(b"hello").decode()
    launched["executor"] = {
        "type": "CUSTOM",
        "executor_id": {"value": "echo"},
        "command": {"value": "exec " + shlex.join(program)},
    }
    return launched


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_executor_runs_a_task_and_exchanges_messages(
    cluster: Cluster, tmp_path: Path, kind: str
) -> None:
    ended = tmp_path / "ended"
    with Scheduler(cluster.masters, FRAMEWORK) as scheduler:
        offers = await_event(scheduler, is_offer)["offers"]["offers"]
        scheduler.launch(offers[0], [echo("echo", kind, ended)])
        # A message can overtake the updates that were sent before it.
        message, *_ = await_all(
            scheduler,
            lambda event: event["type"] == "MESSAGE",
            has_state("echo", "TASK_RUNNING"),
            has_state("echo", "TASK_FINISHED"),
        )
        assert base64.b64decode(message["message"]["data"]) == b"hello"
        scheduler.teardown()
    wait_until(ended.exists, "the executor has exited")


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_executor_survives_an_agent_restart(tmp_path: Path, kind: str) -> None:
    ended = tmp_path / "ended"

    def run(scheduler: Scheduler, task_id: str) -> str:
        """Runs a task, and returns the executor's PID."""
        finished, lost = has_state(task_id, "TASK_FINISHED"), has_state(task_id, "TASK_LOST")
        while True:
            scheduler.revive()
            # The offer may be invalid, because it was made before the agent was killed.
            offer = await_event(scheduler, is_offer)["offers"]["offers"][0]
            scheduler.launch(offer, [echo(task_id, kind, ended)])
            end = await_event(scheduler, lambda event: finished(event) or lost(event))
            if finished(end):
                return str(end["update"]["status"]["message"])
            assert end["update"]["status"]["reason"] == "REASON_INVALID_OFFERS"

    framework = {**FRAMEWORK, "checkpoint": True}
    with (
        running_cluster(1, tmp_path) as cluster,
        Scheduler(cluster.masters, framework) as scheduler,
    ):
        process = run(scheduler, "before")
        with cluster.restarted_agent():
            assert run(scheduler, "after") == process
            scheduler.teardown()
            wait_until(ended.exists, "the executor has exited")


def test_task_can_be_relaunched_after_an_invalid_offer(cluster: Cluster) -> None:
    with Scheduler(cluster.masters, FRAMEWORK) as scheduler:
        offer = await_event(scheduler, is_offer)["offers"]["offers"][0]
        scheduler.launch({**offer, "id": {"value": "void"}}, [task("again", "true")])
        lost = await_event(scheduler, has_state("again", "TASK_LOST"))["update"]["status"]
        assert lost["reason"] == "REASON_INVALID_OFFERS"
        scheduler.launch(offer, [task("again", "true")])
        await_event(scheduler, has_state("again", "TASK_FINISHED"))
        scheduler.teardown()


def test_another_scheduler_takes_the_framework_over(cluster: Cluster) -> None:
    with Scheduler(cluster.masters, FRAMEWORK) as first:
        await_event(first, is_subscribed)
        resumed = {**FRAMEWORK, "id": {"value": first.framework_id}}
        with Scheduler(cluster.masters, resumed) as second:
            await_event(second, is_subscribed)
            with pytest.raises(SubscriptionEnded, match="Framework failed over"):
                await_event(first, lambda event: False)
            with pytest.raises(SubscriptionEnded, match="Framework failed over"):
                first.revive()
            second.teardown()


def test_operator_calls_and_event_stream(cluster: Cluster) -> None:
    with Operator(cluster.masters) as operator, operator.subscribe() as events:
        assert next(events)["type"] == "SUBSCRIBED"
        assert len(operator.get("GET_AGENTS")["get_agents"]["agents"]) == 1
        with pytest.raises(Refused, match="400"):
            operator.get("GET_NOTHING")
        with Scheduler(cluster.masters, FRAMEWORK) as scheduler:
            await_event(scheduler, is_subscribed)
            assert next(events)["type"] == "FRAMEWORK_ADDED"
            scheduler.teardown()
        events.close()
        assert all(event["type"].startswith("FRAMEWORK_") for event in events)


def test_async_operator_calls_and_event_stream(cluster: Cluster) -> None:
    async def scenario() -> None:
        async with AsyncOperator(cluster.masters) as operator, operator.subscribe() as events:
            assert (await anext(events))["type"] == "SUBSCRIBED"
            agents = (await operator.get("GET_AGENTS"))["get_agents"]["agents"]
            assert len(agents) == 1

    asyncio.run(scenario())


def test_unreachable_master_raises_an_error() -> None:
    # Nothing listens at port 1.
    with Operator("127.0.0.1:1", patience_seconds=0.5) as operator, pytest.raises(Unreachable):
        operator.get("GET_AGENTS")
    with (
        Scheduler("127.0.0.1:1", FRAMEWORK, patience_seconds=0.5) as scheduler,
        pytest.raises(Unreachable, match="cannot subscribe"),
    ):
        next(scheduler.events)


def test_credentials_are_sent_and_checked(tmp_path: Path) -> None:
    credentials = tmp_path / "credentials"
    credentials.write_text(json.dumps({"credentials": [{"principal": "me", "secret": "x"}]}))
    settings = {
        "CAPROCK_AUTHENTICATE_HTTP_FRAMEWORKS": "true",
        "CAPROCK_CREDENTIALS": str(credentials),
    }
    with running_cluster(1, tmp_path, **settings) as cluster:
        with (
            Scheduler(cluster.masters, FRAMEWORK) as stranger,
            pytest.raises(Refused, match="401"),
        ):
            next(stranger.events)
        framework = {**FRAMEWORK, "principal": "me"}
        with Scheduler(cluster.masters, framework, credentials=("me", "x")) as scheduler:
            await_event(scheduler, is_subscribed)
            scheduler.teardown()

"""Clients continue when the leader of three masters, which they use, is killed or frozen."""

import asyncio
from pathlib import Path

import pytest
from cluster import Cluster, wait_until
from frameworks import (
    FRAMEWORK,
    await_event,
    has_state,
    is_offer,
    is_subscribed,
    next_event,
    task,
)

from caprock import (
    AsyncJobs,
    AsyncOperator,
    AsyncScheduler,
    Jobs,
    Operator,
    Scheduler,
    Services,
    transport,
)


def test_scheduler_survives_a_failover(quorum: Cluster, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    masters = quorum.leader_first()
    with Scheduler(masters, FRAMEWORK) as scheduler:
        offers = await_event(scheduler, is_offer)["offers"]["offers"]
        framework_id = scheduler.framework_id
        survivor = task("survivor", f"until [ -e {gate} ]; do sleep 0.1; done")
        scheduler.launch(offers[0], [survivor])
        await_event(scheduler, has_state("survivor", "TASK_RUNNING"))

        quorum.kill(masters[0])
        # This call is made before the client has noticed the failure.
        scheduler.revive()
        subscribed = await_event(scheduler, is_subscribed)
        assert subscribed["subscribed"]["framework_id"]["value"] == framework_id
        offers = await_event(scheduler, is_offer)["offers"]["offers"]
        scheduler.launch(offers[0], [task("after", "true")])
        await_event(scheduler, has_state("after", "TASK_FINISHED"))
        gate.touch()
        await_event(scheduler, has_state("survivor", "TASK_FINISHED"))

        with Operator(masters) as operator:
            frameworks = operator.get("GET_FRAMEWORKS")["get_frameworks"]["frameworks"]
        assert [each["framework_info"]["id"]["value"] for each in frameworks] == [framework_id]
        scheduler.teardown()


def test_async_scheduler_with_followers_that_redirect(redirecting_quorum: Cluster) -> None:
    async def scenario() -> None:
        leader, *followers = redirecting_quorum.leader_first()
        async with AsyncScheduler([*followers, leader], FRAMEWORK) as scheduler:
            await next_event(scheduler, is_offer)
            framework_id = scheduler.framework_id
            redirecting_quorum.kill(leader)
            await scheduler.revive()
            subscribed = await next_event(scheduler, is_subscribed)
            assert subscribed["subscribed"]["framework_id"]["value"] == framework_id
            offers = (await next_event(scheduler, is_offer))["offers"]["offers"]
            await scheduler.launch(offers[0], [task("after", "true")])
            await next_event(scheduler, has_state("after", "TASK_FINISHED"))
            await scheduler.teardown()

    asyncio.run(scenario())


@pytest.fixture
def no_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leaves only the probes to notice a silent master."""
    monkeypatch.setattr(transport, "ANSWER_SECONDS", None)
    monkeypatch.setattr(transport, "SILENCE_SECONDS", None)


@pytest.mark.usefixtures("no_timeouts")
def test_scheduler_without_failover_timeout_keeps_its_task_at_a_frozen_leader(
    quorum: Cluster, tmp_path: Path
) -> None:
    gate = tmp_path / "gate"
    masters = quorum.leader_first()
    with Scheduler(masters, {**FRAMEWORK, "failover_timeout": 0}) as scheduler:
        offers = await_event(scheduler, is_offer)["offers"]["offers"]
        scheduler.launch(offers[0], [task("survivor", f"until [ -e {gate} ]; do sleep 0.1; done")])
        await_event(scheduler, has_state("survivor", "TASK_RUNNING"))
        with quorum.frozen(masters[0]):
            scheduler.revive()
        with Operator(masters[0]) as thawed:
            assert len(thawed.get("GET_FRAMEWORKS")["get_frameworks"]["frameworks"]) == 1
        gate.touch()
        await_event(scheduler, has_state("survivor", "TASK_FINISHED"))
        scheduler.teardown()


@pytest.mark.usefixtures("no_timeouts")
def test_async_clients_that_were_given_only_the_frozen_leader_continue(quorum: Cluster) -> None:
    leader = quorum.leader_first()[0]

    async def scenario() -> None:
        async with (
            AsyncJobs(leader) as jobs,
            AsyncOperator(leader) as operator,
            operator.subscribe() as events,
        ):
            assert is_subscribed(await anext(events))
            assert await jobs.summaries() == []
            with quorum.frozen(leader):
                (job,) = await jobs.submit(
                    {"name": "once", "command": "true", "user": str(FRAMEWORK["user"])}
                )
                async with AsyncJobs(leader) as later:
                    await later.wait(job)
                while not is_subscribed(await anext(events)):
                    pass
        async with AsyncJobs(leader) as thawed:
            assert [it["id"] for it in await thawed.summaries(finished=True)] == [job]

    asyncio.run(scenario())


@pytest.mark.usefixtures("no_timeouts")
def test_logs_and_lookups_need_no_quorum(quorum: Cluster) -> None:
    masters = quorum.leader_first()
    with Jobs(masters) as jobs, Services(masters) as services, Services(masters[2]) as last:
        jobs.deploy({"name": "web", "command": "echo hello; exec sleep 100", "service": True})
        wait_until(lambda: "hello" in jobs.logs("web"), "the task has written its line")
        wait_until(lambda: bool(last.instances("web")), "the last master knows the task")
        with quorum.frozen(masters[0]), quorum.frozen(masters[1]):
            assert "hello" in jobs.logs("web")
            assert len(services.instances("web")) == 1

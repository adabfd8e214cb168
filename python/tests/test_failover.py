"""A scheduler continues when the leader of three masters, which holds its stream, is killed."""

from __future__ import annotations

import asyncio
from pathlib import Path

from cluster import Cluster
from frameworks import (
    FRAMEWORK,
    await_event,
    has_state,
    is_offer,
    is_subscribed,
    next_event,
    task,
)

from caprock import AsyncScheduler, Operator, Scheduler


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

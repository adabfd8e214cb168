"""Many concurrent waits on one client."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import Cluster
from play import Over, Play

from caprock import AsyncJobs, Job, JobFailed, Jobs, WaitTimeout
from caprock.job_requests import JobRequests
from caprock.masters import Masters
from caprock.steps import HELD_MAX, Answer

QUEUED = {"id": 7, "name": "step", "kind": "batch", "state": "queued"}
NEVER_STARTS: Job = {"name": "part", "command": "true", "cpus": 9999}


def answer(body: object) -> Answer:
    return Answer(200, {}, json.dumps(body).encode())


def parts_after(gate: int, count: int) -> list[Job]:
    return [{**NEVER_STARTS, "after": [str(gate)]} for _ in range(count)]


def busy_client(play: Play) -> JobRequests:
    """Returns a client whose other waits hold as many reads as they may."""
    requests = JobRequests(Masters("m:1"), None, 30, play.clock)
    for _ in range(HELD_MAX):
        requests._waits.held.acquire()
    return requests


def test_wait_reads_its_job_only_when_that_has_left_the_list() -> None:
    done = answer({**QUEUED, "state": "succeeded"})
    play = Play([answer(QUEUED), answer([QUEUED]), answer([QUEUED]), answer([]), done])
    play.run(busy_client(play).wait(7, None))
    assert play.urls == ["http://m:1/jobs/7", *["http://m:1/jobs"] * 3, "http://m:1/jobs/7"]
    assert play.turns == 0


def test_wait_that_follows_the_list_times_out_with_the_current_status() -> None:
    running = answer({**QUEUED, "state": "running"})
    play = Play([answer(QUEUED), answer([QUEUED]), running])
    with pytest.raises(WaitTimeout, match="still running"):
        play.run(busy_client(play).wait(7, 0.5))


def test_wait_reads_its_job_if_the_list_is_refused() -> None:
    play = Play([answer(QUEUED), Answer(403), answer({**QUEUED, "state": "succeeded"})])
    assert play.run(busy_client(play).wait(7, None))["state"] == "succeeded"


def test_interrupted_call_ends_its_turn() -> None:
    play = Play([])
    steps = busy_client(play).status(7)
    with pytest.raises(Over):
        play.run(steps)
    assert play.turns == 1
    steps.close()
    assert play.turns == 0


def test_hundreds_of_waits_leave_room_for_other_calls(cluster: Cluster) -> None:
    async def sweep() -> None:
        async with AsyncJobs(cluster.masters) as jobs:
            (gate,) = await jobs.submit(NEVER_STARTS)
            ids = await jobs.submit(*parts_after(gate, 300))
            waits = asyncio.gather(*map(jobs.wait, ids), return_exceptions=True)
            # By now, the waits have had the time to occupy every connection for 9 seconds.
            with pytest.raises(WaitTimeout):
                await jobs.wait(gate, 3)
            await asyncio.wait_for(jobs.cancel(gate), 5)
            errors = await asyncio.wait_for(waits, 60)
            assert [it.status["id"] for it in errors if isinstance(it, JobFailed)] == ids

    asyncio.run(sweep())


def test_threads_share_a_client_for_their_waits(cluster: Cluster) -> None:
    with Jobs(cluster.masters) as jobs, ThreadPoolExecutor(3 * HELD_MAX) as pool:
        (gate,) = jobs.submit(NEVER_STARTS)
        ids = jobs.submit(*parts_after(gate, 3 * HELD_MAX))
        waits = [pool.submit(jobs.wait, each, 60) for each in ids]
        with pytest.raises(WaitTimeout):
            jobs.wait(gate, 1)
        jobs.cancel(gate)
        assert all(isinstance(wait.exception(), JobFailed) for wait in waits)

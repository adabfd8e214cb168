"""The requests of the jobs API, against scripted responses."""

from __future__ import annotations

import json

import pytest
from play import Play

from caprock import CaprockError, Unreachable, WaitTimeout
from caprock.job_requests import POLL_SECONDS, JobRequests
from caprock.masters import Masters
from caprock.steps import Answer, Lost


def job(state: str, tag: str | None = None) -> Answer:
    body = json.dumps({"id": 7, "name": "step", "kind": "batch", "state": state}).encode()
    return Answer(200, {"etag": tag} if tag else {}, body)


def requests(play: Play) -> JobRequests:
    return JobRequests(Masters("m:1"), None, 30, play.clock)


def test_wait_blocks_on_the_latest_tag_across_a_lost_connection() -> None:
    unchanged, lost = Answer(304, {"etag": '"b"'}), Lost("reset", sent=True)
    play = Play([job("queued", '"a"'), job("running", '"b"'), unchanged, lost, job("succeeded")])
    assert play.run(requests(play).wait("step", None))["state"] == "succeeded"
    tags = [step.request.headers.get("If-None-Match") for step in play.requests]
    assert tags == [None, '"a"', '"b"', '"b"', '"b"']
    assert set(play.urls[1:]) == {"http://m:1/jobs/7?wait=9"}


def test_wait_polls_an_older_leader() -> None:
    play = Play([job("queued"), job("running"), job("succeeded")])
    play.run(requests(play).wait(7, None))
    assert play.pauses == [POLL_SECONDS] * 2


def test_filter_that_an_older_leader_ignores_is_an_error() -> None:
    play = Play([Answer(200, {}, b"[]")] * 2)
    assert play.run(requests(play).summaries(True)) == []
    with pytest.raises(CaprockError, match="ignores filters"):
        play.run(requests(play).summaries(False, {"run": "17"}))
    assert play.urls == ["http://m:1/jobs?all", "http://m:1/jobs?label=run%3D17"]


def test_wait_outlasts_absent_masters_and_does_not_blame_the_job() -> None:
    minute = [Lost("connection refused", sent=False)] * 600
    play = Play([job("running"), *minute * 3, job("succeeded")])
    assert play.run(requests(play).wait(7, None))["state"] == "succeeded"

    play = Play([job("running"), *minute * 3])
    with pytest.raises(WaitTimeout, match=r"no master answered.*last seen running") as timeout:
        play.run(requests(play).wait(7, 100))
    assert 100 <= play.now < 103 and not timeout.value.is_current

    play = Play([job("running"), *minute * 11])
    with pytest.raises(Unreachable, match="600 s"):
        play.run(requests(play).wait(7, None))

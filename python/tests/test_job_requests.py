"""The requests of the jobs API, against scripted responses."""

import json

import pytest
from play import Play

from caprock import CaprockError, JobFailed, Unreachable, WaitTimeout
from caprock.job_requests import POLL_SECONDS, RAW_LOG, JobRequests
from caprock.masters import Masters
from caprock.steps import Answer, Lost


def job(state: str, tag: str | None = None) -> Answer:
    body = json.dumps({"id": 7, "name": "step", "kind": "batch", "state": state}).encode()
    return Answer(200, {"etag": tag} if tag else {}, body)


def array(state: str, runs: int) -> Answer:
    status = json.loads(job(state).body) | {"runs": [{"state": state}] * runs}
    return Answer(200, {"etag": f'"{state}-{runs}"'}, json.dumps(status).encode())


def requests(play: Play) -> JobRequests:
    return JobRequests(Masters("m:1"), None, 30, play.clock)


def test_wait_blocks_on_the_latest_tag_across_a_lost_connection() -> None:
    unchanged, lost = Answer(304, {"etag": '"b"'}), Lost("reset", sent=True)
    play = Play([job("queued", '"a"'), job("running", '"b"'), unchanged, lost, job("succeeded")])
    assert play.run(requests(play).wait("step", None))["state"] == "succeeded"
    tags = [step.request.headers.get("If-None-Match") for step in play.requests]
    assert tags == [None, '"a"', '"b"', '"b"', '"b"']
    assert set(play.urls[1:]) == {"http://m:1/jobs/7?wait=9"}


def test_wait_pauses_between_answers_that_come_immediately() -> None:
    play = Play([job("queued"), job("running"), job("succeeded")])
    play.run(requests(play).wait(7, None))
    assert play.pauses == [POLL_SECONDS] * 2


def test_wait_polls_a_large_array_without_its_tasks_and_returns_all() -> None:
    polls = [array("running", 0), Answer(304, {"etag": '"running-0"'}), array("succeeded", 0)]
    result = array("succeeded", 99)
    play = Play([array("queued", 99), *polls, result])
    assert play.run(requests(play).wait("step", None)) == json.loads(result.body)
    assert play.urls[1:] == ["http://m:1/jobs/7?wait=9&runs=0"] * 3 + ["http://m:1/jobs/7"]
    tags = [step.request.headers.get("If-None-Match") for step in play.requests]
    assert tags[2:] == ['"running-0"', '"running-0"', None]


@pytest.mark.parametrize("state", ["failed", "cancelled"])
def test_failure_of_a_large_array_has_all_tasks(state: str) -> None:
    play = Play([array("queued", 99), array(state, 0), array(state, 99)])
    with pytest.raises(JobFailed) as failure:
        play.run(requests(play).wait(7, None))
    assert failure.value.status == json.loads(array(state, 99).body)


def test_timeout_of_a_large_array_has_all_tasks() -> None:
    start = [array("queued", 99), array("running", 0)]
    play = Play([*start, array("running", 99)])
    with pytest.raises(WaitTimeout, match="still running") as timeout:
        play.run(requests(play).wait(7, POLL_SECONDS))
    assert timeout.value.status == json.loads(array("running", 99).body)

    play = Play([*start, *[Lost("connection refused", sent=False)] * 600])
    with pytest.raises(WaitTimeout, match="last seen running") as timeout:
        play.run(requests(play).wait(7, 10))
    assert len(timeout.value.status["runs"]) == 99


def test_long_log_continues_as_bytes_or_as_json() -> None:
    def piece(text: str, next_offset: int, more: bool) -> Answer:
        fields = {"task": "t", "text": text, "next_offset": next_offset, "more": more}
        return Answer(200, {}, json.dumps(fields).encode())

    # Rotation has deleted the bytes from 2 to 10, and the piece ends inside a character.
    raw = Answer(200, {"content-type": RAW_LOG, "caprock-offset": "10"}, b"c\xffgr\xc3")
    play = Play([piece("a", 1, True), piece("b", 2, True), raw, piece("ün", 17, False)])
    assert play.run(requests(play).logs(7)) == "abc\ufffdgrün"
    assert play.urls[1:] == [f"http://m:1/jobs/7/logs?task=t&offset={it}" for it in (1, 2, 14)]
    assert RAW_LOG in play.requests[1].request.headers["Accept"]

    play = Play([piece("a", 1, True), array("running", 0), piece("b", 2, False)])
    assert play.run(requests(play).logs("sweep")) == "ab"
    assert play.urls[1] == "http://m:1/jobs/sweep?runs=0"


def version(release: str) -> Answer:
    return Answer(200, {}, json.dumps({"caprock_version": release}).encode())


def test_older_master_gets_no_filter_and_no_team() -> None:
    play = Play([version("0.8.0")] * 2)
    with pytest.raises(CaprockError, match=r"runs Caprock 0\.8\.0"):
        play.run(requests(play).summaries(False, {"run": "17"}))
    in_team = JobRequests(Masters("m:1"), None, 30, play.clock, "shop")
    with pytest.raises(CaprockError, match=r"runs Caprock 0\.8\.0"):
        play.run(in_team.delete_secret("pw"))
    assert play.urls == ["http://m:1/version"] * 2


def test_release_is_checked_once() -> None:
    play = Play([version("0.10.0"), *[Answer(200, {}, b"[]")] * 2])
    client = requests(play)
    for _ in range(2):
        assert play.run(client.summaries(False, {"run": "17"})) == []
    assert play.urls[1:] == ["http://m:1/jobs?label=run%3D17"] * 2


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

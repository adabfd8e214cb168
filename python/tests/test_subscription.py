"""When schedulers and executors resubscribe, and what they send."""

import base64

import pytest
from play import Over, Play, record

from caprock import NotAnExecutor, Refused, SubscriptionEnded, Unreachable
from caprock.executor import ExecutorSession, seconds
from caprock.masters import Masters
from caprock.scheduler import SchedulerSession
from caprock.steps import Answer, Lost, Message

OPEN = Answer(200, {"mesos-stream-id": "s"})
END = b""
SUBSCRIBED = record({"type": "SUBSCRIBED", "subscribed": {"framework_id": {"value": "f"}}})
REMOVED = record({"type": "ERROR", "error": {"message": "Framework has been removed"}})
REFUSED_CONNECTION = Lost("connection refused", sent=False)
ENVIRONMENT = {
    "MESOS_AGENT_ENDPOINT": "a:5051",
    "MESOS_FRAMEWORK_ID": "f",
    "MESOS_EXECUTOR_ID": "e",
    "MESOS_CHECKPOINT": "1",
    "MESOS_RECOVERY_TIMEOUT": "15mins",
}


def scheduler(play: Play) -> SchedulerSession:
    return SchedulerSession(
        Masters("a:1,b:2"), {"name": "n", "user": "u"}, ["r"], ("me", "x"), 10, play.clock
    )


def test_a_scheduler_subscribes_again_as_the_same_framework() -> None:
    play = Play([OPEN, SUBSCRIBED, END, REFUSED_CONNECTION, OPEN, SUBSCRIBED, REMOVED])
    with pytest.raises(SubscriptionEnded, match="Framework has been removed"):
        play.run(scheduler(play).subscription.run())
    assert play.urls == [f"http://{master}/api/v1/scheduler" for master in ("a:1", "a:1", "b:2")]
    first, _, again = play.bodies
    assert "framework_id" not in first
    assert again["framework_id"] == {"value": "f"}
    assert again["subscribe"] == {
        "framework_info": {"name": "n", "user": "u", "id": {"value": "f"}},
        "suppressed_roles": ["r"],
    }
    headers = [step.request.headers for step in play.requests]
    assert len({header["Caprock-Idempotency-Key"] for header in headers}) == 1
    assert headers[0]["Authorization"] == "Basic " + base64.b64encode(b"me:x").decode()


def test_scheduler_whose_stream_was_replaced_by_its_own_attempt_subscribes_again() -> None:
    moved = record({"type": "ERROR", "error": {"message": "Scheduler moved to another master"}})
    play = Play([OPEN, SUBSCRIBED + moved, OPEN, SUBSCRIBED])
    with pytest.raises(Over):
        play.run(scheduler(play).subscription.run())
    assert [event["type"] for event in play.events] == ["SUBSCRIBED"] * 2


def test_heartbeats_are_not_passed_on() -> None:
    events = SUBSCRIBED + record({"type": "HEARTBEAT"}) + record({"type": "OFFERS"})
    play = Play([OPEN, events, REMOVED])
    with pytest.raises(SubscriptionEnded):
        play.run(scheduler(play).subscription.run())
    assert [event["type"] for event in play.events] == ["SUBSCRIBED", "OFFERS"]


def test_only_the_first_subscription_times_out() -> None:
    play = Play([REFUSED_CONNECTION] * 1000)
    with pytest.raises(Unreachable, match="cannot subscribe, gave up after 10 s"):
        play.run(scheduler(play).subscription.run())
    play = Play([OPEN, SUBSCRIBED, END, *[REFUSED_CONNECTION] * 1000, Answer(401, body=b"who?")])
    with pytest.raises(Refused, match="who"):
        play.run(scheduler(play).subscription.run())
    assert play.now > 40


def test_calls_carry_the_ids_of_the_stream() -> None:
    play = Play([OPEN, SUBSCRIBED])
    session = scheduler(play)
    with pytest.raises(Over):
        play.run(session.subscription.run())
    play.outcomes = [Answer(202)]
    play.run(session.send({"type": "REVIVE"}))
    assert play.bodies[-1] == {"framework_id": {"value": "f"}, "type": "REVIVE"}
    assert play.requests[-1].request.headers["Mesos-Stream-Id"] == "s"


def test_calls_wait_while_there_is_no_stream() -> None:
    play = Play([OPEN, SUBSCRIBED, END])
    session = scheduler(play)
    with pytest.raises(Over):
        play.run(session.subscription.run())
    attempts = len(play.requests)
    with pytest.raises(Unreachable, match="there is no connection"):
        play.run(session.send({"type": "REVIVE"}))
    assert len(play.requests) == attempts
    assert play.now > 9


def test_teardown_succeeds_if_the_framework_is_already_gone() -> None:
    play = Play([OPEN, SUBSCRIBED])
    session = scheduler(play)
    with pytest.raises(Over):
        play.run(session.subscription.run())
    # The response is lost with the leader, and the next leader reports that the framework is gone.
    play.outcomes = [Lost("connection reset", sent=True)]
    with pytest.raises(Over):
        play.run(session.send({"type": "TEARDOWN"}))
    play.outcomes = [OPEN, REMOVED]
    play.run(session.subscription.run())
    play.run(session.send({"type": "TEARDOWN"}))
    with pytest.raises(SubscriptionEnded):
        play.run(session.send({"type": "REVIVE"}))


def executor(play: Play, **environment: str) -> ExecutorSession:
    return ExecutorSession({**ENVIRONMENT, **environment}, 10, play.clock)


def update(uuid: str) -> Message:
    return {"type": "UPDATE", "update": {"status": {"uuid": uuid, "state": "TASK_RUNNING"}}}


def test_an_executor_repeats_what_its_agent_has_not_acknowledged() -> None:
    launches = b"".join(
        record({"type": "LAUNCH", "launch": {"task": {"task_id": {"value": task_id}}}})
        for task_id in ("t1", "t2")
    )
    play = Play([OPEN, SUBSCRIBED + launches])
    session = executor(play)
    follow = session.subscription.run()
    with pytest.raises(Over):
        play.run(follow)
    play.outcomes = [Answer(202), Answer(202)]
    play.run(session.send(update("u1")))
    play.run(session.send(update("u2")))
    acknowledged = {"uuid": "u1", "task_id": {"value": "t1"}}
    play.outcomes = [OPEN, record({"type": "ACKNOWLEDGED", "acknowledged": acknowledged}), END]
    with pytest.raises(Over):
        play.run(session.subscription.run())
    assert play.bodies[-1] == {
        "type": "SUBSCRIBE",
        "framework_id": {"value": "f"},
        "executor_id": {"value": "e"},
        "subscribe": {
            "unacknowledged_tasks": [{"task_id": {"value": "t2"}}],
            "unacknowledged_updates": [update("u2")["update"]],
        },
    }


def test_after_shutdown_an_executor_gets_no_events_but_can_report() -> None:
    play = Play([OPEN, SUBSCRIBED + record({"type": "SHUTDOWN"}), Answer(202)])
    session = executor(play)
    play.run(session.subscription.run())
    assert [event["type"] for event in play.events] == ["SUBSCRIBED", "SHUTDOWN"]
    play.run(session.send(update("u")))
    assert play.outcomes == []


@pytest.mark.parametrize(("checkpoint", "wait"), [("0", 0), ("1", 900)])
def test_an_executor_waits_for_an_agent_with_checkpoints(checkpoint: str, wait: float) -> None:
    play = Play([OPEN, SUBSCRIBED, END, *[REFUSED_CONNECTION] * 10_000])
    with pytest.raises(Unreachable):
        play.run(executor(play, MESOS_CHECKPOINT=checkpoint).subscription.run())
    assert wait - 1 < play.now <= wait


def test_durations_are_parsed_in_the_agent_format() -> None:
    assert [seconds(text) for text in ("15mins", "1.5hrs", "500ms")] == [900, 5400, 0.5]
    with pytest.raises(NotAnExecutor, match="soon"):
        seconds("soon")

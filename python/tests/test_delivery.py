"""How a call finds the leader, and which calls are repeated."""

from pathlib import Path

import pytest
from play import Play

from caprock import Refused, Unreachable
from caprock.delivery import Call, deliver
from caprock.masters import Masters
from caprock.routing import AnyMaster
from caprock.steps import Answer, Lost, Pending, Send, Steps, Wait

DONE = Answer(202)
REFUSED_CONNECTION = Lost("connection refused", sent=False)
BROKEN = Lost("connection reset", sent=True)


def send(play: Play, masters: str = "a:1,b:2", repeatable: bool = True) -> Answer:
    call = Call("/x", {"type": "REVIVE"}, headers={"key": "k"}, repeatable=repeatable)
    return play.run(deliver(AnyMaster(Masters(masters), play.clock), call, play.clock, 10))


def test_a_redirect_leads_to_the_leader() -> None:
    play = Play([Answer(307, {"location": "//c:3/x"}), DONE])
    assert send(play) == DONE
    assert play.urls == ["http://a:1/x", "http://c:3/x"]


def test_masters_that_redirect_to_each_other_are_asked_again_later() -> None:
    to_a, to_b = (Answer(307, {"location": f"//{host}"}) for host in ("a:1", "b:2"))
    play = Play([to_b, to_a] * 3 + [DONE])
    assert send(play, "a:1") == DONE
    assert play.now > 0


def test_masters_are_tried_in_turn_and_retried_after_a_pause() -> None:
    play = Play([REFUSED_CONNECTION, BROKEN, DONE])
    assert send(play) == DONE
    assert play.urls == ["http://a:1/x", "http://b:2/x", "http://a:1/x"]
    assert play.pauses == [0.1]


def test_retry_after_is_honoured_once_all_masters_were_tried() -> None:
    play = Play([Answer(503, {"retry-after": "3"}), Answer(503, {"retry-after": "4"}), DONE])
    assert send(play) == DONE
    assert play.now == 3


def test_any_call_is_retried_after_429() -> None:
    play = Play([Answer(429, {"retry-after": "2"}), Answer(429, {"retry-after": "2"}), DONE])
    assert send(play, repeatable=False) == DONE
    assert play.now == 2


def test_download_that_breaks_after_the_timeout_begins_again_a_few_times() -> None:
    def download(breaks: int) -> Answer:
        play = Play([BROKEN] * breaks + [DONE])
        call = Call("/x", {}, is_read=True, download_to=Path())
        steps = deliver(AnyMaster(Masters("a:1,b:2"), play.clock), call, play.clock, 10)
        return play.run(slowly(steps, play))

    def slowly(steps: Steps[Answer], play: Play) -> Steps[Answer]:
        """Lets each request take a minute."""
        result = outcome = None
        pending = Pending()
        try:
            while True:
                step = steps.send(result)
                result = yield step
                if isinstance(step, Send) and not step.request.is_probe:
                    outcome = result.outcome
                    result = pending = Pending()
                elif isinstance(step, Wait) and pending in step.pending:
                    play.now += 60
                    pending.finish(outcome)
        except StopIteration as end:
            answer: Answer = end.value
            return answer

    assert download(5) == DONE
    with pytest.raises(Unreachable):
        download(6)


def test_every_attempt_carries_the_same_key() -> None:
    play = Play([BROKEN, Answer(503), DONE])
    send(play)
    assert [step.request.headers["key"] for step in play.requests] == ["k"] * 3


def test_non_idempotent_call_is_retried_only_if_it_was_not_received() -> None:
    unseen = Answer(503, {"caprock-not-leader": "1"})
    assert send(Play([REFUSED_CONNECTION, unseen, DONE]), repeatable=False) == DONE
    with pytest.raises(Unreachable, match="connection reset"):
        send(Play([BROKEN]), repeatable=False)
    with pytest.raises(Refused, match="503"):
        send(Play([Answer(503)]), repeatable=False)


def test_call_on_a_stream_unknown_to_the_leader_is_retried() -> None:
    play = Play([Answer(403, body=b"Framework is not subscribed"), DONE])
    assert send(play, repeatable=False) == DONE


def test_rejected_call_is_not_retried() -> None:
    with pytest.raises(Refused, match="http://a:1 answered 400: Expecting 'type'") as refused:
        send(Play([Answer(400, body=b"Expecting 'type'\n")]))
    assert refused.value.status == 400


def test_error_page_of_a_proxy_counts_as_a_lost_connection() -> None:
    page = {"content-type": "text/html"}
    assert send(Play([Answer(502, page), Answer(504, body=b"Gateway Timeout"), DONE])) == DONE
    with pytest.raises(Unreachable, match="a proxy answered 504 Gateway Timeout"):
        send(Play([Answer(504, page, b"<html>")]), repeatable=False)
    with pytest.raises(Refused, match="client_max_body_size"):
        send(Play([Answer(413, page, b"<html>")]))
    with pytest.raises(Refused, match="502: cannot reach agent"):
        send(Play([Answer(502, body=b"cannot reach agent")]))


def test_retries_stop_at_the_deadline() -> None:
    play = Play([REFUSED_CONNECTION] * 1000)
    with pytest.raises(Unreachable, match=r"gave up after 10 s: .*connection refused"):
        send(play)
    assert 9 < play.now <= 10

"""Silent, slow and cut-off masters, on a virtual clock."""

import math

import pytest
from fake_masters import FakeMaster, Network
from play import Over, record

from caprock.delivery import Call, deliver
from caprock.job_requests import JobRequests
from caprock.masters import Masters
from caprock.routing import AnyMaster
from caprock.scheduler import SchedulerSession
from caprock.steps import Answer, Request

ALWAYS = (0, math.inf)
READ = Call("/x", {}, is_read=True)
CHANGE = Call("/x", {}, headers={"key": "k"})
SUBSCRIBED = [record({"type": "SUBSCRIBED", "subscribed": {"framework_id": {"value": "f"}}})]


def send(network: Network, *calls: Call, masters: str = "a:1,b:1") -> None:
    route = AnyMaster(Masters(masters), network.clock)
    for call in calls:
        network.run(deliver(route, call, network.clock, 30))


def subscribe(network: Network, until: float) -> None:
    session = SchedulerSession(Masters("a:1,b:1"), {}, [], None, 30, network.clock)
    with pytest.raises(Over):
        network.run(session.subscription.run(), until)


@pytest.mark.parametrize("has_quorum", [True, False])
@pytest.mark.parametrize(("call", "history"), [(READ, ["a", "c", "close a"]), (CHANGE, ["c"])])
def test_silent_masters_cost_half_a_second_once_and_get_no_change(
    call: Call, history: list[str], has_quorum: bool
) -> None:
    alive = FakeMaster() if has_quorum else FakeMaster(not_ready=ALWAYS)
    network = Network(a=FakeMaster(frozen=ALWAYS), b=FakeMaster(frozen=ALWAYS), c=alive)
    send(network, call, call, masters="a:1,b:1,c:1")
    assert network.history == [*history, "c"]
    assert network.now < 0.5


@pytest.mark.parametrize(("link", "work"), [(0.001, 10), (0.4, 0), (0.4, 5), (2, 5)])
def test_slow_master_or_link_gets_one_request(link: float, work: float) -> None:
    network = Network(a=FakeMaster(link, work), b=FakeMaster(link, work))
    send(network, READ)
    assert (network.history, network.now) == (["a"], link + work)


def test_first_attempt_wins_if_the_second_finds_its_key_in_progress() -> None:
    busy = FakeMaster(answer=lambda _: Answer(503, {"retry-after": "5"}))
    network = Network(a=FakeMaster(frozen=(0.0015, 2)), b=busy)
    send(network, CHANGE)
    assert (network.history, network.now) == (["a", "b"], 2)
    assert [it.headers["key"] for it in network.requests] == ["k", "k"]


def test_call_without_idempotency_is_never_sent_twice() -> None:
    network = Network(a=FakeMaster(frozen=(0.0015, 5)), b=FakeMaster())
    send(network, Call("/x", {}, repeatable=False))
    assert network.history == ["a"]


def test_long_poll_moves_when_its_master_falls_silent() -> None:
    network = Network(a=FakeMaster(work_seconds=9, frozen=(4, math.inf)), b=FakeMaster())
    send(network, Call("/x", {}, is_read=True, is_held=True))
    assert 4 < network.now < 5.5


def test_redirect_to_a_silent_leader_is_followed_once() -> None:
    def answer(_: Request) -> Answer:
        return Answer(307, {"location": "//b:1"}) if network.now < 1 else Answer(200)

    network = Network(a=FakeMaster(answer=answer), b=FakeMaster(frozen=ALWAYS))
    send(network, READ, masters="a:1")
    assert network.history.count("b") == 1
    assert network.now < 1.6


@pytest.mark.parametrize(("cluster", "is_used"), [("ours", True), ("other", False)])
def test_learned_master_is_used_only_if_it_is_of_the_same_cluster(
    cluster: str, is_used: bool
) -> None:
    network = Network(
        a=FakeMaster(frozen=(0.0015, 10), members="cluster=ours; members=a:1,b:1"),
        b=FakeMaster(members=f"cluster={cluster}; members=a:1,b:1"),
    )
    send(network, READ, READ, masters="a:1")
    assert ("b" in network.history) == is_used


@pytest.mark.parametrize("fault", ["frozen", "not_ready"])
def test_stream_moves_within_two_seconds_and_closes_after_its_successor_opens(fault: str) -> None:
    first = FakeMaster(events=SUBSCRIBED)
    setattr(first, fault, (7, math.inf))
    network = Network(a=first, b=FakeMaster(events=SUBSCRIBED))
    subscribe(network, until=9)
    assert network.history == ["a", "SUBSCRIBED", "b", "close a", "SUBSCRIBED"]
    key = network.requests[0].headers["Caprock-Idempotency-Key"]
    assert [it.headers["Caprock-Attempt"] for it in network.requests] == [
        f"{key}~1",
        f"{key}~2~moves",
    ]


@pytest.mark.parametrize("frozen_at", [7, 7.1, 7.2, 7.3, 7.4])
def test_stream_moves_as_soon_as_another_master_reports_its_master_lost(frozen_at: float) -> None:
    first = FakeMaster(events=SUBSCRIBED, members="member=1", frozen=(frozen_at, math.inf))
    network = Network(a=first, b=FakeMaster(events=SUBSCRIBED, reports_at=frozen_at + 0.2))
    subscribe(network, until=frozen_at + 0.3)
    assert network.history == ["a", "SUBSCRIBED", "b", "close a", "SUBSCRIBED"]


def test_report_does_not_move_a_stream_whose_master_is_ready() -> None:
    first = FakeMaster(events=SUBSCRIBED, members="member=1")
    network = Network(a=first, b=FakeMaster(events=SUBSCRIBED, reports_at=3))
    subscribe(network, until=10)
    assert network.history == ["a", "SUBSCRIBED"]


def test_stream_stays_open_while_its_successor_is_not_subscribed() -> None:
    network = Network(a=FakeMaster(events=SUBSCRIBED, frozen=(1, 4)), b=FakeMaster())
    subscribe(network, until=10)
    assert network.history == ["a", "SUBSCRIBED", "b"]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (FakeMaster(1.5, events=SUBSCRIBED), FakeMaster(1.5)),
        (FakeMaster(events=SUBSCRIBED, not_ready=(1, 1.3)), FakeMaster()),
        (FakeMaster(events=SUBSCRIBED, frozen=(1, 20)), FakeMaster(not_ready=(1, 21))),
    ],
    ids=["slow link", "election", "no quorum"],
)
def test_stream_stays_unless_another_master_is_better(
    first: FakeMaster, second: FakeMaster
) -> None:
    network = Network(a=first, b=second)
    subscribe(network, until=30)
    assert network.history == ["a", "SUBSCRIBED"]


def test_latest_subscribe_wins_even_if_an_earlier_one_is_answered_first() -> None:
    network = Network(
        a=FakeMaster(events=SUBSCRIBED, frozen=(0.0015, 1)),
        b=FakeMaster(events=SUBSCRIBED, work_seconds=2),
    )
    subscribe(network, until=5)
    assert network.history == ["a", "b", "close a", "SUBSCRIBED"]


def lookup(network: Network) -> object:
    requests = JobRequests(Masters("a:1,b:1"), None, 30, network.clock)
    return network.run(requests.instances("web", False))


@pytest.mark.parametrize("status", [200, 404, 503])
def test_lookup_prefers_a_current_answer(status: int) -> None:
    old = Answer(status, {"caprock-age-ms": "9000"}, b'{"instances": ["old web"]}')
    network = Network(
        a=FakeMaster(not_ready=ALWAYS, answer=lambda _: old),
        b=FakeMaster(answer=lambda _: Answer(200, body=b'{"instances": ["new"]}')),
    )
    assert lookup(network) == ["new"]


def test_lookup_takes_the_last_known_answer_if_there_is_no_other() -> None:
    def answer(request: Request) -> Answer:
        status = 200 if "local" in request.url else 503
        return Answer(status, {"caprock-age-ms": "9000"}, b'{"instances": ["old"]}')

    network = Network(a=FakeMaster(frozen=ALWAYS), b=FakeMaster(not_ready=ALWAYS, answer=answer))
    assert lookup(network) == ["old"]
    assert network.now < 3


def test_request_leaves_a_master_that_is_cut_off_and_does_not_return() -> None:
    network = Network(a=FakeMaster(work_seconds=5, not_ready=ALWAYS), b=FakeMaster())
    send(network, READ, CHANGE, READ)
    assert network.history == ["a", "b", "close a", "b", "b"]
    assert network.now < 0.5

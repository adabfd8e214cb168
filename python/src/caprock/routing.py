"""Decides which master gets a request or a stream, and when to turn to another one.

A machine that loses power closes no connection, and no timeout can tell it from a slow master.
So a client that is kept waiting probes its master, and a little later the others. It turns to
another master only if that one wins the race despite starting later.
"""

import enum
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .delivery import Call, Clock, Endpoint, Outcome
from .masters import DISCOVER, Masters
from .news import News
from .resolver import LOOKUP_SECONDS
from .steps import Answer, Pending, Request, Send, Steps, Wait

# How long a request waits before its master is probed, and the head start of that probe.
SLOW_SECONDS = 0.15
# The same for streams and long polls, and the interval between checks after the first second.
IDLE_SECONDS = 0.5
# The head start of a stream's master that the other masters have already missed.
LAST_CHANCE_SECONDS = 0.05
# A master that has answered this recently gets a change without a probe.
RECENT_SECONDS = 1
# The least time between two probes of one master. Concurrent requests share them.
PROBE_SECONDS = 0.1
# How long a race lasts if it has no winner.
RACE_SECONDS = 3


class _State(enum.Enum):
    READY = enum.auto()
    # It has no leader, but can hold a request during an election, or answer from its last state.
    NOT_READY = enum.auto()
    DOWN = enum.auto()


@dataclass(frozen=True)
class _Probe:
    pending: Pending
    started_at: float


class AnyMaster:
    """The route to the masters. All requests of one shell share it, also across threads."""

    def __init__(self, masters: Masters, clock: Clock) -> None:
        self._masters = masters
        self._clock = clock
        self._probes: dict[str, _Probe] = {}
        self._answered_at: dict[str, float] = {}
        self._news = News(masters, clock)

    def endpoints(self) -> list[Endpoint]:
        return [Endpoint(url) for url in self._masters.servers()]

    def choose(self, call: Call, candidates: Sequence[Endpoint]) -> Steps[Endpoint | None]:
        yield from self._wait_for_names([it.url for it in candidates])
        urls = [url for it in candidates for url in self._masters.behind(it.url)]
        first, *others = urls
        servers, is_given = self._masters.servers(), self._masters.is_given
        is_recent = self._clock() - self._answered_at.get(first, -math.inf) < RECENT_SECONDS
        # A change must not wait in the socket of a frozen master, which would apply it much later.
        if is_recent or (is_given(first) and (call.is_read or len(servers) == 1)):
            return Endpoint(first)
        # A master that this call has just tried may be the only one alive.
        others += [url for url in servers if url != first and url not in others]
        url = yield from self._race(first, others, SLOW_SECONDS)
        # Without a winner, the request itself finds out why.
        url = url or next(filter(is_given, urls), None)
        return None if url is None else Endpoint(url)

    def watch(
        self, call: Call, slow: Endpoint, since: float, work: Sequence[Pending]
    ) -> Steps[Endpoint | None]:
        seconds = IDLE_SECONDS if call.is_held else SLOW_SECONDS
        is_new = self._clock() - since < RECENT_SECONDS
        yield Wait(work, seconds if is_new else IDLE_SECONDS)
        url = yield from self._race(slow.url, self._others(slow.url), seconds, work)
        return None if url is None else Endpoint(url)

    def note(self, url: str, outcome: Outcome) -> None:
        if isinstance(outcome, Answer):
            self._masters.learn(url, outcome)
            if outcome.status < 500 and self._masters.is_own(url, outcome):
                return self._select(url)
        self._answered_at.pop(url, None)

    def leave_if_silent(self, url: str, read: Pending) -> Steps[bool]:
        """Waits for a read from a stream. Returns True if the stream should move instead."""
        while not read.is_done:
            if (yield from self._news.is_lost(url)):
                head_start, work = LAST_CHANCE_SECONDS, [read]
            else:
                head_start, work = IDLE_SECONDS, [read, *self._news.pending()]
                yield Wait(work, IDLE_SECONDS)
            if (yield from self._leave(url, head_start, work, RACE_SECONDS)):
                return True
        return False

    def leave_if_cut_off(self, url: str) -> Steps[bool]:
        return self._leave(url, 0, [], 2 * SLOW_SECONDS)

    def _wait_for_names(self, urls: Sequence[str]) -> Steps[None]:
        """Waits until the first URL is usable, a little later any, or until all have failed.

        A first lookup can take longer than any timeout that suits a master.
        """
        if first := self._masters.first_lookup(urls[0]):
            yield Wait([first], SLOW_SECONDS)
        lookups = [it for it in map(self._masters.first_lookup, urls) if it is not None]
        deadline = self._clock() + LOOKUP_SECONDS
        while lookups and self._clock() < deadline:
            if any(map(self._masters.is_resolved, urls)):
                return
            yield Wait(lookups, deadline - self._clock())
            lookups = [it for it in lookups if not it.is_done]

    def _leave(
        self, url: str, head_start: float, work: Sequence[Pending], seconds: float
    ) -> Steps[bool]:
        ready = yield from self._race_to_ready(url, head_start, work, seconds)
        if ready is None or ready == url:
            return False
        self._select(ready)
        return True

    def _race(
        self, own: str, others: Sequence[str], head_start: float, work: Sequence[Pending] = ()
    ) -> Steps[str | None]:
        """Returns the first master that is ready, or else one that is alive."""
        alive_since = math.inf

        def is_decided(states: dict[str, _State]) -> bool:
            nonlocal alive_since
            if _State.NOT_READY in states.values():
                alive_since = min(alive_since, self._clock())
            has_waited = self._clock() >= alive_since + PROBE_SECONDS / 2
            return _State.READY in states.values() or len(states) > len(others) or has_waited

        states = yield from self._survey(own, others, head_start, work, RACE_SECONDS, is_decided)
        urls = [own, *others]
        return _first(_State.READY, urls, states) or _first(_State.NOT_READY, urls, states)

    def _race_to_ready(
        self, own: str, head_start: float, work: Sequence[Pending], seconds: float
    ) -> Steps[str | None]:
        """Returns the first master that is ready."""
        others, ready_since = self._others(own), math.inf

        def is_decided(states: dict[str, _State]) -> bool:
            nonlocal ready_since
            if _State.READY not in states.values():
                return len(states) > len(others)
            ready_since = min(ready_since, self._clock())
            # Masters learn the result of an election one after another, and keep their streams.
            has_waited = self._clock() >= ready_since + head_start
            return states.get(own) is not _State.NOT_READY or has_waited

        states = yield from self._survey(own, others, head_start, work, seconds, is_decided)
        return _first(_State.READY, [own, *others], states)

    def _survey(
        self,
        own: str,
        others: Sequence[str],
        head_start: float,
        work: Sequence[Pending],
        seconds: float,
        is_decided: Callable[[dict[str, _State]], bool],
    ) -> Steps[dict[str, _State]]:
        """Probes repeatedly, and returns the state of each master that has answered or failed.

        The result is empty if some of `work` is done first, or nothing is decided in `seconds`.
        """
        if not others or any(it.is_done for it in work):
            return {}
        deadline = self._clock() + seconds
        probes = {own: (yield from self._probe(own))}
        fair_from = probes[own].started_at + head_start
        yield Wait([probes[own].pending, *work], max(0, fair_from - self._clock()))
        states: dict[str, _State] = {}
        while not any(it.is_done for it in work):
            done = {url: probe for url, probe in probes.items() if probe.pending.is_done}
            for url, probe in done.items():
                # The probe of another request may have started too early for this race.
                if url == own or own in states or probe.started_at >= fair_from:
                    states[url] = self._state(url, probe.pending.outcome)
            if is_decided(states):
                return states
            if self._clock() >= deadline:
                break
            for url in (own, *others):
                if url in done or url not in probes:
                    probes[url] = yield from self._probe(url)
            awaited = [it.pending for url, it in probes.items() if it is not done.get(url)]
            yield Wait([*awaited, *work], PROBE_SECONDS)
        return {}

    def _probe(self, url: str) -> Steps[_Probe]:
        probe, now = self._probes.get(url), self._clock()
        if probe is not None:
            lifetime = PROBE_SECONDS if probe.pending.is_done else RACE_SECONDS
            if now < probe.started_at + lifetime:
                return probe
        pending = yield Send(Request("GET", f"{url}/ready", DISCOVER, b"", is_probe=True))
        probe = self._probes[url] = _Probe(pending, now)
        return probe

    def _state(self, url: str, outcome: Outcome) -> _State:
        if not isinstance(outcome, Answer):
            return _State.DOWN
        # The target of a redirect is not in the list, and a master has vouched for it.
        if url in self._masters.urls and not self._masters.is_own(url, outcome):
            return _State.DOWN
        self._masters.learn(url, outcome)
        return _State.NOT_READY if outcome.status == 503 else _State.READY

    def _select(self, url: str) -> None:
        self._answered_at[url] = self._clock()
        self._masters.prefer(url)

    def _others(self, url: str) -> list[str]:
        return [it for it in self._masters.servers() if it != url]


def _first(state: _State, urls: Sequence[str], states: dict[str, _State]) -> str | None:
    return next((url for url in urls if states.get(url) is state), None)

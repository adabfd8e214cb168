"""Delivers one call to the leader, despite redirects, elections and lost connections."""

import base64
import contextlib
import json
import math
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from typing import Protocol

from .errors import CaprockError, Refused, Unreachable
from .masters import DISCOVER, redirect_target
from .steps import Answer, FileBody, Lost, Message, Open, Pause, Pending, Request, Send, Steps, Wait

# A master redirects only to the leader, but the leader may change meanwhile.
REDIRECTS_MAX = 5
RETRY_SECONDS = 0.1
# How often a download may begin again after it has outlasted the timeout.
RESTARTS_MAX = 5
# If the state behind an answer is older, its master may be cut off from the others.
AGE_MS_MAX = 500
PROBLEM = "application/problem+json"
PROXY_CAUSES = {
    502: "it cannot reach a master",
    503: "it cannot reach a master",
    504: "no master has responded within its timeout",
}
PROXY_TOO_LARGE = (
    "a proxy in front of the masters has refused the size of the request (413): "
    "raise its limit, which is client_max_body_size in nginx"
)

Clock = Callable[[], float]
type Outcome = Answer | Lost


def new_key() -> str:
    """Returns a new Caprock-Idempotency-Key. Calls with the same key are executed once."""
    return str(uuid.uuid4())


def authorization(credentials: tuple[str, str] | None) -> dict[str, str]:
    """The header for a principal and its secret."""
    if credentials is None:
        return {}
    return {"Authorization": "Basic " + base64.b64encode(":".join(credentials).encode()).decode()}


@dataclass(frozen=True)
class Call:
    path: str
    message: Message
    # The ids that every call of a session carries, read when the call is sent.
    ids: Mapping[str, Message] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    # If False, the call is not idempotent, and is retried only if no server has received it.
    repeatable: bool = True
    method: str = "POST"
    # If set, these bytes are sent instead of the message.
    body: bytes | None = None
    is_read: bool = False
    # The master may hold the call until something changes, so a late answer is normal.
    is_held: bool = False
    # Returns the headers that differ between attempts.
    attempt_headers: Callable[[], Mapping[str, str]] = dict
    upload: FileBody | None = None
    download_to: Path | None = None

    def request(self, endpoint: Endpoint) -> Request:
        headers = {"Content-Type": "application/json", "Accept": "application/json", **DISCOVER}
        headers |= {**self.headers, **self.attempt_headers()}
        if endpoint.stream_id:
            headers["Mesos-Stream-Id"] = endpoint.stream_id
        body = json.dumps({**self.ids, **self.message}).encode() if self.body is None else self.body
        url = endpoint.url + self.path
        return Request(
            self.method, url, headers, body, upload=self.upload, download_to=self.download_to
        )


@dataclass(frozen=True)
class Endpoint:
    url: str
    stream_id: str | None = None


class Route(Protocol):
    """Selects the endpoints for the attempts of a call."""

    def endpoints(self) -> list[Endpoint]:
        """Returns the endpoints that exist at the moment, the best one first."""

    def choose(self, call: Call, candidates: Sequence[Endpoint]) -> Steps[Endpoint | None]:
        """Returns the endpoint for an attempt, preferably the first candidate."""

    def watch(
        self, call: Call, slow: Endpoint, since: float, work: Sequence[Pending]
    ) -> Steps[Endpoint | None]:
        """Waits a while for some of `work`. Returns the best endpoint if it has found one."""

    def leave_if_cut_off(self, url: str) -> Steps[bool]:
        """Returns True if a master that has sent old data is not ready, and another one is."""

    def note(self, url: str, outcome: Outcome) -> None:
        """Records the outcome of an attempt."""


@dataclass(frozen=True)
class Attempt:
    call: Call
    endpoint: Endpoint
    pending: Pending
    started_at: float
    # The endpoints that have redirected to this one.
    via: tuple[Endpoint, ...]

    @property
    def answer(self) -> Answer:
        answer: Answer = self.pending.outcome
        return answer


def deliver(
    route: Route, call: Call, clock: Clock, patience_seconds: float, since: float | None = None
) -> Steps[Answer]:
    """Delivers a call, and returns the successful response. Retries count from `since` or now."""
    return (yield from Delivery(route, lambda: call, clock).run(patience_seconds, since)).answer


class Delivery:
    """The attempts of one call. A slow attempt continues beside the next, and either may win."""

    def __init__(
        self,
        route: Route,
        new_call: Callable[[], Call],
        clock: Clock,
        superseded: list[Pending] | None = None,
    ) -> None:
        """With `superseded`, the call opens a stream. Each attempt then replaces the earlier ones
        at the leader, so only the latest can win, and the others are added to that list."""
        self._route = route
        self._new_call = new_call
        self._clock = clock
        self._superseded = superseded
        self._in_flight: list[Attempt] = []
        self._latest: Attempt | None = None
        # When each endpoint that has failed may be tried again.
        self._retry_at: dict[Endpoint, float] = {}
        self._has_seen_old = False
        # When each attempt has started that counts as a running download.
        self._transfers: set[float] = set()
        self._problem = "there is no connection to a master"

    def run(self, patience_seconds: float, since: float | None = None) -> Steps[Attempt]:
        deadline = (self._clock() if since is None else since) + patience_seconds
        try:
            while True:
                if self._is_transferring():
                    deadline = max(deadline, self._clock() + patience_seconds)
                if done := next((it for it in self._in_flight if it.pending.is_done), None):
                    self._in_flight.remove(done)
                    if (yield from self._has_succeeded(done)):
                        return done
                # After the deadline, only an attempt at a master that seems alive may finish.
                elif self._in_flight and (
                    self._clock() <= deadline or self._latest in self._in_flight
                ):
                    yield from self._watch(deadline)
                elif not (yield from self._try_next(deadline)):
                    raise Unreachable(f"gave up after {patience_seconds:g} s: {self._problem}")
        finally:
            for attempt in self._in_flight:
                attempt.pending.close()

    def _is_transferring(self) -> bool:
        """Returns whether a long download is in flight, whose time is no wait for a master."""
        latest = self._latest
        if latest is None or latest.call.download_to is None or latest not in self._in_flight:
            return False
        if self._clock() > latest.started_at + 1 and len(self._transfers) < RESTARTS_MAX:
            self._transfers.add(latest.started_at)
        return latest.started_at in self._transfers

    def _try_next(self, deadline: float) -> Steps[bool]:
        """Starts an attempt or pauses. Returns False if there is no time left."""
        call, now = self._new_call(), self._clock()
        endpoints = sorted(self._route.endpoints(), key=self._due_at)
        due_at = self._due_at(endpoints[0]) if endpoints else now + RETRY_SECONDS
        if max(due_at, now) > deadline and (self._retry_at or not endpoints):
            return False
        if due_at > now:
            yield Pause(min(due_at - now, RETRY_SECONDS))
            return True
        candidates = [it for it in endpoints if self._due_at(it) <= now]
        chosen = yield from self._route.choose(call, candidates)
        if chosen is not None and self._due_at(chosen) <= self._clock():
            yield from self._start(chosen)
        else:
            self._postpone(candidates[:1], RETRY_SECONDS)
        return True

    def _watch(self, deadline: float) -> Steps[None]:
        latest, work = self._in_flight[-1], [it.pending for it in self._in_flight]
        # Even a call without patience gets past a silent master.
        if not latest.call.repeatable or self._clock() > deadline + 1:
            yield Wait(work, 1)
            return
        better = yield from self._route.watch(latest.call, latest.endpoint, latest.started_at, work)
        if better is not None and self._is_free(better) and not any(it.is_done for it in work):
            yield from self._start(better)

    def _start(self, endpoint: Endpoint, via: tuple[Endpoint, ...] = ()) -> Steps[None]:
        call = self._new_call()
        if self._superseded is None:
            pending = yield Send(call.request(endpoint))
        else:
            self._superseded += [it.pending for it in self._in_flight]
            self._in_flight.clear()
            pending = yield Open(call.request(endpoint))
        self._latest = Attempt(call, endpoint, pending, self._clock(), via)
        self._in_flight.append(self._latest)

    def _has_succeeded(self, attempt: Attempt) -> Steps[bool]:
        url, path = attempt.endpoint.url, (*attempt.via, attempt.endpoint)
        outcome = explain_proxy_error(attempt.pending.outcome)
        self._route.note(url, outcome)
        # Only once, because an old answer is better than none.
        if is_old(outcome) and not self._has_seen_old:
            self._has_seen_old = True
            if (yield from self._route.leave_if_cut_off(url)):
                return False
        successes = (200, 202, 304) if self._superseded is None else (200,)
        if isinstance(outcome, Answer) and outcome.status in successes:
            return True
        if isinstance(outcome, Answer) and outcome.status == 307:
            leader = redirect_target(url, outcome.headers.get("location", ""))
            target = Endpoint(leader, attempt.endpoint.stream_id)
            if len(path) > REDIRECTS_MAX:
                self._problem = "too many redirects: the masters disagree on the leader"
            elif self._is_free(target):
                yield from self._start(target, path)
                return False
        elif may_repeat(attempt.call, outcome):
            self._problem = str(failure(url, outcome))
        else:
            raise failure(url, outcome)
        self._postpone(path, max(RETRY_SECONDS, retry_after(outcome)))
        return False

    def _postpone(self, endpoints: Sequence[Endpoint], seconds: float) -> None:
        self._retry_at.update(dict.fromkeys(endpoints, self._clock() + seconds))

    def _due_at(self, endpoint: Endpoint) -> float:
        return self._retry_at.get(endpoint, -math.inf)

    def _is_free(self, endpoint: Endpoint) -> bool:
        is_busy = any(it.endpoint == endpoint for it in self._in_flight)
        return not is_busy and self._due_at(endpoint) <= self._clock()


def explain_proxy_error(outcome: Outcome) -> Outcome:
    """Replaces the error page of a reverse proxy. Masters explain these statuses in plain text or
    JSON, whereas a proxy sends HTML, the name of the status, or nothing."""
    if isinstance(outcome, Lost) or outcome.status not in (413, *PROXY_CAUSES):
        return outcome
    phrase = HTTPStatus(outcome.status).phrase
    # Mesos sends 503 without a text.
    is_bare = outcome.body.strip() in (b"", phrase.encode()) and outcome.status != 503
    if not (is_bare or outcome.headers.get("content-type", "").startswith("text/html")):
        return outcome
    if outcome.status == 413:
        return Answer(413, body=PROXY_TOO_LARGE.encode(), ends=outcome.ends)
    # As after any broken connection, the request may have been carried out.
    cause = PROXY_CAUSES[outcome.status]
    return Lost(f"a proxy answered {outcome.status} {phrase}, because {cause}", sent=True)


def may_repeat(call: Call, outcome: Outcome) -> bool:
    if isinstance(outcome, Lost):
        return call.repeatable or not outcome.sent
    if outcome.status == 429:
        return True
    if outcome.status == 503:
        return call.repeatable or "caprock-not-leader" in outcome.headers
    return is_stream_unknown(outcome)


def is_stream_unknown(answer: Answer) -> bool:
    """Whether the call was ignored because the new leader does not know its stream."""
    lost = {403: b"not subscribed", 400: b"didn't match the stream ID"}
    return answer.status in lost and lost[answer.status] in answer.body


def is_old(outcome: Outcome) -> bool:
    """Whether a master has answered from its last known state."""
    age = outcome.headers.get("caprock-age-ms", "") if isinstance(outcome, Answer) else ""
    return age.isdecimal() and int(age) > AGE_MS_MAX


def retry_after(outcome: Outcome) -> float:
    """Returns the Retry-After seconds of a 429 or 503. Masters never send a date."""
    if isinstance(outcome, Lost):
        return 0
    value = outcome.headers.get("retry-after", "")
    return float(value) if value.isdecimal() else 0


def failure(url: str, outcome: Outcome) -> CaprockError:
    if isinstance(outcome, Lost):
        return Unreachable(f"{url} has not answered: {outcome.reason}")
    text = outcome.body.decode(errors="replace").strip()
    if outcome.headers.get("content-type") == PROBLEM:
        # A proxy may send a problem without these members. Its whole body is then the text.
        with contextlib.suppress(ValueError, KeyError, TypeError):
            problem = json.loads(text)
            return Refused(url, outcome.status, problem["detail"], problem["code"])
    return Refused(url, outcome.status, text)

"""Delivers one call to the leader, despite redirects, elections and lost connections."""

from __future__ import annotations

import base64
import contextlib
import json
import uuid
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol, Union

from .errors import CaprockError, Refused, Unreachable
from .masters import Masters, redirect_target
from .steps import Answer, Lost, Message, Open, Pause, Request, Send, Steps

# A master redirects only to the leader, but the leader may change meanwhile.
REDIRECTS_MAX = 5
RETRY_SECONDS = 0.1
PROBLEM = "application/problem+json"

Clock = Callable[[], float]
Outcome = Union[Answer, Lost]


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

    def request(self, url: str, headers: Mapping[str, str]) -> Request:
        json_type = {"Content-Type": "application/json", "Accept": "application/json"}
        body = json.dumps({**self.ids, **self.message}).encode() if self.body is None else self.body
        return Request(self.method, url + self.path, {**json_type, **self.headers, **headers}, body)


@dataclass(frozen=True)
class Endpoint:
    url: str
    headers: Mapping[str, str] = field(default_factory=dict)


class Route(Protocol):
    """Selects the endpoint for the next attempt of a call."""

    def endpoint(self) -> Endpoint | None:
        """Returns the endpoint, or None if there is none at the moment."""

    def pause_after(self, outcome: Outcome) -> float:
        """Records a failed attempt, and returns the seconds to wait before the next one."""


class AnyMaster:
    """A route to any responding master. It waits only after all masters have failed."""

    def __init__(self, masters: Masters) -> None:
        self._masters = masters
        self._failures = 0
        self._pause = RETRY_SECONDS

    def endpoint(self) -> Endpoint:
        return Endpoint(self._masters.current)

    def pause_after(self, outcome: Outcome) -> float:
        self._masters.next()
        self._failures += 1
        self._pause = max(self._pause, retry_after(outcome))
        if self._failures % len(self._masters.urls):
            return 0
        pause, self._pause = self._pause, RETRY_SECONDS
        return pause


def deliver(
    route: Route, call: Call, clock: Clock, patience_seconds: float, since: float | None = None
) -> Steps[Answer]:
    """Delivers a call, and returns the successful response. Retries count from `since` or now."""
    deadline = (clock() if since is None else since) + patience_seconds
    problem = "there is no connection to a master"
    while True:
        endpoint = route.endpoint()
        pause = RETRY_SECONDS
        if endpoint is not None:
            url, outcome = yield from attempt(Send, endpoint, call)
            if isinstance(outcome, Answer) and outcome.status in (200, 202, 304):
                return outcome
            error = failure(url, outcome)
            if not may_repeat(call, outcome):
                raise error
            problem = str(error)
            pause = route.pause_after(outcome)
        if clock() + pause > deadline:
            raise Unreachable(f"gave up after {patience_seconds:g} s: {problem}")
        yield Pause(pause)


def attempt(
    kind: type[Send] | type[Open], endpoint: Endpoint, call: Call
) -> Steps[tuple[str, Outcome]]:
    """Makes one attempt, following redirects, and returns the final endpoint and its response."""
    url = endpoint.url
    for _ in range(REDIRECTS_MAX + 1):
        outcome: Outcome = yield kind(call.request(url, endpoint.headers))
        if isinstance(outcome, Lost) or outcome.status != 307:
            return url, outcome
        url = redirect_target(url, outcome.headers.get("location", ""))
    return endpoint.url, Lost("too many redirects: the masters disagree on the leader", sent=False)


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

"""Keeps an event stream open, and reconnects to another master when it is lost."""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Callable

from .delivery import (
    RETRY_SECONDS,
    AnyMaster,
    Call,
    Clock,
    Endpoint,
    Outcome,
    attempt,
    failure,
    may_repeat,
    retry_after,
)
from .errors import BadAnswer, SubscriptionEnded, Unreachable
from .masters import Masters
from .recordio import Decoder
from .steps import Answer, Emit, Lost, Message, Open, Pause, Read, Steps

log = logging.getLogger("caprock")


class Subscription:
    """An event stream, and the route for the calls that belong to it."""

    def __init__(
        self,
        masters: Masters,
        new_call: Callable[[], Call],
        note: Callable[[Message], None],
        clock: Clock,
        patience_seconds: float,
        reconnect_seconds: float = math.inf,
    ) -> None:
        """`new_call` makes each SUBSCRIBE, `note` sees each event before the user does. The first
        connection may take `patience_seconds`, later ones `reconnect_seconds`."""
        self._masters = masters
        self._new_call = new_call
        self._note = note
        self._clock = clock
        self._patience_seconds = patience_seconds
        self._reconnect_seconds = reconnect_seconds
        self._endpoint: Endpoint | None = None
        self._end: Exception | None = None
        # The framework is being torn down, so a rejection by the master is no longer an error.
        self.leaving = False
        # No more events are wanted, but calls may follow while the connection is open.
        self.final = False

    def endpoint(self) -> Endpoint | None:
        """Returns the endpoint for calls, or None while there is no stream."""
        if self._end is not None:
            raise SubscriptionEnded(f"the subscription has ended: {self._end}") from self._end
        return self._endpoint

    def pause_after(self, outcome: Outcome) -> float:
        return max(RETRY_SECONDS, retry_after(outcome))

    def close(self) -> None:
        """Closes the subscription."""
        self.final = True
        self._end = self._end or SubscriptionEnded("closed by this client")

    def run(self) -> Steps[None]:
        """Emits events until no more are wanted, or the subscription fails permanently."""
        try:
            endpoint = yield from self._open(self._patience_seconds)
            while True:
                problem = yield from self._read(endpoint)
                if self.final:
                    return
                self._endpoint = None
                if not self.leaving:
                    log.warning("the event stream is lost (%s); subscribing again", problem)
                endpoint = yield from self._open(self._reconnect_seconds)
        except Exception as error:
            self._end = self._end or error
            expected = self.leaving or self.final
            if not (expected and isinstance(error, SubscriptionEnded)):
                raise

    def _open(self, limit_seconds: float) -> Steps[Endpoint]:
        deadline = self._clock() + limit_seconds
        route = AnyMaster(self._masters)
        while True:
            if self.final:
                raise SubscriptionEnded("no more events are wanted")
            call = self._new_call()
            url, outcome = yield from attempt(Open, route.endpoint(), call)
            if isinstance(outcome, Answer) and outcome.status == 200:
                stream_id = outcome.headers.get("mesos-stream-id")
                headers = {"Mesos-Stream-Id": stream_id} if stream_id else {}
                return Endpoint(url, headers)
            error = failure(url, outcome)
            if not may_repeat(call, outcome):
                raise error
            pause = route.pause_after(outcome)
            if self._clock() + pause > deadline:
                raise Unreachable(f"cannot subscribe, gave up after {limit_seconds:g} s: {error}")
            yield Pause(pause)

    def _read(self, endpoint: Endpoint) -> Steps[str]:
        """Emits the events of one connection, and returns why it ended."""
        decoder = Decoder()
        while True:
            data = yield Read()
            if isinstance(data, Lost):
                return data.reason
            if not data:
                return "closed by the other side"
            for record in decoder.feed(data):
                event = _parse(record)
                if event.get("type") == "ERROR":
                    raise SubscriptionEnded(
                        event.get("error", {}).get("message", "no reason given")
                    )
                if event.get("type") != "HEARTBEAT":
                    self._note(event)
                    # Set the endpoint only after the first event, which has the ID that calls must
                    # carry.
                    self._endpoint = endpoint
                    yield Emit(event)
                    if self.final:
                        return "no more events are wanted"


def _parse(record: bytes) -> Message:
    try:
        event = json.loads(record)
    except ValueError as error:
        raise BadAnswer(f"the event is not JSON: {record[:100]!r}") from error
    if not isinstance(event, dict):
        raise BadAnswer(f"the event is not a JSON object: {record[:100]!r}")
    return event

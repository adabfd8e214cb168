"""Keeps an event stream open, and reconnects to another master when it is lost or silent."""

import json
import logging
import math
from collections.abc import Callable, Sequence

from .delivery import RETRY_SECONDS, Attempt, Call, Clock, Delivery, Endpoint, Outcome
from .errors import BadAnswer, SubscriptionEnded, Unreachable
from .masters import Masters
from .recordio import Decoder
from .routing import AnyMaster
from .steps import Emit, Lost, Message, Pause, Pending, Read, Steps, Wait

log = logging.getLogger("caprock")

# The ERROR on a stream that another SUBSCRIBE of the same scheduler has replaced.
MOVED = "Scheduler moved to another master"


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
        self._route = AnyMaster(masters, clock)
        self._new_call = new_call
        self._note = note
        self._clock = clock
        self._patience_seconds = patience_seconds
        self._reconnect_seconds = reconnect_seconds
        self._endpoint: Endpoint | None = None
        # Closing a stream counts as the scheduler's departure, so earlier streams and attempts stay
        # open until their successor is subscribed.
        self._superseded: list[Pending] = []
        self._end: Exception | None = None
        # The framework is being torn down, so a rejection by the master is no longer an error.
        self.leaving = False
        # No more events are wanted, but calls may follow while the connection is open.
        self.final = False

    def endpoints(self) -> list[Endpoint]:
        if self._end is not None:
            raise SubscriptionEnded(f"the subscription has ended: {self._end}") from self._end
        endpoint = self._endpoint
        return [] if endpoint is None else [endpoint]

    def choose(self, call: Call, candidates: Sequence[Endpoint]) -> Steps[Endpoint | None]:
        yield from ()
        return candidates[0]

    def watch(
        self, call: Call, slow: Endpoint, since: float, work: Sequence[Pending]
    ) -> Steps[Endpoint | None]:
        """The stream notices a silent master, and its calls follow it."""
        yield Wait(work, RETRY_SECONDS)
        endpoint = self._endpoint
        if endpoint == slow or any(it.is_done for it in work):
            return None
        return next(iter(self.endpoints()), None)

    def leave_if_cut_off(self, url: str) -> Steps[bool]:
        yield from ()
        return False

    def note(self, url: str, outcome: Outcome) -> None:
        """Only the stream decides which master is used."""

    def close(self) -> None:
        """Closes the subscription."""
        self.final = True
        self._end = self._end or SubscriptionEnded("closed by this client")

    def run(self) -> Steps[None]:
        """Emits events until no more are wanted, or the subscription fails permanently."""
        try:
            stream = yield from self._open(self._patience_seconds)
            while True:
                problem = yield from self._read(stream)
                if self.final:
                    return
                was_subscribed, self._endpoint = self._endpoint is not None, None
                self._route.note(stream.endpoint.url, Lost(problem, sent=True))
                if not self.leaving:
                    log.warning("the event stream is lost (%s); subscribing again", problem)
                if not was_subscribed:
                    yield Pause(RETRY_SECONDS)
                stream = yield from self._open(self._reconnect_seconds)
        except Exception as error:
            self._end = self._end or error
            expected = self.leaving or self.final
            if not (expected and isinstance(error, SubscriptionEnded)):
                raise

    def _open(self, limit_seconds: float) -> Steps[Attempt]:
        def new_call() -> Call:
            if self.final:
                raise SubscriptionEnded("no more events are wanted")
            return self._new_call()

        delivery = Delivery(self._route, new_call, self._clock, self._superseded)
        try:
            return (yield from delivery.run(limit_seconds))
        except Unreachable as error:
            raise Unreachable(f"cannot subscribe, {error}") from None

    def _read(self, stream: Attempt) -> Steps[str]:
        """Emits the events of one connection, and returns why it ended."""
        decoder = Decoder()
        endpoint = Endpoint(stream.endpoint.url, stream.answer.headers.get("mesos-stream-id"))
        while True:
            read = yield Read(stream.answer.stream)
            if (yield from self._route.leave_if_silent(endpoint.url, read)):
                self._superseded.append(stream.pending)
                return f"{endpoint.url} is silent or not ready"
            data = read.outcome
            if isinstance(data, Lost) or not data:
                stream.pending.close()
                return data.reason if isinstance(data, Lost) else "closed by the other side"
            for event in map(_parse, decoder.feed(data)):
                if event.get("type") == "ERROR":
                    message = event.get("error", {}).get("message", "no reason given")
                    if message != MOVED:
                        raise SubscriptionEnded(message)
                    self._superseded.append(stream.pending)
                    return MOVED
                if event.get("type") != "HEARTBEAT":
                    self._note(event)
                    # Set the endpoint only after the first event, which has the ID that calls must
                    # carry.
                    self._endpoint = endpoint
                    while self._superseded:
                        self._superseded.pop().close()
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

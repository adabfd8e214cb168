"""A fake shell that answers the core's steps from a list, and records them."""

import json
from collections.abc import Iterable
from typing import Any

from caprock.steps import Answer, Emit, Message, Open, Pause, Pending, Read, Send, Step, Steps, Turn


class Over(Exception):
    """The core requested another step, but the list of answers is exhausted."""


class Play:
    def __init__(self, outcomes: Iterable[Any]) -> None:
        """`outcomes` answer the steps Send, Open and Read, in this order. Probes succeed."""
        self.outcomes = list(outcomes)
        self.now = 0.0
        self.asked: list[Step] = []
        # The turns that have begun and not ended.
        self.turns = 0

    def clock(self) -> float:
        return self.now

    def run[T](self, steps: Steps[T]) -> T:
        result: Any = None
        while True:
            try:
                step = steps.send(result)
            except StopIteration as end:
                value: T = end.value
                return value
            if isinstance(step, Send) and step.request.is_probe:
                result = _done(Answer(200))
                continue
            self.asked.append(step)
            result = None
            if isinstance(step, Pause):
                self.now += step.seconds
            elif isinstance(step, Turn):
                result = self._end_turn
                self.turns += 1
            elif isinstance(step, (Send, Open, Read)):
                if not self.outcomes:
                    raise Over(step)
                result = _done(self.outcomes.pop(0))

    def _end_turn(self) -> None:
        self.turns -= 1

    @property
    def requests(self) -> list[Send | Open]:
        return [step for step in self.asked if isinstance(step, (Send, Open))]

    @property
    def urls(self) -> list[str]:
        return [step.request.url for step in self.requests]

    @property
    def bodies(self) -> list[Message]:
        return [json.loads(step.request.body) for step in self.requests]

    @property
    def pauses(self) -> list[float]:
        return [step.seconds for step in self.asked if isinstance(step, Pause)]

    @property
    def events(self) -> list[Message]:
        return [step.event for step in self.asked if isinstance(step, Emit)]


def _done(outcome: object) -> Pending:
    pending = Pending()
    pending.finish(outcome)
    return pending


def record(event: Message) -> bytes:
    text = json.dumps(event).encode()
    return b"%d\n%s" % (len(text), text)

"""Masters with a delay each, and a shell with a virtual clock that talks to them."""

import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from play import Over

from caprock.steps import (
    Answer,
    Emit,
    Open,
    Pause,
    Pending,
    Read,
    Request,
    Send,
    Step,
    Steps,
    Turn,
    Wait,
    Work,
)


@dataclass
class FakeMaster:
    # The delay of every response, and the further delay of all but probes.
    link_seconds: float = 0.001
    work_seconds: float = 0
    # Responses that are due in this period arrive at its end.
    frozen: tuple[float, float] = (math.inf, math.inf)
    not_ready: tuple[float, float] = (math.inf, math.inf)
    members: str = ""
    # When it reports the member that a client watches as lost.
    reports_at: float = math.inf
    answer: Callable[[Request], Answer] = lambda request: Answer(200, body=b"{}")
    # What each stream delivers before it becomes idle.
    events: list[bytes] = field(default_factory=list)


class Network:
    def __init__(self, **masters: FakeMaster) -> None:
        self._masters = masters
        self.now = 0.0
        self._due: list[tuple[float, Pending, object]] = []
        self.requests: list[Request] = []
        # Requests, events and closed connections, in their order.
        self.history: list[str] = []

    def clock(self) -> float:
        return self.now

    def run[T](self, steps: Steps[T], until: float = 1000) -> T:
        result = None
        while self.now < until:
            try:
                result = self._carry_out(steps.send(result))
            except StopIteration as end:
                value: T = end.value
                return value
        raise Over

    def _carry_out(self, step: Step) -> Any:
        if isinstance(step, (Send, Open)):
            return self._send(step.request)
        if isinstance(step, Read):
            master, events = step.stream
            if events is None:
                return self._schedule(master, master.reports_at - self.now, b"lost\n")
            return self._schedule(master, 0, events.pop(0)) if events else Pending()
        if isinstance(step, Turn):
            return lambda: None
        if isinstance(step, Emit):
            return self.history.append(step.event["type"])
        if isinstance(step, Work):
            return step.action()
        return self._wait(Wait([], step.seconds) if isinstance(step, Pause) else step)

    def _send(self, request: Request) -> Pending:
        name = request.url.split("//")[1].split(":")[0]
        master = self._masters[name]
        headers = {"caprock-members": master.members}
        if "Caprock-Watch" in request.headers:
            events: list[bytes] | None = None if self.now < master.reports_at else []
            return self._schedule(master, 0, Answer(200, headers, stream=(master, events)))
        if request.is_probe:
            status = 503 if master.not_ready[0] <= self.now < master.not_ready[1] else 200
            return self._schedule(master, 0, Answer(status, headers))
        self.requests.append(request)
        self.history.append(name)
        answer = master.answer(request)
        answer = replace(
            answer, headers={**headers, **answer.headers}, stream=(master, list(master.events))
        )
        pending = self._schedule(master, master.work_seconds, answer)
        pending.close = lambda: self.history.append(f"close {name}")
        return pending

    def _schedule(self, master: FakeMaster, seconds: float, outcome: object) -> Pending:
        at, pending = self.now + master.link_seconds + seconds, Pending()
        self._due.append(
            (max(at, master.frozen[1]) if at >= master.frozen[0] else at, pending, outcome)
        )
        self._due.sort(key=lambda due: due[0])
        return pending

    def _wait(self, wait: Wait) -> None:
        end = self.now + wait.seconds
        while not any(it.is_done for it in wait.pending):
            if not self._due or self._due[0][0] > end:
                self.now = end
                return
            self.now, pending, outcome = self._due.pop(0)
            pending.finish(outcome)

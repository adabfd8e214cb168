"""Learns from another master that a stream's master has fallen silent as the leader.

The masters know that within their election timeout, much sooner than regular probes would show it.
The news is only a reason to probe, so the other master need not be trusted.
"""

import math

from .delivery import Clock
from .masters import Masters
from .steps import Answer, Open, Pending, Read, Request, Steps

LOST = b"lost\n"
# The shortest time between two watches, and the longest wait for the start of one. A server
# without watches, such as a Mesos master, answers immediately.
INTERVAL_SECONDS = 1


class News:
    """Keeps one watch open at another master."""

    def __init__(self, masters: Masters, clock: Clock) -> None:
        self._masters = masters
        self._clock = clock
        self._watched = ""
        self._response: Pending | None = None
        self._body: Pending | None = None
        self._next_at = -math.inf
        self._turn = 0

    def pending(self) -> list[Pending]:
        """Returns the I/O after which `is_lost` should be called again."""
        awaited = self._body or self._response
        return [] if awaited is None else [awaited]

    def is_lost(self, url: str) -> Steps[bool]:
        """Continues the watch without waiting. Returns True once for each report about `url`."""
        if url != self._watched:
            self.close()
            self._watched, self._next_at = url, -math.inf
        elif self._body is not None:
            if self._body.is_done:
                is_lost: bool = self._body.outcome == LOST
                self.close()
                if is_lost:
                    return True
        elif self._response is not None:
            answer = self._response.outcome
            if isinstance(answer, Answer) and answer.stream is not None:
                self._body = yield Read(answer.stream)
            elif self._response.is_done or self._clock() >= self._next_at:
                self.close()
        if self._response is None and self._clock() >= self._next_at:
            yield from self._open()
        return False

    def close(self) -> None:
        if self._response is not None:
            self._response.close()
        self._response = self._body = None

    def _open(self) -> Steps[None]:
        self._next_at = self._clock() + INTERVAL_SECONDS
        member = self._masters.member_at(self._watched)
        others = [it for it in self._masters.servers() if it != self._watched]
        if member and others:
            url = others[self._turn % len(others)]
            self._turn += 1
            headers = {"Caprock-Watch": member}
            request = Request("GET", f"{url}/ready", headers, b"", is_probe=True, is_held=True)
            self._response = yield Open(request)

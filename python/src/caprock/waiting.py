"""Lets any number of waits share the few connections of one client, without I/O.

A few waits each keep a read open, which the leader answers when their job changes. The others take
turns at listing the unfinished jobs, and read their own job only when it has left that list.
"""

import math
import threading
from collections.abc import Callable

from .delivery import Clock
from .errors import CaprockError
from .steps import HELD_MAX, Pause, Steps

# The least time between two lists. It grows with the time that a list takes.
LIST_SECONDS = 0.5
LIST_FACTOR = 5
# How often all waits together may look at the list in a second.
LOOKS_PER_SECOND = 2000


class Waits:
    """The state that the waits of one client share. Threads may use it concurrently."""

    def __init__(self, clock: Clock, list_unfinished: Callable[[], Steps[set[int]]]) -> None:
        self._clock = clock
        self._list_unfinished = list_unfinished
        # Neither is ever waited for, so they also suit an event loop.
        self.held = threading.Semaphore(HELD_MAX)
        self._listing = threading.Lock()
        # When the list was requested, and the IDs in it.
        self._listed: tuple[float, set[int]] = (-math.inf, set())
        self._next_list = -math.inf

    def until_due(self, job: int, read_at: float, deadline: float) -> Steps[bool]:
        """Waits until a job that was last read at `read_at` has to be read again.

        Returns whether the leader may hold that read, after which the caller releases `held`.
        """
        while not self.held.acquire(blocking=False):
            yield from self._refresh()
            listed_at, unfinished = self._listed
            if self._clock() >= deadline or (listed_at >= read_at and job not in unfinished):
                return False
            seconds = max(LIST_SECONDS, len(unfinished) / LOOKS_PER_SECOND)
            yield Pause(max(0, min(seconds, deadline - self._clock())))
        return True

    def _refresh(self) -> Steps[None]:
        started = self._clock()
        if started < self._next_list or not self._listing.acquire(blocking=False):
            return
        try:
            unfinished = yield from self._list_unfinished()
            pause = LIST_FACTOR * (self._clock() - started)
        except CaprockError:
            # Each wait then reads its own job, and raises the error if that fails too.
            unfinished, pause = set(), 0
        finally:
            self._listing.release()
        self._listed = started, unfinished
        self._next_list = self._clock() + min(max(LIST_SECONDS, pause), 10)

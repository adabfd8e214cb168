"""Resolves host names for all clients of a process, so that a failover needs no name server.

The system's resolver does the lookups, each in a daemon thread. A name keeps its last addresses
until a lookup returns others, so only the first request to a name can be delayed by a name server.
"""

import ipaddress
import math
import os
import socket
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from .steps import Pending, Wait

# The age of a result from which a request starts another lookup.
REFRESH_SECONDS = 10.0
# The same for a name that has no addresses, or none that accepts a connection.
RETRY_SECONDS = 1.0
# How long after its start a lookup is awaited although addresses are known. A healthy name server
# answers in this time, so the first request after a move finds the new address.
GRACE_SECONDS = 0.05
# The system's resolver normally gives up sooner.
LOOKUP_SECONDS = 60.0


@dataclass
class _Name:
    addresses: list[str] = field(default_factory=list)
    error: str = ""
    started_at: float = -math.inf
    finished_at: float = -math.inf
    # There is at most one for a name, so a silent name server does not make threads pile up.
    lookup: Pending | None = None
    # When the first address last answered a request.
    worked_at: float = -math.inf


def ask_system(name: str) -> list[str]:
    def text(address: tuple[object, ...]) -> str:
        # A link-local IPv6 address is useless without its interface.
        return f"{address[0]}%{address[3]}" if address[3:] and address[3] else str(address[0])

    return [text(it[4]) for it in socket.getaddrinfo(name, 0, type=socket.SOCK_STREAM)]


def is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


class Resolver:
    """Threads may use it concurrently. No method waits for a lookup."""

    def __init__(self, system: Callable[[str], list[str]] = ask_system) -> None:
        self._system = system
        self._lock = threading.Lock()
        self._names: dict[str, _Name] = {}

    def addresses(self, name: str) -> list[str]:
        """Returns the last addresses."""
        known = self._names.get(name)
        return [] if known is None else known.addresses

    def error(self, name: str) -> str:
        """Returns why a name has no addresses."""
        reason = self._names.get(name, _Name()).error or "no name server has answered"
        return f"cannot resolve {name}: {reason}"

    def refresh(self, name: str, has_failed: bool = False) -> Wait | None:
        """Starts a lookup if one is due. Returns what to wait for before using the addresses."""
        now = time.monotonic()
        with self._lock:
            known = self._names.setdefault(name, _Name())
            max_age = REFRESH_SECONDS if known.addresses and not has_failed else RETRY_SECONDS
            lookup = known.lookup
            is_due = lookup is None and now - known.finished_at >= max_age
            if is_due:
                lookup = known.lookup = Pending()
                known.started_at = now
        if lookup is None:
            return None
        if is_due:
            self._start(name, known, lookup)
        seconds = known.started_at + GRACE_SECONDS - now if known.addresses else LOOKUP_SECONDS
        return Wait([lookup], seconds) if seconds > 0 else None

    def prefer(self, name: str, address: str) -> None:
        """Puts the address that has worked first, until a lookup returns different addresses."""
        with self._lock:
            known = self._names[name]
            known.addresses = sorted(known.addresses, key=lambda it: it != address)
            known.worked_at = time.monotonic()

    def has_worked(self, name: str, address: str) -> bool:
        """Returns whether an address has worked so recently that no other needs to be tried."""
        known = self._names[name]
        is_recent = time.monotonic() - known.worked_at < REFRESH_SECONDS
        return is_recent and known.addresses[0] == address

    def forget_lookups(self) -> None:
        """The threads of a parent process do not exist in its child."""
        self._lock = threading.Lock()
        for known in self._names.values():
            known.lookup = None

    def _start(self, name: str, known: _Name, lookup: Pending) -> None:
        def run() -> None:
            try:
                found, error = list(dict.fromkeys(self._system(name))), ""
            except (OSError, UnicodeError) as failure:
                # Even "no such name" keeps the addresses: a name server that has just restarted,
                # or that lists only ready pods, says so about masters that are running.
                found, error = [], str(failure)
            with self._lock:
                if found and set(found) != set(known.addresses):
                    known.addresses, known.worked_at = found, -math.inf
                known.error = error
                known.finished_at = time.monotonic()
                known.lookup = None
            lookup.finish(None)

        in_background(run)


def in_background(run: Callable[[], None]) -> None:
    try:
        # The work cannot be cancelled, and asyncio would wait for it in its executor.
        threading.Thread(target=run, name="caprock-resolver", daemon=True).start()
    except RuntimeError:
        # An `atexit` handler cannot start threads.
        run()


SHARED = Resolver()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=SHARED.forget_lookups)

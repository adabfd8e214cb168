"""Errors between a client and the cluster."""

from __future__ import annotations


class CaprockError(Exception):
    """The base class of this package's errors."""


class BadAddress(CaprockError, ValueError):
    """The list of masters is invalid."""


class NotAnExecutor(CaprockError):
    """The process was not started by an agent."""


class Unreachable(CaprockError):
    """No master responded in time, or the outcome of a non-repeatable call is unknown."""


class BadAnswer(CaprockError):
    """The peer does not implement the Mesos v1 API."""


class Refused(CaprockError):
    """A call received an error response."""

    def __init__(self, address: str, status: int, text: str) -> None:
        super().__init__(f"{address} answered {status}: {text}")
        self.status = status
        self.text = text


class SubscriptionEnded(CaprockError):
    """The event stream has ended permanently, and no more calls can be made."""

"""The I/O steps that the core requests from a shell, and their results."""

from __future__ import annotations

from collections.abc import Generator, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, TypeVar, Union

# Messages have the form of Mesos' JSON.
Message = dict[str, Any]

# The requests of waits have a lane of their own, so that they cannot delay other calls.
Lane = Literal["call", "wait"]
# How many requests of each lane a client sends concurrently.
LANES: Mapping[Lane, int] = {"call": 32, "wait": 8}
# How many further requests the leader may hold until a job changes.
HELD_MAX = 16


@dataclass(frozen=True)
class Request:
    method: str
    url: str
    headers: Mapping[str, str]
    body: bytes


@dataclass(frozen=True)
class Send:
    """Sends a request and reads the whole response. The result is Answer or Lost."""

    request: Request


@dataclass(frozen=True)
class Open:
    """Like Send, but if the status is 200, the body stays open for Read."""

    request: Request


@dataclass(frozen=True)
class Read:
    """Reads from the open stream. The result is bytes, which are empty at its end, or Lost."""


@dataclass(frozen=True)
class Emit:
    """Passes an event to the user."""

    event: Message


@dataclass(frozen=True)
class Pause:
    seconds: float


@dataclass(frozen=True)
class Turn:
    """Waits until a lane has capacity. The result is a function that ends the turn."""

    lane: Lane


@dataclass(frozen=True)
class Answer:
    status: int
    headers: Mapping[str, str] = field(default_factory=dict)  # names in lower case
    body: bytes = b""


@dataclass(frozen=True)
class Lost:
    """The response was lost or incomplete."""

    reason: str
    sent: bool  # False means that no server can have received the request


Step = Union[Send, Open, Read, Emit, Pause, Turn]
T = TypeVar("T")
Steps = Generator[Step, Any, T]

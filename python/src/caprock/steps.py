"""The I/O steps that the core requests from a shell, and their results."""

import contextlib
import os
import threading
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any, Literal

# Messages have the form of Mesos' JSON.
Message = dict[str, Any]

# The requests of waits have a lane of their own, so that they cannot delay other calls.
Lane = Literal["call", "wait"]
# How many requests of each lane a client sends concurrently.
LANES: Mapping[Lane, int] = {"call": 32, "wait": 8}
# How many further requests the leader may hold until a job changes.
HELD_MAX = 16


class FileBody:
    """A request body that stays on the disk. Several attempts may read it concurrently."""

    PIECE_BYTES = 1 << 20

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._lock = threading.Lock()
        self.size = file.seek(0, os.SEEK_END)
        self.was_read = False

    def __iter__(self) -> Iterator[bytes]:
        for offset in range(0, self.size, self.PIECE_BYTES):
            with self._lock:
                self.was_read = True
                self._file.seek(offset)
                piece = self._file.read(self.PIECE_BYTES)
            yield piece


@dataclass(frozen=True)
class Request:
    method: str
    url: str
    headers: Mapping[str, str]
    body: bytes
    # A probe carries no token, and has a shorter timeout.
    is_probe: bool = False
    # The master holds the body of this probe until it has news, so the timeout is that of a stream.
    is_held: bool = False
    # A tar that is sent instead of `body`.
    upload: FileBody | None = None
    # A successful response is written to a temporary file in this directory, instead of memory.
    download_to: Path | None = None


class Pending:
    """I/O that a shell performs in the background. Threads may use it concurrently."""

    def __init__(self) -> None:
        self.is_done = False
        self._outcome: Any = None
        self._lock = threading.Lock()
        self._listeners: list[Callable[[], object]] = []
        # The shell sets this function. It abandons the I/O, and closes a stream that it has opened.
        self.close: Callable[[], object] = lambda: None

    @property
    def outcome(self) -> Any:
        """The outcome, or None until there is one. Raises the error if the shell has failed."""
        if isinstance(self._outcome, Exception):
            raise self._outcome
        return self._outcome

    def finish(self, outcome: object) -> None:
        with self._lock:
            self._outcome, self.is_done = outcome, True
            listeners = list(self._listeners)
        for listener in listeners:
            listener()

    def listen(self, listener: Callable[[], object]) -> None:
        """Calls `listener` when there is an outcome, which may be now."""
        with self._lock:
            self._listeners.append(listener)
            is_done = self.is_done
        if is_done:
            listener()

    def unlisten(self, listener: Callable[[], object]) -> None:
        with self._lock:
            self._listeners.remove(listener)


@dataclass(frozen=True)
class Send:
    """Starts a request that reads the whole response. The result is a Pending Answer or Lost."""

    request: Request


@dataclass(frozen=True)
class Open:
    """Like Send, but if the status is 200, the body stays open for Read."""

    request: Request


@dataclass(frozen=True)
class Read:
    """Starts a read. The result is Pending bytes, which are empty at the end, or Lost."""

    stream: Any


@dataclass(frozen=True)
class Wait:
    """Waits until one of `pending` is done, but at most for `seconds`."""

    pending: Sequence[Pending]
    seconds: float

    @contextlib.contextmanager
    def notifying(self, listener: Callable[[], object]) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for pending in self.pending:
                pending.listen(listener)
                stack.callback(pending.unlisten, listener)
            yield


@dataclass(frozen=True)
class Emit:
    """Passes an event to the user."""

    event: Message


@dataclass(frozen=True)
class Pause:
    seconds: float


@dataclass(frozen=True)
class Work:
    """Runs file operations, which must not block an event loop. The result is theirs."""

    action: Callable[[], object]


@dataclass(frozen=True)
class Turn:
    """Waits until a lane has capacity. The result is a function that ends the turn."""

    lane: Lane


@dataclass(frozen=True)
class Answer:
    status: int
    headers: Mapping[str, str] = field(default_factory=dict)  # names in lower case
    body: bytes = b""
    # The local and the remote end of the connection, each as IP:PORT.
    ends: tuple[str, str] | None = None
    # The body after Open, for Read, or the file of a download, which the receiver closes.
    stream: Any = None


@dataclass(frozen=True)
class Lost:
    """The response was lost or incomplete."""

    reason: str
    sent: bool  # False means that no server can have received the request


type Step = Send | Open | Read | Wait | Emit | Pause | Turn | Work
type Steps[T] = Generator[Step, Any, T]

"""Errors between a client and the cluster."""

from typing import Any

from .job_types import JobStatus


class CaprockError(Exception):
    """The base class of this package's errors. They can be pickled with their attributes."""

    def __reduce__(self) -> tuple[Any, ...]:
        # The default passes the message to the constructor, which may take other arguments.
        return _rebuild, (type(self), self.args), self.__dict__


def _rebuild(kind: type[CaprockError], args: tuple[Any, ...]) -> CaprockError:
    error = kind.__new__(kind)
    error.args = args
    return error


class BadAddress(CaprockError, ValueError):
    """The list of masters is invalid."""


class NotAnExecutor(CaprockError):
    """The process was not started by an agent."""


class Unreachable(CaprockError):
    """No master responded in time, or the outcome of a non-repeatable call is unknown."""


class BadAnswer(CaprockError):
    """The peer does not implement the Mesos v1 API."""


class Refused(CaprockError):
    """A call received an error response.

    `code` is the stable name of the error. Mesos APIs send none.
    """

    def __init__(self, address: str, status: int, text: str, code: str | None = None) -> None:
        super().__init__(f"{address} answered {status}: {text}")
        self.status = status
        self.text = text
        self.code = code


class IncompleteCopy(CaprockError):
    """Some files were not copied, and `problems` says why. The others are in the destination."""

    def __init__(self, problems: list[str]) -> None:
        super().__init__("the copy is incomplete: " + "; ".join(problems))
        self.problems = problems


class SubscriptionEnded(CaprockError):
    """The event stream has ended permanently, and no more calls can be made."""


class JobFailed(CaprockError):
    """A job has failed or was cancelled, or a change of a service was not deployed."""

    def __init__(self, status: JobStatus, text: str | None = None) -> None:
        outcome = "was cancelled" if status["state"] == "cancelled" else "failed"
        super().__init__(text or _describe(status, outcome))
        self.status = status


class WaitTimeout(CaprockError, TimeoutError):
    """A job has not finished or become ready in time. It keeps running."""

    def __init__(self, status: JobStatus, seconds: float, is_current: bool = True) -> None:
        """Unless `is_current`, no master has answered, and `status` is the last known one.

        The `runs` and the `timeline` of a large array are then those from the start of the wait.
        """
        if is_current:
            super().__init__(_describe(status, f"is still {status['state']} after {seconds:g} s"))
        else:
            last = _describe(status, f"was last seen {status['state']}")
            super().__init__(f"no result after {seconds:g} s, because no master answered; {last}")
        self.is_current = is_current
        self.status = status


def _describe(status: JobStatus, outcome: str) -> str:
    reason = f": {status['reason']}" if "reason" in status else ""
    return f"job {status['id']} ({status['name']}) {outcome}{reason}"

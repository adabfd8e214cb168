"""Clients of the Mesos v1 HTTP API that follow the leader of a Caprock cluster.

    core (no I/O)                                        shells
    masters       the given and the learned addresses    blocking, threaded_io
    routing       which master to use, by probing   ◄──  nonblocking, async_io
    delivery      one call, until it is answered         members_file
    subscription  one event stream, over failovers
    scheduler, executor, operator, job_requests: the contents of calls
    results       the result of a job or a deployment in its status
    waiting       many waits on few connections
    uploads       the workspaces of a submission         workspace, ignore_rules, copying: files

The core consists of generators that ask for one step of I/O after another (steps); each shell
carries the steps out in its own way.
"""

from .blocking import EventStream, Executor, Operator, Scheduler
from .errors import (
    BadAddress,
    BadAnswer,
    CaprockError,
    IncompleteCopy,
    JobFailed,
    NotAnExecutor,
    Refused,
    SubscriptionEnded,
    Unreachable,
    WaitTimeout,
)
from .job_requests import LogPiece
from .job_types import Instance, Job, JobStatus, JobSummary
from .jobs import AsyncJobs, AsyncServices, Jobs, Services
from .nonblocking import AsyncEventStream, AsyncExecutor, AsyncOperator, AsyncScheduler

__all__ = [
    "AsyncEventStream",
    "AsyncExecutor",
    "AsyncJobs",
    "AsyncOperator",
    "AsyncScheduler",
    "AsyncServices",
    "BadAddress",
    "BadAnswer",
    "CaprockError",
    "EventStream",
    "Executor",
    "IncompleteCopy",
    "Instance",
    "Job",
    "JobFailed",
    "JobStatus",
    "JobSummary",
    "Jobs",
    "LogPiece",
    "NotAnExecutor",
    "Operator",
    "Refused",
    "Scheduler",
    "Services",
    "SubscriptionEnded",
    "Unreachable",
    "WaitTimeout",
]

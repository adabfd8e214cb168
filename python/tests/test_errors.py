"""Errors cross process boundaries, as in the pools of multiprocessing, Celery and Dask."""

import pickle
from typing import cast

import pytest

import caprock
from caprock import CaprockError, JobFailed, JobStatus, Refused, WaitTimeout

STATUS = cast(JobStatus, {"id": 7, "name": "step", "state": "failed", "reason": "status 3"})
ARGUMENTS: dict[type, tuple[object, ...]] = {
    JobFailed: (STATUS,),
    WaitTimeout: (STATUS, 1.5),
    Refused: ("http://m:1", 409, "the queue is full", "queue_full"),
}
EXPORTS = [getattr(caprock, name) for name in caprock.__all__]
ERRORS = [each for each in EXPORTS if isinstance(each, type) and issubclass(each, Exception)]


@pytest.mark.parametrize("kind", ERRORS)
def test_error_keeps_its_type_message_and_attributes(kind: type[CaprockError]) -> None:
    error = kind(*ARGUMENTS.get(kind, ("a message",)))
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (kind, str(error), vars(error))

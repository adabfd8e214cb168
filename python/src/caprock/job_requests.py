"""The requests of the jobs API and of service discovery, without I/O."""

from __future__ import annotations

import getpass
import json
from collections.abc import Iterable
from typing import Any, Union
from urllib.parse import quote

from .delivery import AnyMaster, Call, Clock, authorization, deliver, new_key
from .errors import BadAnswer, CaprockError, JobFailed, Refused, WaitTimeout
from .job_types import Instance, Job, JobStatus, JobSummary, Plan, ServiceSummary
from .masters import Addresses, Masters
from .steps import Message, Pause, Steps

POLL_SECONDS = 0.25
DEFAULT_TEAM = "default"

# An ID, or a name, which means the newest job with that name.
JobRef = Union[int, str]


class JobRequests:
    def __init__(
        self,
        masters: Addresses,
        credentials: tuple[str, str] | None,
        patience_seconds: float,
        clock: Clock,
        team: str | None = None,
    ) -> None:
        self._masters = Masters(masters)
        self._authorization = authorization(credentials)
        self._patience_seconds = patience_seconds
        self._clock = clock
        self._team = team
        self._team_exists = team in (None, DEFAULT_TEAM)

    def submit(self, jobs: Iterable[Job]) -> Steps[list[int]]:
        body = yield from self._encode(list(jobs))
        response = yield from self._send("POST", "/jobs", body)
        return list(response["ids"])

    def plan(self, jobs: Iterable[Job]) -> Steps[list[Plan]]:
        body = yield from self._encode(list(jobs))
        return list((yield from self._send("POST", "/job-plan", body)))

    def summaries(self, finished: bool) -> Steps[list[JobSummary]]:
        return list((yield from self._send("GET", "/jobs?all" if finished else "/jobs")))

    def status(self, job: JobRef) -> Steps[JobStatus]:
        status: JobStatus = yield from self._send("GET", _path("jobs", job))
        return status

    def cancel(self, job: JobRef) -> Steps[int]:
        response = yield from self._send("DELETE", _path("jobs", job))
        return int(response["id"])

    def act(self, job: JobRef, action: str, message: Message | None = None) -> Steps[int]:
        body = json.dumps(message or {}).encode()
        response = yield from self._send("POST", f"{_path('jobs', job)}/{action}", body)
        return int(response["id"])

    def wait(self, job: JobRef, timeout_seconds: float | None) -> Steps[JobStatus]:
        started = self._clock()
        while True:
            status = yield from self.status(job)
            if _has_succeeded(status):
                return status
            if timeout_seconds is not None and self._clock() - started >= timeout_seconds:
                raise WaitTimeout(status, timeout_seconds)
            # A newer job may take the name.
            job = status["id"]
            yield Pause(POLL_SECONDS)

    def set_secret(self, name: str, value: str | bytes) -> Steps[None]:
        body = value.encode() if isinstance(value, str) else value
        yield from self._send("PUT", _path("secrets", name), body)

    def delete_secret(self, name: str) -> Steps[None]:
        yield from self._send("DELETE", _path("secrets", name))

    def services(self) -> Steps[list[ServiceSummary]]:
        response = yield from self._send("GET", "/services")
        return list(response["services"])

    def instances(self, name: str, unhealthy: bool) -> Steps[list[Instance]]:
        path = _path("services", name) + ("?all" if unhealthy else "")
        try:
            response = yield from self._send("GET", path)
        except Refused as error:
            # A master of an older release responds with 404 too, but does not name the service.
            if error.status == 404 and name in error.text:
                return []
            raise
        return list(response["instances"])

    def endpoints(self, name: str, port: str | None) -> Steps[list[tuple[str, int]]]:
        found = []
        for instance in (yield from self.instances(name, unhealthy=False)):
            numbers = [each["number"] for each in instance["ports"] if port in (None, each["name"])]
            found += [(instance["address"], number) for number in numbers[:1]]
        return found

    def _encode(self, jobs: list[Job]) -> Steps[bytes]:
        """As with `caprock job submit`, a job without a user runs as the local user, or in another
        team than the default one as that team's user, which the leader fills in."""
        team = self._team
        if team is None and any(not job.get("user") and not job.get("team") for job in jobs):
            team = yield from self._usual_team()
        complete = [
            job
            if job.get("user") or job.get("team", team) != DEFAULT_TEAM
            else {**job, "user": getpass.getuser()}
            for job in jobs
        ]
        return json.dumps(complete).encode()

    def _usual_team(self) -> Steps[str]:
        try:
            return str((yield from self._deliver("GET", "/teams"))["current"])
        except Refused as error:
            # An older master has no teams.
            if error.status == 404:
                return DEFAULT_TEAM
            raise

    def _send(self, method: str, path: str, body: bytes = b"") -> Steps[Any]:
        if self._team is None:
            return (yield from self._deliver(method, path, body))
        selection = f"team={quote(self._team, safe='')}"
        if not self._team_exists and not path.startswith("/services"):
            # An older master would ignore the selection, and change the default team's objects.
            yield from self._deliver("GET", f"/teams?{selection}")
            self._team_exists = True
        separator = "&" if "?" in path else "?"
        return (yield from self._deliver(method, path + separator + selection, body))

    def _deliver(self, method: str, path: str, body: bytes = b"") -> Steps[Any]:
        headers = {"Caprock-Idempotency-Key": new_key(), **self._authorization}
        call = Call(path, {}, headers=headers, method=method, body=body)
        route = AnyMaster(self._masters)
        answer = yield from deliver(route, call, self._clock, self._patience_seconds)
        try:
            return json.loads(answer.body)
        except ValueError as error:
            raise BadAnswer(f"the response is not JSON: {answer.body[:100]!r}") from error


def _path(collection: str, name: JobRef) -> str:
    if not str(name).strip("/."):
        raise CaprockError(f"invalid name {name!r}: expected the name of one of the {collection}")
    return f"/{collection}/{quote(str(name), safe='')}"


def _has_succeeded(status: JobStatus) -> bool:
    """Raises an error if the job can no longer succeed."""
    if status["state"] == "cancelling":
        return False
    rollout = status["rollout"]["state"] if "rollout" in status else None
    if status["state"] in ("failed", "cancelled") or rollout == "failed":
        raise JobFailed(status)
    if status["kind"] == "scheduled":
        raise CaprockError(f"job {status['name']} is a schedule: wait for one of its runs")
    return status["state"] == "succeeded" or rollout in ("complete", "canary")

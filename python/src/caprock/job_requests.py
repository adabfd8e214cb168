"""The requests of the jobs API and of service discovery, without I/O."""

from __future__ import annotations

import getpass
import json
import math
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, TypedDict, Union
from urllib.parse import quote, urlencode

from .delivery import PROBLEM, AnyMaster, Call, Clock, authorization, deliver, new_key
from .errors import BadAnswer, CaprockError, JobFailed, Refused, WaitTimeout
from .job_types import Instance, Job, JobStatus, JobSummary, Plan, ServiceSummary
from .masters import Addresses, Masters
from .steps import Answer, Lane, Message, Pause, Steps, Turn
from .waiting import Waits

# The least time between two reads of a job.
POLL_SECONDS = 0.25
# How long the leader may hold a read. With an election it must fit into ANSWER_SECONDS.
BLOCK_SECONDS = 9
DEFAULT_TEAM = "default"
KEY_HEADER = "Caprock-Idempotency-Key"

# An ID, or a name, which means the newest job with that name.
JobRef = Union[int, str]
# The `revision` from a job's status, or those of the several services in one submission.
Revision = Union[str, Sequence[str], None]
# One index, several, or a text such as "1,3,7-20:2".
Indexes = Union[int, str, Iterable[int]]
Stream = Literal["stdout", "stderr"]


class _LogPiece(TypedDict):
    offset: int
    next_offset: int
    text: str
    more: bool
    complete: bool


class LogPiece(_LogPiece, total=False):
    task: str


class JobRequests:
    def __init__(
        self,
        masters: Addresses,
        credentials: tuple[str, str] | None,
        patience_seconds: float,
        clock: Clock,
        team: str | None = None,
        token_file: Path | None = None,
    ) -> None:
        self._token_file = token_file
        self._masters = Masters(masters)
        self._authorization = authorization(credentials)
        self._patience_seconds = patience_seconds
        self._clock = clock
        self._team = team
        self._team_exists = team in (None, DEFAULT_TEAM)
        self._waits = Waits(clock, self._unfinished_batch_jobs)
        self._answered_at = -math.inf

    def submit(
        self, jobs: Iterable[Job], if_revision: Revision = None, key: str | None = None
    ) -> Steps[list[int]]:
        body = yield from self._encode(list(jobs))
        response = yield from self._send("POST", "/jobs", body, if_revision, key)
        return list(response["ids"])

    def plan(self, jobs: Iterable[Job]) -> Steps[list[Plan]]:
        body = yield from self._encode(list(jobs))
        return list((yield from self._send("POST", "/job-plan", body)))

    def summaries(
        self, finished: bool, labels: Mapping[str, str] | None = None, **filters: object
    ) -> Steps[list[JobSummary]]:
        label = [f"{key}={value}" for key, value in (labels or {}).items()]
        query = _query(label=label, **filters)
        parts = "&".join(filter(None, ["all" if finished else "", query]))
        answer = yield from self._exchange("GET", f"/jobs?{parts}" if parts else "/jobs")
        if query and "etag" not in answer.headers:
            raise CaprockError("the leader runs an older release that ignores filters: upgrade it")
        return list(_decode(answer))

    def status(self, job: JobRef) -> Steps[JobStatus]:
        status: JobStatus = yield from self._send("GET", _path("jobs", job))
        return status

    def cancel(
        self, job: JobRef, if_revision: Revision = None, index: Indexes | None = None
    ) -> Steps[int]:
        if index is not None:
            return (yield from self.act(job, "cancel", {"indexes": _text(index)}, if_revision))
        response = yield from self._send("DELETE", _path("jobs", job), b"", if_revision)
        return int(response["id"])

    def retry(self, job: JobRef, index: Indexes | None, if_revision: Revision) -> Steps[int]:
        message = None if index is None else {"indexes": _text(index)}
        return self.act(job, "retry", message, if_revision)

    def act(
        self,
        job: JobRef,
        action: str,
        message: Message | None = None,
        if_revision: Revision = None,
        key: str | None = None,
    ) -> Steps[int]:
        body = json.dumps(message or {}).encode()
        response = yield from self._send(
            "POST", f"{_path('jobs', job)}/{action}", body, if_revision, key
        )
        return int(response["id"])

    def wait(self, job: JobRef, timeout_seconds: float | None) -> Steps[JobStatus]:
        asked = self._clock()
        deadline = asked + (math.inf if timeout_seconds is None else timeout_seconds)
        answer = yield from self._exchange("GET", _path("jobs", job), lane="wait")
        while True:
            if answer.status != 304:
                status: JobStatus = _decode(answer)
            if _has_succeeded(status):
                return status
            read_at = self._clock()
            if timeout_seconds is not None and read_at >= deadline:
                raise WaitTimeout(status, timeout_seconds)
            yield Pause(max(0, asked + POLL_SECONDS - read_at))
            # A newer job may take the name. An older leader sends no tag, and responds immediately.
            path, tag = _path("jobs", status["id"]), answer.headers.get("etag")
            headers = {} if tag is None else {"If-None-Match": tag}
            is_held = yield from self._waits.until_due(status["id"], read_at, deadline)
            asked = self._clock()
            if not is_held:
                answer = yield from self._deliver("GET", path, b"", headers, lane="wait")
                continue
            try:
                seconds = max(0, int(min(BLOCK_SECONDS, deadline - asked)))
                path = f"{path}?wait={seconds}"
                answer = yield from self._deliver("GET", path, b"", headers, seconds, lane=None)
            finally:
                self._waits.held.release()

    def _unfinished_batch_jobs(self) -> Steps[set[int]]:
        jobs: list[JobSummary] = _decode((yield from self._exchange("GET", "/jobs", lane=None)))
        return {job["id"] for job in jobs if job["kind"] == "batch"}

    def read_log(self, job: JobRef, **parameters: object) -> Steps[LogPiece]:
        path = f"{_path('jobs', job)}/logs?{_query(**parameters)}"
        piece: LogPiece = yield from self._send("GET", path)
        return piece

    def logs(self, job: JobRef, **parameters: object) -> Steps[str]:
        # A newer job may take the name, and a newer attempt the index.
        job = job if isinstance(job, int) else (yield from self.status(job))["id"]
        texts = []
        while True:
            piece = yield from self.read_log(job, **parameters)
            texts.append(piece["text"])
            if not piece["more"]:
                return "".join(texts)
            parameters.update(task=piece["task"], offset=piece["next_offset"])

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
            return str(_decode((yield from self._deliver("GET", "/teams")))["current"])
        except Refused as error:
            # An older master has no teams.
            if error.status == 404:
                return DEFAULT_TEAM
            raise

    def _send(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        if_revision: Revision = None,
        key: str | None = None,
    ) -> Steps[Any]:
        headers = {}
        if key is not None:
            if not (key and key.isascii() and key.isprintable() and key == key.strip()):
                raise CaprockError(f"invalid idempotency key {key!r}: use printable ASCII")
            headers[KEY_HEADER] = key
        if if_revision is not None:
            revisions = [if_revision] if isinstance(if_revision, str) else if_revision
            headers["If-Match"] = '"' + '", "'.join(revisions) + '"'
        return _decode((yield from self._exchange(method, path, body, headers)))

    def _exchange(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        lane: Lane | None = "call",
    ) -> Steps[Answer]:
        if self._team is None:
            return (yield from self._deliver(method, path, body, headers, lane=lane))
        selection = f"team={quote(self._team, safe='')}"
        if not self._team_exists and not path.startswith("/services"):
            # An older master would ignore the selection, and change the default team's objects.
            yield from self._deliver("GET", f"/teams?{selection}", lane=lane)
            self._team_exists = True
        path += ("&" if "?" in path else "?") + selection
        return (yield from self._deliver(method, path, body, headers, lane=lane))

    def _deliver(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        held_seconds: float = 0,
        lane: Lane | None = "call",
    ) -> Steps[Answer]:
        """Without a `lane`, the caller limits how many such requests are in flight."""
        headers = {
            "Accept": f"application/json, {PROBLEM}",
            KEY_HEADER: new_key(),
            **self._authorization,
            **(headers or {}),
        }
        if self._token_file is not None and path.startswith("/services"):
            # The agent replaces the token before it expires.
            headers = {**headers, "Authorization": f"Bearer {self._token_file.read_text()}"}
        call = Call(path, {}, headers=headers, method=method, body=body)
        route, patience_seconds = AnyMaster(self._masters), self._patience_seconds + held_seconds
        called_at = self._clock()
        end_turn = None if lane is None else (yield Turn(lane))
        try:
            # Time in the lane counts towards the timeout only while no master responds.
            since = max(called_at, self._answered_at)
            answer = yield from deliver(route, call, self._clock, patience_seconds, since)
        finally:
            if end_turn is not None:
                end_turn()
        self._answered_at = self._clock()
        return answer


def _decode(answer: Answer) -> Any:
    try:
        return json.loads(answer.body)
    except ValueError as error:
        raise BadAnswer(f"the response is not JSON: {answer.body[:100]!r}") from error


def _text(indexes: Indexes) -> str:
    if isinstance(indexes, str) or not isinstance(indexes, Iterable):
        return str(indexes)
    return ",".join(map(str, indexes))


def _query(**parameters: object) -> str:
    given = {name: value for name, value in parameters.items() if value is not None}
    return urlencode(given, doseq=True)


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

"""The requests of the jobs API and of service discovery, without I/O."""

import codecs
import getpass
import json
import logging
import math
import os
import warnings
from collections.abc import Iterable, Mapping, Sequence
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any, Literal, NotRequired, TypedDict, cast
from urllib.parse import quote, urlencode

from . import copying, uploads
from .delivery import PROBLEM, Call, Clock, authorization, deliver, new_key
from .errors import BadAnswer, CaprockError, JobFailed, Refused, Unreachable, WaitTimeout
from .job_types import Instance, Job, JobStatus, JobSummary, Plan, ServiceSummary, Storage
from .masters import Masters
from .results import (
    awaits_promotion,
    has_succeeded,
    is_finished,
    is_waiting,
    open_deployment,
    standing,
)
from .routing import AnyMaster
from .steps import Answer, FileBody, Lane, Message, Pause, Steps, Turn, Work
from .waiting import Waits

log = logging.getLogger("caprock")

# The least time between two reads of a job.
POLL_SECONDS = 0.25
# How long the leader may hold a read. With an election it must fit into ANSWER_SECONDS.
BLOCK_SECONDS = 9
# How long a wait without a timeout continues while no master answers.
OUTAGE_SECONDS = 600
# How long a lookup searches for a master with a current answer.
CURRENT_SECONDS = 1
# A wait polls a batch job without its tasks if it has more than this many.
POLLED_RUNS_MAX = 50
DEFAULT_TEAM = "default"
# The oldest release whose masters this client supports.
PREVIOUS_RELEASE = (0, 9)
KEY_HEADER = "Caprock-Idempotency-Key"
# The media type in which a master may send a long piece of a log, instead of JSON.
RAW_LOG = "application/vnd.caprock.log"

# An ID, or a name, which for a batch job means the caller's own newest one.
type JobRef = int | str
# The `revision` from a job's status, or those of the several services in one submission.
type Revision = str | Sequence[str] | None
# One index, several, or a text such as "1,3,7-20:2".
type Indexes = int | str | Iterable[int]
Stream = Literal["stdout", "stderr"]


class LogPiece(TypedDict):
    offset: int
    next_offset: int
    text: str
    more: bool
    complete: bool
    task: NotRequired[str]
    # The output before `offset` was lost with its sandbox, and only the end was saved.
    saved_end: NotRequired[bool]
    # Without a leader, the age of the state in which the task was looked up.
    state_age_ms: NotRequired[int]


class JobRequests:
    def __init__(
        self,
        masters: Masters,
        credentials: tuple[str, str] | None,
        patience_seconds: float,
        clock: Clock,
        team: str | None = None,
        token_file: Path | None = None,
        services_path: str = "/services",
    ) -> None:
        self._token_file = token_file
        self._services_path = services_path
        self._route = AnyMaster(masters, clock)
        self._authorization = authorization(credentials)
        self._patience_seconds = patience_seconds
        self._clock = clock
        self._team = team
        self._is_release_checked = False
        self._waits = Waits(clock, self._unfinished_batch_jobs)
        self._answered_at = -math.inf
        # By job, the deployment of this client's last change, until a wait has reported on it.
        self._deployments: dict[int, int] = {}

    def submit(
        self,
        jobs: Iterable[Job],
        if_revision: Revision = None,
        key: str | None = None,
        force: bool = False,
    ) -> Steps[list[int]]:
        ids, deployments = yield from self._submit(list(jobs), if_revision, key, force)
        self._deployments.update(deployments)
        return ids

    def deploy(
        self,
        jobs: Sequence[Job],
        timeout_seconds: float | None,
        if_revision: Revision = None,
        key: str | None = None,
        force: bool = False,
    ) -> Steps[list[JobStatus]]:
        begun = self._clock()
        ids, deployments = yield from self._submit(list(jobs), if_revision, key, force)
        definitions = dict(zip(ids, jobs, strict=False))
        after = yield from self._dependencies_behind_canaries(definitions)
        statuses, failures = {}, []
        # These jobs continue only after a promotion, which is up to the caller.
        paused: set[int] = set()
        for job in TopologicalSorter(after).static_order():
            number = deployments.get(job)
            if definitions[job].get("schedule") and number is None:
                # Without deployments, a schedule has its definition as soon as that is accepted.
                statuses[job] = yield from self.status(job)
                continue
            if after[job] & paused:
                statuses[job] = yield from self.status(job)
                if is_waiting(statuses[job], number):
                    paused.add(job)
                    continue
            try:
                statuses[job] = yield from self._wait(job, begun, timeout_seconds, number)
                if awaits_promotion(statuses[job], number):
                    paused.add(job)
            except JobFailed as failure:
                failures.append(failure)
        if not failures:
            return [statuses[job] for job in definitions]
        lines = [str(failure) for failure in failures]
        for job, number in deployments.items():
            lines.append(f"now: {standing((yield from self.status(job)), number)}")
        raise JobFailed(failures[0].status, "\n".join(lines))

    def _dependencies_behind_canaries(self, jobs: dict[int, Job]) -> Steps[dict[int, set[int]]]:
        """Returns which of these jobs each one waits for. Without canaries, it reads none."""
        after: dict[int, set[int]] = {job: set() for job in jobs}
        services = [each.get("service") for each in jobs.values()]
        if any(isinstance(each, dict) and each.get("canaries") for each in services):
            for job in jobs:
                status = yield from self.status(job)
                after[job] = jobs.keys() & status.get("after", [])
        return after

    def _submit(
        self, jobs: list[Job], if_revision: Revision, key: str | None, force: bool
    ) -> Steps[tuple[list[int], dict[int, int]]]:
        body = yield from self._encode(jobs)
        path = "/jobs?force=true" if force else "/jobs"
        response = yield from self._send("POST", path, body, if_revision, key)
        if "warning" in response:
            warnings.warn(response["warning"], stacklevel=1)
        deployments = {each["job"]: each["number"] for each in response.get("deployments", [])}
        for job in deployments:
            self._deployments.pop(job, None)
        return list(response["ids"]), deployments

    def plan(self, jobs: Iterable[Job]) -> Steps[list[Plan]]:
        body = yield from self._encode(list(jobs))
        return list((yield from self._send("POST", "/job-plan", body)))

    def summaries(
        self,
        finished: bool,
        labels: Mapping[str, str] | None = None,
        mine: bool = False,
        **filters: object,
    ) -> Steps[list[JobSummary]]:
        label = [f"{key}={value}" for key, value in (labels or {}).items()]
        query = _query(label=label, mine="true" if mine else None, **filters)
        parts = "&".join(filter(None, ["all" if finished else "", query]))
        if query:
            yield from self._check_release()
        return list((yield from self._send("GET", f"/jobs?{parts}" if parts else "/jobs")))

    def status(self, job: JobRef) -> Steps[JobStatus]:
        status: JobStatus = yield from self._send("GET", _path("jobs", job))
        return status

    def cancel(
        self, job: JobRef, if_revision: Revision = None, index: Indexes | None = None
    ) -> Steps[int]:
        if index is not None:
            return (yield from self.act(job, "cancel", {"indexes": _text(index)}, if_revision))
        response = yield from self._send("DELETE", _path("jobs", job), b"", if_revision)
        self._deployments.pop(response["id"], None)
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
        if "deployment" in response:
            self._deployments[response["id"]] = response["deployment"]
        for other in response.get("requeued", []):
            log.info("job %s (%s) was requeued", other["id"], other["name"])
        for other in response.get("left", []):
            text = f"job {other['id']} ({other['name']}) was not requeued: {other['reason']}"
            warnings.warn(text, stacklevel=1)
        return int(response["id"])

    def wait(self, job: JobRef, timeout_seconds: float | None) -> Steps[JobStatus]:
        return (yield from self._wait(job, self._clock(), timeout_seconds, None))

    def _wait(
        self, job: JobRef, begun: float, timeout_seconds: float | None, deployment: int | None
    ) -> Steps[JobStatus]:
        asked = self._clock()
        deadline = begun + (math.inf if timeout_seconds is None else timeout_seconds)
        # If no master has ever answered, the addresses may be wrong.
        patience = self._patience_seconds
        if self._answered_at > -math.inf:
            patience = max(patience, self._wait_patience(deadline))
        answer = yield from self._exchange(
            "GET", _path("jobs", job), lane="wait", patience=patience
        )
        status: JobStatus = _decode(answer)
        if deployment is None and status["kind"] == "service":
            deployment = self._deployments.get(status["id"], open_deployment(status))
        omits_runs = status["kind"] == "batch" and len(status.get("runs", [])) > POLLED_RUNS_MAX
        while True:
            has_result = True
            try:
                has_result = has_succeeded(status, deployment)
            finally:
                if has_result and self._deployments.get(status["id"]) == deployment:
                    self._deployments.pop(status["id"], None)
            if has_result:
                return status
            read_at = self._clock()
            if timeout_seconds is not None and read_at >= deadline:
                raise WaitTimeout(status, timeout_seconds)
            try:
                if omits_runs:
                    yield from self._watch_array(status, answer, deadline)
                    # The caller gets all tasks, also with a failure or a timeout.
                    path, patience = _path("jobs", status["id"]), self._wait_patience(deadline)
                    answer = yield from self._deliver("GET", path, lane="wait", patience=patience)
                else:
                    answer, asked = yield from self._poll(status["id"], answer, asked, deadline)
            except Unreachable as error:
                if timeout_seconds is None:
                    raise
                raise WaitTimeout(status, timeout_seconds, is_current=False) from error
            if answer.status != 304:
                status = _decode(answer)

    def _watch_array(self, status: JobStatus, answer: Answer, deadline: float) -> Steps[None]:
        """Updates a status, except for its tasks, until the job finishes or the deadline passes."""
        asked = self._clock()
        while True:
            answer, asked = yield from self._poll(status["id"], answer, asked, deadline, runs=0)
            if answer.status != 304:
                _update_except_tasks(cast("dict[str, object]", status), _decode(answer))
            if is_finished(status) or self._clock() >= deadline:
                return

    def _poll(
        self, job: int, last: Answer, asked: float, deadline: float, runs: int | None = None
    ) -> Steps[tuple[Answer, float]]:
        """Reads a job when it may have changed. Returns the response and the time of the request.

        It takes an ID, because a newer job may take the name.
        """
        read_at = self._clock()
        yield Pause(max(0, asked + POLL_SECONDS - read_at))
        tag = last.headers.get("etag")
        headers = {} if tag is None else {"If-None-Match": tag}
        is_held = yield from self._waits.until_due(job, read_at, deadline)
        asked = self._clock()
        seconds = max(0, int(min(BLOCK_SECONDS, deadline - asked))) if is_held else None
        path = f"{_path('jobs', job)}?{_query(wait=seconds, runs=runs)}".rstrip("?")
        lane: Lane | None = None if is_held else "wait"
        patience = self._wait_patience(deadline)
        try:
            answer = yield from self._deliver("GET", path, b"", headers, lane, patience, is_held)
        finally:
            if is_held:
                self._waits.held.release()
        return answer, asked

    def _wait_patience(self, deadline: float) -> float:
        """The job continues while the masters are away, so a wait does too."""
        if deadline == math.inf:
            return max(self._patience_seconds, OUTAGE_SECONDS)
        # Even the last read has the time to find another master.
        return max(0, deadline - self._clock()) + 2

    def _unfinished_batch_jobs(self) -> Steps[set[int]]:
        jobs: list[JobSummary] = _decode((yield from self._exchange("GET", "/jobs", lane=None)))
        return {job["id"] for job in jobs if job["kind"] == "batch"}

    def read_log(self, job: JobRef, **parameters: object) -> Steps[LogPiece]:
        path = f"{_path('jobs', job)}/logs?{_query(**parameters)}"
        piece: LogPiece = yield from self._send("GET", path)
        return piece

    def logs(self, job: JobRef, **parameters: object) -> Steps[str]:
        piece = yield from self.read_log(job, **parameters)
        text, age_ms = piece["text"], piece.get("state_age_ms")
        if age_ms is not None:
            log.warning(
                "no leader is available; using the last known state, from %d s ago", age_ms // 1000
            )
        _warn_of_saved_end(piece)
        # A newer job may take the name, and a newer attempt the index.
        if piece["more"] and not isinstance(job, int):
            path = _path("jobs", job) + "?runs=0" + ("" if age_ms is None else "&local")
            job = (yield from self._send("GET", path))["id"]
        has_more, offset = piece["more"], piece["next_offset"]
        headers = {"Accept": f"{RAW_LOG}, application/json, {PROBLEM}"}
        while has_more:
            parameters.update(task=piece["task"], offset=offset)
            path = f"{_path('jobs', job)}/logs?{_query(**parameters)}"
            answer = yield from self._exchange("GET", path, headers=headers)
            if answer.headers.get("content-type") == RAW_LOG:
                # A character that is cut off is read again with the next piece.
                more, length = codecs.utf_8_decode(answer.body, "replace", False)
                offset = int(answer.headers["caprock-offset"]) + length
            else:
                piece = _decode(answer)
                _warn_of_saved_end(piece)
                more, has_more, offset = piece["text"], piece["more"], piece["next_offset"]
            # This grows the text in place, whereas a join would need its memory twice.
            text += more
        return text

    def copy(
        self, job: JobRef, path: str, destination: Path, index: int | None, force: bool = False
    ) -> Steps[Path]:
        # The archive waits beside its files, because a temporary directory may be small.
        directory = destination if destination.is_dir() else destination.parent
        if not directory.is_dir():
            raise CaprockError(f"cannot copy to {destination}: there is no directory {directory}")
        route = f"{_path('jobs', job)}/files?{_query(path=path, index=index, team=self._team)}"
        headers = {"Accept": f"application/x-tar, {PROBLEM}"}
        answer = yield from self._deliver("GET", route, headers=headers, download_to=directory)
        top = None if "caprock-indexed" in answer.headers else copying.top_name(path)
        failed = answer.headers.get("caprock-failed", "")
        if failed:
            log.warning("the files of a failed or cancelled task of job %s may be incomplete", job)
        failed = "" if force else failed
        with answer.stream as file:
            written: Path = yield Work(lambda: copying.unpack(file, top, destination, failed))
        return written

    def storage(self, limit: int | None) -> Steps[Storage]:
        query = "" if limit is None else f"?{_query(limit=limit)}"
        return cast(Storage, (yield from self._send("GET", f"/job-storage{query}")))

    def set_secret(self, name: str, value: str | bytes) -> Steps[None]:
        body = value.encode() if isinstance(value, str) else value
        yield from self._send("PUT", _path("secrets", name), body)

    def delete_secret(self, name: str) -> Steps[None]:
        yield from self._send("DELETE", _path("secrets", name))

    def services(self) -> Steps[list[ServiceSummary]]:
        response = yield from self._look_up(self._services_path)
        return list(response["services"])

    def instances(self, name: str, unhealthy: bool) -> Steps[list[Instance]]:
        path = self._services_path + _path("services", name).removeprefix("/services")
        path += "?all" if unhealthy else ""
        try:
            response = yield from self._look_up(path)
        except Refused as error:
            if error.code == "service_not_found":
                return []
            raise
        return list(response["instances"])

    def endpoints(self, name: str, port: str | None) -> Steps[list[tuple[str, int]]]:
        found = []
        for instance in (yield from self.instances(name, unhealthy=False)):
            numbers = [each["number"] for each in instance["ports"] if port in (None, each["name"])]
            found += [(instance["address"], number) for number in numbers[:1]]
        return found

    def _look_up(self, path: str) -> Steps[Any]:
        """Masters may refuse to answer from old state, but that is better than no answer."""
        try:
            patience = min(self._patience_seconds, CURRENT_SECONDS)
            return _decode((yield from self._exchange("GET", path, patience=patience)))
        except Unreachable:
            return (yield from self._send("GET", path + ("&" if "?" in path else "?") + "local"))

    def _encode(self, jobs: list[Job]) -> Steps[bytes]:
        """As with `caprock job submit`, a job without a user runs as the local user, or in another
        team than the default one as that team's user, which the leader fills in. A service or a
        schedule that exists keeps its user."""
        team = self._team
        if team is None and any(not job.get("user") and not job.get("team") for job in jobs):
            team = yield from self._usual_team()
        complete = []
        for job in map(_with_text_ids, map(_with_text_values, jobs)):
            if job.get("user") or job.get("team", team) != DEFAULT_TEAM:
                complete.append(job)
                continue
            is_lasting = job.get("service") not in (None, False) or job.get("schedule")
            user = (yield from self._present_user(job.get("name", ""))) if is_lasting else None
            complete.append({**job, "user": user or local_user()})
        complete = yield from uploads.upload_all(complete, self._team, self._post)
        return json.dumps(complete).encode()

    def _post(self, path: str, body: bytes | FileBody) -> Steps[Any]:
        if isinstance(body, bytes):
            return _decode((yield from self._deliver("POST", path, body)))
        return _decode((yield from self._deliver("POST", path, upload=body)))

    def _present_user(self, name: str) -> Steps[str | None]:
        """Returns the user of a service or a schedule of the default team, if it is visible."""
        try:
            jobs: list[JobSummary] = yield from self._send("GET", f"/jobs?{_query(name=name)}")
        except Refused as error:
            if error.status in (401, 403):
                return None
            raise
        for job in jobs:
            is_updatable = job["kind"] != "batch" and job["state"] != "cancelling"
            if is_updatable and job["name"] == name and "team" not in job:
                return job["user"]
        return None

    def _usual_team(self) -> Steps[str]:
        return str(_decode((yield from self._deliver("GET", "/teams")))["current"])

    def _check_release(
        self, lane: Lane | None = "call", patience: float | None = None
    ) -> Steps[None]:
        """Refuses an older master, which would silently ignore a team or a filter."""
        if self._is_release_checked:
            return
        answer = yield from self._deliver("GET", "/version", lane=lane, patience=patience)
        release = _decode(answer)["caprock_version"]
        if tuple(map(int, release.split(".")[:2])) < PREVIOUS_RELEASE:
            raise CaprockError(
                f"a master or gateway runs Caprock {release}, which is too old for this client: "
                "use the client of that release, or upgrade the cluster"
            )
        self._is_release_checked = True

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
        patience: float | None = None,
    ) -> Steps[Answer]:
        if self._team is None:
            return (yield from self._deliver(method, path, body, headers, lane, patience))
        selection = f"team={quote(self._team, safe='')}"
        if self._team != DEFAULT_TEAM:
            yield from self._check_release(lane, patience)
        path += ("&" if "?" in path else "?") + selection
        return (yield from self._deliver(method, path, body, headers, lane, patience))

    def _deliver(
        self,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
        lane: Lane | None = "call",
        patience: float | None = None,
        is_held: bool = False,
        upload: FileBody | None = None,
        download_to: Path | None = None,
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
        is_read = method == "GET"
        call = Call(
            path,
            {},
            headers=headers,
            method=method,
            body=body,
            is_read=is_read,
            # A transfer takes long, and starting it again at another master is expensive.
            is_held=is_held or upload is not None or download_to is not None,
            upload=upload,
            download_to=download_to,
        )
        patience = self._patience_seconds if patience is None else patience
        called_at = self._clock()
        end_turn = None if lane is None else (yield Turn(lane))
        try:
            # Time in the lane counts towards the timeout only while no master responds.
            since = max(called_at, self._answered_at)
            answer = yield from deliver(self._route, call, self._clock, patience, since)
        finally:
            if end_turn is not None:
                end_turn()
        self._answered_at = self._clock()
        return answer


def _warn_of_saved_end(piece: LogPiece) -> None:
    if piece.get("saved_end"):
        text = "the sandbox of %s is unavailable; only the end of its log was saved, from byte %d"
        log.warning(text, piece["task"], piece["offset"])


def _update_except_tasks(status: dict[str, object], excerpt: Mapping[str, object]) -> None:
    tasks = {key: status[key] for key in ("runs", "timeline") if key in status}
    status.clear()
    status.update(excerpt, **tasks)


def _decode(answer: Answer) -> Any:
    try:
        return json.loads(answer.body)
    except ValueError as error:
        raise BadAnswer(f"the response is not JSON: {answer.body[:100]!r}") from error


def _with_text_values(job: Job) -> Job:
    """Writes numbers and booleans in `values` as JSON does. The masters take no bare fraction."""
    values = job.get("values")
    if not isinstance(values, (list, tuple, range)):
        return job
    return {
        **job,
        "values": [json.dumps(it) if isinstance(it, (int, float)) else it for it in values],
    }


def _with_text_ids(job: Job) -> Job:
    """Writes the IDs in `after` and `inputs` as text, which masters of 0.9.0 need."""
    fields: dict[str, Any] = dict(job)
    for name in ("after", "inputs"):
        if isinstance(jobs := fields.get(name), (int, list, tuple, range)):
            listed = [jobs] if isinstance(jobs, int) else jobs
            fields[name] = [str(it) if isinstance(it, int) else it for it in listed]
    return cast("Job", fields)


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


def local_user() -> str:
    """Returns the name of the current user, or of the one who has become root with sudo."""
    # Windows has no user IDs.
    is_root = hasattr(os, "geteuid") and os.geteuid() == 0
    return (os.environ.get("SUDO_USER") if is_root else None) or getpass.getuser()

"""Clients for `caprock job` and for service discovery, blocking and with asyncio."""

import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from . import blocking, nonblocking, settings
from .job_requests import Indexes, JobRef, JobRequests, LogPiece, Revision, Stream
from .job_types import Duration, Instance, Job, JobStatus, JobSummary, Plan, ServiceSummary, Storage
from .masters import Addresses, Masters
from .transport import File, Tls


class _Client:
    _only_looks_up = False

    def __init__(
        self,
        masters: Addresses | None = None,
        *,
        credentials: tuple[str, str] | None = None,
        ca_file: File | None = None,
        cert_file: File | None = None,
        key_file: File | None = None,
        patience_seconds: float = 30,
        team: str | None = None,
    ) -> None:
        """Omitted arguments come from the environment, and from the CLI's context and login.

        In a job's task, the default is its cluster and its team. A task with an `identity` trusts
        that cluster's CA, and sends its token. Any other looks up services through its agent.
        """
        has_arguments = any((masters, credentials, ca_file, cert_file, key_file, team))
        if self._only_looks_up and not has_arguments and (agent := settings.agent_lookup()):
            self._requests = JobRequests(
                Masters(agent.netloc),
                None,
                patience_seconds,
                time.monotonic,
                services_path=agent.path,
            )
            self._connect(Tls())
            return
        found = settings.find(masters, credentials, ca_file, cert_file, key_file)
        self._requests = JobRequests(
            found.masters(),
            found.credentials,
            patience_seconds,
            time.monotonic,
            team or found.team,
            found.task_token,
        )
        self._connect(found.tls)

    def _connect(self, tls: Tls) -> None:
        raise NotImplementedError


class _Blocking(_Client, blocking._Closing):
    def _connect(self, tls: Tls) -> None:
        self._caller = blocking._Caller(tls)

    def close(self) -> None:
        self._caller.close()


class _Async(_Client, nonblocking._Closing):
    def _connect(self, tls: Tls) -> None:
        self._caller = nonblocking._Caller(tls)

    async def close(self) -> None:
        await self._caller.close()


class Jobs(_Blocking):
    """Submits and controls jobs. Methods that change a job return its ID.

    With `if_revision`, a change raises `Refused` with the code "precondition_failed" unless the job
    still has the `revision` from its status.
    """

    def submit(
        self,
        *jobs: Job,
        if_revision: Revision = None,
        idempotency_key: str | None = None,
        force: bool = False,
    ) -> list[int]:
        """Submits all jobs or none, and returns their IDs. A known service is updated.

        A directory in `workspace` is uploaded first, without what `.gitignore` and
        `.caprockignore` name.

        If any process repeats the call with the same `idempotency_key`, it gets the same IDs.
        `force` works like `caprock job submit --force`.
        """
        return self._caller.run(self._requests.submit(jobs, if_revision, idempotency_key, force))

    def deploy(
        self,
        *jobs: Job,
        timeout_seconds: float | None = None,
        if_revision: Revision = None,
        idempotency_key: str | None = None,
        force: bool = False,
    ) -> list[JobStatus]:
        """Submits jobs and waits for exactly that submission, like `caprock job submit --wait`.

        Raises `WaitTimeout`, or `JobFailed` with a text that says what is now at which version.
        """
        return self._caller.run(
            self._requests.deploy(jobs, timeout_seconds, if_revision, idempotency_key, force)
        )

    def plan(self, *jobs: Job) -> list[Plan]:
        """Returns what `submit` would change. It uploads workspaces, to learn their names."""
        return self._caller.run(self._requests.plan(jobs))

    def summaries(
        self,
        *,
        finished: bool = False,
        labels: Mapping[str, str] | None = None,
        state: str | Sequence[str] | None = None,
        name: str | None = None,
        user: str | None = None,
        mine: bool = False,
        limit: int | None = None,
        after: int | None = None,
    ) -> list[JobSummary]:
        """Lists the unfinished jobs, and with `finished` also the others, or those in a `state`.

        `mine` omits the jobs that others have submitted. For the next page, pass the ID of the last
        job as `after`.
        """
        return self._caller.run(
            self._requests.summaries(
                finished, labels, mine, state=state, name=name, user=user, limit=limit, after=after
            )
        )

    def status(self, job: JobRef) -> JobStatus:
        return self._caller.run(self._requests.status(job))

    def wait(self, job: JobRef, timeout_seconds: float | None = None) -> JobStatus:
        """Waits until a batch job has succeeded, or a service or its canaries are ready.

        After this client has changed a service, the result is that of the change, which fails if
        it is rolled back or replaced. Raises `JobFailed` or `WaitTimeout`.
        """
        return self._caller.run(self._requests.wait(job, timeout_seconds))

    def logs(
        self,
        job: JobRef,
        *,
        index: int | None = None,
        stream: Stream = "stdout",
        sidecar: str | None = None,
        task: str | None = None,
    ) -> str:
        """Returns the output so far of the latest attempt at `index`, or of the attempt `task`.

        The default is the first index of the job.
        """
        return self._caller.run(
            self._requests.logs(job, index=index, stream=stream, sidecar=sidecar, task=task)
        )

    def read_log(
        self,
        job: JobRef,
        offset: int = 0,
        *,
        index: int | None = None,
        stream: Stream = "stdout",
        sidecar: str | None = None,
        task: str | None = None,
    ) -> LogPiece:
        """Returns one piece of the output. Continue with its `next_offset` and its `task`."""
        return self._caller.run(
            self._requests.read_log(
                job, offset=offset, index=index, stream=stream, sidecar=sidecar, task=task
            )
        )

    def copy(
        self,
        job: JobRef,
        path: str,
        destination: File,
        *,
        index: int | None = None,
        force: bool = False,
    ) -> Path:
        """Copies a file or a directory like `caprock job cp`, and returns its local path.

        Raises `IncompleteCopy` after copying what is available. A link that leaves the
        destination is not copied. Without `force`, the files of a failed or cancelled task
        replace no different local file.
        """
        return self._caller.run(self._requests.copy(job, path, Path(destination), index, force))

    def clean(self, job: JobRef, *, if_revision: Revision = None) -> int:
        """Deletes the stored files of a finished job, or those of a service's old versions."""
        return self._caller.run(self._requests.act(job, "clean", None, if_revision))

    def storage(self, *, limit: int | None = None) -> Storage:
        """Returns what fills the store, by owner and by job. By default, it lists 100 jobs."""
        return self._caller.run(self._requests.storage(limit))

    def cancel(
        self, job: JobRef, *, index: Indexes | None = None, if_revision: Revision = None
    ) -> int:
        """Cancels a job, or only its tasks with the given indexes."""
        return self._caller.run(self._requests.cancel(job, if_revision, index))

    def retry(
        self, job: JobRef, *, index: Indexes | None = None, if_revision: Revision = None
    ) -> int:
        """Runs the failed tasks of a batch job again, or the given finished or unreachable ones.

        The batch jobs that never started because of it wait for it again. A warning names each
        that does not."""
        return self._caller.run(self._requests.retry(job, index, if_revision))

    def hold(self, job: JobRef, *, if_revision: Revision = None) -> int:
        """Keeps a batch job from starting tasks until `release`. Running tasks continue."""
        return self._caller.run(self._requests.act(job, "hold", None, if_revision))

    def release(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return self._caller.run(self._requests.act(job, "release", None, if_revision))

    def update(
        self,
        job: JobRef,
        *,
        priority: int | None = None,
        time_limit: Duration | None = None,
        if_revision: Revision = None,
    ) -> int:
        """Gives a batch job another priority or time limit.

        Only an administrator can give running tasks more time; the `notes` of the status say so.
        """
        fields = {"priority": priority, "time_limit": time_limit}
        return self._caller.run(self._requests.act(job, "update", fields, if_revision))

    def scale(self, job: JobRef, count: int, *, if_revision: Revision = None) -> int:
        return self._caller.run(self._requests.act(job, "scale", {"count": count}, if_revision))

    def restart(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return self._caller.run(self._requests.act(job, "restart", None, if_revision))

    def rollback(
        self, job: JobRef, version: int | None = None, *, if_revision: Revision = None
    ) -> int:
        """Returns a service to a version; by default the last update is undone."""
        return self._caller.run(
            self._requests.act(job, "rollback", {"version": version}, if_revision)
        )

    def promote(self, job: JobRef, *, if_revision: Revision = None) -> int:
        """Continues an update whose canaries are ready."""
        return self._caller.run(self._requests.act(job, "promote", None, if_revision))

    def run(
        self, job: JobRef, *, if_revision: Revision = None, idempotency_key: str | None = None
    ) -> int:
        """Starts a run of a schedule now, and returns the ID of that run."""
        return self._caller.run(self._requests.act(job, "run", None, if_revision, idempotency_key))

    def pause(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return self._caller.run(self._requests.act(job, "pause", None, if_revision))

    def resume(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return self._caller.run(self._requests.act(job, "resume", None, if_revision))

    def set_secret(self, name: str, value: str | bytes) -> None:
        self._caller.run(self._requests.set_secret(name, value))

    def delete_secret(self, name: str) -> None:
        self._caller.run(self._requests.delete_secret(name))


class AsyncJobs(_Async):
    """Like `Jobs`, in an event loop."""

    async def submit(
        self,
        *jobs: Job,
        if_revision: Revision = None,
        idempotency_key: str | None = None,
        force: bool = False,
    ) -> list[int]:
        return await self._caller.run(
            self._requests.submit(jobs, if_revision, idempotency_key, force)
        )

    async def deploy(
        self,
        *jobs: Job,
        timeout_seconds: float | None = None,
        if_revision: Revision = None,
        idempotency_key: str | None = None,
        force: bool = False,
    ) -> list[JobStatus]:
        return await self._caller.run(
            self._requests.deploy(jobs, timeout_seconds, if_revision, idempotency_key, force)
        )

    async def plan(self, *jobs: Job) -> list[Plan]:
        return await self._caller.run(self._requests.plan(jobs))

    async def summaries(
        self,
        *,
        finished: bool = False,
        labels: Mapping[str, str] | None = None,
        state: str | Sequence[str] | None = None,
        name: str | None = None,
        user: str | None = None,
        mine: bool = False,
        limit: int | None = None,
        after: int | None = None,
    ) -> list[JobSummary]:
        return await self._caller.run(
            self._requests.summaries(
                finished, labels, mine, state=state, name=name, user=user, limit=limit, after=after
            )
        )

    async def status(self, job: JobRef) -> JobStatus:
        return await self._caller.run(self._requests.status(job))

    async def wait(self, job: JobRef, timeout_seconds: float | None = None) -> JobStatus:
        return await self._caller.run(self._requests.wait(job, timeout_seconds))

    async def logs(
        self,
        job: JobRef,
        *,
        index: int | None = None,
        stream: Stream = "stdout",
        sidecar: str | None = None,
        task: str | None = None,
    ) -> str:
        return await self._caller.run(
            self._requests.logs(job, index=index, stream=stream, sidecar=sidecar, task=task)
        )

    async def read_log(
        self,
        job: JobRef,
        offset: int = 0,
        *,
        index: int | None = None,
        stream: Stream = "stdout",
        sidecar: str | None = None,
        task: str | None = None,
    ) -> LogPiece:
        return await self._caller.run(
            self._requests.read_log(
                job, offset=offset, index=index, stream=stream, sidecar=sidecar, task=task
            )
        )

    async def copy(
        self,
        job: JobRef,
        path: str,
        destination: File,
        *,
        index: int | None = None,
        force: bool = False,
    ) -> Path:
        steps = self._requests.copy(job, path, Path(destination), index, force)
        return await self._caller.run(steps)

    async def clean(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return await self._caller.run(self._requests.act(job, "clean", None, if_revision))

    async def storage(self, *, limit: int | None = None) -> Storage:
        return await self._caller.run(self._requests.storage(limit))

    async def cancel(
        self, job: JobRef, *, index: Indexes | None = None, if_revision: Revision = None
    ) -> int:
        return await self._caller.run(self._requests.cancel(job, if_revision, index))

    async def retry(
        self, job: JobRef, *, index: Indexes | None = None, if_revision: Revision = None
    ) -> int:
        return await self._caller.run(self._requests.retry(job, index, if_revision))

    async def hold(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return await self._caller.run(self._requests.act(job, "hold", None, if_revision))

    async def release(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return await self._caller.run(self._requests.act(job, "release", None, if_revision))

    async def update(
        self,
        job: JobRef,
        *,
        priority: int | None = None,
        time_limit: Duration | None = None,
        if_revision: Revision = None,
    ) -> int:
        fields = {"priority": priority, "time_limit": time_limit}
        return await self._caller.run(self._requests.act(job, "update", fields, if_revision))

    async def scale(self, job: JobRef, count: int, *, if_revision: Revision = None) -> int:
        return await self._caller.run(
            self._requests.act(job, "scale", {"count": count}, if_revision)
        )

    async def restart(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return await self._caller.run(self._requests.act(job, "restart", None, if_revision))

    async def rollback(
        self, job: JobRef, version: int | None = None, *, if_revision: Revision = None
    ) -> int:
        return await self._caller.run(
            self._requests.act(job, "rollback", {"version": version}, if_revision)
        )

    async def promote(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return await self._caller.run(self._requests.act(job, "promote", None, if_revision))

    async def run(
        self, job: JobRef, *, if_revision: Revision = None, idempotency_key: str | None = None
    ) -> int:
        return await self._caller.run(
            self._requests.act(job, "run", None, if_revision, idempotency_key)
        )

    async def pause(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return await self._caller.run(self._requests.act(job, "pause", None, if_revision))

    async def resume(self, job: JobRef, *, if_revision: Revision = None) -> int:
        return await self._caller.run(self._requests.act(job, "resume", None, if_revision))

    async def set_secret(self, name: str, value: str | bytes) -> None:
        await self._caller.run(self._requests.set_secret(name, value))

    async def delete_secret(self, name: str) -> None:
        await self._caller.run(self._requests.delete_secret(name))


class Services(_Blocking):
    """Finds instances by the name of a job, or by TASK.FRAMEWORK. It needs no leader."""

    _only_looks_up = True

    def summaries(self) -> list[ServiceSummary]:
        """Lists the services of all frameworks."""
        return self._caller.run(self._requests.services())

    def instances(self, name: str, *, unhealthy: bool = False) -> list[Instance]:
        """Returns the healthy instances, and with `unhealthy` also the others."""
        return self._caller.run(self._requests.instances(name, unhealthy))

    def endpoints(self, name: str, port: str | None = None) -> list[tuple[str, int]]:
        """Returns the address and the named or first port of each healthy instance."""
        return self._caller.run(self._requests.endpoints(name, port))


class AsyncServices(_Async):
    """Like `Services`, in an event loop."""

    _only_looks_up = True

    async def summaries(self) -> list[ServiceSummary]:
        return await self._caller.run(self._requests.services())

    async def instances(self, name: str, *, unhealthy: bool = False) -> list[Instance]:
        return await self._caller.run(self._requests.instances(name, unhealthy))

    async def endpoints(self, name: str, port: str | None = None) -> list[tuple[str, int]]:
        return await self._caller.run(self._requests.endpoints(name, port))

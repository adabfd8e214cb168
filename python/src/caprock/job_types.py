"""The JSON of the jobs API and of service discovery, as typed dicts.

A job has the fields of a job file. Responses of a newer cluster may have more fields.
"""

# Generated from the Rust types by `CAPROCK_WRITE_DOCS=1 script/test reference`. Do not edit.
# ruff: noqa: E501
# fmt: off

from __future__ import annotations

from typing import Any, Literal, TypedDict, Union

# A number with a unit, such as "90s" or "1h30m".
Duration = str
# A number, or text with a unit, such as "500m" or "2GB".
Amount = Union[float, str]


class AgentTasks(TypedDict):
    """A number of tasks on one agent."""

    agent_id: str
    hostname: str
    tasks: int


class _Attempt(TypedDict):
    agent: TaskAgent
    ended_at: int
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    id: str
    index: int
    """The index of its run."""
    message: str
    """The reason for users."""
    reason: Literal["completed", "exit", "signal", "time_limit", "memory", "disk", "process_limit", "failed_check", "sidecar", "launch_failure", "eviction", "gang", "drain", "update", "restart", "rollback", "scale", "replacement", "cancel", "kill", "lost_agent", "unknown"]
    state: str
    """For example `TASK_FAILED`."""


class Attempt(_Attempt, total=False):
    """A finished attempt of a run."""

    cpu_ms: int
    """The CPU time that the attempt has used, with its sidecars. It is absent while the attempt runs, and if it was not measured."""
    evicted_for_job: int
    """The job for which it was evicted, if the caller may see that job."""
    evicted_for_role: str
    """The role for whose guarantee it was evicted, if the caller may see that role."""
    exit_code: int
    """The exit code of the command. It is absent if a signal terminated the command, or if the command did not start or its agent was lost."""
    failed_sidecar: str
    """The name of the sidecar whose failure has ended the attempt."""
    has_sidecars: bool
    peak_mem_bytes: int
    """The most memory that the attempt has used, without the file cache. It is absent like `cpu_ms`."""
    requested_by: str
    """The principal who asked for the stop. It is absent without authentication."""
    signal: int
    """The number of the signal that terminated the command."""
    started_at: int
    """It is absent if the command did not start."""
    version: int
    """The version of the service that it ran."""


class _Change(TypedDict):
    field: str
    """The path of the field, such as `count` or `env.PORT`."""
    new: Any
    old: Any


class Change(_Change, total=False):
    """A field that differs. A value is null if the field is absent or has its default."""

    diff: list[str]
    """For a long value, the lines that differ, as in a unified diff."""


class Crashes(TypedDict):
    """The recent failures of a service that keeps failing."""

    count: int
    """The number of failures in the last 15 minutes that the timeline still has."""
    message: str
    """The same for users."""
    reason: Literal["completed", "exit", "signal", "time_limit", "memory", "disk", "process_limit", "failed_check", "sidecar", "launch_failure", "eviction", "gang", "drain", "update", "restart", "rollback", "scale", "replacement", "cancel", "kill", "lost_agent", "unknown"]
    """The reason of the last one."""


class _Deployment(TypedDict):
    number: int
    request: Literal["submit", "scale", "restart", "rollback", "promote", "move"]
    state: Literal["progressing", "waiting", "canary", "ready", "failed", "replaced", "cancelled"]


class Deployment(_Deployment, total=False):
    """The result of one request that has changed a service or a schedule."""

    author: str
    """Who has made the request. It is absent without authentication."""
    previous: Predecessor
    """What an existing service ran before. It is absent until the deployment starts."""
    reason: str
    """Why it has failed or was replaced, or which instances it has not waited for."""
    version: int
    """The version of a service that it deploys. It is absent until the deployment starts."""


class _Fetch(TypedDict):
    uri: str
    """The URI of a file or an archive."""


class Fetch(_Fetch, total=False):
    """A file or archive to download into the sandbox: a URI, or a map with `uri` and optionally `executable`, `sha256` and `destination`."""

    destination: str
    """The file in the sandbox, or a directory if it ends with '/'."""
    executable: bool
    """Makes the file executable. The default is false."""
    sha256: str
    """The task fails unless the file has this checksum."""


class Health(TypedDict, total=False):
    """A health check. It has exactly one of `http`, `tcp` and `command`."""

    command: str
    """A shell command that must exit with 0."""
    failures: int
    """The number of consecutive failures after which an instance is replaced. The default is 3."""
    grace: Duration
    """Failures are ignored for this long after the start, or until the first success. The default is \"15secs\"."""
    http: str
    """A path that must respond with 2xx or 3xx."""
    interval: Duration
    """The time between two checks. The default is \"10secs\"."""
    port: str | int
    """The name or number of the port to check instead of the first port."""
    restart: bool
    """Whether an instance that fails the check is replaced. Otherwise it only gets no traffic."""
    tcp: bool
    """The port must accept connections."""
    timeout: Duration
    """A check that takes longer fails. The default is \"20secs\"."""
    tls: bool
    """Requests the path over HTTPS, without verifying the certificate."""


class Identity(TypedDict, total=False):
    """The tokens that each task of a job gets."""

    algorithm: Literal["ES256", "RS256"]
    """The signature of the tokens for `audiences`. The default is ES256. Azure needs RS256."""
    all_teams: bool
    """Lets the tasks discover the services of all teams. Only an administrator may set it."""
    audiences: dict[str, str]
    """The audiences of tokens for outside services, each under the name of its file."""
    ttl: Duration
    """How long a token is valid. The default is 10 minutes."""


class _Instance(TypedDict):
    address: str
    """The IP address or host name to connect to."""
    agent_id: str
    framework: str
    """The name of its framework."""
    hostname: str
    """The host name of its agent."""
    labels: dict[str, str]
    ports: list[Port]
    state: Literal["healthy", "unhealthy", "starting", "stopping"]
    task_id: str


class Instance(_Instance, total=False):
    """One task of a service."""

    dns_name: str
    """The name in DNS of a job's instance, without the domain. Its successors have the same name."""
    unready_reason: str
    """Why the instance is not ready."""


class _Job(TypedDict):
    name: str
    """Letters, digits, '-' and '_'."""


class Job(_Job, total=False):
    """A batch job, a service or a schedule. It needs `command` or `image`."""

    after: list[str]
    """Jobs that must succeed first, and services that must be ready. `NAME:started` only has to run, `NAME:any` only has to finish, and `NAME:failed` must not succeed."""
    args: list[str | Template]
    """Arguments for the entrypoint of the image: text or templates."""
    array: str
    """The indexes of the tasks of a batch job, such as \"1-10\" or \"1,3,7-20:2\". It sets `count`."""
    backoff: Duration
    """The delay before the first retry. It doubles with each failure."""
    command: str | list[str]
    """A shell command, or a program and its arguments as a list."""
    constraints: list[str]
    """Conditions that an agent has to meet, such as `rack == r1`."""
    container_ports: dict[str, int]
    """The ports in the container that named ports map to."""
    count: int
    """The number of tasks of a batch job, or of instances of a service. The default is 1."""
    cpus: Amount
    """CPUs per task, such as 2, 0.5 or 500m. The default is 0.1."""
    disk: Amount
    """Disk space per task, in MB or with a unit."""
    duration: Duration
    """The expected run time of a task, used to order the queue."""
    ends_with_rank_0: bool
    """The result of task 0 is the result of the gang, and stops the other tasks."""
    env: dict[str, str | Template]
    """Environment variables: text or a template."""
    every_agent: bool
    """Runs one instance of a service on each suitable agent."""
    fetch: list[str | Fetch]
    """URIs to download into the sandbox."""
    files: dict[str, str | SecretFile | Template | TextFile | TemplateFile]
    """Read-only files, by their path in the sandbox or their absolute path in the container."""
    force_pull: bool
    """Each task asks the registry for the image, even if its agent has stored that tag."""
    gang: bool
    """The tasks start together or not at all, and are retried together."""
    gpus: int
    """GPUs per task."""
    identity: bool | Identity
    """Gives each task a short-lived token that names its team, job and task."""
    image: str
    """The container image, such as debian:13."""
    image_secret: str
    """The secret with the Docker configuration for pulling the image."""
    image_user: bool
    """The tasks run as the image's `USER`. `user` then only owns the job."""
    labels: dict[str, str]
    """Labels of the tasks."""
    lost_after: Duration
    """A task is replaced after this long without contact with its agent."""
    max_running: int
    """Maximum number of tasks of an array that run concurrently; 0 for no limit."""
    mem: Amount
    """Memory per task, in MB or with a unit. The default is 128.0."""
    named_ports: dict[str, int | Literal["auto"]]
    """Additional ports, available as `$PORT_NAME`."""
    network: str
    """`host` (the default), `bridge`, or the name of a CNI network."""
    one_per_agent: bool
    """Never runs two tasks of the job on one agent."""
    output: str
    """The file to which standard output and standard error are appended."""
    overlap: bool
    """With `true`, a scheduled run starts even if the previous one has not finished. With `false`, a batch job waits for the earlier jobs of its name."""
    port_variables: dict[str, str]
    """Further variables for ports, such as {PORT: http}."""
    ports: int
    """The number of ports per task, available as `$PORT0`, `$PORT1`."""
    preemptible: bool
    """The tasks may borrow idle resources, and be evicted for a higher priority or a guarantee."""
    priority: int
    """Jobs with higher priorities start first."""
    resource_pool: Literal["reserved", "unreserved"]
    """Restricts the tasks to reserved or to unreserved resources."""
    retries: int
    """The number of retries for a failed task."""
    role: str
    """The role whose share and quota the tasks use; by default the team's."""
    schedule: str
    """A cron expression, such as '0 3 * * *'."""
    secrets: dict[str, str]
    """Environment variables, each with the name of its secret."""
    service: bool | ServiceSettings
    """Makes the job a service, whose tasks are replaced when they exit."""
    sidecars: list[Sidecar]
    """Containers that start before each task, in this order, and share its network and volumes."""
    slurm: Slurm
    """Runs the command as Slurm runs a batch script. `caprock job submit SCRIPT` sets it."""
    spread: str
    """The agent attribute over whose values the tasks are distributed."""
    stop_grace: Duration
    """The time between the stop signal and SIGKILL."""
    stop_main_only: bool
    """Only the main program gets the stop signal, instead of all processes of a task."""
    stop_signal: str
    """The signal that stops a task instead of SIGTERM, such as SIGINT."""
    team: str
    """The team that owns the job. The default is the selected team."""
    time_limit: Duration
    """A task that runs longer is stopped, and fails. The default is that of the team."""
    time_zone: str
    """The time zone of the schedule. The default is UTC."""
    user: str
    """The user that runs the tasks; by default the team's first. Without one, the CLI names the local user, and other clients must name a user."""
    volumes: list[Volume]
    """Persistent volumes and directories of the host."""
    warn_before: Duration
    """A task gets `warn_signal` this long before its time limit, so that it can save its state."""
    warn_signal: str
    """The signal for `warn_before`. The default is SIGUSR1."""
    work_dir: str
    """The directory in which the command starts, instead of the sandbox."""


class _JobStatus(TypedDict):
    framework_id: str
    """The runner's framework ID, which is needed to locate the sandboxes."""
    id: int
    """The ID of a job. IDs start at 1 and are never reused."""
    kind: Literal["batch", "service", "scheduled"]
    name: str
    priority: int
    runs: list[Run]
    spec: Job
    state: Literal["cancelling", "succeeded", "failed", "cancelled", "blocked", "queued", "running", "scheduled"]
    submitted_at: int
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    tasks: TaskCounts
    """The number of its tasks in each state."""
    user: str
    version: int


class JobStatus(_JobStatus, total=False):
    """One job with its tasks."""

    after: list[int]
    cancelled_by: str
    """The principal who has cancelled it."""
    crashes: Crashes
    """It is present while a service keeps failing, even if its instances run at the moment."""
    deployments: list[Deployment]
    """The results of the recent requests that have changed a service or a schedule, oldest first."""
    details_expired: bool
    """Whether the job has left the history, so that only its outcome is known. `spec` then lacks most fields, and only a batch job with one task has `runs`."""
    ended_at: int
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    expected_ms: int
    """The expected duration of one task."""
    expected_start: int
    """When that task is expected to start, by the time limits of the work before it. It is absent if that cannot be predicted."""
    history: list[VersionSummary]
    """The recent versions of a service, oldest first."""
    hostnames: dict[str, str]
    """The host names of the tasks' agents, by agent ID. Agents that were removed are missing."""
    labels: dict[str, str]
    next_start: int
    """When a scheduled job starts next."""
    notes: list[str]
    """What else the user should know, such as a limit that is not enforced."""
    obstacle: QueueObstacle
    """The job or the limit that keeps that task from starting now."""
    on_hold: bool
    """Whether a user keeps it from starting tasks."""
    position: int
    """The place of its next task in the queue of its role, where 1 is the first. It is absent unless a task waits for resources."""
    principal: str
    """Who has submitted its current definition. It is absent without authentication."""
    reason: str
    """Why it is waiting or has failed, or what else needs attention."""
    revision: str
    """Identifies the definition, for `If-Match`. Updates and actions change it, and the state of tasks does not."""
    rollout: Rollout
    schedule: Schedule
    """The state of this schedule, or of the schedule that started this job."""
    skipped_runs: int
    """How many runs in a row a schedule has skipped. It is present once that needs attention."""
    started_by: int
    """The ID of a job. IDs start at 1 and are never reused."""
    team: str
    """Absent for the default team."""
    timeline: list[Attempt]
    """Up to 100 finished attempts of all runs, oldest first. If there are more, the successes and then the oldest are left out."""
    unhealthy: int
    """The number of a service's instances that run but fail a health check, if there are any."""
    unneeded: bool
    """Whether it was cancelled because the failure that it has waited for did not happen."""
    unreachable: int
    """How many of the tasks that count as running are on agents without contact, if there are any."""
    volumes: list[VolumeSummary]
    """The persistent volumes that belong to the name of a service."""


class _JobSummary(TypedDict):
    id: int
    """The ID of a job. IDs start at 1 and are never reused."""
    kind: Literal["batch", "service", "scheduled"]
    name: str
    priority: int
    state: Literal["cancelling", "succeeded", "failed", "cancelled", "blocked", "queued", "running", "scheduled"]
    submitted_at: int
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    tasks: TaskCounts
    """The number of its tasks in each state."""
    user: str


class JobSummary(_JobSummary, total=False):
    """One job in a list."""

    crashes: Crashes
    """It is present while a service keeps failing, even if its instances run at the moment."""
    ended_at: int
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    expected_start: int
    """When that task is expected to start, by the time limits of the work before it. It is absent if that cannot be predicted."""
    labels: dict[str, str]
    next_start: int
    """When a scheduled job starts next."""
    obstacle: QueueObstacle
    """The job or the limit that keeps that task from starting now."""
    on_hold: bool
    """Whether a user keeps it from starting tasks."""
    position: int
    """The place of its next task in the queue of its role, where 1 is the first. It is absent unless a task waits for resources."""
    principal: str
    """Who has submitted its current definition. It is absent without authentication."""
    reason: str
    """Why it is waiting or has failed, or what else needs attention."""
    skipped_runs: int
    """How many runs in a row a schedule has skipped. It is present once that needs attention."""
    started_by: int
    """The ID of a job. IDs start at 1 and are never reused."""
    team: str
    """Absent for the default team."""
    unhealthy: int
    """The number of a service's instances that run but fail a health check, if there are any."""
    unneeded: bool
    """Whether it was cancelled because the failure that it has waited for did not happen."""
    unreachable: int
    """How many of the tasks that count as running are on agents without contact, if there are any."""


class JobTasks(TypedDict):
    """A number of tasks of one job."""

    job: int
    """The ID of a job. IDs start at 1 and are never reused."""
    tasks: int


class _LogPiece(TypedDict):
    complete: bool
    """Whether the attempt has finished, and this piece is the end of its output."""
    more: bool
    """Whether more output can be read immediately."""
    next_offset: int
    """The `offset` of the next request."""
    offset: int
    """The position of the text in bytes. It is later than requested if log rotation has deleted the bytes before it."""
    text: str
    """The output. Invalid UTF-8 is replaced with U+FFFD."""


class LogPiece(_LogPiece, total=False):
    """A part of the output of one attempt."""

    state_age_ms: int
    """If no leader was asked, the age of the state from which the attempt was chosen. The output itself is current."""
    task: str
    """The task ID of the attempt. It is absent until the first attempt has been launched."""


class _Plan(TypedDict):
    action: Literal["create", "update", "unchanged"]
    changes: list[Change]
    name: str
    notes: list[str]
    """What else the user should know, such as a pause for promotion."""
    starts: list[AgentTasks]
    """The agents on which tasks would start."""
    stops: list[AgentTasks]
    """The agents on which tasks would be stopped."""
    unplaced: int
    """The number of tasks that cannot start now."""


class Plan(_Plan, total=False):
    """What would happen to one job."""

    evicts: list[JobTasks]
    """The preemptible jobs that would lose tasks."""
    id: int
    """The ID of the service or schedule that would be updated."""
    kind: str
    """`batch`, `service` or `scheduled`."""
    previous_count: int
    """The current count of the service, if the submission would change it."""
    reason: str
    """The reason why those tasks cannot start."""
    revision: str
    """With this in `If-Match`, the submission fails if the service or schedule was created, changed or cancelled since the plan. It is absent for a batch job, and for hidden changes."""
    team: str
    """Absent for the default team."""


class Port(TypedDict):
    """A port at the address of an instance."""

    name: str | None
    number: int
    protocol: str | None
    """The protocol, such as `tcp`, if the task declares one."""


class _Predecessor(TypedDict):
    count: int
    """The number of instances."""
    version: int


class Predecessor(_Predecessor, total=False):
    """What a service ran when a deployment started. An update that had not completed does not count."""

    had_other_routes: bool
    """Whether the deployment changes the routes."""


class _QueueObstacle(TypedDict):
    kind: Literal["waiting_job", "running_job", "limit", "guarantee", "maintenance", "frameworks", "other"]


class QueueObstacle(_QueueObstacle, total=False):
    """What a waiting job has to wait for."""

    agent: str
    """The host name of the agent whose maintenance is in the way."""
    job: int
    """The job that is in the way. It is absent if the caller may not see that job."""
    role: str
    """The role whose quota is in the way. It is absent if the caller may not see that role."""


class _Rollout(TypedDict):
    desired: int
    ready: int
    """Instances that run the current version and have been healthy for the minimum time."""
    state: Literal["progressing", "complete", "blocked", "canary", "failed"]


class Rollout(_Rollout, total=False):
    """The progress of a service towards running its latest submission."""

    promoted_version: int
    """While an update waits for promotion, the version that the other instances keep running."""


class Route(TypedDict, total=False):
    """HTTP requests for a host, a path prefix or both, or TCP connections to a port of the proxy. The short form is `HOST`, `HOST/PATH` or `/PATH`."""

    ca: str
    """The PEM text of the CAs that issue the certificates of HTTPS instances."""
    host: str
    """The host name of HTTP requests."""
    insecure_skip_verify: bool
    """Accepts any certificate from HTTPS instances."""
    path: str
    """The path prefix of HTTP requests, such as /api."""
    port: str
    """The named port that receives the traffic instead of the first port."""
    protocol: Literal["http", "https", "h2c", "grpc"]
    """What the instances speak: http, https, or h2c, which is also grpc."""
    server_name: str
    """The name in the instances' certificates, if it is not the host."""
    strip_path: bool
    """Removes the prefix before a request is forwarded."""
    tcp: int
    """The port on which proxies accept TCP connections for the service."""


class _Run(TypedDict):
    failures: int
    index: int
    """The index of a task or an instance."""
    state: str
    """`waiting`, `starting`, `running`, `stopping`, `unreachable`, or the outcome."""


class Run(_Run, total=False):
    """A run, shown as its live task or else its last one."""

    agent: TaskAgent
    attempts: list[Attempt]
    """The most recent attempts before this one, oldest first."""
    cpu_ms: int
    """The CPU time that the attempt has used, with its sidecars. It is absent while the attempt runs, and if it was not measured."""
    ended_at: int
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    evicted_for_job: int
    """The job for which it was evicted, if the caller may see that job."""
    evicted_for_role: str
    """The role for whose guarantee it was evicted, if the caller may see that role."""
    exit_code: int
    """The exit code of the command. It is absent if a signal terminated the command, or if the command did not start or its agent was lost."""
    failed_sidecar: str
    """The name of the sidecar whose failure has ended the attempt."""
    has_sidecars: bool
    """Whether the task has sidecars, and so runs in a task group."""
    healthy: bool
    id: str
    message: str
    named_ports: dict[str, int]
    next_try: int
    """The time of the next retry."""
    peak_mem_bytes: int
    """The most memory that the attempt has used, without the file cache. It is absent like `cpu_ms`."""
    ports: list[int]
    """The ports of a live task, in the order of `$PORT0`, `$PORT1`."""
    ready: bool
    """Whether a live instance of a service is ready for traffic."""
    reason: Literal["completed", "exit", "signal", "time_limit", "memory", "disk", "process_limit", "failed_check", "sidecar", "launch_failure", "eviction", "gang", "drain", "update", "restart", "rollback", "scale", "replacement", "cancel", "kill", "lost_agent", "unknown"]
    """Why the last attempt has ended. It is absent while the run has a task."""
    replaces: Run
    """The instance that keeps serving until this one is healthy."""
    requested_by: str
    """The principal who asked for the stop. It is absent without authentication."""
    signal: int
    """The number of the signal that terminated the command."""
    started_at: int
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    unready_message: str
    """The same for users, with the cause of a failing check."""
    unready_reason: str
    """Why it is not: `starting`, `check_failing`, `sidecar_failing`, `no_contact` or `stopping`."""
    version: int
    """The version of the service that a live task runs."""


class _Schedule(TypedDict):
    failed: int
    """Number of consecutive failed runs."""
    id: int
    """The ID of a job. IDs start at 1 and are never reused."""
    next_starts: list[int]
    paused: bool
    skipped: int
    """Total number of skipped runs."""


class Schedule(_Schedule, total=False):
    """The state of a schedule."""

    reason: str
    time_zone_release: str
    """The IANA release whose rules give these times, such as `2026f`. It is absent for UTC."""


class _SecretFile(TypedDict):
    secret: str
    """The secret that holds the contents."""


class SecretFile(_SecretFile, total=False):
    """The contents of a secret."""

    mode: str
    """The permissions in octal, such as \"0440\"."""


class ServiceSettings(TypedDict, total=False):
    """The settings of a service."""

    auto_promote: bool
    """Promotes the canaries as soon as all of them are ready."""
    canaries: int
    """An update starts this many new instances and then waits for `caprock job promote`."""
    health: Health
    """The health check. Without one, a running instance is healthy."""
    keep_count: bool
    """An update keeps the number of instances, so `count` applies only to the first version."""
    min_healthy_time: Duration
    """How long a new instance must stay healthy to count as ready."""
    parallel: int
    """The number of instances that an update replaces at a time. The default is 1."""
    progress_deadline: Duration
    """An update without progress for this long is rolled back."""
    routes: list[str | Route]
    """What proxies send to the service."""
    stop_delay: Duration
    """How long an instance keeps running after it has left service discovery."""
    stop_first: bool
    """An update stops an old instance before it starts the new one. This needs no spare capacity, but reduces availability."""


class _ServiceSummary(TypedDict):
    dns_name: str
    """The name in DNS, without the domain."""
    framework: str
    healthy: int
    name: str
    total: int
    """The number of its tasks."""


class ServiceSummary(_ServiceSummary, total=False):
    """One entry in the response of `GET /services`."""

    desired: int
    """The number of instances that a job should have."""
    last_failure: str
    """How an instance of a job has last failed, while too few of them are healthy."""
    team: str
    """`None` is the default team."""
    unreachable: int
    """How many of the healthy instances are on agents without contact, if there are any. They stay listed while the service has no others."""


class _Sidecar(TypedDict):
    name: str
    """A letter, followed by letters, digits, '-' and '_'."""


class Sidecar(_Sidecar, total=False):
    """A container beside each task of a job. Fields mean the same as in the job."""

    args: list[str | Template]
    """Arguments for the entrypoint of the image: text or templates."""
    command: str | list[str]
    """A shell command, or a program and its arguments as a list."""
    cpus: Amount
    """CPUs, in addition to those of the task. The default is 0.1."""
    env: dict[str, str | Template]
    """Environment variables: text or a template."""
    files: dict[str, str | SecretFile | Template | TextFile | TemplateFile]
    """Files by path."""
    health: Health
    """The next container starts when this check has passed."""
    image: str
    """The container image."""
    init: bool
    """The next container starts when this one has exited with 0."""
    mem: Amount
    """Memory, in addition to that of the task. The default is 128.0."""
    secrets: dict[str, str]
    """Environment variables, each with the name of its secret."""


class Slurm(TypedDict, total=False):
    """What a batch script gets besides Slurm's variables, its file name patterns and `srun`."""

    all_cpus: bool
    """Each task gets all CPUs of an agent that has at least `cpus`."""
    all_memory: bool
    """Each task gets all memory of an agent that has at least `mem`."""
    append: bool
    """Appends to the output files instead of truncating them."""
    environment: dict[str, str]
    """Variables that override all others. They are stored encrypted, and never returned."""
    error: str
    """The file for standard error, instead of `output`."""
    input: str
    """The file to read as standard input."""
    job_name: str
    """The name in `%x` and `$SLURM_JOB_NAME`, if it is not the job's."""
    ntasks: int
    """The number of processes that `srun` starts. They share the task's CPUs."""
    signal: str
    """A signal before the time limit, as in `sbatch --signal`, such as \"B:USR1@60\"."""
    singleton: bool
    """Waits until the user's earlier jobs with the same name have finished."""
    stored_environment: str
    """Replaces `environment` in a submitted job. Only the same principal can submit it again."""
    umask: str
    """The umask in octal, such as \"0022\"."""


class TaskAgent(TypedDict):
    """The agent of a task."""

    address: str
    """The agent's address as `host:port`."""
    id: str


class TaskCounts(TypedDict):
    """The number of tasks in each state."""

    cancelled: int
    failed: int
    running: int
    succeeded: int
    waiting: int


class Template(TypedDict):
    """Text that is filled in when a task starts."""

    template: str
    """Text with placeholders such as `{{ port.http }}` or `{{ secret.NAME }}`."""


class TemplateFile(TypedDict):
    """A file with a template and permissions."""

    mode: str
    """The permissions in octal, such as \"0755\"."""
    template: str
    """Text with placeholders such as `{{ port.http }}` or `{{ secret.NAME }}`."""


class _TextFile(TypedDict):
    text: str
    """The contents, as they are written."""


class TextFile(_TextFile, total=False):
    """A file with text and permissions."""

    mode: str
    """The permissions in octal, such as \"0755\"."""


class _VersionSummary(TypedDict):
    changes: list[str]
    """The names of the fields that differ from the version before."""
    created_at: int
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    state: str
    """One of `current`, `deployed`, `rolled back` and `superseded`. The last means that another version replaced this one before its rollout was complete."""
    version: int


class VersionSummary(_VersionSummary, total=False):
    """One version of a service."""

    author: str
    """Who has asked for it. It is absent without authentication."""
    failure: str


class _Volume(TypedDict):
    path: str
    """The path in the sandbox, or the absolute path in the container."""


class Volume(_Volume, total=False):
    """A persistent volume, which has `name` and `size`, a directory of the host, or an empty directory that a task shares with its sidecars."""

    host_path: str
    """An existing absolute path on the agent."""
    name: str
    """Identifies a persistent volume across the versions of a service."""
    read_only: bool
    """Prevents writes to a directory of the host."""
    size: Amount
    """The size of a persistent volume, in MB or with a unit."""


class VolumeSummary(TypedDict):
    """A persistent volume of one instance."""

    agent_id: str
    hostname: str
    id: str
    """The persistence ID, as `caprock volume` shows it."""
    index: int
    """The index of a task or an instance."""
    name: str
    """The name in the job file, or `*` for all volumes on an agent that was removed."""
    size_mb: float | None
    """The volume's size, or `None` if the agent was removed."""

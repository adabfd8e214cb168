"""The JSON of the jobs API and of service discovery, as typed dicts.

A job has the fields of a job file. Responses of a newer cluster may have more fields.
"""

# Generated from the Rust types by `CAPROCK_WRITE_DOCS=1 script/test reference`. Do not edit.
# ruff: noqa: E501
# fmt: off

from collections.abc import Sequence
from typing import Any, Literal, NotRequired, TypedDict

# A number with a unit, such as "90s" or "1h30m".
Duration = str
# A number, or text with a unit, such as "500m" or "2GB".
Amount = float | str


class AgentTasks(TypedDict):
    """A number of tasks on one agent."""

    agent_id: str
    hostname: str
    tasks: int


class Attempt(TypedDict):
    """A finished attempt of a run."""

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
    cpu_ms: NotRequired[int]
    """The CPU time that the attempt has used, with its sidecars. It is absent while the attempt runs, and if it was not measured."""
    evicted_for_job: NotRequired[int]
    """The job for which it was evicted, if the caller may see that job."""
    evicted_for_role: NotRequired[str]
    """The role for whose guarantee it was evicted, if the caller may see that role."""
    exit_code: NotRequired[int]
    """The exit code of the command. It is absent if a signal terminated the command, or if the command did not start or its agent was lost."""
    failed_sidecar: NotRequired[str]
    """The name of the sidecar whose failure has ended the attempt."""
    has_sidecars: NotRequired[bool]
    peak_mem_bytes: NotRequired[int]
    """The most memory that the attempt has used, without the file cache. It is absent like `cpu_ms`."""
    requested_by: NotRequired[str]
    """The principal who asked for the stop. It is absent without authentication."""
    signal: NotRequired[int]
    """The number of the signal that terminated the command."""
    started_at: NotRequired[int]
    """It is absent if the command did not start."""
    version: NotRequired[int]
    """The version of the service that it ran."""


class Change(TypedDict):
    """A field that differs. A value is null if the field is absent or has its default."""

    field: str
    """The path of the field, such as `count` or `env.PORT`."""
    new: Any
    old: Any
    diff: NotRequired[list[str]]
    """For a long value, the lines that differ, as in a unified diff."""


class Crashes(TypedDict):
    """The recent failures of a service that keeps failing."""

    count: int
    """The number of failures in the last 15 minutes that the timeline still has."""
    message: str
    """The same for users."""
    reason: Literal["completed", "exit", "signal", "time_limit", "memory", "disk", "process_limit", "failed_check", "sidecar", "launch_failure", "eviction", "gang", "drain", "update", "restart", "rollback", "scale", "replacement", "cancel", "kill", "lost_agent", "unknown"]
    """The reason of the last one."""


class Deployment(TypedDict):
    """The result of one request that has changed a service or a schedule."""

    number: int
    request: Literal["submit", "scale", "restart", "rollback", "promote", "move"]
    state: Literal["progressing", "waiting", "canary", "ready", "failed", "replaced", "cancelled"]
    author: NotRequired[str]
    """Who has made the request. It is absent without authentication."""
    previous: NotRequired[Predecessor]
    """What an existing service ran before. It is absent until the deployment starts."""
    reason: NotRequired[str]
    """Why it has failed or was replaced, or which instances it has not waited for."""
    version: NotRequired[int]
    """The version of a service that it deploys. It is absent until the deployment starts."""


class Fetch(TypedDict):
    """A file or archive to download into the sandbox: a URI, or a map with `uri` and optionally `executable`, `sha256` and `destination`."""

    uri: str
    """The URI of a file or an archive."""
    destination: NotRequired[str]
    """The file in the sandbox, or a directory if it ends with '/'."""
    executable: NotRequired[bool]
    """Makes the file executable. The default is false."""
    sha256: NotRequired[str]
    """The task fails unless the file has this checksum."""


class Health(TypedDict):
    """A health check. It has exactly one of `http`, `tcp` and `command`."""

    command: NotRequired[str]
    """A shell command that must exit with 0."""
    failures: NotRequired[int]
    """The instance is replaced after this many intervals without a success; with 1, at the first failure. The default is 3."""
    grace: NotRequired[Duration]
    """Failures are ignored for this long after the start, until the first success. Default: an explicit `progress_deadline`, else `10m`."""
    http: NotRequired[str]
    """A path that must respond with 2xx or 3xx."""
    interval: NotRequired[Duration]
    """The time between two checks. A failed check is repeated sooner, and its first success restores traffic. The default is \"10secs\"."""
    port: NotRequired[str | int]
    """The name or number of the port to check. Default: the first."""
    restart: NotRequired[bool]
    """With `false`, a failing instance gets no traffic but keeps running. Default: `true`."""
    tcp: NotRequired[bool]
    """The port must accept connections."""
    timeout: NotRequired[Duration]
    """A check that takes longer fails. The default is \"20secs\"."""
    tls: NotRequired[bool]
    """Requests the path over HTTPS, without verifying the certificate."""


class Identity(TypedDict):
    """The tokens that each task of a job gets."""

    algorithm: NotRequired[Literal["ES256", "RS256"]]
    """The signature of the tokens for `audiences`. Azure needs RS256. Default: `ES256`."""
    all_teams: NotRequired[bool]
    """Lets the tasks discover the services of all teams. Only an administrator may set it."""
    audiences: NotRequired[dict[str, str]]
    """The audiences of tokens for outside services, each under the name of its file."""
    ttl: NotRequired[Duration]
    """How long a token is valid. Default: `10m`."""


class Instance(TypedDict):
    """One task of a service."""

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
    dns_name: NotRequired[str]
    """The name in DNS of a job's instance, without the domain. Its successors have the same name."""
    unready_reason: NotRequired[str]
    """Why the instance is not ready."""


class Job(TypedDict):
    """A batch job, a service or a schedule. It needs `command` or `image`."""

    name: str
    """Letters, digits, `-` and `_`."""
    after: NotRequired[Sequence[str | int]]
    """Jobs that must succeed first, and services that must be ready."""
    args: NotRequired[list[str | Template]]
    """Text or templates for the image's entrypoint, or for the first word of its `Cmd` if it has no entrypoint."""
    array: NotRequired[str]
    """The indexes of the tasks instead of `count`, such as `1-10`."""
    backoff: NotRequired[Duration]
    """The delay before a retry. It doubles each time, up to an hour (services: 5 minutes). Default: `10s` (services: `1s`)."""
    command: NotRequired[str | list[str]]
    """A shell command, or a list of a program and its arguments, which are passed unchanged. Default: the entrypoint of the `image`."""
    commit: NotRequired[str]
    """The Git commit from which `workspace` was taken, which tasks find in `$CAPROCK_JOB_COMMIT`. The CLI and Python set it. A change of it alone updates no service."""
    constraints: NotRequired[list[str]]
    """Conditions that an agent has to meet, such as `rack == r1`."""
    container_ports: NotRequired[dict[str, int]]
    """The ports in the container that named ports map to."""
    count: NotRequired[int]
    """The number of tasks. Each has its index in `$CAPROCK_JOB_INDEX`, starting at 0. Without it, an update keeps the current number. Default: `1`."""
    cpus: NotRequired[Amount]
    """CPUs per task, such as 2, 0.5 or 500m. The default is 0.1."""
    dirty: NotRequired[bool]
    """Whether `workspace` had changes that were not in `commit`."""
    disk: NotRequired[Amount]
    """Disk space per task, in MB or with a unit. Default: `0`."""
    duration: NotRequired[Duration]
    """The expected run time of a task, used to order the queue, and for backfill if there is no `time_limit`."""
    ends_with_rank_0: NotRequired[bool]
    """The result of task 0 is the result of the gang, and stops the other tasks."""
    env: NotRequired[dict[str, str | Template]]
    """Environment variables: text or templates."""
    every_agent: NotRequired[bool]
    """Runs one instance of a service on each agent that meets the constraints, including agents that join later."""
    fetch: NotRequired[list[str | Fetch]]
    """URIs to download into the sandbox."""
    files: NotRequired[dict[str, str | SecretFile | Template | TextFile | TemplateFile]]
    """Read-only files, by their path in the sandbox or their absolute path in the container."""
    force_pull: NotRequired[bool]
    """Each task asks the registry for the image, even if its agent has stored that tag."""
    gang: NotRequired[bool]
    """The tasks start together or not at all, and are retried together."""
    gpus: NotRequired[int]
    """GPUs per task. Default: `0`."""
    identity: NotRequired[bool | Identity]
    """Gives each task a short-lived token that names its team, job and task."""
    image: NotRequired[str]
    """The container image, such as `debian:13`."""
    image_secret: NotRequired[str]
    """The secret with the Docker configuration for pulling the image."""
    image_user: NotRequired[bool]
    """The tasks run as the image's `USER`. The submitter must be allowed to run jobs as root. Not with `image_secret` or `sidecars`."""
    inputs: NotRequired[Sequence[str | int]]
    """Jobs that must succeed first, and whose `results` are unpacked into `inputs/JOB`. Each task has a subdirectory there, named after its index. A schedule means its newest run."""
    labels: NotRequired[dict[str, str]]
    """Labels of the tasks."""
    lost_after: NotRequired[Duration]
    """A task is replaced after this long without contact with its agent. Default: `10m` (services: `1m`; with `stop_first` or `overlap: false`: never)."""
    max_failures: NotRequired[int]
    """An array gives up when this many tasks have failed after all their `retries`. Running tasks finish, but none starts or is retried, and the job fails. `caprock job retry` runs the failed and the skipped tasks, and starts the count again. The default is no limit."""
    max_running: NotRequired[int]
    """Maximum number of tasks of a batch job that run concurrently; 0 for no limit. Default: `0`."""
    mem: NotRequired[Amount]
    """Memory per task, in MB or with a unit. A task that exceeds it is killed, if its agent enforces limits. The default is 128.0."""
    named_ports: NotRequired[dict[str, int | Literal["auto"]]]
    """More ports: `{http: auto, admin: 9000}` sets `$PORT_HTTP` and `$PORT_ADMIN`. A fixed port must be within the agent's `ports` resource."""
    network: NotRequired[str]
    """`host`, `bridge`, or the name of a CNI network. Default: `host`."""
    one_per_agent: NotRequired[bool]
    """Never runs two tasks of the job on one agent."""
    output: NotRequired[str]
    """The file to which standard output and standard error are appended. Default: files in the sandbox."""
    overlap: NotRequired[bool]
    """With `true`, a scheduled run starts even if the previous one has not finished. With `false`, a batch job waits for the earlier jobs of its name."""
    port_variables: NotRequired[dict[str, str]]
    """More variables for ports, for programs that no shell starts: `{PORT: http}` or `{PORT: PORT0}`."""
    ports: NotRequired[int]
    """The number of agent ports per task, available as `$PORT0`, `$PORT1`. Default: `0`."""
    preemptible: NotRequired[bool]
    """The tasks of a batch job may borrow idle resources, and be evicted for a higher priority or a guarantee."""
    priority: NotRequired[int]
    """Jobs with higher priorities start first. Default: `0`."""
    resource_pool: NotRequired[Literal["reserved", "unreserved"]]
    """`reserved` uses only the role's reservations, and `unreserved` leaves them to other jobs. Default: both."""
    results: NotRequired[list[str]]
    """Files and directories of the sandbox that are stored when a batch task exits, with the end of its logs. A task fails if one is missing, except above rank 0 of a gang. Its next attempt finds them in `inputs/NAME`."""
    retries: NotRequired[int]
    """The number of retries for a failed task. Default: `0`."""
    role: NotRequired[str]
    """The role whose share, quota and reservations the tasks use. Default: `jobs`, or the team's first role."""
    schedule: NotRequired[str]
    """A cron expression, such as `0 3 * * *`."""
    secrets: NotRequired[dict[str, str]]
    """Environment variables, each with the name of its secret."""
    service: NotRequired[bool | ServiceSettings]
    """Makes the job a service, whose tasks are replaced when they exit."""
    sidecars: NotRequired[list[Sidecar]]
    """Containers that start before each task, in this order, and share its network and volumes."""
    slurm: NotRequired[Slurm]
    """Runs the command as Slurm runs a batch script. `caprock job submit SCRIPT` sets it."""
    spread: NotRequired[str]
    """Distributes the tasks evenly over the values of this agent attribute, as far as capacity allows."""
    stop_grace: NotRequired[Duration]
    """The time between the stop signal and SIGKILL. A task that is still `starting` is killed immediately. Default: `30s`."""
    stop_main_only: NotRequired[bool]
    """Only the main program gets the stop signal, as with an `image`."""
    stop_signal: NotRequired[str]
    """SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH or SIGPWR. Default: `SIGTERM`, or the image's."""
    team: NotRequired[str]
    """The team that owns the job. Default: the selected team."""
    time_limit: NotRequired[Duration]
    """A task that runs longer is stopped, and fails. Default: the team's."""
    time_zone: NotRequired[str]
    """The time zone of the schedule. Default: `UTC`."""
    user: NotRequired[str]
    """The user that runs the tasks. An update without it keeps the current one. Default: the team's first, else the CLI's local user."""
    values: NotRequired[list[str | float | bool]]
    """Runs one task for each of these values, which it finds in `$CAPROCK_JOB_VALUE` exactly as it is written. It sets `count`, and `array` may give the tasks their indexes. The HTTP API takes a fraction only in quotes."""
    volumes: NotRequired[list[Volume]]
    """Persistent volumes and directories of the host."""
    warn_before: NotRequired[Duration]
    """A task gets `warn_signal` this long before its time limit."""
    warn_signal: NotRequired[str]
    """The signal for `warn_before`: any of `stop_signal`. Default: `SIGUSR1`."""
    work_dir: NotRequired[str]
    """The directory in which the command starts. Default: the sandbox."""
    workspace: NotRequired[str]
    """A directory that is uploaded at submission, and unpacked where each task starts. In a job file it is relative to that file. The HTTP API takes the name that `POST /trees` returns."""


class JobStatus(TypedDict):
    """One job with its tasks."""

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
    after: NotRequired[list[int]]
    awaited_agent: NotRequired[str]
    """The ID of an agent without contact that has a task which must not run twice. The job waits until the agent returns or is marked gone."""
    cancelled_by: NotRequired[str]
    """The principal who has cancelled it."""
    crashes: NotRequired[Crashes]
    """It is present while a service keeps failing, even if its instances run at the moment."""
    deployments: NotRequired[list[Deployment]]
    """The results of the recent requests that have changed a service or a schedule, oldest first."""
    details_expired: NotRequired[bool]
    """Whether the job has left the history, so that only its outcome is known. `spec` then lacks most fields, and only a batch job with one task has `runs`."""
    ended_at: NotRequired[int]
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    expected_ms: NotRequired[int]
    """The expected duration of one task."""
    expected_start: NotRequired[int]
    """By when that task is expected to start, if the work before it uses all of its time. It is absent if that cannot be predicted, and while other tasks of a batch job run."""
    history: NotRequired[list[VersionSummary]]
    """The recent versions of a service, oldest first."""
    hostnames: NotRequired[dict[str, str]]
    """The host names of the tasks' agents, by agent ID. Agents that were removed are missing."""
    inputs: NotRequired[list[Resolved]]
    """The job that each entry of `inputs` has resolved to."""
    labels: NotRequired[dict[str, str]]
    next_start: NotRequired[int]
    """When a scheduled job starts next."""
    notes: NotRequired[list[str]]
    """What else the user should know, such as a limit that is not enforced."""
    obstacle: NotRequired[QueueObstacle]
    """The job or the limit that keeps that task from starting now."""
    on_behalf_of: NotRequired[str]
    """If `principal` is a job, who has submitted that job."""
    on_hold: NotRequired[bool]
    """Whether a user keeps it from starting tasks."""
    position: NotRequired[int]
    """The place of its next task in the queue of its role, where 1 is the first. It is absent unless a task waits for resources."""
    principal: NotRequired[str]
    """Who has submitted its current definition. It is absent without authentication."""
    reason: NotRequired[str]
    """Why it is waiting or has failed, or what else needs attention."""
    results: NotRequired[list[StoredResult]]
    """What its tasks have stored, ordered by index. It outlasts the job's other details."""
    revision: NotRequired[str]
    """Identifies the definition, for `If-Match`. Updates and actions change it, and the state of tasks does not."""
    rollout: NotRequired[Rollout]
    schedule: NotRequired[Schedule]
    """The state of this schedule, or of the schedule that started this job."""
    skipped_runs: NotRequired[int]
    """How many runs in a row a schedule has skipped. It is present once that needs attention."""
    started_by: NotRequired[int]
    """The ID of a job. IDs start at 1 and are never reused."""
    team: NotRequired[str]
    """Absent for the default team."""
    timeline: NotRequired[list[Attempt]]
    """Up to 100 finished attempts of all runs, oldest first. If there are more, the successes and then the oldest are left out."""
    unhealthy: NotRequired[int]
    """The number of a service's instances that run but fail a health check, if there are any."""
    unneeded: NotRequired[bool]
    """Whether it was cancelled because the failure that it has waited for did not happen."""
    unreachable: NotRequired[int]
    """How many of the tasks that count as running are on agents without contact, if there are any."""
    volumes: NotRequired[list[VolumeSummary]]
    """The persistent volumes that belong to the name of a service."""


class JobStorage(TypedDict):
    """What one job keeps in the store. Content that jobs or versions share counts for each of them."""

    id: int
    """The ID of a job. IDs start at 1 and are never reused."""
    name: str
    old_versions_bytes: int
    """The workspaces that a service keeps only for a rollback on request."""
    owner: str
    """The team or the user whose share of the store it uses."""
    results_bytes: int
    """The results of all tasks, with the ends of their logs."""
    workspace_bytes: int
    expires_at: NotRequired[int]
    """When its files are deleted. It is absent while an unfinished job needs them."""
    team: NotRequired[str]
    """It is absent for the default team."""


class JobSummary(TypedDict):
    """One job in a list."""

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
    awaited_agent: NotRequired[str]
    """The ID of an agent without contact that has a task which must not run twice. The job waits until the agent returns or is marked gone."""
    crashes: NotRequired[Crashes]
    """It is present while a service keeps failing, even if its instances run at the moment."""
    ended_at: NotRequired[int]
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    expected_start: NotRequired[int]
    """By when that task is expected to start, if the work before it uses all of its time. It is absent if that cannot be predicted, and while other tasks of a batch job run."""
    labels: NotRequired[dict[str, str]]
    next_start: NotRequired[int]
    """When a scheduled job starts next."""
    obstacle: NotRequired[QueueObstacle]
    """The job or the limit that keeps that task from starting now."""
    on_behalf_of: NotRequired[str]
    """If `principal` is a job, who has submitted that job."""
    on_hold: NotRequired[bool]
    """Whether a user keeps it from starting tasks."""
    position: NotRequired[int]
    """The place of its next task in the queue of its role, where 1 is the first. It is absent unless a task waits for resources."""
    principal: NotRequired[str]
    """Who has submitted its current definition. It is absent without authentication."""
    reason: NotRequired[str]
    """Why it is waiting or has failed, or what else needs attention."""
    skipped_runs: NotRequired[int]
    """How many runs in a row a schedule has skipped. It is present once that needs attention."""
    started_by: NotRequired[int]
    """The ID of a job. IDs start at 1 and are never reused."""
    team: NotRequired[str]
    """Absent for the default team."""
    unhealthy: NotRequired[int]
    """The number of a service's instances that run but fail a health check, if there are any."""
    unneeded: NotRequired[bool]
    """Whether it was cancelled because the failure that it has waited for did not happen."""
    unreachable: NotRequired[int]
    """How many of the tasks that count as running are on agents without contact, if there are any."""


class JobTasks(TypedDict):
    """A number of tasks of one job."""

    job: int
    """The ID of a job. IDs start at 1 and are never reused."""
    tasks: int


class LogPiece(TypedDict):
    """A part of the output of one attempt."""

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
    saved_end: NotRequired[bool]
    """Whether the output before `offset` is missing because the sandbox is unavailable, and only the end of the log was saved."""
    state_age_ms: NotRequired[int]
    """If no leader was asked, the age of the state from which the attempt was chosen. The output itself is current."""
    task: NotRequired[str]
    """The task ID of the attempt. It is absent until the first attempt has been launched."""


class OwnerStorage(TypedDict):
    """What one team or user has in the store."""

    owner: str
    """A user of the default team, or `team:NAME`."""
    unused_bytes: int
    """The size of the workspaces that belong to no job, such as those of refused submissions."""
    used_bytes: int
    """What counts towards its share. Equal content counts once."""


class Plan(TypedDict):
    """What would happen to one job."""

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
    evicts: NotRequired[list[JobTasks]]
    """The preemptible jobs that would lose tasks."""
    id: NotRequired[int]
    """The ID of the service or schedule that would be updated."""
    inputs: NotRequired[list[Resolved]]
    """The job that each entry of `inputs` would resolve to."""
    kind: NotRequired[str]
    """`batch`, `service` or `scheduled`."""
    previous_count: NotRequired[int]
    """The current count of the service, if the submission would change it."""
    reason: NotRequired[str]
    """The reason why those tasks cannot start."""
    revision: NotRequired[str]
    """With this in `If-Match`, the submission fails if the service or schedule was created, changed or cancelled since the plan. It is absent for a batch job, and for hidden changes."""
    team: NotRequired[str]
    """Absent for the default team."""


class Port(TypedDict):
    """A port at the address of an instance."""

    name: str | None
    number: int
    protocol: str | None
    """The protocol, such as `tcp`, if the task declares one."""


class Predecessor(TypedDict):
    """What a service ran when a deployment started. An update that had not completed does not count."""

    count: int
    """The number of instances."""
    version: int
    had_other_routes: NotRequired[bool]
    """Whether the deployment changes the routes."""


class QueueObstacle(TypedDict):
    """What a waiting job has to wait for."""

    kind: Literal["waiting_job", "running_job", "limit", "guarantee", "maintenance", "frameworks", "other"]
    agent: NotRequired[str]
    """The host name of the agent whose maintenance is in the way."""
    job: NotRequired[int]
    """The job that is in the way. It is absent if the caller may not see that job."""
    role: NotRequired[str]
    """The role whose quota is in the way. It is absent if the caller may not see that role."""


class Resolved(TypedDict):
    """An entry of `inputs`, and the job whose results it means."""

    input: str
    """The entry as it is written."""
    follows_schedule: NotRequired[bool]
    """Whether each run of this schedule reads the newest run of another one, which is `job` now."""
    job: NotRequired[int]
    """It is absent if a schedule has no run to read. In a plan, it is also absent for a job of the same submission, which has no ID yet."""
    name: NotRequired[str]
    """The name of that job or schedule, unless it is no longer known."""


class ResultTree(TypedDict):
    """A directory in the store."""

    id: str
    size: int
    """Its size in bytes, as a tar archive."""
    task: str
    """The ID of the task that has stored it."""
    lost: NotRequired[bool]
    """Whether no master has its contents. Backups do not contain results."""


class Rollout(TypedDict):
    """The progress of a service towards running its latest submission."""

    desired: int
    ready: int
    """Instances that run the current version and have been healthy for the minimum time."""
    state: Literal["progressing", "complete", "blocked", "canary", "failed"]
    promoted_version: NotRequired[int]
    """While an update waits for promotion, the version that the other instances keep running."""


class Route(TypedDict):
    """HTTP requests for a host, a path prefix or both, or TCP connections to a port of the proxy. The short form is `HOST`, `HOST/PATH` or `/PATH`."""

    ca: NotRequired[str]
    """The PEM text of the CAs that issue the certificates of HTTPS instances."""
    host: NotRequired[str]
    """The host name of HTTP requests."""
    insecure_skip_verify: NotRequired[bool]
    """Accepts any certificate from HTTPS instances."""
    path: NotRequired[str]
    """The path prefix of HTTP requests, such as /api."""
    port: NotRequired[str]
    """The named port that receives the traffic instead of the first port."""
    protocol: NotRequired[Literal["http", "https", "h2c", "grpc"]]
    """What the instances speak: http, https, or h2c, which is also grpc."""
    server_name: NotRequired[str]
    """The name in the instances' certificates, if it is not the host."""
    strip_path: NotRequired[bool]
    """Removes the prefix before a request is forwarded."""
    tcp: NotRequired[int]
    """The port on which proxies accept TCP connections for the service."""


class Run(TypedDict):
    """A run, shown as its live task or else its last one."""

    failures: int
    index: int
    """The index of a task or an instance."""
    state: str
    """`waiting`, `starting`, `running`, `stopping`, `unreachable`, or the outcome."""
    agent: NotRequired[TaskAgent]
    attempts: NotRequired[list[Attempt]]
    """The most recent attempts before this one, oldest first."""
    cpu_ms: NotRequired[int]
    """The CPU time that the attempt has used, with its sidecars. It is absent while the attempt runs, and if it was not measured."""
    ended_at: NotRequired[int]
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    evicted_for_job: NotRequired[int]
    """The job for which it was evicted, if the caller may see that job."""
    evicted_for_role: NotRequired[str]
    """The role for whose guarantee it was evicted, if the caller may see that role."""
    exit_code: NotRequired[int]
    """The exit code of the command. It is absent if a signal terminated the command, or if the command did not start or its agent was lost."""
    failed_sidecar: NotRequired[str]
    """The name of the sidecar whose failure has ended the attempt."""
    has_sidecars: NotRequired[bool]
    """Whether the task has sidecars, and so runs in a task group."""
    healthy: NotRequired[bool]
    id: NotRequired[str]
    message: NotRequired[str]
    named_ports: NotRequired[dict[str, int]]
    next_try: NotRequired[int]
    """The time of the next retry."""
    peak_mem_bytes: NotRequired[int]
    """The most memory that the attempt has used, without the file cache. It is absent like `cpu_ms`."""
    ports: NotRequired[list[int]]
    """The ports of a live task, in the order of `$PORT0`, `$PORT1`."""
    ready: NotRequired[bool]
    """Whether a live instance of a service is ready for traffic."""
    reason: NotRequired[Literal["completed", "exit", "signal", "time_limit", "memory", "disk", "process_limit", "failed_check", "sidecar", "launch_failure", "eviction", "gang", "drain", "update", "restart", "rollback", "scale", "replacement", "cancel", "kill", "lost_agent", "unknown"]]
    """Why the last attempt has ended. It is absent while the run has a task."""
    replaces: NotRequired[Run]
    """The instance that keeps serving until this one is healthy."""
    requested_by: NotRequired[str]
    """The principal who asked for the stop. It is absent without authentication."""
    signal: NotRequired[int]
    """The number of the signal that terminated the command."""
    started_at: NotRequired[int]
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    unready_message: NotRequired[str]
    """The same for users, with the cause of a failing check."""
    unready_reason: NotRequired[str]
    """Why it is not: `starting`, `check_failing`, `sidecar_failing`, `no_contact` or `stopping`."""
    value: NotRequired[str]
    """Its entry in the job's `values`."""
    version: NotRequired[int]
    """The version of the service that a live task runs."""


class Schedule(TypedDict):
    """The state of a schedule."""

    failed: int
    """Number of consecutive failed runs."""
    id: int
    """The ID of a job. IDs start at 1 and are never reused."""
    next_starts: list[int]
    paused: bool
    skipped: int
    """Total number of skipped runs."""
    reason: NotRequired[str]
    time_zone_release: NotRequired[str]
    """The IANA release whose rules give these times, such as `2026f`. It is absent for UTC."""


class SecretFile(TypedDict):
    """The contents of a secret."""

    secret: str
    """The secret that holds the contents."""
    mode: NotRequired[str]
    """The permissions in octal, such as \"0440\"."""


class ServiceSettings(TypedDict):
    """The settings of a service."""

    auto_promote: NotRequired[bool]
    """Promotes the canaries as soon as all of them are ready."""
    canaries: NotRequired[int]
    """An update starts this many new instances and then waits for `caprock job promote`. Default: `0`."""
    health: NotRequired[Health]
    """The health check. Without one, a running instance is healthy."""
    keep_count: NotRequired[bool]
    """An update keeps the number of instances, so `count` applies only to the first version."""
    min_healthy_time: NotRequired[Duration]
    """How long a new instance, or one that returns after being cut off, must stay healthy before an update counts it. Default: `10s`."""
    parallel: NotRequired[int]
    """The number of instances that an update replaces at a time. The default is 1."""
    progress_deadline: NotRequired[Duration]
    """An update is rolled back if no further instance becomes ready for this long. Default: `10m`, or more if the job's other times need it."""
    routes: NotRequired[list[str | Route]]
    """The requests that a proxy sends to the service."""
    stop_delay: NotRequired[Duration]
    """The time between leaving service discovery and being stopped. Default: `2s` with ports, else `0s`."""
    stop_first: NotRequired[bool]
    """An instance starts only after its predecessor has exited, even if that is on an agent without contact, unless `lost_after` is set. This needs no spare capacity, but reduces availability."""


class ServiceSummary(TypedDict):
    """One entry in the response of `GET /services`."""

    dns_name: str
    """The name in DNS, without the domain."""
    framework: str
    healthy: int
    name: str
    total: int
    """The number of its tasks."""
    desired: NotRequired[int]
    """The number of instances that a job should have."""
    last_failure: NotRequired[str]
    """How an instance of a job has last failed, while too few of them are healthy."""
    team: NotRequired[str]
    """`None` is the default team."""
    unreachable: NotRequired[int]
    """How many of the healthy instances are on agents without contact, if there are any. They stay listed while the service has no others."""


class Sidecar(TypedDict):
    """A container beside each task of a job. Fields mean the same as in the job."""

    name: str
    """Starts with a letter. The task ID is the main task's, with `.NAME`."""
    args: NotRequired[list[str | Template]]
    """Arguments for the image's entrypoint."""
    command: NotRequired[str | list[str]]
    """A shell command, or a list."""
    cpus: NotRequired[Amount]
    """CPUs, added to the job's. The default is 0.1."""
    env: NotRequired[dict[str, str | Template]]
    """Environment variables."""
    files: NotRequired[dict[str, str | SecretFile | Template | TextFile | TemplateFile]]
    """Files by path."""
    health: NotRequired[Health]
    """The next container starts when this check has passed."""
    image: NotRequired[str]
    """The container image."""
    init: NotRequired[bool]
    """The next container starts when this one has exited with 0."""
    mem: NotRequired[Amount]
    """Memory, added to the job's. The default is 128.0."""
    secrets: NotRequired[dict[str, str]]
    """Environment variables from secrets."""


class Slurm(TypedDict):
    """What a batch script gets besides Slurm's variables, its file name patterns and `srun`."""

    all_cpus: NotRequired[bool]
    """Each task gets all CPUs of an agent that has at least `cpus`."""
    all_memory: NotRequired[bool]
    """Each task gets all memory of an agent that has at least `mem`."""
    append: NotRequired[bool]
    """Appends to the output files instead of truncating them."""
    environment: NotRequired[dict[str, str]]
    """Variables that override all others. They are stored encrypted, and never returned."""
    error: NotRequired[str]
    """The file for standard error, instead of `output`."""
    input: NotRequired[str]
    """The file to read as standard input."""
    job_name: NotRequired[str]
    """The name in `%x` and `$SLURM_JOB_NAME`, if it is not the job's."""
    no_requeue: NotRequired[bool]
    """A task that is interrupted, for example by a drain, fails instead of starting again."""
    ntasks: NotRequired[int]
    """The number of processes that `srun` starts. They share the task's CPUs."""
    signal: NotRequired[str]
    """A signal before the time limit, as in `sbatch --signal`, such as \"B:USR1@60\"."""
    singleton: NotRequired[bool]
    """Waits until the user's earlier jobs with the same name have finished."""
    stored_environment: NotRequired[str]
    """Replaces `environment` in a submitted job. Only the same principal can submit it again."""
    umask: NotRequired[str]
    """The umask in octal, such as \"0022\"."""


class Storage(TypedDict):
    """The contents of the store, as far as the caller may see them."""

    jobs: list[JobStorage]
    """The jobs that have files, beginning with the largest."""
    limit_bytes: int
    """What one owner may fill, which is the setting `max-store-size`."""
    omitted_jobs: int
    """The number of smaller jobs that `limit` has left out."""
    owners: list[OwnerStorage]
    """The owners, beginning with the largest."""
    used_bytes: int
    """What all owners occupy."""


class StoredResult(TypedDict):
    """What the attempts at one index have stored."""

    index: int
    """The index of a task or an instance."""
    logs: ResultTree
    """The end of the logs of the last attempt that was stored."""
    owner: str
    """The team or the user whose share of the store it uses."""
    saved_at: int
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    expires_at: NotRequired[int]
    """When it is deleted. It is absent while an unfinished job needs it."""
    files: NotRequired[ResultTree]
    """The paths in `results`, from the last attempt that has left any of them."""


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


class TextFile(TypedDict):
    """A file with text and permissions."""

    text: str
    """The contents, as they are written."""
    mode: NotRequired[str]
    """The permissions in octal, such as \"0755\"."""


class VersionSummary(TypedDict):
    """One version of a service."""

    changes: list[str]
    """The names of the fields that differ from the version before."""
    created_at: int
    """A wall-clock time in milliseconds since the Unix epoch, as read by some process."""
    state: str
    """One of `current`, `deployed`, `rolled back` and `superseded`. The last means that another version replaced this one before its rollout was complete."""
    version: int
    author: NotRequired[str]
    """Who has asked for it. It is absent without authentication."""
    failure: NotRequired[str]
    missing_files: NotRequired[str]
    """Why a rollback cannot return to it, if its workspace or its inputs are gone."""


class Volume(TypedDict):
    """A persistent volume, which has `name` and `size`, a directory of the host, or an empty directory that a task shares with its sidecars."""

    path: str
    """The path in the sandbox, or the absolute path in the container."""
    host_path: NotRequired[str]
    """An existing absolute path on the agent."""
    name: NotRequired[str]
    """Identifies a persistent volume across the versions of a service."""
    read_only: NotRequired[bool]
    """Prevents writes to a directory of the host."""
    size: NotRequired[Amount]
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

"""The JSON of the jobs API and of service discovery, as typed dicts.

A job has the fields of a job file. Responses of a newer cluster may have more fields.
"""

from __future__ import annotations

from typing import Any, Literal, TypedDict, Union

# A number with a unit, such as "90s" or "1h30m".
Duration = str
# A number, or text with a unit, such as "500m" or "2GB".
Amount = Union[float, str]


class Health(TypedDict, total=False):
    http: str
    tls: bool
    tcp: bool
    command: str
    port: str | int
    interval: Duration
    timeout: Duration
    grace: Duration
    failures: int
    restart: bool


class Route(TypedDict, total=False):
    host: str
    path: str
    strip_path: bool
    tcp: int
    port: str
    protocol: Literal["http", "https", "h2c", "grpc"]
    ca: str
    server_name: str
    insecure_skip_verify: bool


class ServiceSettings(TypedDict, total=False):
    health: Health
    parallel: int
    canaries: int
    auto_promote: bool
    keep_count: bool
    stop_first: bool
    min_healthy_time: Duration
    progress_deadline: Duration
    stop_delay: Duration
    routes: list[str | Route]


class Fetch(TypedDict, total=False):
    uri: str
    executable: bool
    sha256: str
    destination: str


class Volume(TypedDict, total=False):
    path: str
    name: str
    size: Amount
    host_path: str
    read_only: bool


class Identity(TypedDict, total=False):
    audiences: dict[str, str]
    ttl: Duration
    all_teams: bool


class SecretFile(TypedDict):
    secret: str


class Template(TypedDict):
    """Text with placeholders such as ``{{ port.http }}``, filled in when a task starts."""

    template: str


class _Named(TypedDict):
    name: str


class Sidecar(_Named, total=False):
    command: str | list[str]
    image: str
    args: list[str]
    cpus: Amount
    mem: Amount
    env: dict[str, str | Template]
    secrets: dict[str, str]
    files: dict[str, str | SecretFile | Template]
    health: Health
    init: bool


class Job(_Named, total=False):
    """A batch job, a service or a schedule."""

    command: str | list[str]
    image: str
    image_secret: str
    image_user: bool
    force_pull: bool
    args: list[str]
    user: str
    role: str
    team: str
    resource_pool: Literal["reserved", "unreserved"]
    cpus: Amount
    mem: Amount
    disk: Amount
    gpus: int
    count: int
    max_running: int
    network: str
    ports: int
    named_ports: dict[str, int | Literal["auto"]]
    container_ports: dict[str, int]
    port_variables: dict[str, str]
    env: dict[str, str | Template]
    secrets: dict[str, str]
    files: dict[str, str | SecretFile | Template]
    volumes: list[Volume]
    fetch: list[str | Fetch]
    labels: dict[str, str]
    priority: int
    gang: bool
    preemptible: bool
    work_dir: str
    output: str
    ends_with_rank_0: bool
    identity: bool | Identity
    retries: int
    backoff: Duration
    time_limit: Duration
    duration: Duration
    lost_after: Duration
    stop_grace: Duration
    stop_signal: str
    after: list[str]
    schedule: str
    time_zone: str
    overlap: bool
    constraints: list[str]
    spread: str
    one_per_agent: bool
    every_agent: bool
    sidecars: list[Sidecar]
    service: bool | ServiceSettings


class TaskCounts(TypedDict):
    waiting: int
    running: int
    succeeded: int
    failed: int
    cancelled: int


class _Summary(TypedDict):
    id: int
    name: str
    kind: Literal["batch", "service", "scheduled"]
    state: Literal[
        "blocked",
        "queued",
        "running",
        "scheduled",
        "cancelling",
        "succeeded",
        "failed",
        "cancelled",
    ]
    user: str
    priority: int
    submitted_at: int
    tasks: TaskCounts


class JobSummary(_Summary, total=False):
    """One job in a list. Times are milliseconds since 1970."""

    team: str
    ended_at: int
    reason: str
    next_start: int
    started_by: int
    labels: dict[str, str]


class Rollout(TypedDict):
    state: Literal["blocked", "progressing", "canary", "complete", "failed"]
    ready: int
    desired: int


class _Run(TypedDict):
    index: int
    state: str
    failures: int


class Run(_Run, total=False):
    """One element of an array or one instance of a service, with its latest task."""

    exit_code: int
    signal: int
    id: str
    agent: dict[str, str]
    ports: list[int]
    named_ports: dict[str, int]
    started_at: int
    ended_at: int
    healthy: bool
    message: str
    version: int


class _Status(JobSummary):
    version: int
    spec: Job
    runs: list[Run]


class JobStatus(_Status, total=False):
    """One job with its tasks."""

    revision: str
    rollout: Rollout
    history: list[dict[str, Any]]
    schedule: dict[str, Any]


class Change(TypedDict):
    field: str
    old: Any
    new: Any


class JobTasks(TypedDict):
    job: int
    tasks: int


class _Plan(TypedDict):
    name: str
    action: Literal["create", "update", "unchanged"]
    changes: list[Change]


class Plan(_Plan, total=False):
    """What submitting one job would do."""

    team: str
    evicts: list[JobTasks]


class Port(TypedDict):
    name: str | None
    number: int
    protocol: str | None


class Instance(TypedDict):
    """One task of a service."""

    task_id: str
    framework: str
    agent_id: str
    hostname: str
    address: str
    ports: list[Port]
    state: Literal["starting", "healthy", "unhealthy", "stopping"]
    labels: dict[str, str]


class _ServiceSummary(TypedDict):
    name: str
    framework: str
    dns_name: str
    healthy: int
    total: int


class ServiceSummary(_ServiceSummary, total=False):
    team: str

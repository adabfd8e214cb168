//! Everything that an agent serves, and who may call it. Anything that is not here is rejected.
//!
//! To add a route, add its row and its arm in `route`. Then regenerate the reference with
//! `CAPROCK_WRITE_DOCS=1 cargo test -p caprock reference`. The end-to-end test `access_table`
//! sends every row of that page to real processes; a `PerObject` row needs a sample request there.

use caprock_auth::acl::Action::*;
use caprock_auth::policy::Acl::{Filter, Open, Path, PerCall, PerObject, Require};
use caprock_auth::policy::Realm::{Executor, Public, Query, ReadOnly, ReadWrite};
use caprock_auth::policy::{ANY, Acl, Call, GET, POST, Route, call, local, reference};

use Endpoint as E;

/// The handlers of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endpoint {
    Ui,
    Health,
    Version,
    SystemStats,
    Flags,
    Metrics,
    MetricsSnapshot,
    LoggingToggle,
    OperatorApi,
    ExecutorApi,
    TaskLookup,
    ResourceProviderApi,
    State,
    Containers,
    Statistics,
    Disk,
    ContainerizerDebug,
    Networks,
    FilesBrowse,
    FilesRead,
    FilesDownload,
    FilesArchive,
    FilesLogs,
    FilesDebug,
    PortForward,
}

const SANDBOX: Acl = PerObject(&[AccessSandboxes]);
const LAUNCH: Acl = PerObject(&[
    LaunchNestedAsUser,
    LaunchNestedUnderParent,
    LaunchStandaloneContainers,
]);
const SESSION: Acl = PerObject(&[
    LaunchSessionsAsUser,
    LaunchSessionsUnderParent,
    LaunchStandaloneContainers,
]);
const WAIT: Acl = PerObject(&[WaitNestedContainers, WaitStandaloneContainers]);
const KILL: Acl = PerObject(&[KillNestedContainers, KillStandaloneContainers]);
const REMOVE: Acl = PerObject(&[RemoveNestedContainers, RemoveStandaloneContainers]);

/// HTTP routes.
#[rustfmt::skip]
pub const ROUTES: &[Route<Endpoint>] = &[
    local(ANY, "/", E::Ui, Public, Open, "Web page. It loads its data from the other routes"),
    local(ANY, "/health", E::Health, Public, Open, "200 while the process is running"),
    local(GET, "/version", E::Version, Public, Open, "Versions of Caprock and the Mesos API"),
    local(GET, "/system/stats.json", E::SystemStats, Public, Open, "Load and memory of the host"),
    local(GET, "/flags", E::Flags, ReadOnly, Require(ViewFlags), "Flags of this agent"),
    local(GET, "/metrics", E::Metrics, ReadOnly, Path,
        "Metrics for Prometheus; those of containers are filtered by `view_containers`"),
    local(GET, "/metrics/snapshot", E::MetricsSnapshot, ReadOnly, Path, "Metrics in JSON"),
    local(POST, "/logging/toggle", E::LoggingToggle, ReadWrite, Path,
        "Raise the log level temporarily"),
    local(POST, "/api/v1", E::OperatorApi, ReadWrite, PerCall, "Operator API"),
    local(POST, "/api/v1/executor", E::ExecutorApi, Executor, Open, "Executor API"),
    local(GET, "/task-lookup", E::TaskLookup, Public, Open,
        "Services for a task of this agent; 403 without the token of its `$CAPROCK_DISCOVERY`"),
    local(ANY, "/api/v1/resource_provider", E::ResourceProviderApi, Public, Open,
        "503: resource providers are not supported"),
    local(GET, "/state", E::State, ReadOnly,
        Filter(&[ViewFrameworks, ViewTasks, ViewExecutors, ViewRoles, ViewFlags]),
        "State of this agent"),
    local(GET, "/containers", E::Containers, ReadOnly, Path,
        "Containers and their usage, filtered by `view_containers`"),
    local(GET, "/monitor/statistics", E::Statistics, ReadOnly, Path,
        "Usage of each executor, filtered by `view_containers`"),
    local(GET, "/disk", E::Disk, ReadOnly, Path,
        "What occupies the disk, filtered by `view_containers` and `view_roles`"),
    local(GET, "/containerizer/debug", E::ContainerizerDebug, ReadOnly, Path,
        "Empty list of pending operations"),
    local(GET, "/networks", E::Networks, ReadOnly, Open, "Names of the container networks"),
    local(GET, "/files/browse", E::FilesBrowse, ReadOnly, SANDBOX, "List a sandbox directory"),
    local(GET, "/files/read", E::FilesRead, ReadOnly, SANDBOX, "Read a part of a sandbox file"),
    local(GET, "/files/download", E::FilesDownload, ReadOnly, SANDBOX, "Download a sandbox file"),
    local(GET, "/files/archive", E::FilesArchive, ReadOnly, SANDBOX,
        "Download a sandbox file or directory as a tar"),
    local(GET, "/files/logs", E::FilesLogs, ReadOnly, SANDBOX, "Read several logs"),
    local(GET, "/files/debug", E::FilesDebug, ReadOnly, Path,
        "Paths of the sandboxes, filtered by `view_executors`"),
    local(POST, "/port-forward", E::PortForward, ReadWrite, SESSION,
        "Connect to a port of a task; `ATTACH_CONTAINER_INPUT` sends the input"),
];

/// Routes that older tools request with the suffix `.json`.
pub const WITH_JSON_SUFFIX: [&str; 6] = [
    "/state",
    "/monitor/statistics",
    "/files/browse",
    "/files/read",
    "/files/download",
    "/files/debug",
];

/// Calls of the operator API.
#[rustfmt::skip]
pub const CALLS: &[Call] = &[
    call("GET_HEALTH", Query, Open),
    call("GET_VERSION", Query, Open),
    call("GET_AGENT", Query, Filter(&[ViewRoles])),
    call("GET_FLAGS", Query, Require(ViewFlags)),
    call("GET_METRICS", Query, Open),
    call("GET_LOGGING_LEVEL", Query, Open),
    call("SET_LOGGING_LEVEL", ReadWrite, Require(SetLogLevel)),
    call("READ_LOG", Query, PerObject(&[AccessMesosLogs, AccessSandboxes])),
    call("LIST_FILES", Query, SANDBOX),
    call("READ_FILE", Query, SANDBOX),
    call("GET_STATE", Query, Filter(&[ViewFrameworks, ViewTasks, ViewExecutors])),
    call("GET_FRAMEWORKS", Query, Filter(&[ViewFrameworks])),
    call("GET_EXECUTORS", Query, Filter(&[ViewFrameworks, ViewExecutors])),
    call("GET_TASKS", Query, Filter(&[ViewFrameworks, ViewTasks])),
    call("GET_CONTAINERS", Query, Filter(&[ViewContainers, ViewStandaloneContainers])),
    call("GET_OPERATIONS", Query, Filter(&[ViewRoles])),
    call("GET_RESOURCE_PROVIDERS", Query, Open),
    call("LAUNCH_CONTAINER", ReadWrite, LAUNCH),
    call("LAUNCH_NESTED_CONTAINER", ReadWrite, LAUNCH),
    call("LAUNCH_NESTED_CONTAINER_SESSION", ReadWrite, SESSION),
    call("ATTACH_CONTAINER_INPUT", ReadWrite, PerObject(&[AttachContainersInput])),
    call("ATTACH_CONTAINER_OUTPUT", ReadWrite, PerObject(&[AttachContainersOutput])),
    call("WAIT_CONTAINER", ReadWrite, WAIT),
    call("WAIT_NESTED_CONTAINER", ReadWrite, WAIT),
    call("KILL_CONTAINER", ReadWrite, KILL),
    call("KILL_NESTED_CONTAINER", ReadWrite, KILL),
    call("UPDATE_CONTAINER_MEMORY_LIMIT", ReadWrite, KILL),
    call("REMOVE_CONTAINER", ReadWrite, REMOVE),
    call("REMOVE_NESTED_CONTAINER", ReadWrite, REMOVE),
    call("PRUNE_IMAGES", ReadWrite, Require(PruneImages)),
    call("MARK_RESOURCE_PROVIDER_GONE", ReadWrite, Require(MarkResourceProvidersGone)),
];

/// Messages of libmesos' executor driver. They pass the checks of the executor API's route.
pub const MESSAGES: &[Call] = &[
    call("RegisterExecutorMessage", Executor, Open),
    call("ReregisterExecutorMessage", Executor, Open),
    call("StatusUpdateMessage", Executor, Open),
    call("ExecutorToFrameworkMessage", Executor, Open),
];

/// Renders the access table as Markdown, for `docs/reference/api.md`.
pub fn api_reference() -> String {
    [
        ("Agent routes", reference::routes(ROUTES)),
        ("Agent calls", reference::calls("Call", CALLS)),
        ("Agent messages", reference::calls("Message", MESSAGES)),
    ]
    .map(|(title, table)| format!("## {title}\n\n{table}"))
    .join("\n")
}

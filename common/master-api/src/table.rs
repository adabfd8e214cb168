//! What a master serves, and who may call it, except for Caprock's own HTTP routes, which
//! `master/own-api/src/routes` declares with their handlers. Anything else is rejected.
//!
//! After a change, regenerate the references with `CAPROCK_WRITE_DOCS=1 script/test reference`. The
//! end-to-end test `access_table` sends every row of `api.md` to real processes; a `PerObject` row
//! needs a sample request there.

use caprock_auth::acl::Action::*;
use caprock_auth::policy::Acl::{Filter, Open, Path, PerCall, PerObject, Require};
use caprock_auth::policy::Realm::{
    Driver, Identity, Jobs, Public, Query, ReadOnly, ReadWrite, Scheduler,
};
use caprock_auth::policy::{
    ANY, Acl, Call, DELETE, GET, Grpc, POST, PUT, call, grpc, leader, local,
};
use caprock_tls::Role;

use crate::route::{Endpoint as E, Route};

const STATE: Acl = Filter(&[ViewFrameworks, ViewTasks, ViewExecutors]);
const SANDBOX: Acl = PerObject(&[AccessSandboxes]);
const STATISTICS: Acl = PerObject(&[GetEndpoints]);
const SESSION: Acl = PerObject(&[
    LaunchSessionsUnderParent,
    LaunchSessionsAsUser,
    AttachContainersInput,
    AttachContainersOutput,
    WaitNestedContainers,
    KillNestedContainers,
]);
const PORT_FORWARD: Acl = PerObject(&[LaunchSessionsUnderParent, LaunchSessionsAsUser]);
const FRAMEWORK: Acl = PerObject(&[
    RegisterFrameworks,
    RunTasks,
    UseSecrets,
    ReserveResources,
    UnreserveResources,
    CreateVolumes,
    DestroyVolumes,
    ResizeVolumes,
]);

/// The HTTP routes of Mesos, and those that a gateway treats specially. A request with an
/// undeclared method is authenticated by the first row of its path.
#[rustfmt::skip]
pub const ROUTES: &[Route] = &[
    local(GET, "/", E::Ui, Public, Open, "Web console. It loads its data from the other routes"),
    local(ANY, "/health", E::Health, Public, Open, "200 while the process is running"),
    local(GET, "/version", E::Version, Public, Open, "Versions of Caprock and the Mesos API"),
    local(ANY, "/redirect", E::Redirect, Public, Open, "307 to the leader"),
    local(ANY, "/system/stats.json", E::SystemStats, Public, Open, "Load and memory of the host"),
    local(GET, "/flags", E::Flags, ReadOnly, Require(ViewFlags), "Flags of this master"),
    local(ANY, "/metrics/snapshot", E::MetricsSnapshot, ReadOnly, Path, "Metrics in JSON"),
    local(POST, "/logging/toggle", E::LoggingToggle, ReadWrite, Path,
        "Raise the log level temporarily"),
    local(GET, "/files/browse", E::FilesBrowse, ReadOnly, Open, "404: a master serves no files"),
    local(GET, "/files/download", E::FilesDownload, ReadOnly, Open,
        "404: a master serves no files"),
    local(GET, "/files/read", E::FilesRead, ReadOnly, Open, "404: a master serves no files"),
    local(GET, "/files/debug", E::FilesDebug, ReadOnly, Path, "Empty list of served files"),

    local(GET, "/agents/{agent_id}/health", E::AgentProxy, ReadOnly, Open,
        "Proxied: 200 if this master reaches the agent"),
    local(GET, "/agents/{agent_id}/files/browse", E::AgentProxy, ReadOnly, SANDBOX,
        "Proxied: list a directory of a sandbox"),
    local(GET, "/agents/{agent_id}/files/read", E::AgentProxy, ReadOnly, SANDBOX,
        "Proxied: read a part of a file as text"),
    local(GET, "/agents/{agent_id}/files/download", E::AgentProxy, ReadOnly, SANDBOX,
        "Proxied: download a file"),
    local(GET, "/agents/{agent_id}/files/archive", E::AgentProxy, ReadOnly, SANDBOX,
        "Proxied: download a file or a directory as a tar"),
    local(GET, "/agents/{agent_id}/files/logs", E::AgentProxy, ReadOnly, SANDBOX,
        "Proxied: read several logs"),
    local(GET, "/agents/{agent_id}/containers", E::AgentProxy, ReadOnly, STATISTICS,
        "Proxied: containers and their usage, filtered by `view_containers`"),
    local(GET, "/agents/{agent_id}/monitor/statistics", E::AgentProxy, ReadOnly, STATISTICS,
        "Proxied: usage of executors, filtered by `view_containers`"),
    local(GET, "/agents/{agent_id}/disk", E::AgentProxy, ReadOnly, STATISTICS,
        "Proxied: what occupies the disk, filtered by `view_containers` and `view_roles`"),
    local(POST, "/agents/{agent_id}/api/v1", E::AgentProxy, Jobs, SESSION,
        "Proxied: run a command in a container, attach to it, wait for it or kill it"),
    local(POST, "/agents/{agent_id}/port-forward", E::AgentProxy, Jobs, PORT_FORWARD,
        "Proxied: connect to a port of a task"),

    leader(POST, "/api/v1/scheduler", E::SchedulerApi, Scheduler, FRAMEWORK, "Scheduler API"),
    leader(POST, "/api/v1", E::OperatorApi, ReadWrite, PerCall, "Operator API"),

    leader(ANY, "/state", E::State, ReadOnly,
        Filter(&[ViewFrameworks, ViewTasks, ViewExecutors, ViewFlags]), "State of the cluster"),
    leader(ANY, "/state-summary", E::StateSummary, ReadOnly, STATE, "Summary of the state"),
    leader(ANY, "/slaves", E::Slaves, ReadOnly, Open, "Agents"),
    leader(ANY, "/frameworks", E::Frameworks, ReadOnly, STATE, "Frameworks"),
    leader(ANY, "/tasks", E::Tasks, ReadOnly, Filter(&[ViewFrameworks, ViewTasks]), "Tasks"),
    leader(ANY, "/roles", E::Roles, ReadOnly, Filter(&[ViewRoles]), "Roles"),

    local(GET, "/console/assets", E::Ui, Public, Open, "Files of the web console"),

    leader(GET, "/weights", E::Weights, Query, Filter(&[ViewRoles]), "Weights of roles"),
    leader(PUT, "/weights", E::Weights, ReadWrite, PerObject(&[UpdateWeights]), "Set weights"),
    leader(GET, "/quota", E::Quota, Query, Filter(&[GetQuotas]), "Quotas of roles"),
    leader(POST, "/quota", E::Quota, ReadWrite, PerObject(&[UpdateQuotas]), "Set a quota"),
    leader(DELETE, "/quota", E::Quota, ReadWrite, PerObject(&[UpdateQuotas]),
        "Remove the quota of the role that follows in the path"),
    leader(POST, "/teardown", E::Teardown, ReadWrite, PerObject(&[TeardownFrameworks]),
        "Remove a framework"),
    leader(POST, "/reserve", E::Reserve, ReadWrite, PerObject(&[ReserveResources]),
        "Reserve resources"),
    leader(POST, "/unreserve", E::Unreserve, ReadWrite, PerObject(&[UnreserveResources]),
        "Remove a reservation"),
    leader(POST, "/create-volumes", E::CreateVolumes, ReadWrite, PerObject(&[CreateVolumes]),
        "Create persistent volumes"),
    leader(POST, "/destroy-volumes", E::DestroyVolumes, ReadWrite, PerObject(&[DestroyVolumes]),
        "Destroy persistent volumes"),

    leader(GET, "/maintenance/schedule", E::MaintenanceSchedule, Query,
        Filter(&[GetMaintenanceSchedules]), "Maintenance schedule"),
    leader(POST, "/maintenance/schedule", E::MaintenanceSchedule, ReadWrite,
        Require(UpdateMaintenanceSchedules), "Replace the maintenance schedule"),
    leader(ANY, "/maintenance/status", E::MaintenanceStatus, ReadOnly,
        Filter(&[GetMaintenanceStatuses]), "Machines that are draining or down"),
    leader(POST, "/machine/down", E::MachineDown, ReadWrite, Require(StartMaintenances),
        "Start maintenance"),
    leader(POST, "/machine/up", E::MachineUp, ReadWrite, Require(StopMaintenances),
        "End maintenance"),
];

/// Calls of the operator API.
#[rustfmt::skip]
pub const CALLS: &[Call] = &[
    call("GET_HEALTH", Query, Open),
    call("GET_VERSION", Query, Open),
    call("GET_MASTER", Query, Open),
    call("GET_FLAGS", Query, Require(ViewFlags)),
    call("GET_METRICS", Query, Open),
    call("GET_LOGGING_LEVEL", Query, Open),
    call("SET_LOGGING_LEVEL", ReadWrite, Require(SetLogLevel)),
    call("READ_LOG", Query, Require(AccessMesosLogs)),
    call("LIST_FILES", Query, Open),
    call("READ_FILE", Query, Open),
    call("GET_STATE", Query, STATE),
    call("SUBSCRIBE", Query, STATE),
    call("GET_AGENTS", Query, Open),
    call("GET_FRAMEWORKS", Query, Filter(&[ViewFrameworks])),
    call("GET_EXECUTORS", Query, Filter(&[ViewFrameworks, ViewExecutors])),
    call("GET_TASKS", Query, Filter(&[ViewFrameworks, ViewTasks])),
    call("GET_OPERATIONS", Query, Filter(&[ViewRoles])),
    call("GET_ROLES", Query, Filter(&[ViewRoles])),
    call("GET_WEIGHTS", Query, Filter(&[ViewRoles])),
    call("UPDATE_WEIGHTS", ReadWrite, PerObject(&[UpdateWeights])),
    call("GET_QUOTA", Query, Filter(&[GetQuotas])),
    call("UPDATE_QUOTA", ReadWrite, PerObject(&[UpdateQuotas])),
    call("SET_QUOTA", ReadWrite, PerObject(&[UpdateQuotas])),
    call("REMOVE_QUOTA", ReadWrite, PerObject(&[UpdateQuotas])),
    call("TEARDOWN", ReadWrite, PerObject(&[TeardownFrameworks])),
    call("RESERVE_RESOURCES", ReadWrite, PerObject(&[ReserveResources, UnreserveResources])),
    call("UNRESERVE_RESOURCES", ReadWrite, PerObject(&[UnreserveResources])),
    call("CREATE_VOLUMES", ReadWrite, PerObject(&[CreateVolumes])),
    call("DESTROY_VOLUMES", ReadWrite, PerObject(&[DestroyVolumes])),
    call("GROW_VOLUME", ReadWrite, PerObject(&[ResizeVolumes])),
    call("SHRINK_VOLUME", ReadWrite, PerObject(&[ResizeVolumes])),
    call("GET_MAINTENANCE_SCHEDULE", Query, Filter(&[GetMaintenanceSchedules])),
    call("GET_MAINTENANCE_STATUS", Query, Filter(&[GetMaintenanceStatuses])),
    call("UPDATE_MAINTENANCE_SCHEDULE", ReadWrite, Require(UpdateMaintenanceSchedules)),
    call("START_MAINTENANCE", ReadWrite, Require(StartMaintenances)),
    call("STOP_MAINTENANCE", ReadWrite, Require(StopMaintenances)),
    call("DRAIN_AGENT", ReadWrite, PerObject(&[DrainAgents, MarkAgentsGone])),
    call("DEACTIVATE_AGENT", ReadWrite, Require(DeactivateAgents)),
    call("REACTIVATE_AGENT", ReadWrite, Require(ReactivateAgents)),
    call("MARK_AGENT_GONE", ReadWrite, Require(MarkAgentsGone)),
];

const ANYONE: &[Role] = &[];
const CLUSTER: &[Role] = &Role::ALL;
const MASTERS: &[Role] = &[Role::Master];
const FORWARDERS: &[Role] = &[Role::Master, Role::Gateway];
const AGENTS: &[Role] = &[Role::Agent];
const AGENTS_OR_MASTERS: &[Role] = &[Role::Agent, Role::Master];
const OF_AGENT: Acl = PerObject(&[RegisterAgents]);
const OPERATORS: &[Role] = &[Role::Operator, Role::Master];

/// gRPC methods. Those that an operator may call also accept a password instead of a certificate.
#[rustfmt::skip]
pub const GRPC: &[Grpc] = &[
    grpc("/caprock.raft.Raft/Append", MASTERS, Public, Open),
    grpc("/caprock.raft.Raft/Vote", MASTERS, Public, Open),
    grpc("/caprock.raft.Raft/PreVote", MASTERS, Public, Open),
    grpc("/caprock.raft.Raft/SendSnapshot", MASTERS, Public, Open),
    grpc("/caprock.raft.Raft/TransferLeader", MASTERS, Public, Open),
    grpc("/caprock.raft.Raft/Presence", MASTERS, Public, Open),
    grpc("/caprock.raft.Raft/ReadIndex", MASTERS, Public, Open),
    grpc("/caprock.raft.Raft/Identify", MASTERS, Public, Open),
    grpc("/caprock.raft.Raft/Join", MASTERS, Public, Open),

    grpc("/caprock.session.AgentSession/Open", AGENTS, Public, PerObject(&[RegisterAgents])),
    // The leader verifies the Mesos agent's proof, and applies `register_agents` to its principal.
    grpc("/caprock.session.MesosAgentSession/Open", MASTERS, Public, Open),

    // Each call of a batch is then checked like a forwarded HTTP request.
    grpc("/caprock.gateway.Forwarding/Forward", FORWARDERS, Public, Open),

    grpc("/caprock.access.Access/Rules", AGENTS, Public, PerObject(&[RegisterAgents])),
    grpc("/caprock.access.Access/CheckPassword", AGENTS, Public, PerObject(&[RegisterAgents])),
    grpc("/caprock.access.Access/Teams", AGENTS, Public, PerObject(&[RegisterAgents])),
    grpc("/caprock.access.Access/RecordSession", &[Role::Agent, Role::Master], Public,
        PerObject(&[RegisterAgents])),

    grpc("/caprock.secrets.Secrets/Resolve", AGENTS, Public, PerObject(&[RegisterAgents])),
    grpc("/caprock.secrets.Secrets/HoldKey", MASTERS, Public, Open),
    grpc("/caprock.secrets.Secrets/FetchKey", MASTERS, Public, Open),
    grpc("/caprock.secrets.Secrets/SubmitFlags", MASTERS, Public, Open),

    grpc("/caprock.store.Store/ListInputs", AGENTS_OR_MASTERS, Public, OF_AGENT),
    grpc("/caprock.store.Store/ReadChunk", AGENTS_OR_MASTERS, Public, OF_AGENT),
    grpc("/caprock.store.Store/FindMissing", AGENTS_OR_MASTERS, Public, OF_AGENT),
    grpc("/caprock.store.Store/WriteChunk", AGENTS_OR_MASTERS, Public, OF_AGENT),
    grpc("/caprock.store.Store/CommitResult", AGENTS_OR_MASTERS, Public, OF_AGENT),
    grpc("/caprock.store.Replicas/FetchChunk", MASTERS, Public, Open),
    grpc("/caprock.store.Replicas/PushChunk", MASTERS, Public, Open),
    grpc("/caprock.store.Replicas/HoldTree", MASTERS, Public, Open),
    grpc("/caprock.store.Replicas/Report", MASTERS, Public, Open),
    grpc("/caprock.store.Replicas/Locate", MASTERS, Public, Open),

    grpc("/caprock.admin.Admin/QuorumStatus", CLUSTER, Public, Open),
    grpc("/caprock.admin.Admin/WatchLeader", CLUSTER, Public, Open),
    grpc("/caprock.admin.Admin/Digest", OPERATORS, Public, Open),
    grpc("/caprock.admin.Admin/TransferLeader", OPERATORS, ReadWrite, Require(ManageMembers)),
    grpc("/caprock.admin.Admin/AddMember", OPERATORS, ReadWrite, Require(ManageMembers)),
    grpc("/caprock.admin.Admin/PromoteMember", OPERATORS, ReadWrite, Require(ManageMembers)),
    grpc("/caprock.admin.Admin/RemoveMember", OPERATORS, ReadWrite, Require(ManageMembers)),
    grpc("/caprock.admin.Admin/SaveSnapshot", OPERATORS, Query, Require(SaveSnapshots)),
    grpc("/caprock.admin.Admin/SaveChunk", OPERATORS, Query, Require(SaveSnapshots)),

    // Join, JoinQuorum and Renew check the token, password or certificate that they exchange.
    grpc("/caprock.identity.Identities/Trust", ANYONE, Public, Open),
    grpc("/caprock.identity.Identities/Join", ANYONE, Public, Open),
    grpc("/caprock.identity.Identities/JoinQuorum", ANYONE, Public, Open),
    grpc("/caprock.identity.Identities/Renew", ANYONE, Public, Open),
    grpc("/caprock.identity.Identities/Appoint", MASTERS, Public, Open),
    grpc("/caprock.identity.Identities/UnlockKey", MASTERS, Public, Open),
    // A token for a place in the quorum also needs `manage_members`.
    grpc("/caprock.identity.Identities/CreateToken", OPERATORS, Identity, Require(ManageTokens)),
    // The holder of the key can issue any certificate, as can the holder of a master's join token.
    grpc("/caprock.identity.Identities/SnapshotKey", OPERATORS, Identity, Require(ManageTokens)),
    grpc("/caprock.identity.Identities/ListTokens", OPERATORS, Identity, Require(ManageTokens)),
    grpc("/caprock.identity.Identities/RevokeToken", OPERATORS, Identity, Require(ManageTokens)),
    grpc("/caprock.identity.Identities/ListCertificates", OPERATORS, Identity,
        Require(ManageCertificates)),
    grpc("/caprock.identity.Identities/RevokeCertificates", OPERATORS, Identity,
        Require(ManageCertificates)),
    grpc("/caprock.identity.Identities/RotateAuthority", OPERATORS, Identity,
        Require(ManageCertificates)),
];

/// Messages of libmesos' scheduler driver. They become calls of the scheduler API, where the leader
/// checks the driver's proof and the ACLs.
pub const MESSAGES: &[Call] = &[
    call("AuthenticateMessage", Public, Open),
    call("AuthenticationStartMessage", Public, Open),
    call("AuthenticationStepMessage", Public, Open),
    call("mesos.scheduler.Call", Driver, FRAMEWORK),
    call("DeactivateFrameworkMessage", Driver, Open),
];

/// Messages of Mesos agents. A registration is subject to `--authenticate-agents`, and the other
/// messages count only if their sender has registered.
pub const AGENT_MESSAGES: &[Call] = &[
    call("AuthenticateMessage", Public, Open),
    call("AuthenticationStartMessage", Public, Open),
    call("AuthenticationStepMessage", Public, Open),
    call("RegisterSlaveMessage", Public, PerObject(&[RegisterAgents])),
    call(
        "ReregisterSlaveMessage",
        Public,
        PerObject(&[RegisterAgents]),
    ),
    call("UnregisterSlaveMessage", Public, Open),
    call("UpdateSlaveMessage", Public, Open),
    call("PongSlaveMessage", Public, Open),
    call("StatusUpdateMessage", Public, Open),
    call("UpdateOperationStatusMessage", Public, Open),
    call("ExecutorToFrameworkMessage", Public, Open),
    call("ExitedExecutorMessage", Public, Open),
];

/// The routes that a gateway answers itself. It forwards other requests to the leader,
/// translates the [`MESSAGES`], and serves no gRPC.
pub const GATEWAY_ROUTES: &[E] = &[E::Health, E::Ui];

#[cfg(test)]
mod tests {
    use caprock_proto::call::OperatorChange;
    use caprock_proto::mesos::v1::master;
    use caprock_proto::table::{Described, Kind};
    use prost::Message;

    use super::{CALLS, ReadWrite};

    /// A change that is missing from `operator_changes!` would get 501, and a change in another
    /// realm would not be authenticated as a write.
    #[test]
    fn calls_in_the_readwrite_realm_are_the_operator_changes() {
        let fields = master::Call::TABLE.fields.iter();
        let mut all_payloads = Vec::new();
        for payload in fields.filter(|it| it.name != "type") {
            prost::encoding::message::encode(payload.number, &(), &mut all_payloads);
        }
        // The logging level is not part of the replicated state.
        for row in CALLS.iter().filter(|it| it.name != "SET_LOGGING_LEVEL") {
            let mut call = master::Call::decode(&all_payloads[..]).unwrap();
            call.set_type(master::call::Type::from_str_name(row.name).unwrap());
            let is_change = OperatorChange::take_from(&mut call).is_some();
            assert_eq!(is_change, row.rule.realm == ReadWrite, "{}", row.name);
        }
    }

    #[test]
    fn every_operator_call_has_a_rule() {
        let mut fields = master::Call::TABLE.fields.iter();
        let Some(Kind::Enum(types)) = fields.find(|it| it.name == "type").map(|it| it.kind) else {
            panic!("the type of a call is not an enum");
        };
        for (name, _) in types.values.iter().filter(|(name, _)| *name != "UNKNOWN") {
            let rules = CALLS.iter().filter(|call| call.name == *name).count();
            assert_eq!(rules, 1, "{name} needs one row in CALLS");
        }
    }
}

//! Describes this member and its view of the others. `monitor` and `leadership` publish the values.

use openraft::ServerState;
use openraft::vote::RaftLeaderId;

use crate::engine::types::{ClusterState, LogId, MemberRecord, Metrics};
use crate::peers::addresses::Addresses;
use crate::{Intent, Leader, LogIndex, MemberId};

/// A member's current Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// This member was elected, but may have lost its quorum since. See `Status::has_quorum_lease`.
    Leader,
    /// This member follows a leader, or is waiting for one.
    Follower,
    /// This member is campaigning in an election.
    Candidate,
    /// This member receives the log without voting, or has not been admitted to a cluster yet.
    #[default]
    Learner,
    /// This member has shut down or failed. See `Status::failure`.
    Stopped,
}

/// One member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's ID.
    pub id: MemberId,
    /// The member's `host:port` address.
    pub address: String,
    /// Whether it is a voter or only receives the log. During a change, this is the new value.
    pub voter: bool,
    /// Whether a membership change that promotes or demotes it is in progress.
    pub vote_changes: bool,
    /// What the operator intends for it. It replaces nobody once the old member is removed.
    pub intent: Intent,
    /// The last entry that the member is known to have. Only the leader sets it.
    pub matched_index: Option<LogIndex>,
    /// How many entries the member is behind the leader. Only the leader sets it.
    pub lag_entries: Option<u64>,
}

/// A member's view of the cluster. An index of 0 stands for "nothing yet".
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// This member's ID.
    pub member_id: MemberId,
    /// Empty until the cluster is formed.
    pub cluster_id: String,
    /// Increases with each recovery of the cluster, and is 0 until the cluster is formed. It takes
    /// precedence over the term.
    pub epoch: u64,
    /// The newest term seen.
    pub term: u64,
    /// This member's role.
    pub role: Role,
    /// The leader, if known.
    pub leader: Option<Leader>,
    /// The end of this member's log.
    pub last_log_index: LogIndex,
    /// The last entry known to be committed.
    pub committed_index: LogIndex,
    /// The last entry applied to the state machine.
    pub applied_index: LogIndex,
    /// The last entry in the newest snapshot.
    pub snapshot_index: LogIndex,
    /// Every member, by id.
    pub members: Vec<MemberStatus>,
    /// Whether this member is the leader and a quorum confirmed that within the lease. Only then
    /// may it serve requests.
    pub has_quorum_lease: bool,
    /// This member leads and has applied everything that earlier leaders committed.
    pub is_ready_to_lead: bool,
    /// The error that stopped the store. It does not restart without intervention.
    pub failure: Option<String>,
    /// Whether a restart cannot fix `failure`. See [`crate::OpenError::is_permanent`].
    pub is_failure_permanent: bool,
    /// Whether the store stopped because its disk is full. See [`crate::wait_for_free_space`].
    pub disk_full: bool,
}

impl Status {
    /// Returns whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }
}

fn index(id: Option<&LogId>) -> LogIndex {
    LogIndex(id.map_or(0, LogId::index))
}

fn role(metrics: &Metrics) -> Role {
    if metrics.running_state.is_err() {
        return Role::Stopped;
    }
    match metrics.state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}

fn members(metrics: &Metrics, addresses: &Addresses) -> Vec<MemberStatus> {
    let membership = &metrics.membership_config;
    // There are two sets of voters during a membership change.
    let sets = membership.membership().get_joint_config();
    let last = metrics.last_log_index.unwrap_or(0);
    let describe = |(id, node): (&MemberId, &MemberRecord)| {
        let matched = metrics.replication.as_ref().map(|progress| {
            let known = progress.get(id).and_then(Option::as_ref);
            if *id == metrics.id {
                LogIndex(last)
            } else {
                index(known)
            }
        });
        let voter = sets.last().is_some_and(|voters| voters.contains(id));
        MemberStatus {
            id: *id,
            address: addresses.of(*id, &node.addr),
            voter,
            vote_changes: sets.iter().any(|voters| voters.contains(id) != voter),
            intent: Intent {
                replaces: node
                    .intent
                    .replaces
                    .filter(|old| membership.get_node(old).is_some()),
                ..node.intent
            },
            matched_index: matched,
            lag_entries: matched.map(|matched| last.saturating_sub(matched.0)),
        }
    };
    membership.nodes().map(describe).collect()
}

pub(crate) fn leader(metrics: &Metrics, addresses: &Addresses) -> Option<Leader> {
    let member_id = metrics.current_leader?;
    let node = metrics.membership_config.get_node(&member_id)?;
    let address = addresses.of(member_id, &node.addr);
    Some(Leader { member_id, address })
}

pub(crate) fn describe(
    metrics: &Metrics,
    addresses: &Addresses,
    cluster: &ClusterState,
    has_lease: bool,
) -> Status {
    let role = role(metrics);
    let applied_term = metrics
        .last_applied
        .as_ref()
        .map(|id| id.committed_leader_id().term);
    Status {
        member_id: metrics.id,
        cluster_id: cluster.cluster_id.clone(),
        epoch: cluster.epoch,
        term: metrics.current_term.max(metrics.vote.leader_id().term()),
        role,
        leader: leader(metrics, addresses).filter(|_| role != Role::Stopped),
        last_log_index: LogIndex(metrics.last_log_index.unwrap_or(0)),
        committed_index: index(metrics.local_committed.as_ref()),
        applied_index: index(metrics.last_applied.as_ref()),
        snapshot_index: index(metrics.snapshot.as_ref()),
        members: members(metrics, addresses),
        has_quorum_lease: has_lease,
        is_ready_to_lead: role == Role::Leader
            && applied_term == Some(metrics.current_term)
            && !cluster.cluster_id.is_empty(),
        failure: metrics.running_state.as_ref().err().and_then(failure),
        is_failure_permanent: false,
        disk_full: false,
    }
}

/// Returns the error that stopped the store. A requested stop does not count.
fn failure(fatal: &openraft::errors::Fatal<crate::engine::types::TypeConfig>) -> Option<String> {
    match fatal {
        openraft::errors::Fatal::Stopped => None,
        other => Some(other.to_string()),
    }
}

//! openraft's types as this crate uses them. They are not exported.
#![allow(deprecated)] // The macro uses a deprecated runtime path; its successor is another crate.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use caprock_quorum::seats::Intent;
use openraft::impls::leader_id_std;
use parking_lot::Mutex;

use crate::MemberId;
use crate::machine::AnyOutcome;

openraft::declare_raft_types!(
    /// There is one leader per term, as in the Raft paper, so the term identifies a leadership.
    pub(crate) TypeConfig:
        D = Command,
        R = Reply,
        Node = MemberRecord,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = crate::engine::runtime::Runtime,
);

pub(crate) type CommittedLeaderId = openraft::alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type LogId = openraft::LogId<CommittedLeaderId>;
pub(crate) type Vote = openraft::Vote<leader_id_std::LeaderId<u64, u64>>;
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type Payload = openraft::alias::PayloadOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<MemberId, MemberRecord>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// What a membership has about one member. The intent is here, and not in a command, so that it
/// changes in the same entry as the voters, and leaves with the member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberRecord {
    pub(crate) addr: String,
    pub(crate) intent: Intent,
}

impl MemberRecord {
    /// Describes a member whose vote only the operator changes.
    pub(crate) fn new(address: impl Into<String>) -> Self {
        Self {
            addr: address.into(),
            intent: Intent::default(),
        }
    }
}

/// The payload of a log entry, apart from openraft's own entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// A command for the application's state machine.
    User(Bytes),
    /// Gives the cluster its id.
    Formed { cluster_id: String },
    /// Binds a member ID to the disk that stores the entries which the member acknowledges.
    Bound {
        member_id: MemberId,
        disk_id: String,
    },
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(bytes) => write!(f, "command of {} bytes", bytes.len()),
            Self::Formed { cluster_id } => write!(f, "cluster {cluster_id} formed"),
            Self::Bound { member_id, disk_id } => write!(f, "member {member_id} has {disk_id}"),
        }
    }
}

/// The result of an applied entry, for its proposer. The engine requires `Sync`, which an outcome
/// need not be, so a lock protects it. The lock is taken once.
pub(crate) struct Reply(Mutex<Option<AnyOutcome>>);

impl Reply {
    pub(crate) fn none() -> Self {
        Self(Mutex::new(None))
    }

    pub(crate) fn of(outcome: AnyOutcome) -> Self {
        Self(Mutex::new(Some(outcome)))
    }

    pub(crate) fn into_outcome(self) -> Option<AnyOutcome> {
        self.0.into_inner()
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}

/// The cluster's own metadata from the log. It is part of every snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterState {
    /// Empty until the cluster is formed.
    pub(crate) cluster_id: String,
    /// The epoch, which is 0 until the cluster is formed and increases with each recovery.
    pub(crate) epoch: u64,
    /// The ID of the disk that each member ID is bound to.
    pub(crate) disks: BTreeMap<MemberId, String>,
    /// The members as of the last applied membership.
    pub(crate) members: BTreeSet<MemberId>,
    /// Every ID that has appeared in any membership, whether or not it was bound to a disk.
    pub(crate) used: BTreeSet<MemberId>,
    /// The members that a leader has given up in this epoch, because they had failed.
    pub(crate) evicted: BTreeSet<MemberId>,
    /// The committed log revision, or 0.
    pub(crate) revision: u32,
}

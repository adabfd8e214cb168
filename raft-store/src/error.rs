//! Error types, one enum per family of calls. Each message says what to do.

use std::path::PathBuf;

use caprock_model::DurationMs;
use caprock_model::release::PREVIOUS;
use caprock_proto::caprock::raft as pb;
use caprock_quorum::Members;

use crate::{Leader, MemberId};

/// Recovery advice for a member whose disk has lost data.
pub(crate) const REPLACE: &str = "Replace this member like one that lost its disk: start it with \
    an empty data directory and a token from `caprock token create --replace`, which gives it a \
    new id; if no other member has the log, see `caprock quorum recover`";

/// An error from opening a store. Each variant prints as one line.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A setting is missing or contradicts another.
    #[error("cannot start the replicated log: {reason}")]
    Options {
        /// The invalid setting and the expected value.
        reason: String,
    },
    /// The directory cannot be created, read or written.
    #[error("cannot use the data directory {}: {reason}", path.display())]
    Unreadable {
        path: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// The directory contains no store.
    #[error(
        "the directory {} holds no Caprock log; specify the data directory of a member",
        path.display()
    )]
    NoStore { path: PathBuf },
    /// The directory must be empty but is not.
    #[error(
        "the directory {} is not empty; choose another one, or move its contents aside. Scheduled \
         backups can stay in it",
        path.display()
    )]
    NotEmpty { path: PathBuf },
    /// Another process has the directory open.
    #[error(
        "the data directory {} is in use by another process; stop that process, or choose \
         another directory",
        path.display()
    )]
    Locked { path: PathBuf },
    /// The directory contains unrelated data.
    #[error(
        "the directory {} does not hold a Caprock log ({reason}); choose an empty directory",
        path.display()
    )]
    ForeignFormat {
        path: PathBuf,
        /// The unexpected content.
        reason: String,
    },
    /// A newer version wrote the directory.
    #[error(
        "the data directory {} has format {found}, but this version supports formats up to \
         {known}; run the newer version again",
        path.display()
    )]
    NewerFormat {
        path: PathBuf,
        /// The format on disk.
        found: u32,
        /// The newest format that this version reads.
        known: u32,
    },
    /// The cluster has committed a log revision that this version lacks.
    #[error(
        "the data directory {} has log revision {found}, but this version supports revisions up \
         to {known}; run the newer version again",
        path.display()
    )]
    NewerRevision {
        path: PathBuf,
        found: u32,
        known: u32,
    },
    /// Other members lack the oldest log revision that this version writes, or are pinned below it.
    #[error(
        "{} older than {PREVIOUS} or pinned below log revision {floor}, and cannot run beside this \
         version. Either put the previous binary back on this master, upgrade every master to \
         {PREVIOUS} and remove --pin-revision; or stop all masters, and start them with this \
         version. Tasks keep running in both cases",
        describe_subject(.members)
    )]
    BelowFloor { members: Members, floor: u32 },
    /// The directory belongs to another member.
    #[error(
        "the data directory {} belongs to member {found}, not to member {given}; use the \
         directory of member {given}",
        path.display()
    )]
    OtherMember {
        path: PathBuf,
        /// The id on disk.
        found: MemberId,
        /// The ID that the member was started with.
        given: MemberId,
    },
    /// The peers belong to a different cluster than the directory.
    #[error(
        "the data directory {} belongs to cluster {found}, but the peers form cluster {peers}; \
         use the right directory or the right --quorum. If the peers were reinstalled, they have \
         formed an empty cluster, and this directory may be the only copy of the real one: keep \
         it, stop the peers, and run `caprock quorum recover` on it",
        path.display()
    )]
    OtherCluster {
        path: PathBuf,
        /// The cluster on disk.
        found: String,
        /// The cluster of the peers.
        peers: String,
    },
    /// The cluster was recovered without this member.
    #[error(
        "the data directory {} is from epoch {found}, but the cluster was recovered without \
         this member and is now in epoch {peers}; data that exists only in this directory is no \
         longer part of the cluster. To rejoin, start this machine with an empty data directory \
         and a token from `caprock token create --voter`, which gives it a new id. If the \
         recovery or restore was a mistake, stop its masters and run `caprock quorum recover` on \
         this directory",
        path.display()
    )]
    OldEpoch {
        path: PathBuf,
        /// The epoch on disk.
        found: u64,
        /// The epoch of the peers.
        peers: u64,
    },
    /// This directory was recovered or restored although its cluster works.
    #[error(
        "the data directory {} was recovered or restored, but the cluster still has a leader in \
         epoch {peers}, so this master stops and the cluster is unchanged. To repair one master, \
         start it with an empty data directory and a token from `caprock token create --replace`. \
         To discard the running cluster, run `caprock quorum recover --take-over` on this \
         directory",
        path.display()
    )]
    NeedlessRecovery {
        path: PathBuf,
        /// The epoch of the cluster that works.
        peers: u64,
    },
    /// Another survivor was recovered at the same time, and continues.
    #[error(
        "the data directory {} and another master's were both recovered or restored. The other \
         master continues, because its log is at least as new or it already serves, so this one \
         stops. Add this machine to it as a new master with an empty data directory. To continue \
         with this directory instead, stop the other master and run `caprock quorum recover` here",
        path.display()
    )]
    RecoveredTwice { path: PathBuf },
    /// The cluster was recovered from an older log than this member's.
    #[error(
        "the cluster was recovered without this member, whose log is newer, so {} may have the \
         only copy of changes that the cluster has lost. Its log ends at {} (term {}), and that of \
         the recovered member {member} ended at {} (term {}). To keep these changes, stop the \
         cluster's masters, run `caprock quorum recover --yes` with this --data-dir, and start \
         this master; that loses what the cluster has accepted since its recovery. To continue \
         without them, move this directory aside, and join with a token from \
         `caprock token create --voter`",
        path.display(),
        own.index,
        own.term,
        recovered.index,
        recovered.term
    )]
    NewerSurvivor {
        path: PathBuf,
        /// The end of this member's log.
        own: pb::LogId,
        /// The member that was recovered instead.
        member: MemberId,
        /// The end of that member's log.
        recovered: pb::LogId,
    },
    /// An operator removed this member.
    #[error(
        "member {member_id} was removed from its cluster, and ids are never reused; to rejoin, \
         start this machine with an empty data directory and a token from `caprock token create \
         --voter`, which gives it a new id"
    )]
    Removed { member_id: MemberId },
    /// The peers know this member id with another disk.
    #[error(
        "member {member_id} already belongs to cluster {cluster_id} with another disk; the \
         entries it acknowledged were lost with that disk, so it cannot rejoin under this id: \
         restore the old directory, or get a new id with a token from `caprock token create \
         --replace {member_id}`"
    )]
    WipedMember {
        member_id: MemberId,
        /// The cluster that knows it.
        cluster_id: String,
    },
    /// Synced data was lost or corrupted.
    #[error(
        "the log in {} is damaged ({reason}): this member may have lost entries that it \
         acknowledged, so it cannot participate. {}",
        path.display(),
        REPLACE
    )]
    Damaged {
        path: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// The directory is an older copy of the member's data.
    #[error(
        "the data directory {} was rolled back to an older copy: it lacks log entry {lost_index}, \
         which this member had acknowledged, so the member must not vote. {}",
        path.display(),
        REPLACE
    )]
    RolledBack {
        path: PathBuf,
        /// An acknowledged entry that is missing.
        lost_index: u64,
    },
    /// The directory is an older copy that lacks a vote.
    #[error(
        "the data directory {} was rolled back to an older copy: it lacks this member's vote in \
         term {term}, so the member could vote twice in one term. {}",
        path.display(),
        REPLACE
    )]
    VoteRolledBack {
        path: PathBuf,
        /// A term in which the member has voted.
        term: u64,
    },
    /// A leader's log contradicts an entry that this member knows to be committed.
    #[error(
        "the leader's log differs from the committed entries up to {index} in {}: the cluster has \
         lost acknowledged changes, probably because another member's disk was rolled back. Keep \
         a copy of this directory, which has those changes. To continue without them, replace \
         this member with a token from `caprock token create --replace`. To return to them, \
         stop all masters and run `caprock quorum recover` here",
        path.display()
    )]
    Contradicted {
        path: PathBuf,
        /// The last entry that this member knows to be committed.
        index: u64,
    },
    /// A majority of the voters had another state than this member at the same index.
    #[error(
        "the state in {} differed from that of the majority at log index {index}, so this member \
         must neither lead nor answer reads. Keep a copy of the directory for a bug report, and \
         replace the member with a token from `caprock token create --replace`",
        path.display()
    )]
    StateDiffers {
        path: PathBuf,
        /// The index at which the states were compared.
        index: u64,
    },
    /// The disk has too little free space.
    #[error(
        "the disk of {} is full ({reason}); free up some space, and the member will resume",
        path.display()
    )]
    DiskFull {
        path: PathBuf,
        /// The free space, or the operating system's error.
        reason: String,
    },
    /// openraft rejected the stored data, or the request contradicts it.
    #[error("the data directory {} cannot be used: {reason}", path.display())]
    Unusable { path: PathBuf, reason: String },
}

impl OpenError {
    /// Returns the error of a member in epoch `found` that has given way to the epoch `peers`.
    pub(crate) fn gave_way(path: PathBuf, found: u64, peers: u64) -> Self {
        match peers.cmp(&found) {
            std::cmp::Ordering::Greater => Self::OldEpoch { path, found, peers },
            std::cmp::Ordering::Equal => Self::RecoveredTwice { path },
            std::cmp::Ordering::Less => Self::NeedlessRecovery { path, peers },
        }
    }

    pub(crate) fn newer_survivor(path: PathBuf, log: pb::NewerLog) -> Self {
        Self::NewerSurvivor {
            path,
            own: log.own_end.unwrap_or_default(),
            member: log.recovered_member,
            recovered: log.recovered_end.unwrap_or_default(),
        }
    }

    /// Returns whether this member can never take part in its cluster with this data directory, so
    /// that restarting it is useless.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::OldEpoch { .. }
            | Self::NeedlessRecovery { .. }
            | Self::RecoveredTwice { .. }
            | Self::NewerSurvivor { .. }
            | Self::Removed { .. }
            | Self::Damaged { .. }
            | Self::RolledBack { .. }
            | Self::VoteRolledBack { .. }
            | Self::Contradicted { .. }
            | Self::StateDiffers { .. } => true,
            // The right disk may not be mounted yet, or the cause may be at another member.
            Self::Options { .. }
            | Self::Unreadable { .. }
            | Self::NoStore { .. }
            | Self::NotEmpty { .. }
            | Self::Locked { .. }
            | Self::ForeignFormat { .. }
            | Self::NewerFormat { .. }
            | Self::NewerRevision { .. }
            | Self::BelowFloor { .. }
            | Self::OtherMember { .. }
            | Self::OtherCluster { .. }
            | Self::WipedMember { .. }
            | Self::DiskFull { .. }
            | Self::Unusable { .. } => false,
        }
    }
}

fn describe_subject(members: &Members) -> String {
    let ids = Vec::from_iter(members.iter().map(MemberId::to_string));
    match &ids[..] {
        [only] => format!("member {only} is"),
        all => format!("members {} are", all.join(", ")),
    }
}

/// An error from proposing a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This member is not the leader, has no quorum, or is in another leadership. Nothing was
    /// logged.
    #[error("this member is not the leader{}", describe_leader(.leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<Leader>,
    },
    /// Too many proposals are in flight; nothing was logged.
    #[error("too many proposals are in flight; try again")]
    Overloaded,
    /// The command is larger than the log accepts; nothing was logged.
    #[error("the command has {size} bytes, but the limit is {limit}")]
    TooLarge {
        /// Its size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The command may have been committed, or may still be. Only its effects show which.
    #[error("the outcome of the proposal is unknown: {reason}")]
    Unknown { reason: String },
    /// The store is stopped; nothing was logged.
    #[error("the replicated log is stopped")]
    Stopped,
}

/// An error from transferring leadership.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Only the leader can transfer leadership.
    #[error("this member is not the leader{}", describe_leader(.leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<Leader>,
    },
    /// The target is not a usable voter, or is already the leader.
    #[error("member {to} cannot become the leader: {reason}")]
    BadTarget {
        /// The target of the transfer.
        to: MemberId,
        reason: String,
    },
    /// No other voter is usable, or too few to elect one.
    #[error("no other voter can take over; see `caprock quorum status`")]
    NoCandidate,
    /// The target did not take over, and this member won the election that followed.
    #[error("no other member took over in time, so the leader was elected again")]
    Reelected,
    /// No new leader was elected in time. This member may still be the leader.
    #[error("no new leader was elected within {}", DurationMs(waited_ms.cast_signed()))]
    TimedOut {
        /// How long it waited.
        waited_ms: u64,
    },
    /// The store is stopped.
    #[error("the replicated log is stopped")]
    Stopped,
}

/// An error from changing the membership.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// Only the leader changes members.
    #[error("this member is not the leader{}", describe_leader(.leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<Leader>,
    },
    /// The member ID or address cannot be used.
    #[error("cannot change member {member_id}: {reason}")]
    Refused { member_id: MemberId, reason: String },
    /// The member lacks a key, and waiting does not help.
    #[error("member {member_id} cannot get a vote: it {key}")]
    LacksKey {
        member_id: MemberId,
        key: crate::MissingKey,
    },
    /// The member's version lacks the cluster's log revision.
    #[error(
        "member {member_id} runs an older release that lacks the cluster's log revision \
         {needed}; upgrade it first"
    )]
    TooOld { member_id: MemberId, needed: u32 },
    /// Another change is in progress.
    #[error("another membership change is in progress, and has to finish first")]
    InProgress,
    /// The change may or may not have been made.
    #[error("the outcome of the change is unknown: {reason}")]
    Unknown { reason: String },
    /// The store is stopped.
    #[error("the replicated log is stopped")]
    Stopped,
}

/// A committed command that this member cannot apply. The member stops, because skipping the
/// command would make it diverge from the others.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ApplyError(
    /// A description of the unsupported command, with recovery advice.
    pub String,
);

fn describe_leader(leader: &Option<Leader>) -> String {
    match leader {
        Some(Leader { member_id, address }) => {
            format!("; the leader is member {member_id} at {address}")
        }
        None => "; no leader is known".to_owned(),
    }
}

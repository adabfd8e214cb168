//! Describes the data directory of a stopped member.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::vote::RaftLeaderId;

use super::{Disk, unusable};
use crate::backup::file::list_members;
use crate::engine::convert::membership_to_proto;
use crate::engine::types::{Command, Entry};
use crate::{LogIndex, MemberId, OpenError};

/// The approximate size of the entries that are read at once.
const PORTION_BYTES: usize = 4 * 1024 * 1024;

/// The content of a data directory.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The ID of the member.
    pub member_id: MemberId,
    /// The ID of the member's cluster.
    pub cluster_id: String,
    /// The epoch of the cluster.
    pub epoch: u64,
    /// The epoch to which the member has given way, or 0.
    pub gave_way_to: u64,
    /// The members from before the recovery that started this epoch, with their addresses.
    pub previous_members: BTreeMap<MemberId, String>,
    /// The newest term that the member has seen.
    pub term: u64,
    /// Whether it was the leader in that term. If so, it has every entry acknowledged before it
    /// stopped, unless the others elected a newer leader since.
    pub led: bool,
    /// Describes what a damaged log is missing. This may include acknowledged entries, even if this
    /// member was the leader.
    pub damage: Option<String>,
    /// The last entry that its snapshot contains.
    pub snapshot_index: LogIndex,
    /// The last entry that it knows to be committed.
    pub committed_index: LogIndex,
    /// The end of its log: the term and index of the last entry.
    pub last: (u64, LogIndex),
    /// The latest membership in its log, as ID, address and whether each is a voter.
    pub members: Vec<(MemberId, String, bool)>,
    /// The entries after the committed one, in order.
    pub tail: Vec<TailEntry>,
}

/// An entry that is not known to be committed.
#[derive(Clone, Debug)]
pub struct TailEntry {
    /// The entry's log index.
    pub index: LogIndex,
    /// The term in which it was proposed.
    pub term: u64,
    /// The command for the state machine; none if the entry is about the cluster itself.
    pub command: Option<Bytes>,
}

/// Describes the directory of a stopped member, and does not change its content.
///
/// # Errors
/// Fails if the directory is in use, does not belong to a cluster member, or cannot be
/// read.
pub fn survey(data_dir: &Path) -> Result<Survey, OpenError> {
    Disk::open(data_dir)?.survey(data_dir)
}

impl Disk {
    pub(super) fn survey(&self, data_dir: &Path) -> Result<Survey, OpenError> {
        let state = self.log.state();
        let current = self.snapshots.current();
        let snapshot = current.as_ref().map(|generation| generation.meta());
        let snapshot_index = snapshot.and_then(|meta| meta.last_log_id);
        let snapshot_index = snapshot_index.map_or(0, |id| id.index);
        let committed = state
            .committed
            .map_or(0, |id| id.index())
            .max(snapshot_index);
        let mut members = list_members(snapshot.and_then(|meta| meta.membership.as_ref()));
        let mut tail = Vec::new();
        let first = state.purged.map_or(0, |id| id.index() + 1);
        self.each_entry(first, |entry| {
            let id = entry.log_id();
            if let EntryPayload::Membership(membership) = &entry.payload {
                members = list_members(Some(&membership_to_proto(membership)));
            }
            if id.index() > committed {
                tail.push(TailEntry {
                    index: LogIndex(id.index()),
                    term: id.committed_leader_id().term,
                    command: match entry.payload {
                        EntryPayload::Normal(Command::User(bytes)) => Some(bytes),
                        _ => None,
                    },
                });
            }
            Ok(())
        })
        .map_err(|error| unusable(data_dir, error))?;
        let last = state
            .last
            .map(|id| (id.committed_leader_id().term, id.index()));
        let (last_term, last_index) = last.unwrap_or_default();
        let member_id = self.identity.member_id();
        let record = self.identity.with_epoch_record(Clone::clone);
        Ok(Survey {
            member_id,
            cluster_id: self.identity.cluster_id(),
            epoch: self.identity.epoch(),
            gave_way_to: record.gave_way_to,
            previous_members: record.previous_members,
            term: state.vote.map_or(last_term, |vote| vote.leader_id().term()),
            led: state.vote.is_some_and(|vote| {
                vote.is_committed() && *vote.leader_id().node_id() == member_id
            }),
            damage: self.db.damage().map(str::to_owned),
            snapshot_index: LogIndex(snapshot_index),
            committed_index: LogIndex(committed),
            last: (last_term, LogIndex(last_index.max(snapshot_index))),
            members,
            tail,
        })
    }

    /// Calls `take` for each entry of the log from index `first` on.
    pub(super) fn each_entry(
        &self,
        first: u64,
        mut take: impl FnMut(Entry) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut next = first;
        loop {
            let entries = self.log.read(next, u64::MAX, PORTION_BYTES)?;
            let Some(last) = entries.last() else {
                return Ok(());
            };
            next = last.index() + 1;
            for entry in entries {
                take(entry)?;
            }
        }
    }
}

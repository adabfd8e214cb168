//! Replaces the content of a data directory by one snapshot and an empty log, in a new epoch.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use caprock_proto::caprock::raft as pb;
use caprock_quorum::epochs::{LogEnd, Origin};
use rocksdb::WriteBatch;

use crate::disk::db::Db;
use crate::disk::identity::{self, FORMAT};
use crate::engine::types::{ClusterState, Vote};
use crate::log;
use crate::snapshot::SnapshotStore;
use crate::{LogIndex, MemberId};

/// Added to the term, so that it exceeds any term that a lost member may have seen.
const TERM_GAP: u64 = 1_000;
/// The number of indexes for each second of an epoch. No cluster commits this many entries in a
/// second, so an epoch begins after all entries of the earlier ones, including the lost ones.
const INDEXES_PER_SECOND: u64 = 1_000_000;
/// The first indexes of the epochs that are plausible times. They stay exact as JSON numbers.
const TIMED_INDEXES: Range<u64> = 1_000_000_000 * INDEXES_PER_SECOND..1 << 53;
/// The minimum added to the index if the epoch is not a usable time.
const INDEX_GAP: u64 = 1_000_000_000;

/// The new contents of a directory, apart from the state.
pub(super) struct Content {
    pub identity: pb::StoreIdentity,
    pub epoch_record: pb::EpochRecord,
    /// The end of the log that is recovered, or `None` for a restore.
    pub recovered: Option<LogEnd>,
    pub cluster: ClusterState,
    /// The members, all of which are voters.
    pub members: BTreeMap<MemberId, String>,
    pub last: pb::LogId,
}

/// Returns the term and index of the new snapshot, given those of the recovered state. Agents
/// identify launches by log index, so no lost entry may share an index with a new one. The index
/// therefore follows from the epoch alone: the state may be older than other recoveries.
pub(super) fn gap(term: u64, index: LogIndex, epoch: u64) -> pb::LogId {
    let timed = epoch.saturating_mul(INDEXES_PER_SECOND);
    pb::LogId {
        term: term + TERM_GAP,
        index: match TIMED_INDEXES.contains(&timed) && timed > index.0 {
            true => timed,
            false => (index.0 + INDEX_GAP).max(epoch.saturating_mul(1_000)),
        },
    }
}

/// Writes the chunks, then replaces everything else in one write. If the process dies before that
/// write, the directory is unchanged.
pub(super) fn install(
    db: &Arc<Db>,
    snapshots: &SnapshotStore,
    content: &Content,
    write: impl FnOnce(&mut dyn FnMut(Bytes) -> anyhow::Result<()>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut writer = snapshots.begin();
    write(&mut |chunk| writer.push(&chunk))?;
    let voters = content.members.keys().copied().collect();
    let membership = pb::Membership {
        configs: vec![pb::VoterSet { members: voters }],
        addresses: content.members.clone(),
        // The spares and unfinished joins of the previous epoch do not carry over.
        intents: BTreeMap::new(),
    };
    let cluster = &content.cluster;
    let mut identity = content.identity.clone();
    identity::raise_revision(&mut identity, cluster.revision);
    let generation = writer.finish(pb::SnapshotMeta {
        format: FORMAT,
        last_log_id: Some(content.last),
        membership_log_id: Some(content.last),
        membership: Some(membership),
        cluster_id: cluster.cluster_id.clone(),
        disks: cluster.disks.clone(),
        epoch: cluster.epoch,
        revision: identity.revision,
        used_members: cluster.used.iter().copied().collect(),
        ..pb::SnapshotMeta::default()
    });
    let vote = Vote::new(content.last.term, content.identity.member_id);
    let mut batch = WriteBatch::default();
    identity::put(db, &mut batch, &identity);
    identity::put_epoch_record(db, &mut batch, &content.epoch_record);
    // The members of one restore share their epoch on purpose.
    if content.members.len() == 1 {
        let origin = Origin {
            member: identity.member_id,
            log: content.recovered,
        };
        identity::put_origin(db, &mut batch, identity.epoch, origin);
    }
    log::reset(db, &mut batch, &vote, &content.last);
    db.accept_damage(&mut batch);
    snapshots.switch_to(&generation, batch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_begins_after_the_entries_of_every_earlier_recovery() {
        let now = 1_800_000_000;
        let backup = LogIndex(gap(1, LogIndex(50), now).index + 10);
        let lost = LogIndex(gap(1, backup, now + 1).index + 10_000);
        let lost = gap(1, lost, now + 2).index + 10_000;
        assert!(gap(1, backup, now + 3).index > lost);
    }

    #[test]
    fn index_grows_whatever_the_epoch_is() {
        for (index, epoch) in [(50, 7), (1 << 52, 1_800_000_000), (50, 1_800_000_000_000)] {
            assert!(gap(1, LogIndex(index), epoch).index >= index + INDEX_GAP);
        }
    }
}

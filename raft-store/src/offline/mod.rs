//! Tools for the data directory of a stopped member: `survey` describes it, `recover` makes a
//! cluster of one from it when the quorum is lost, `restore` makes a new directory from a snapshot
//! file.
//!
//! The last two write one snapshot and an empty log, with the same cluster ID, a new epoch, and the
//! members that the operator specifies.

mod install;
mod occupant;
mod recover;
mod replay;
mod restore;
mod survey;

pub use occupant::{discard, discard_unadmitted, has_cluster, has_log, member_of};
pub use recover::{Recovered, recover, recover_dry};
pub(crate) use restore::check_finished;
pub use restore::{RestoreTarget, restore};
pub use survey::{Survey, TailEntry, survey};

use std::path::Path;
use std::sync::Arc;

use caprock_proto::caprock::raft as pb;

use crate::disk::db::Db;
use crate::disk::identity::MemberIdentity;
use crate::log::LogStore;
use crate::snapshot::SnapshotStore;
use crate::{MemberId, OpenError};

/// Returns the epoch that follows `previous`. It is the time in seconds since 1970, so that two
/// independent recoveries get different epochs, and the later recovery gets the higher one.
pub fn next_epoch(previous: u64, now_s: u64) -> u64 {
    now_s.max(previous + 1)
}

/// The epoch that a recovery or a restore starts.
#[derive(Clone, Copy, Debug, Default)]
pub struct NewEpoch {
    /// Its number, which must exceed that of the recovered state; see [`next_epoch`].
    pub number: u64,
    /// The current time in milliseconds since 1970.
    pub began_ms: i64,
    /// Whether it replaces the previous members even if they have a leader.
    pub takes_over: bool,
}

impl NewEpoch {
    /// Returns an epoch that gives way if the previous members work.
    pub fn numbered(number: u64) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    fn record(self, previous_members: &[(MemberId, String, bool)]) -> pb::EpochRecord {
        let previous = previous_members.iter();
        pb::EpochRecord {
            epoch: self.number,
            began_ms: self.began_ms,
            is_new: true,
            is_unfollowed: true,
            takes_over: self.takes_over,
            previous_members: previous.map(|(id, at, _)| (*id, at.clone())).collect(),
            gave_way_to: 0,
            newer_log: None,
        }
    }
}

/// An open data directory.
struct Disk {
    /// The database, opened even if it is damaged, because there may be no better copy left.
    db: Arc<Db>,
    identity: MemberIdentity,
    log: LogStore,
    snapshots: SnapshotStore,
}

impl Disk {
    fn open(data_dir: &Path) -> Result<Self, OpenError> {
        if !data_dir.join("raft").join("CURRENT").is_file() {
            let path = data_dir.to_owned();
            return Err(OpenError::NoStore { path });
        }
        let db = Arc::new(Db::open_with_damage(data_dir)?.0);
        let unusable = |reason| unusable(data_dir, reason);
        let identity = MemberIdentity::of_any_member(db.clone())?;
        if identity.cluster_id().is_empty() {
            return Err(unusable(anyhow::anyhow!(
                "its member never joined a cluster"
            )));
        }
        let log = LogStore::open(db.clone(), None).map_err(unusable)?;
        let snapshots = SnapshotStore::open(db.clone()).map_err(unusable)?;
        Ok(Self {
            db,
            identity,
            log,
            snapshots,
        })
    }
}

fn unusable(data_dir: &Path, reason: impl std::fmt::Display) -> OpenError {
    OpenError::Unusable {
        path: data_dir.to_owned(),
        reason: format!("{reason:#}"),
    }
}

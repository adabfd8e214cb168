//! The identity of a data directory: format, member id, disk id and cluster id. It is checked
//! before anything else is read.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail};
use caprock_proto::caprock::raft::{EpochRecord, StoreIdentity};
use caprock_quorum::epochs::Origin;
use parking_lot::Mutex;
use prost::Message;
use rocksdb::WriteBatch;

use crate::disk::db::{Db, META};
use crate::faults::{self, Fault};
use crate::simulation::determinism;
use crate::{MemberId, OpenError};

/// The format of snapshots, and of a directory without a committed log revision.
pub(crate) const FORMAT: u32 = 1;
/// The format of a directory with one. Releases up to 0.6.0 check only the format.
const FORMAT_WITH_REVISION: u32 = 2;
/// The epoch of a cluster that was just formed, and of one that an older version wrote.
pub(crate) const FIRST_EPOCH: u64 = 1;
const KEY: &[u8] = b"identity";
/// Holds the epoch in which this member was removed. A recovery starts a new epoch, which ends the
/// removal.
const REMOVED: &[u8] = b"removed";
const EPOCH_RECORD: &[u8] = b"epoch";
/// Followed by an epoch, holds the [`Origin`] from which this member has started that epoch.
const ORIGIN: &str = "origin/";

/// The evidence of lost data that makes a member stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// This member lacks the entry at this index, which it has acknowledged.
    Entry(u64),
    /// This member lacks its vote in this term.
    Vote(u64),
    /// A leader lacks entries up to this index, which are committed; see `contradiction`.
    Contradicted(u64),
    /// This member's state at this index differs from that of a majority; see `divergence`.
    State(u64),
}

impl Loss {
    pub(crate) fn marked_in(identity: &StoreIdentity) -> Option<Self> {
        let marks = [
            (identity.lost_index, Self::Entry as fn(u64) -> Self),
            (identity.lost_term, Self::Vote),
            (identity.contradicted_index, Self::Contradicted),
            (identity.differing_index, Self::State),
        ];
        let (number, loss) = marks.into_iter().find(|(number, _)| *number != 0)?;
        Some(loss(number))
    }

    pub(crate) fn mark_in(self, identity: &mut StoreIdentity) {
        match self {
            Self::Entry(index) => identity.lost_index = index,
            Self::Vote(term) => identity.lost_term = term,
            Self::Contradicted(index) => identity.contradicted_index = index,
            Self::State(index) => identity.differing_index = index,
        }
    }

    pub(crate) fn error(self, path: PathBuf) -> OpenError {
        match self {
            Self::Entry(lost_index) => OpenError::RolledBack { path, lost_index },
            Self::Vote(term) => OpenError::VoteRolledBack { path, term },
            Self::Contradicted(index) => OpenError::Contradicted { path, index },
            Self::State(index) => OpenError::StateDiffers { path, index },
        }
    }
}

/// The identity on disk and its copy in memory.
#[derive(Debug)]
pub(crate) struct MemberIdentity {
    // The handle is `None` once the store is closed. The in-memory copy can still be read.
    db: Mutex<Option<Arc<Db>>>,
    value: Mutex<StoreIdentity>,
    epoch_record: Mutex<EpochRecord>,
    origin: Option<Origin>,
}

impl MemberIdentity {
    /// Reads and checks the identity; an empty directory gets a new one.
    pub(crate) fn open(db: Arc<Db>, member_id: MemberId) -> Result<Self, OpenError> {
        let path = db.path().to_owned();
        let unusable = |error| unusable(&db, &error);
        let value = match read(&db)? {
            Some(value) => value,
            None => {
                if db.get(META, b"vote").map_err(unusable)?.is_some() {
                    return Err(OpenError::Damaged {
                        path,
                        reason: "it has a vote but no identity".to_owned(),
                    });
                }
                create(&db, member_id).map_err(unusable)?
            }
        };
        if value.member_id != member_id && !faults::is(Fault::AnyDirectory) {
            let (found, given) = (value.member_id, member_id);
            return Err(OpenError::OtherMember { path, found, given });
        }
        if let Some(loss) = Loss::marked_in(&value) {
            return Err(loss.error(path));
        }
        let removed_in = db.get(META, REMOVED).map_err(unusable)?;
        if removed_in.is_some_and(|epoch| epoch == epoch_of(&value).to_be_bytes()) {
            return Err(OpenError::Removed { member_id });
        }
        let identity = Self::of(db, value)?;
        match identity.with_epoch_record(|it| (it.gave_way_to, it.newer_log)) {
            (0, _) => Ok(identity),
            (_, Some(log)) => Err(OpenError::newer_survivor(path, log)),
            (other, None) => Err(OpenError::gave_way(path, identity.epoch(), other)),
        }
    }

    /// Reads the identity, whatever its member id.
    pub(crate) fn of_any_member(db: Arc<Db>) -> Result<Self, OpenError> {
        match read(&db)? {
            Some(value) => Self::of(db, value),
            None => Err(OpenError::ForeignFormat {
                path: db.path().to_owned(),
                reason: "it has no identity".to_owned(),
            }),
        }
    }

    fn of(db: Arc<Db>, value: StoreIdentity) -> Result<Self, OpenError> {
        let record = db.get(META, EPOCH_RECORD).and_then(|bytes| {
            let record = EpochRecord::decode(bytes.unwrap_or_default().as_slice());
            record.context("the record of its epoch cannot be read")
        });
        let record = record.map_err(|error| unusable(&db, &error))?;
        let origin = db.get(META, format!("{ORIGIN}{}", epoch_of(&value)).as_bytes());
        let origin = origin.map_err(|error| unusable(&db, &error))?;
        let origin = origin.and_then(|bytes| String::from_utf8_lossy(&bytes).parse().ok());
        // An older version may have started another epoch without replacing the record.
        let record = Some(record).filter(|it| it.epoch == epoch_of(&value));
        Ok(Self {
            db: Mutex::new(Some(db)),
            value: Mutex::new(value),
            epoch_record: Mutex::new(record.unwrap_or_default()),
            origin,
        })
    }

    /// Returns where the epoch began, if this member started it as its only member.
    pub(crate) fn origin(&self) -> Option<Origin> {
        self.origin
    }

    /// Reads how this member's epoch began, and whether the member has given way.
    pub(crate) fn with_epoch_record<T>(&self, read: impl FnOnce(&EpochRecord) -> T) -> T {
        let record = self.epoch_record.lock();
        read(&record)
    }

    /// Changes that record on disk. Readers do not wait for the disk.
    pub(crate) fn change_epoch_record(
        &self,
        change: impl FnOnce(&mut EpochRecord),
    ) -> anyhow::Result<()> {
        let epoch = self.epoch();
        let db = self.db.lock();
        let db = db.as_ref().context("the store is closed")?;
        let mut changed = self.with_epoch_record(EpochRecord::clone);
        changed.epoch = epoch;
        change(&mut changed);
        let mut batch = WriteBatch::default();
        put_epoch_record(db, &mut batch, &changed);
        db.write(batch, true)?;
        let mut record = self.epoch_record.lock();
        *record = changed;
        Ok(())
    }

    /// Returns the whole record, as it is on disk.
    pub(crate) fn value(&self) -> StoreIdentity {
        self.get()
    }

    pub(crate) fn member_id(&self) -> MemberId {
        self.get().member_id
    }

    pub(crate) fn disk_id(&self) -> String {
        self.get().disk_id
    }

    /// Returns the cluster ID, which is empty until this member knows that the cluster is formed.
    pub(crate) fn cluster_id(&self) -> String {
        self.get().cluster_id
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.get().admitted
    }

    /// Returns the cluster's epoch, or 0 until this member knows the cluster.
    pub(crate) fn epoch(&self) -> u64 {
        epoch_of(&self.get())
    }

    /// Returns whether a member with this cluster ID and epoch has the same log as this one. A
    /// version without epochs reports 0 for the first.
    pub(crate) fn shares_log(&self, cluster_id: &str, epoch: u64) -> bool {
        let epoch = epoch.max(FIRST_EPOCH);
        !cluster_id.is_empty() && cluster_id == self.cluster_id() && epoch == self.epoch()
    }

    /// Returns whether such a member has the same log, or can get it because one of the two has not
    /// joined a cluster yet.
    pub(crate) fn may_share_log(&self, cluster_id: &str, epoch: u64) -> bool {
        cluster_id.is_empty() || self.cluster_id().is_empty() || self.shares_log(cluster_id, epoch)
    }

    /// Stores the cluster's ID and epoch. Fails if a different ID is already stored. A lower epoch
    /// is ignored, because a new member applies the log from the start, in the first epoch.
    pub(crate) fn set_cluster(&self, cluster_id: &str, epoch: u64) -> anyhow::Result<()> {
        let current = self.cluster_id();
        if !current.is_empty() && current != cluster_id {
            bail!(
                "this directory belongs to cluster {current}, but the log it receives is that of \
                 cluster {cluster_id}; start this member with the right directory"
            );
        }
        self.change(|value| {
            value.cluster_id = cluster_id.to_owned();
            value.epoch = value.epoch.max(epoch);
        })
    }

    /// Stores that this member may vote and acknowledge entries, and the longest lease that it
    /// guarantees.
    pub(crate) fn set_admitted(&self, guaranteed_ms: u64) -> anyhow::Result<()> {
        self.change(|value| {
            value.admitted = true;
            value.guaranteed_ms = guaranteed_ms;
        })
    }

    /// Stores the committed log revision.
    pub(crate) fn set_revision(&self, revision: u32) -> anyhow::Result<()> {
        self.change(|value| raise_revision(value, revision))
    }

    /// Marks this directory, so that it is rejected at the next start.
    pub(crate) fn set_loss(&self, loss: Loss) -> anyhow::Result<()> {
        self.change(|value| loss.mark_in(value))
    }

    /// Stores that this member was removed, so that it does not start again.
    pub(crate) fn set_removed(&self) -> anyhow::Result<()> {
        let epoch = self.epoch();
        let db = self.db.lock();
        let db = db.as_ref().context("the store is closed")?;
        let mut batch = WriteBatch::default();
        batch.put_cf(db.family(META), REMOVED, epoch.to_be_bytes());
        db.write(batch, true)
    }

    fn get(&self) -> StoreIdentity {
        self.value.lock().clone()
    }

    fn change(&self, change: impl FnOnce(&mut StoreIdentity)) -> anyhow::Result<()> {
        let mut value = self.value.lock();
        let mut changed = value.clone();
        change(&mut changed);
        if changed != *value {
            let db = self.db.lock();
            let db = db.as_ref().context("the store is closed")?;
            store(db, &changed)?;
            *value = changed;
        }
        Ok(())
    }

    /// Drops the handle of the database.
    pub(crate) fn close(&self) {
        self.db.lock().take();
    }
}

/// Makes binaries without this log revision refuse the directory.
pub(crate) fn raise_revision(value: &mut StoreIdentity, revision: u32) {
    if revision > value.revision {
        (value.format, value.revision) = (FORMAT_WITH_REVISION, revision);
    }
}

/// Returns the epoch. Older versions stored none, so their formed clusters are in the first epoch.
fn epoch_of(value: &StoreIdentity) -> u64 {
    let formed = !value.cluster_id.is_empty();
    value.epoch.max(if formed { FIRST_EPOCH } else { 0 })
}

fn unusable(db: &Db, error: &anyhow::Error) -> OpenError {
    OpenError::Unusable {
        path: db.path().to_owned(),
        reason: format!("{error:#}"),
    }
}

pub(crate) fn read(db: &Db) -> Result<Option<StoreIdentity>, OpenError> {
    let path = db.path().to_owned();
    let unusable = |error| unusable(db, &error);
    let Some(bytes) = db.get(META, KEY).map_err(unusable)? else {
        return Ok(None);
    };
    let value = StoreIdentity::decode(bytes.as_slice())
        .context("its identity cannot be read")
        .map_err(unusable)?;
    if value.format > FORMAT_WITH_REVISION {
        let (found, known) = (value.format, FORMAT_WITH_REVISION);
        return Err(OpenError::NewerFormat { path, found, known });
    }
    if value.format == 0 || value.disk_id.is_empty() {
        let reason = "its identity is incomplete".to_owned();
        return Err(OpenError::ForeignFormat { path, reason });
    }
    Ok(Some(value))
}

fn create(db: &Db, member_id: MemberId) -> anyhow::Result<StoreIdentity> {
    let value = StoreIdentity {
        format: FORMAT,
        member_id,
        disk_id: random_id(),
        ..StoreIdentity::default()
    };
    store(db, &value)?;
    Ok(value)
}

fn store(db: &Db, value: &StoreIdentity) -> anyhow::Result<()> {
    let mut batch = WriteBatch::default();
    put(db, &mut batch, value);
    db.write(batch, true)
}

/// Adds the identity to a batch.
pub(crate) fn put(db: &Db, batch: &mut WriteBatch, value: &StoreIdentity) {
    batch.put_cf(db.family(META), KEY, value.encode_to_vec());
}

/// Adds the origin of an epoch to a batch.
pub(crate) fn put_origin(db: &Db, batch: &mut WriteBatch, epoch: u64, origin: Origin) {
    batch.put_cf(
        db.family(META),
        format!("{ORIGIN}{epoch}"),
        origin.to_string(),
    );
}

/// Adds the record of the epoch to a batch.
pub(crate) fn put_epoch_record(db: &Db, batch: &mut WriteBatch, record: &EpochRecord) {
    batch.put_cf(db.family(META), EPOCH_RECORD, record.encode_to_vec());
}

/// Generates a random ID for a disk or a cluster.
pub(crate) fn random_id() -> String {
    if let (Some(high), Some(low)) = (determinism::random(), determinism::random()) {
        return uuid::Uuid::from_u64_pair(high, low).to_string();
    }
    uuid::Uuid::new_v4().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &std::path::Path) -> Arc<Db> {
        Arc::new(Db::open(dir).unwrap().0)
    }

    #[test]
    fn identity_persists_and_is_bound_to_its_member() {
        let dir = tempfile::tempdir().unwrap();
        let first = MemberIdentity::open(open(dir.path()), 1).unwrap();
        let disk_id = first.disk_id();
        first.set_cluster("c1", 1).unwrap();
        first.set_admitted(300).unwrap();
        drop(first);

        let again = MemberIdentity::open(open(dir.path()), 1).unwrap();
        assert_eq!(
            (again.disk_id(), again.cluster_id()),
            (disk_id, "c1".to_owned())
        );
        assert!(again.is_admitted());
        drop(again);

        let error = MemberIdentity::open(open(dir.path()), 2).unwrap_err();
        assert!(
            matches!(
                error,
                OpenError::OtherMember {
                    found: 1,
                    given: 2,
                    ..
                }
            ),
            "{error}"
        );
    }

    #[test]
    fn removal_lasts_until_the_next_epoch() {
        let dir = tempfile::tempdir().unwrap();
        let db = open(dir.path());
        let identity = MemberIdentity::open(db.clone(), 1).unwrap();
        identity.set_cluster("c1", 1).unwrap();
        identity.set_removed().unwrap();
        let error = MemberIdentity::open(db.clone(), 1).unwrap_err();
        assert!(matches!(error, OpenError::Removed { .. }), "{error}");
        identity.set_cluster("c1", 2).unwrap();
        assert_eq!(MemberIdentity::open(db, 1).unwrap().epoch(), 2);
    }

    #[test]
    fn another_cluster_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let identity = MemberIdentity::open(open(dir.path()), 1).unwrap();
        identity.set_cluster("c1", 1).unwrap();
        identity.set_cluster("c1", 1).unwrap();
        assert!(
            identity
                .set_cluster("c2", 1)
                .unwrap_err()
                .to_string()
                .contains("c2")
        );
        assert_eq!(identity.cluster_id(), "c1");
    }

    #[test]
    fn a_newer_format_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let db = open(dir.path());
        let newer = StoreIdentity {
            format: FORMAT_WITH_REVISION + 1,
            ..create(&db, 1).expect("a fresh directory")
        };
        store(&db, &newer).unwrap();
        let error = MemberIdentity::open(db, 1).unwrap_err();
        assert!(error.to_string().contains("format 3"), "{error}");
    }

    #[test]
    fn a_database_without_identity_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let db = open(dir.path());
        let mut batch = WriteBatch::default();
        batch.put_cf(db.family(META), b"vote", b"");
        db.write(batch, true).unwrap();
        let error = MemberIdentity::open(db, 1).unwrap_err();
        assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    }

    #[test]
    fn epoch_only_increases_and_defaults_to_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let db = open(dir.path());
        let older = StoreIdentity {
            cluster_id: "c1".to_owned(),
            ..create(&db, 1).expect("a fresh directory")
        };
        store(&db, &older).unwrap();
        let identity = MemberIdentity::open(db, 1).unwrap();
        assert_eq!(identity.epoch(), FIRST_EPOCH);
        identity.set_cluster("c1", 9).unwrap();
        // The log of a recovered cluster still contains the entry that formed it.
        identity.set_cluster("c1", FIRST_EPOCH).unwrap();
        assert_eq!(identity.epoch(), 9);
    }
}

//! Creates the data directory of a new cluster from a snapshot file.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use caprock_proto::caprock::raft as pb;

use super::install::{Content, gap, install};
use super::{NewEpoch, unusable};
use crate::backup::file::SnapshotFile;
use crate::disk::db::{self, Db};
use crate::disk::identity::{FORMAT, random_id};
use crate::engine::state_machine::cluster_of;
use crate::snapshot::SnapshotStore;
use crate::{LogIndex, MemberId, OpenError};

/// The file that exists in the data directory from the start of a restore until its success.
const UNFINISHED: &str = "restore-unfinished";

/// The member and the directory to create.
#[derive(Clone, Debug)]
pub struct RestoreTarget {
    /// A directory that is empty, does not exist, or holds an unfinished restore.
    pub data_dir: PathBuf,
    /// The ID of the member.
    pub member_id: MemberId,
    /// All members of the new cluster with their addresses, this one included. Each of them is
    /// restored from the same file, with the same members and epoch.
    pub members: BTreeMap<MemberId, String>,
    /// The epoch, higher than that of the snapshot.
    pub epoch: NewEpoch,
}

/// Makes the directory of a member of a new cluster that starts with the snapshot. Returns the
/// index of the snapshot; the log continues after it. `complete` writes the caller's own files, and
/// the restore counts as unfinished until it has succeeded.
///
/// # Errors
/// Fails if the directory is not empty or not writable, or if the target is inconsistent.
pub fn restore(
    file: &SnapshotFile,
    target: &RestoreTarget,
    complete: &dyn Fn() -> anyhow::Result<()>,
) -> Result<LogIndex, OpenError> {
    let (dir, epoch) = (&target.data_dir, target.epoch.number);
    let options = crate::Options {
        member_id: target.member_id,
        address: target
            .members
            .get(&target.member_id)
            .cloned()
            .unwrap_or_default(),
        data_dir: dir.clone(),
        members: target.members.clone(),
        ..crate::Options::default()
    };
    options.validate()?;
    if epoch <= file.info.epoch {
        let (given, found) = (epoch, file.info.epoch);
        let reason = format!("epoch {given} is not after the snapshot's epoch {found}");
        return Err(OpenError::Options { reason });
    }
    if !dir.join(UNFINISHED).exists() {
        check_empty(dir)?;
    }
    begin(dir).map_err(|error| unusable(dir, error))?;
    let db = Arc::new(Db::open(dir)?.0);
    let failed = |error: anyhow::Error| unusable(dir, error);
    let snapshots = SnapshotStore::open(db.clone()).map_err(|error| unusable(dir, error))?;
    let mut cluster = cluster_of(&file.meta);
    cluster.epoch = epoch;
    cluster.used.extend(target.members.keys());
    // In the new epoch these members have new disks.
    cluster
        .disks
        .retain(|id, _| !target.members.contains_key(id));
    let content = Content {
        identity: pb::StoreIdentity {
            format: FORMAT,
            member_id: target.member_id,
            disk_id: random_id(),
            cluster_id: cluster.cluster_id.clone(),
            admitted: true,
            epoch,
            guaranteed_ms: 0,
            lost_index: 0,
            lost_term: 0,
            contradicted_index: 0,
            differing_index: 0,
            revision: 0,
        },
        epoch_record: target.epoch.record(&file.info.members),
        recovered: None,
        cluster,
        members: target.members.clone(),
        last: gap(file.info.term, file.info.index, epoch),
    };
    install(&db, &snapshots, &content, |sink| {
        file.chunks.iter().cloned().try_for_each(sink)
    })
    .map_err(failed)?;
    complete().map_err(failed)?;
    let finished = std::fs::remove_file(dir.join(UNFINISHED));
    let finished = finished.and_then(|()| File::open(dir)?.sync_all());
    finished.map_err(|error| unusable(dir, error))?;
    Ok(LogIndex(content.last.index))
}

/// Fails if a restore into this directory did not finish. A member would form an empty cluster.
pub(crate) fn check_finished(dir: &Path) -> Result<(), OpenError> {
    if !dir.join(UNFINISHED).exists() {
        return Ok(());
    }
    Err(OpenError::Unreadable {
        path: dir.to_owned(),
        reason: "a restore into it did not finish; run `caprock snapshot restore` again".to_owned(),
    })
}

/// Marks the directory as unfinished, and removes the database of an earlier attempt.
fn begin(dir: &Path) -> io::Result<()> {
    db::create_directory(dir)?;
    File::create(dir.join(UNFINISHED))?;
    match std::fs::remove_dir_all(db::path_in(dir)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Returns whether a path is a scheduled snapshot, a file beside it, or a directory of them.
fn is_backup(path: &Path) -> bool {
    let is_snapshot = |path: &Path| {
        let name = path.to_string_lossy();
        let endings = [".snapshot", ".snapshot.key", ".snapshot.workspaces"];
        endings.iter().any(|ending| name.ends_with(ending))
    };
    // A directory that cannot be read counts as other contents, and the restore is refused.
    let mut entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    is_snapshot(path) || entries.any(|entry| is_snapshot(&entry.path()))
}

/// Fails if the directory has contents other than backups, and the workspaces and results that
/// have outlived the log. A new file system has `lost+found`.
fn check_empty(dir: &Path) -> Result<(), OpenError> {
    let names = std::fs::read_dir(dir).and_then(|entries| {
        let names = entries.map(|entry| Ok(entry?.file_name()));
        names.collect::<io::Result<Vec<_>>>()
    });
    let path = dir.to_owned();
    let may_stay = |name: &OsString| {
        let entry = dir.join(name);
        name == "lost+found"
            || (name == "store" && entry.is_dir())
            || (entry != db::path_in(dir) && is_backup(&entry))
    };
    match names {
        Ok(names) if names.iter().all(may_stay) => Ok(()),
        Ok(_) => Err(OpenError::NotEmpty { path }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(OpenError::Unreadable {
            path,
            reason: error.to_string(),
        }),
    }
}

//! Finds out whose data directory this is, before the member is opened under an ID.

use std::path::Path;

use caprock_proto::caprock::raft::StoreIdentity;

use super::{check_finished, unusable};
use crate::disk::db::{self, Db};
use crate::disk::{free_space, identity};
use crate::{MemberId, OpenError};

/// Returns the ID of the member that a cluster has admitted with this directory, if any.
///
/// # Errors
/// Fails if the directory is in use, full, damaged or unreadable.
pub fn member_of(data_dir: &Path) -> Result<Option<MemberId>, OpenError> {
    let identity = identity_in(data_dir)?;
    let identity = identity.filter(|it| it.admitted || !it.cluster_id.is_empty());
    Ok(identity.map(|it| it.member_id))
}

/// Returns whether the member of this directory knows that its cluster is formed.
///
/// # Errors
/// Fails like [`member_of`].
pub fn has_cluster(data_dir: &Path) -> Result<bool, OpenError> {
    Ok(identity_in(data_dir)?.is_some_and(|it| !it.cluster_id.is_empty()))
}

/// Returns whether a member has ever opened this directory.
pub fn has_log(data_dir: &Path) -> bool {
    db::path_in(data_dir).exists()
}

fn identity_in(data_dir: &Path) -> Result<Option<StoreIdentity>, OpenError> {
    check_finished(data_dir)?;
    if !db::path_in(data_dir).exists() {
        return Ok(None);
    }
    free_space::check(data_dir)?;
    let db = Db::open(data_dir)?.0;
    identity::read(&db)
}

/// Deletes the store unless a cluster has admitted it. Until then it has neither voted nor
/// acknowledged an entry, and only ties the directory to an ID.
///
/// # Errors
/// Fails like [`member_of`], or if the store cannot be deleted.
pub fn discard_unadmitted(data_dir: &Path) -> Result<(), OpenError> {
    if member_of(data_dir)?.is_some() {
        return Ok(());
    }
    discard(data_dir)
}

/// Deletes the store of a stopped member, whose ID must never be used again.
///
/// # Errors
/// Fails if the store cannot be deleted.
pub fn discard(data_dir: &Path) -> Result<(), OpenError> {
    let path = db::path_in(data_dir);
    if !path.exists() {
        return Ok(());
    }
    // A crash must not leave half of a database, which would count as damaged.
    let discarded = data_dir.join(format!("discarded-{}", identity::random_id()));
    std::fs::rename(&path, &discarded)
        .and_then(|()| std::fs::remove_dir_all(&discarded))
        .map_err(|error| unusable(data_dir, error))
}

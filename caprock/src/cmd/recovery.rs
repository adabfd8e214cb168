//! The precautions that `quorum recover` and `snapshot restore` share.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use caprock_master::epochs::probe::{self, OldMembers};
use caprock_master::offline::{self, NewEpoch};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::{block_on, output};

/// Asks the masters at these addresses whether they have a leader.
pub fn ask(
    cluster_id: &str,
    addresses: impl Iterator<Item = String>,
    own_epoch: Option<u64>,
) -> anyhow::Result<OldMembers> {
    let addresses = Vec::from_iter(BTreeSet::from_iter(addresses));
    let asking = probe::ask_old_members(cluster_id, &addresses, own_epoch);
    block_on(Box::pin(asking))?.context("cannot ask the old masters")
}

/// Fails if the cluster works, unless the operator has decided to discard it.
pub fn check(old: &OldMembers, takes_over: bool) -> anyhow::Result<()> {
    ensure!(
        old.working.is_empty() || takes_over,
        "the cluster still has a leader (reported by {}), so nothing was changed. To repair one \
         master, start it with an empty --data-dir and a token from `caprock token create \
         --replace`. To test a backup, run `caprock snapshot rehearse`. To discard the running \
         cluster with its newer changes, stop its masters or add --take-over",
        old.working.join(", ")
    );
    Ok(())
}

/// Returns an epoch that follows `previous` and those of the old masters.
pub fn new_epoch(previous: u64, old: &OldMembers, takes_over: bool) -> NewEpoch {
    let began_ms = output::now_ms();
    let now_s = u64::try_from(began_ms / 1000).unwrap_or_default();
    NewEpoch {
        number: offline::next_epoch(previous.max(old.newest_epoch), now_s),
        began_ms,
        takes_over,
    }
}

/// Under `sudo`, continues as the owner of the data directory, or of its parent if it does not
/// exist yet. Even an inspection rewrites files, and the master could not open those of root.
///
/// This changes the calling thread and the threads that it starts, which includes RocksDB's.
pub fn act_as_owner(data_dir: &Path) -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let database = data_dir.join("raft");
    let existing = database.ancestors().find_map(|it| it.metadata().ok());
    let Some(owner) = existing.filter(|it| it.uid() != 0) else {
        return Ok(());
    };
    let (uid, gid) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
    let changed = set_thread_groups(&[gid])
        .and_then(|()| set_thread_res_gid(gid, gid, gid))
        .and_then(|()| set_thread_res_uid(uid, uid, uid));
    let cannot = || {
        let (path, uid) = (data_dir.display(), owner.uid());
        format!("cannot use {path} as its owner, the user with ID {uid}")
    };
    changed.with_context(cannot)?;
    database.try_exists().map(drop).with_context(cannot)
}

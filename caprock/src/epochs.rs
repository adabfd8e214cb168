//! Keeps the epochs that masters have reported from one command to the next, so that masters from
//! before a recovery refuse this user's changes (see `caprock_client::epochs`).

use std::io::Write;
use std::path::PathBuf;

use caprock_client::epochs::{self, Known};

use crate::cli::values::LOCAL_MASTER;
use crate::connection::Connection;
use crate::contexts;

fn path() -> Option<PathBuf> {
    Some(contexts::directory()?.join("epochs.json"))
}

/// Returns the stored epochs. The masters have other witnesses, so a missing or damaged file only
/// removes one of them.
fn stored() -> Known {
    let bytes = path().and_then(|path| std::fs::read(path).ok());
    let parsed = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    parsed.unwrap_or_default()
}

/// Gives the clients the epochs of this command's masters. Other addresses are ignored, because a
/// test cluster that was restored from a backup has the same ID as production.
pub fn load() {
    let masters = &Connection::current().masters;
    for (address, (cluster_id, epoch)) in stored() {
        if masters.contains(&address) || (masters.is_empty() && address == LOCAL_MASTER) {
            epochs::remember(&address, &cluster_id, epoch);
        }
    }
}

/// Stores what this command has learned. A user without a writable home directory goes without.
pub fn store() {
    let learned = epochs::known();
    let Some(path) = path().filter(|_| !learned.is_empty()) else {
        return;
    };
    let mut all = stored();
    let before = all.clone();
    all.extend(learned);
    if all == before {
        return;
    }
    let write = || {
        let directory = contexts::create_directory()?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(&serde_json::to_vec(&all)?)?;
        file.persist(&path)?;
        anyhow::Ok(())
    };
    if let Err(error) = write() {
        tracing::debug!(%error, "cannot store the epoch of the cluster");
    }
}

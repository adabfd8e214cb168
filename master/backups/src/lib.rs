//! Backups and restores of a master's state.
//!
//! Reading order: `schedule` (writes snapshots, with their keys, in a running master);
//! `snapshot_file` (verifies one); [`offline`] and [`rehearsal`] (restores and stopped members, for
//! the CLI).

pub mod offline;
pub mod rehearsal;
mod schedule;
mod snapshot_file;

use std::sync::Arc;

use caprock_master_state::chores::restarting;
use tokio::task::JoinSet;

pub use schedule::{BackupTask, Backups};

/// Adds the task that writes scheduled snapshots to `chores`.
pub fn start(chores: &mut JoinSet<()>, task: &Arc<BackupTask>) {
    chores.spawn(restarting("scheduled snapshots", task, schedule::run));
}

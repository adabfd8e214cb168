//! Backups and restores of a master's state.
//!
//! Reading order: `schedule` (writes snapshots, with their keys, in a running master);
//! `snapshot_file` (verifies one); [`offline`] and [`rehearsal`] (restores and stopped members, for
//! the CLI); [`workspaces`] (the file beside a snapshot).

pub mod offline;
pub mod rehearsal;
mod schedule;
mod snapshot_file;
pub mod workspaces;

use std::sync::Arc;

use caprock_master_state::chores::restarting;
use tokio::task::JoinSet;

pub use schedule::{BackupTask, Backups};

/// Adds the tasks that write scheduled snapshots and import workspaces to `chores`.
pub fn start(chores: &mut JoinSet<()>, task: &Arc<BackupTask>) {
    chores.spawn(restarting("scheduled snapshots", task, schedule::run));
    chores.spawn(restarting("imports", task, workspaces::import::run));
}

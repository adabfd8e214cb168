//! Cleans up after a container's launcher has exited: surviving processes, the cgroup, the root
//! filesystem and the networks.

use std::io;

use super::state::Containerizer;
use crate::container::command_tree::{CommandTree, Reach};
use crate::container::hierarchies;
use crate::container::run_dir::RunDir;

impl Containerizer {
    /// Returns whether the exit can be reported before cleanup: the launcher saw all processes
    /// exit, and the container holds no address or port.
    pub(super) fn can_defer_cleanup(&self, run: &RunDir, id: &str) -> bool {
        let networks = self.settings().tools.networks.as_ref();
        let is_attached = networks.is_ok_and(|networks| networks.attached(id).is_some());
        run.status().is_some()
            && run.processes().is_none()
            && run.engine().is_none()
            && !is_attached
    }

    /// Cleans up a container. Its ports and other resources are free when this returns.
    pub(super) async fn clean_up(&self, run: &RunDir) {
        Box::pin(super::engine::removal::remove(run)).await;
        let cleared = run.clone();
        let work = move || clear_files(&cleared);
        // Awaiting the task fails only during shutdown.
        let id = tokio::task::spawn_blocking(work).await.ok().flatten();
        if let (Some(id), Ok(networks)) = (id, &self.settings().tools.networks) {
            networks.detach(&id).await;
        }
    }
}

/// Returns the ID under which the container may be attached to networks.
fn clear_files(run: &RunDir) -> Option<String> {
    let warn = |part: &str, error: &dyn std::fmt::Display| {
        tracing::warn!(part, %error, "cannot clean up after a container");
    };
    if let Err(error) = end_group(run) {
        warn("cgroup", &error);
    }
    if let Err(error) = super::namespaces::remove(run) {
        warn("shared memory", &error);
    }
    // The record outlasts the command only if its launcher was killed.
    if let Some(command) = run.command() {
        CommandTree::new(command, Reach::All).kill_recorded();
    }
    if let Err(error) = run.forget_processes() {
        warn("PID file", &error);
    }
    let bundle = run.bundle().unwrap_or_else(|error| {
        warn("bundle record", &error);
        None
    });
    let bundle = bundle?.bundle;
    if let Err(error) = bundle.delete() {
        warn("runtime state", &error);
    }
    if let Err(error) = run.forget_bundle() {
        warn("root filesystem", &error);
    }
    Some(bundle.id)
}

/// Kills the container's processes and removes its cgroup. It ignores the current settings, because
/// a previous agent may have created the cgroup.
fn end_group(run: &RunDir) -> io::Result<()> {
    let Some(record) = run.group() else {
        return Ok(());
    };
    // After a reboot the cgroup does not exist, which is not an error.
    hierarchies()?.group(record.path).remove()?;
    run.forget_group()
}

//! What is left of a container when its launcher has ended: processes, if that was killed, the
//! control group, the root and the networks.

use std::io;
use std::path::PathBuf;

use caprock_cgroups::Hierarchies;

use super::Containerizer;
use super::run_dir::RunDir;
use super::signal;

impl Containerizer {
    /// Whether nobody needs to wait until what is left is cleared away: the launcher has seen the
    /// end of all processes, and the container held no address and no port.
    pub(super) fn is_out_of_the_way(&self, run: &RunDir, id: &str) -> bool {
        let networks = self.settings().tools.networks.as_ref();
        let is_attached = networks.is_ok_and(|networks| networks.attached(id).is_some());
        run.status().is_some()
            && run.processes().is_none()
            && run.engine().is_none()
            && !is_attached
    }

    /// Clears it away. What the container held, such as ports, is free when this returns.
    /// `directory` is where its command ran.
    pub(super) async fn clear_remains(&self, run: &RunDir, directory: Option<PathBuf>) {
        self.leave_engine(run).await;
        let cleared = run.clone();
        let work = move || clear_files(&cleared, directory);
        // Joining fails only if the runtime is going down.
        let id = tokio::task::spawn_blocking(work).await.ok().flatten();
        if let (Some(id), Ok(networks)) = (id, &self.settings().tools.networks) {
            networks.detach(&id).await;
        }
    }
}

/// Returns the name under which it had networks.
fn clear_files(run: &RunDir, directory: Option<PathBuf>) -> Option<String> {
    let warn = |what: &str, error: &dyn std::fmt::Display| {
        tracing::warn!("cannot remove {what} of a container: {error}");
    };
    if let Err(error) = end_group(run) {
        warn("the control group", &error);
    }
    if let Err(error) = super::namespaces::remove(run) {
        warn("the shared memory", &error);
    }
    if let (Some(processes), Some(directory)) = (run.processes(), directory) {
        signal::kill_abandoned(processes, &directory);
        if let Err(error) = run.forget_processes() {
            warn("a file", &error);
        }
    }
    let bundle = run.bundle().unwrap_or_else(|error| {
        warn("all that its runtime knows", &error);
        None
    });
    let bundle = bundle?.bundle;
    if let Err(error) = bundle.delete() {
        warn("what its runtime knows", &error);
    }
    if let Err(error) = run.forget_bundle() {
        warn("the root", &error);
    }
    Some(bundle.id)
}

/// Whatever the agent's settings are now, the group may be of an earlier life.
fn end_group(run: &RunDir) -> io::Result<()> {
    let Some(record) = run.group() else {
        return Ok(());
    };
    // After a reboot there is no such group, which is fine.
    Hierarchies::detect()?.group(record.path).remove()?;
    run.forget_group()
}

//! Deletes the sandboxes and run directories of terminated containers.

use std::fs;
use std::io;
use std::path::Path;

use super::run_dir::RunDir;

/// Removes the sandboxes of all terminated containers, regardless of age, and returns their
/// number.
pub fn remove_all(work_dir: &Path) -> usize {
    let containers_dir = work_dir.join("containers");
    let all = RunDir::list(&containers_dir).unwrap_or_default();
    let runs = all.iter().map(|one| RunDir::new(&containers_dir, one));
    let removed = runs.filter(RunDir::has_terminated).filter(|run| {
        let removed = remove_sandbox(run, work_dir);
        if let Err(error) = &removed {
            tracing::warn!(%error, "cannot remove a sandbox");
        }
        removed.is_ok()
    });
    removed.count()
}

/// Removes a container's sandbox and run directory.
pub fn remove(run: &RunDir, work_dir: &Path) -> io::Result<()> {
    remove_sandbox(run, work_dir)?;
    run.remove()
}

fn remove_sandbox(run: &RunDir, work_dir: &Path) -> io::Result<()> {
    if let Some(sandbox) = run.sandbox()
        && sandbox.starts_with(work_dir.join("slaves"))
    {
        remove_tree(&sandbox)?;
        if let Some(runs) = sandbox.parent() {
            remove_if_idle(runs);
        }
    }
    Ok(())
}

fn remove_tree(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Removes the directories of an executor and a framework that have no runs left.
fn remove_if_idle(runs: &Path) {
    let latest = runs.join("latest");
    if fs::symlink_metadata(&latest).is_ok() && !latest.exists() {
        // If the directory is in use again, its removal below fails harmlessly.
        let _ = fs::remove_file(&latest);
    }
    // These are `runs`, the executor, `executors` and the framework. Each is removed only if empty.
    for dir in runs.ancestors().take(4) {
        if fs::remove_dir(dir).is_err() {
            return;
        }
    }
}

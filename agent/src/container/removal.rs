//! Deletes the sandboxes and run directories of terminated containers.

use std::fs;
use std::io;
use std::path::Path;

use super::ledger;
use super::run_dir::RunDir;

/// The number of components in `AGENT/frameworks/FRAMEWORK/executors/EXECUTOR/runs`.
const RUNS_DEPTH: usize = 6;

/// Removes the sandboxes of all terminated containers, regardless of age, and returns their
/// number.
pub fn remove_all(work_dir: &Path) -> usize {
    let containers_dir = work_dir.join("containers");
    let all = RunDir::list(&containers_dir).unwrap_or_default();
    let runs = all.iter().map(|one| RunDir::new(&containers_dir, one));
    let of_runs = runs.filter(RunDir::has_terminated);
    let of_runs = of_runs.map(|run| run.sandbox());
    let short = ledger::sandboxes(work_dir).filter(|entry| entry.exit.is_some());
    let sandboxes = of_runs.chain(short.map(|entry| Some(entry.sandbox)));
    let removed = sandboxes.filter(|sandbox| {
        let removed = remove_sandbox(sandbox.as_deref(), work_dir);
        if let Err(error) = &removed {
            tracing::warn!(%error, "cannot remove a sandbox");
        }
        removed.is_ok()
    });
    removed.count()
}

/// Removes a container's sandbox and run directory.
pub fn remove(run: &RunDir, work_dir: &Path) -> io::Result<()> {
    remove_sandbox(run.sandbox().as_deref(), work_dir)?;
    run.remove()
}

/// Removes a recorded sandbox, if there is one, and the directories that only it has needed.
pub fn remove_sandbox(sandbox: Option<&Path>, work_dir: &Path) -> io::Result<()> {
    if let Some(sandbox) = sandbox
        && sandbox.starts_with(work_dir.join("slaves"))
    {
        remove_tree(sandbox, work_dir)?;
        if let Some(runs) = sandbox.parent() {
            remove_if_idle(runs);
        }
    }
    Ok(())
}

/// Removes a sandbox. That of a nested container is inside its parent's, where a task may have
/// replaced the directories that lead to it.
pub fn remove_tree(sandbox: &Path, work_dir: &Path) -> io::Result<()> {
    let is_runs = |dir: &&Path| {
        let inner = dir.strip_prefix(work_dir.join("slaves"));
        inner.is_ok_and(|inner| inner.iter().count() == RUNS_DEPTH)
    };
    let base = sandbox.ancestors().skip(1).find(is_runs);
    match base.and_then(|base| Some((base, sandbox.strip_prefix(base).ok()?))) {
        Some((base, relative)) => Ok(caprock_process::tree::remove_below(base, relative)?),
        None => Ok(caprock_process::tree::remove(sandbox)?),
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

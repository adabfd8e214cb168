//! Removes sandboxes of finished containers, and control groups that nobody remembers. Sandboxes go
//! after a delay that shrinks as the disk fills:
//! `gc_delay * max(0, 1 - headroom - usage)` (Mesos: src/slave/gc.cpp, src/slave/slave.cpp
//! `Slave::age`).

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_model::{ContainerId, DurationMs, Millis};
use caprock_process::clock;
use tokio::sync::mpsc;

use super::Settings;
use super::cgroups::Groups;
use super::counts::Counts;
use super::run_dir::RunDir;
use crate::disk_reserve;

/// When sandboxes go.
#[derive(Debug, Clone, Copy)]
pub struct Policy {
    /// `--gc_delay`
    pub delay: DurationMs,
    /// `--disk_watch_interval`
    pub disk_watch_interval: DurationMs,
    /// `--gc_disk_headroom`
    pub disk_headroom: f64,
}

impl Policy {
    /// How long sandboxes are kept while the disk is as full as it is.
    pub fn age_limit(&self, work_dir: &Path) -> DurationMs {
        let usage = disk_usage(work_dir).unwrap_or(0.0);
        let factor = (1.0 - self.disk_headroom - usage).max(0.0);
        DurationMs((self.delay.0 as f64 * factor) as i64)
    }
}

/// A handle on the task that removes.
#[derive(Debug)]
pub(super) struct Collector {
    sender: mpsc::UnboundedSender<(ContainerId, RunDir)>,
}

impl Collector {
    /// Starts the task; it ends when the handle is dropped.
    pub fn start(settings: &Settings, counts: Arc<Counts>) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        let queue = Queue {
            containers_dir: settings.containers_dir(),
            work_dir: settings.work_dir.clone(),
            policy: settings.collection,
            ended: BTreeMap::new(),
            groups: settings.tools.groups.clone().ok(),
            counts,
        };
        tokio::spawn(queue.run(receiver));
        Self { sender }
    }

    /// The container is over; its sandbox is kept for the delay.
    pub fn collect(&self, container: ContainerId, run: RunDir) {
        // The task ends only after this handle.
        let _ = self.sender.send((container, run));
    }
}

struct Queue {
    containers_dir: PathBuf,
    work_dir: PathBuf,
    policy: Policy,
    /// By the time they ended.
    ended: BTreeMap<(Millis, ContainerId), ()>,
    groups: Option<Arc<Groups>>,
    counts: Arc<Counts>,
}

impl Queue {
    async fn run(mut self, mut receiver: mpsc::UnboundedReceiver<(ContainerId, RunDir)>) {
        self.resume();
        let pause = self
            .policy
            .disk_watch_interval
            .0
            .min(self.policy.delay.0)
            .max(100);
        let pause = Duration::from_millis(u64::try_from(pause).unwrap_or(60_000));
        let mut tick = tokio::time::interval(pause);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            self.counts.removals_pending.set(self.ended.len());
            tokio::select! {
                next = receiver.recv() => match next {
                    Some((container, run)) => {
                        self.add(container, &run);
                        if disk_reserve::is_nearly_full(&self.work_dir) {
                            self.remove_old().await;
                        }
                    }
                    None => return,
                },
                _ = tick.tick() => self.remove_old().await,
            }
        }
    }

    /// Takes up what an earlier life of the agent had left to remove.
    fn resume(&mut self) {
        for container in RunDir::list(&self.containers_dir).unwrap_or_default() {
            let run = RunDir::new(&self.containers_dir, &container);
            if let Some(ended) = run.collect_after() {
                self.ended.insert((ended, container), ());
            }
        }
    }

    fn add(&mut self, container: ContainerId, run: &RunDir) {
        let now = clock::now();
        match run.record_end(now) {
            // No sandbox of its own: nothing to keep.
            Ok(false) => return,
            Ok(true) => {}
            Err(error) => tracing::warn!(%container, "cannot mark a finished container: {error}"),
        }
        self.ended.insert((now, container), ());
    }

    async fn remove_old(&mut self) {
        let limit = clock::now() - self.policy.age_limit(&self.work_dir);
        let mut old = Vec::new();
        while let Some(((ended, _), ())) = self.ended.first_key_value()
            && *ended <= limit
        {
            old.extend(self.ended.pop_first().map(|((_, container), ())| container));
        }
        let (containers_dir, work_dir) = (self.containers_dir.clone(), self.work_dir.clone());
        let (groups, counts) = (self.groups.clone(), Arc::clone(&self.counts));
        let removed = tokio::task::spawn_blocking(move || {
            for container in old {
                let run = RunDir::new(&containers_dir, &container);
                match remove(&run, &work_dir) {
                    Ok(()) => counts.removals_succeeded.add_one(),
                    Err(error) => {
                        counts.removals_failed.add_one();
                        tracing::warn!(%container, "cannot collect a sandbox: {error}");
                    }
                }
            }
            match groups
                .as_ref()
                .map(|groups| groups.remove_forgotten(&containers_dir))
            {
                Some(Ok(1..)) => tracing::info!("removed control groups that nobody remembers"),
                Some(Err(error)) => tracing::warn!("cannot remove old control groups: {error}"),
                _ => {}
            }
            if let Err(error) = disk_reserve::take(&work_dir) {
                tracing::debug!("no space is kept for checkpoints: {error}");
            }
        });
        // Joining fails only if the runtime is going down.
        let _ = removed.await;
    }
}

/// The used part of the file system that the path is on.
pub(super) fn disk_usage(path: &Path) -> io::Result<f64> {
    let stat = rustix::fs::statvfs(path)?;
    if stat.f_blocks == 0 {
        return Ok(0.0);
    }
    Ok(1.0 - stat.f_bavail as f64 / stat.f_blocks as f64)
}

/// Removes the sandboxes of all containers that are over, whatever their age, and tells how many.
pub fn remove_all(work_dir: &Path) -> usize {
    let containers_dir = work_dir.join("containers");
    let all = RunDir::list(&containers_dir).unwrap_or_default();
    let runs = all.iter().map(|one| RunDir::new(&containers_dir, one));
    let removed = runs.filter(RunDir::is_over).filter(|run| {
        let removed = remove_sandbox(run, work_dir);
        if let Err(error) = &removed {
            tracing::warn!("cannot remove a sandbox: {error}");
        }
        removed.is_ok()
    });
    removed.count()
}

fn remove(run: &RunDir, work_dir: &Path) -> io::Result<()> {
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

/// Removes the folders of an executor and a framework that have no run left.
fn remove_if_idle(runs: &Path) {
    let latest = runs.join("latest");
    if fs::symlink_metadata(&latest).is_ok() && !latest.exists() {
        // A folder that is in use again by now fails to be removed below.
        let _ = fs::remove_file(&latest);
    }
    // runs, executor, executors, framework: each goes only if it is empty.
    for folder in runs.ancestors().take(4) {
        if fs::remove_dir(folder).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containerizer::sandbox::Sandbox;
    use crate::containerizer::test_support::launch_spec;

    fn finished(work: &Path, container: &str) -> (RunDir, PathBuf) {
        let spec = launch_spec(container);
        let sandbox = Sandbox::of_run(work, &spec).unwrap();
        sandbox.create(None).unwrap();
        sandbox.open_outputs(None).unwrap();
        let run = RunDir::new(&work.join("containers"), &spec.container);
        run.record_sandbox(&sandbox.path).unwrap();
        assert!(run.record_end(Millis(5)).unwrap());
        assert_eq!(run.collect_after(), Some(Millis(5)));
        (run, sandbox.path)
    }

    #[test]
    fn a_collected_sandbox_takes_its_empty_folders_along() {
        let work = tempfile::tempdir().unwrap();
        let (first, first_sandbox) = finished(work.path(), "c1");
        let (second, second_sandbox) = finished(work.path(), "c2");
        remove(&first, work.path()).unwrap();
        assert!(!first_sandbox.exists() && second_sandbox.join("stdout").exists());
        assert!(second_sandbox.with_file_name("latest").exists());
        remove(&second, work.path()).unwrap();
        remove(&second, work.path()).unwrap();
        assert!(!work.path().join("slaves/S0/frameworks/F0").exists());
        assert!(
            RunDir::list(&work.path().join("containers"))
                .unwrap()
                .is_empty()
        );
    }

    #[tokio::test]
    async fn removals_are_counted_whether_they_succeed_or_fail() {
        let work = tempfile::tempdir().unwrap();
        finished(work.path(), "c1");
        let (_, stubborn) = finished(work.path(), "c2");
        fs::remove_dir_all(&stubborn).unwrap();
        fs::write(&stubborn, "no folder").unwrap();
        let counts = Arc::new(Counts::default());
        let policy = Policy {
            delay: DurationMs(1_000),
            disk_watch_interval: DurationMs(1_000),
            disk_headroom: 1.0,
        };
        assert_eq!(policy.age_limit(work.path()), DurationMs::ZERO);
        let mut queue = Queue {
            containers_dir: work.path().join("containers"),
            work_dir: work.path().to_owned(),
            policy,
            ended: BTreeMap::new(),
            groups: None,
            counts: Arc::clone(&counts),
        };
        queue.resume();
        assert_eq!(queue.ended.len(), 2);
        queue.remove_old().await;
        let values = BTreeMap::from(counts.values());
        assert_eq!(values["gc/path_removals_succeeded"], 1.0);
        assert_eq!(values["gc/path_removals_failed"], 1.0);
    }

    #[test]
    fn on_a_full_disk_all_that_is_over_goes_at_once() {
        let work = tempfile::tempdir().unwrap();
        let (_, ended) = finished(work.path(), "c1");
        let spec = launch_spec("c2");
        let runs = Sandbox::of_run(work.path(), &spec).unwrap();
        runs.create(None).unwrap();
        let run = RunDir::new(&work.path().join("containers"), &spec.container);
        run.record_sandbox(&runs.path).unwrap();
        run.record_processes(1, 2).unwrap();
        assert_eq!(remove_all(work.path()), 1);
        assert!(!ended.exists() && runs.path.exists());
        // Nobody has told the agent yet.
        run.reserve_status().unwrap();
        run.record_status(0, false).unwrap();
        assert!(!run.is_over(), "something of it still runs");
        run.forget_processes().unwrap();
        assert_eq!(remove_all(work.path()), 2);
        assert!(!runs.path.exists());
        assert_eq!(run.status(), Some(0));
    }

    #[test]
    fn only_sandboxes_are_removed() {
        let work = tempfile::tempdir().unwrap();
        let run = RunDir::new(&work.path().join("containers"), &ContainerId::from("c1"));
        let precious = work.path().join("precious");
        fs::create_dir(&precious).unwrap();
        run.record_sandbox(&precious).unwrap();
        remove(&run, work.path()).unwrap();
        assert!(precious.exists());
    }

    #[test]
    fn a_container_without_sandbox_leaves_nothing() {
        let work = tempfile::tempdir().unwrap();
        let run = RunDir::new(work.path(), &ContainerId::from("c1"));
        run.record_processes(1, 2).unwrap_err();
        assert!(!run.record_end(Millis(5)).unwrap());
        assert_eq!(run.collect_after(), None);
    }
}

//! Garbage-collects the sandboxes of terminated containers, and orphaned cgroups. The delay shrinks
//! as the disk fills: `gc_delay * max(0, 1 - headroom - usage)` (Mesos: src/slave/gc.cpp,
//! src/slave/slave.cpp `Slave::age`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use caprock_model::{ContainerId, Millis};
use caprock_process::clock;
use caprock_process::supervise;
use tokio::sync::mpsc;

use super::cgroups::Groups;
use super::counts::Counts;
use super::settings::{CollectionPolicy, Settings};
use crate::container::removal::remove;
use crate::container::run_dir::RunDir;
use crate::disk_reserve;

/// Returns whether the disk of a directory has too little free space for the agent to be offered.
pub type IsLow = Arc<dyn Fn(&Path) -> bool + Send + Sync>;

/// A handle to the garbage collection task.
#[derive(Debug)]
pub(super) struct Collector {
    sender: mpsc::UnboundedSender<(ContainerId, RunDir, Millis)>,
    urgent: mpsc::Sender<IsLow>,
}

impl Collector {
    /// Starts the task, which stops when the handle is dropped.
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
        let (urgent, hurried) = mpsc::channel(1);
        let collecting = queue.run(receiver, hurried);
        tokio::spawn(supervise::essential("sandbox cleanup", collecting));
        Self { sender, urgent }
    }

    /// Starts a collection without waiting for the next interval. It continues with the oldest
    /// sandboxes, whatever their age, for as long as the disk is low.
    pub fn hurry(&self, is_low: IsLow) {
        // This fails only if such a collection is already pending.
        let _ = self.urgent.try_send(is_low);
    }

    /// Schedules the sandbox of a terminated container for removal. The caller passes the time of
    /// termination, because the task may be busy and then receive many containers in one instant.
    pub fn collect(&self, container: ContainerId, run: RunDir, ended: Millis) {
        // The receiver outlives this handle.
        let _ = self.sender.send((container, run, ended));
    }
}

struct Queue {
    containers_dir: PathBuf,
    work_dir: PathBuf,
    policy: CollectionPolicy,
    /// The terminated containers, ordered by termination time.
    ended: BTreeMap<(Millis, ContainerId), ()>,
    groups: Option<Arc<Groups>>,
    counts: Arc<Counts>,
}

impl Queue {
    async fn run(
        mut self,
        mut receiver: mpsc::UnboundedReceiver<(ContainerId, RunDir, Millis)>,
        mut urgent: mpsc::Receiver<IsLow>,
    ) {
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
                    Some((container, run, ended)) => {
                        self.add(container, &run, ended);
                        if disk_reserve::is_nearly_full(&self.work_dir) {
                            let queued = self.ended.len();
                            self.remove_old().await;
                            self.log_early_removals(queued);
                        }
                    }
                    None => return,
                },
                Some(is_low) = urgent.recv() => self.make_room(is_low).await,
                _ = tick.tick() => self.remove_old().await,
            }
        }
    }

    /// Loads the removals that were pending before the agent restarted.
    fn resume(&mut self) {
        for container in RunDir::list(&self.containers_dir).unwrap_or_default() {
            let run = RunDir::new(&self.containers_dir, &container);
            if let Some(ended) = run.collect_after() {
                self.ended.insert((ended, container), ());
            }
        }
    }

    fn add(&mut self, container: ContainerId, run: &RunDir, ended: Millis) {
        match run.record_end(ended) {
            // The container has no sandbox of its own.
            Ok(false) => return,
            Ok(true) => {}
            Err(error) => tracing::warn!(%container, %error, "cannot record a container's exit"),
        }
        self.ended.insert((ended, container), ());
    }

    async fn remove_old(&mut self) {
        let limit = clock::now() - self.policy.age_limit(&self.work_dir);
        let mut old = Vec::new();
        while let Some(((ended, _), ())) = self.ended.first_key_value()
            && *ended <= limit
        {
            old.extend(self.ended.pop_first().map(|((_, container), ())| container));
        }
        self.remove_each(old).await;
    }

    async fn make_room(&mut self, is_low: IsLow) {
        let queued = self.ended.len();
        self.remove_old().await;
        // A failed removal is queued with a later time, so it is not repeated here.
        let now = clock::now();
        while let Some(oldest) = self.ended.first_entry()
            && oldest.key().0 <= now
            && is_low(&self.work_dir)
        {
            let ((_, container), ()) = oldest.remove_entry();
            self.remove_each(vec![container]).await;
        }
        self.log_early_removals(queued);
    }

    /// Explains why sandboxes have disappeared, given the length of the queue before.
    fn log_early_removals(&self, queued: usize) {
        if let removed @ 1.. = queued.saturating_sub(self.ended.len()) {
            let work_dir = self.work_dir.display();
            tracing::warn!(%work_dir, removed, "disk is low; removed completed sandboxes");
        }
    }

    async fn remove_each(&mut self, old: Vec<ContainerId>) {
        let (containers_dir, work_dir) = (self.containers_dir.clone(), self.work_dir.clone());
        let (groups, counts) = (self.groups.clone(), Arc::clone(&self.counts));
        let removed = tokio::task::spawn_blocking(move || {
            let mut kept = Vec::new();
            for container in old {
                let run = RunDir::new(&containers_dir, &container);
                match remove(&run, &work_dir) {
                    Ok(()) => counts.removals_succeeded.add_one(),
                    Err(error) => {
                        counts.removals_failed.add_one();
                        tracing::warn!(%container, %error, "cannot remove a sandbox; will retry");
                        kept.push(container);
                    }
                }
            }
            match groups
                .as_ref()
                .map(|groups| groups.remove_orphans(&containers_dir))
            {
                Some(Ok(count @ 1..)) => tracing::info!(count, "removed orphaned cgroups"),
                Some(Err(error)) => tracing::warn!(%error, "cannot remove orphaned cgroups"),
                _ => {}
            }
            if let Err(error) = disk_reserve::take(&work_dir) {
                tracing::debug!(%error, "cannot reserve disk space for checkpoints");
            }
            kept
        });
        // Awaiting the task fails only during shutdown.
        for container in removed.await.unwrap_or_default() {
            // A mount that a task has left behind stays until an operator removes it.
            let retry_at = clock::now() + self.policy.disk_watch_interval;
            self.ended.insert((retry_at, container), ());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use caprock_model::DurationMs;

    use super::*;
    use crate::container::removal::{remove_all, remove_tree};
    use crate::container::sandbox::Sandbox;
    use crate::container::test_support::launch_spec;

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

    fn queue(work: &Path, policy: CollectionPolicy) -> Queue {
        Queue {
            containers_dir: work.join("containers"),
            work_dir: work.to_owned(),
            policy,
            ended: BTreeMap::new(),
            groups: None,
            counts: Arc::default(),
        }
    }

    #[test]
    fn removing_a_sandbox_removes_its_empty_parents() {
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
        let (_, sandbox) = finished(work.path(), "c1");
        let stubborn = RunDir::new(&work.path().join("containers"), &ContainerId::from("c0"));
        stubborn
            .record_sandbox(&sandbox.join("stdout/inner"))
            .unwrap();
        stubborn.record_end(Millis(4)).unwrap();
        let policy = CollectionPolicy {
            delay: DurationMs(1_000),
            disk_watch_interval: DurationMs(1_000),
            disk_headroom: 1.0,
        };
        assert_eq!(policy.age_limit(work.path()), DurationMs::ZERO);
        let mut queue = queue(work.path(), policy);
        queue.resume();
        assert_eq!(queue.ended.len(), 2);
        queue.remove_old().await;
        let values = BTreeMap::from(queue.counts.values());
        assert_eq!(values["gc/path_removals_succeeded"], 1.0);
        assert_eq!(values["gc/path_removals_failed"], 1.0);
        assert_eq!(queue.ended.len(), 1, "the failed removal is retried");
    }

    #[tokio::test]
    async fn low_disk_removes_sandboxes_in_order_of_termination_not_of_arrival() {
        let work = tempfile::tempdir().unwrap();
        let policy = CollectionPolicy {
            delay: DurationMs(3_600_000),
            disk_watch_interval: DurationMs(60_000),
            // No sandbox expires by its age, however full the disk of this test is.
            disk_headroom: -1.0,
        };
        let mut queue = queue(work.path(), policy);
        let (new_run, new) = finished(work.path(), "c1");
        let (old_run, old) = finished(work.path(), "c2");
        let now = clock::now();
        queue.add("c1".into(), &new_run, now - DurationMs(1));
        queue.add("c2".into(), &old_run, now - DurationMs(2));
        assert_eq!(old_run.collect_after(), Some(now - DurationMs(2)));

        let large = old.clone();
        queue.make_room(Arc::new(move |_| large.exists())).await;
        assert!(!old.exists() && new.exists());
    }

    #[test]
    fn nested_sandbox_is_not_removed_through_a_link() {
        let work = tempfile::tempdir().unwrap();
        let (_, parent) = finished(work.path(), "c1");
        let precious = work.path().join("precious/inner");
        fs::create_dir_all(&precious).unwrap();
        std::os::unix::fs::symlink(work.path().join("precious"), parent.join("containers"))
            .unwrap();
        remove_tree(&parent.join("containers/inner"), work.path()).unwrap_err();
        assert!(precious.exists());
    }

    #[test]
    fn full_disk_removes_all_terminated_sandboxes() {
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
        // The agent has not seen this exit yet.
        run.reserve_status().unwrap();
        run.record_status(0, false).unwrap();
        assert!(!run.has_terminated(), "something of it still runs");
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

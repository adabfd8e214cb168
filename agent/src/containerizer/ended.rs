//! The sandboxes of terminated containers, until they are deleted. All functions block.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use caprock_agent_core::collection::{self, Space};
use caprock_model::{ContainerId, DurationMs, Millis};
use caprock_process::clock;

use super::counts::Counts;
use super::deletions::{Cause, Deletions};
use crate::container::ledger;
use crate::container::removal::{remove, remove_sandbox};
use crate::container::run_dir::RunDir;

type Key = (Millis, ContainerId);

#[derive(Debug)]
pub(super) struct Ended {
    work_dir: PathBuf,
    /// The containers in the order of their termination, with their size once it is measured.
    containers: BTreeMap<Key, Option<Space>>,
    /// The sandboxes of those containers that only a ledger records.
    short: BTreeMap<ContainerId, PathBuf>,
    /// Whether a ledger may have lost its last sandbox.
    has_obsolete_ledgers: bool,
    counts: Arc<Counts>,
    deletions: Arc<Deletions>,
}

impl Ended {
    /// Loads the removals that were pending before the agent restarted.
    pub fn resume(work_dir: &Path, counts: Arc<Counts>, deletions: Arc<Deletions>) -> Self {
        let mut this = Self {
            work_dir: work_dir.to_owned(),
            containers: BTreeMap::new(),
            short: BTreeMap::new(),
            has_obsolete_ledgers: false,
            counts,
            deletions,
        };
        for container in RunDir::list(&work_dir.join("containers")).unwrap_or_default() {
            if let Some(ended) = this.run_dir(&container).collect_after() {
                this.insert((ended, container));
            }
        }
        this
    }

    pub fn add(&mut self, container: ContainerId, run: &RunDir, ended: Millis) {
        match run.record_end(ended) {
            // The container has no sandbox of its own.
            Ok(false) => return,
            Ok(true) => {}
            Err(error) => tracing::warn!(%container, %error, "cannot record a container's exit"),
        }
        self.insert((ended, container));
    }

    /// Adds a short task. It has a run directory only for secrets or temporary files.
    pub fn add_short(&mut self, container: ContainerId, sandbox: PathBuf, ended: Millis) {
        let run = self.run_dir(&container);
        if run.path().exists()
            && let Err(error) = run.remove()
        {
            tracing::warn!(%container, %error, "cannot remove a run directory");
        }
        self.short.insert(container.clone(), sandbox);
        self.insert((ended, container));
    }

    /// Deletes the sandboxes of at least this age.
    pub fn expire(&mut self, age: DurationMs) {
        self.delete(&self.at_least(age), Cause::Age);
    }

    /// Deletes those of the sandboxes of at least this age that help to free `lack`.
    pub fn free(&mut self, lack: Space, age: DurationMs, cause: Cause) {
        self.free_among(self.at_least(age), lack, cause);
    }

    /// Does the same with the sandboxes of these containers, whatever their age is.
    pub fn free_stopped(&mut self, lack: Space, stopped: &[ContainerId]) {
        let keys = self.containers.keys().filter(|it| stopped.contains(&it.1));
        self.free_among(keys.cloned().collect(), lack, Cause::Pressure);
    }

    /// Deletes sandboxes of any age, but only for the part of `lack` that this ends.
    pub fn free_if_enough(&mut self, lack: Space) {
        if lack.is_zero() {
            return;
        }
        let sizes = self.sizes_since(Millis(0)).into_values();
        let lack = lack.covered_by(sizes.fold(Space::default(), Space::plus));
        self.free(lack, DurationMs::ZERO, Cause::Pressure);
    }

    /// Returns the sizes of the sandboxes whose containers have terminated since this time.
    pub fn sizes_since(&mut self, since: Millis) -> BTreeMap<ContainerId, Space> {
        let keys = self.containers.keys().filter(|(at, _)| *at >= since);
        let keys = Vec::from_iter(keys.cloned());
        let sizes = keys
            .into_iter()
            .map(|key| (key.1.clone(), self.size_of(key)));
        sizes.collect()
    }

    fn free_among(&mut self, keys: Vec<Key>, lack: Space, cause: Cause) {
        if lack.is_zero() {
            return;
        }
        let keys = keys.into_iter();
        let sized: Vec<_> = keys.map(|key| (key.clone(), self.size_of(key))).collect();
        if let removed @ 1.. = self.delete(&collection::choose(&sized, lack), cause) {
            let work_dir = self.work_dir.display();
            tracing::warn!(%work_dir, removed, "disk is low; removed completed sandboxes");
        }
    }

    fn insert(&mut self, key: Key) {
        self.containers.insert(key, None);
        self.counts.removals_pending.set(self.containers.len());
    }

    fn at_least(&self, age: DurationMs) -> Vec<Key> {
        let limit = clock::now() - age;
        let old = self.containers.keys().take_while(|(at, _)| *at <= limit);
        old.cloned().collect()
    }

    fn size_of(&mut self, key: Key) -> Space {
        let (container, run) = (key.1.clone(), self.run_dir(&key.1));
        let short = self.short.get(&container);
        *self
            .containers
            .entry(key)
            .or_default()
            .get_or_insert_with(|| {
                let mut usage = caprock_process::tree::Usage::default();
                let sandbox = short.cloned().or_else(|| run.sandbox());
                if let Some(Err(error)) = sandbox.map(|sandbox| usage.add(&sandbox)) {
                    tracing::warn!(%container, %error, "cannot measure all of a sandbox");
                }
                let (bytes, inodes) = (usage.bytes, usage.inodes);
                Space { bytes, inodes }
            })
    }

    /// Returns the number of deleted sandboxes.
    fn delete(&mut self, keys: &[Key], cause: Cause) -> usize {
        let (mut removed, mut is_changed) = (0, false);
        for key @ (_, container) in keys {
            let run = self.run_dir(container);
            let short = self.short.get(container).cloned();
            if let Some(sandbox) = short.clone().or_else(|| run.sandbox()) {
                is_changed |= self.deletions.add(sandbox, cause);
            }
            let outcome = remove_sandbox(short.as_deref(), &self.work_dir);
            if let Err(error) = outcome.and_then(|()| remove(&run, &self.work_dir)) {
                self.counts.removals_failed.add_one();
                tracing::warn!(%container, %error, "cannot remove a sandbox; will retry");
                // What is left, such as a mount, frees nothing, so other sandboxes get their turn.
                self.containers.insert(key.clone(), Some(Space::default()));
                continue;
            }
            self.containers.remove(key);
            self.short.remove(container);
            self.counts.removals_succeeded.add_one();
            removed += 1;
        }
        self.counts.removals_pending.set(self.containers.len());
        if removed > 0 || self.has_obsolete_ledgers {
            self.has_obsolete_ledgers = !ledger::remove_obsolete(&self.work_dir);
        }
        if is_changed && let Err(error) = self.deletions.save() {
            tracing::warn!(%error, "cannot record the deleted sandboxes");
        }
        removed
    }

    fn run_dir(&self, container: &ContainerId) -> RunDir {
        RunDir::new(&self.work_dir.join("containers"), container)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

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

    fn resume(work: &Path) -> Ended {
        Ended::resume(work, Arc::default(), Arc::new(Deletions::open(work)))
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

    #[test]
    fn removals_are_counted_whether_they_succeed_or_fail() {
        let work = tempfile::tempdir().unwrap();
        let (_, sandbox) = finished(work.path(), "c1");
        let stubborn = RunDir::new(&work.path().join("containers"), &ContainerId::from("c0"));
        stubborn
            .record_sandbox(&sandbox.join("stdout/inner"))
            .unwrap();
        stubborn.record_end(Millis(4)).unwrap();
        let mut ended = resume(work.path());
        ended.expire(DurationMs(1_000));
        let values = BTreeMap::from(ended.counts.values());
        assert_eq!(values["gc/path_removals_succeeded"], 1.0);
        assert_eq!(values["gc/path_removals_failed"], 1.0);
        assert_eq!(values["gc/path_removals_pending"], 1.0, "the failed one");
    }

    #[test]
    fn shortage_deletes_what_helps_and_is_old_enough_and_the_cause_outlives_a_restart() {
        let work = tempfile::tempdir().unwrap();
        let mut ended = resume(work.path());
        let sandboxes = [("small", 0, 100), ("old", 2, 100), ("young", 4, 0)];
        let [small, old, young] = sandboxes.map(|(name, megabytes, age)| {
            let (run, sandbox) = finished(work.path(), name);
            let data: Vec<u8> = (0..megabytes << 20).map(|_| rand::random()).collect();
            fs::write(sandbox.join("data"), data).unwrap();
            ended.add(name.into(), &run, clock::now() - DurationMs::from_secs(age));
            sandbox
        });
        let lack = Space {
            bytes: 1 << 30,
            inodes: 0,
        };
        ended.free(lack, DurationMs::from_secs(50), Cause::Headroom);
        assert!(small.exists() && !old.exists() && young.exists());
        ended.free(lack, DurationMs::ZERO, Cause::Pressure);
        assert!(small.exists() && !young.exists());

        let deletions = Deletions::open(work.path());
        let cause = |sandbox| deletions.find(sandbox).unwrap().explanation;
        assert!(cause(&old).contains("--gc-disk-headroom") && cause(&young).contains("too full"));
        assert_eq!(deletions.find(&small), None);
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
        run.record_status(0, false, false).unwrap();
        assert!(!run.has_terminated(), "something of it still runs");
        run.forget_processes().unwrap();
        assert_eq!(remove_all(work.path()), 2);
        assert!(!runs.path.exists());
        assert_eq!(run.status(), Some(0));
        runs.create(None).unwrap();
        run.mark_results().unwrap();
        remove_all(work.path());
        assert!(runs.path.exists(), "its results are not stored yet");
    }

    #[test]
    fn short_task_loses_its_run_directory_first_and_its_ledger_last() {
        let work = tempfile::tempdir().unwrap();
        let spec = launch_spec("c1");
        let sandbox = Sandbox::of_run(work.path(), &spec).unwrap();
        let path = ledger::path_of(work.path(), "l1");
        let ledger = ledger::Ledger::create(&path, Path::new("root/l1")).unwrap();
        ledger
            .record_sandbox("c1", &sandbox.path, Millis(5))
            .unwrap();
        File::from(ledger.share().unwrap()).unlock().unwrap();
        sandbox.create(None).unwrap();
        let run = RunDir::new(&work.path().join("containers"), &spec.container);
        fs::create_dir_all(run.path().join("temporary-tmp")).unwrap();

        let mut ended = resume(work.path());
        ended.add_short(spec.container, sandbox.path.clone(), Millis(5));
        assert!(!run.path().exists() && sandbox.path.exists() && path.exists());
        ended.expire(DurationMs(1_000));
        assert!(!sandbox.path.exists() && !path.exists());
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

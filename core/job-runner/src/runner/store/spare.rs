//! The files that give way when their owner needs the space:
//!
//! - an upload that no job has used, once its submission has had time to arrive;
//! - the workspace of a definition that an update has replaced, and that no history has any more;
//! - the workspace of an *old version*, which is in a service's history, but neither runs nor is
//!   the target of an automatic rollback;
//! - results whose retention has passed, and that only old versions read.
//!
//! An old version stays in the history without its files, and has them again after their next
//! upload. So a version has its workspace exactly if that tree has a record.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;
use caprock_jobs::record::Key;
use caprock_jobs::record::trees::TreeRecord;
use caprock_jobs::spec::Spec;
use caprock_model::tree::TreeId;
use caprock_model::{DurationMs, Millis, marks};

use super::inputs::Lacking;
use super::uses::workspace_of;
use super::{Store, TreeKey};
use crate::faults::{self, Fault};
use crate::job::{Job, Version};
use crate::runner::{Changed, JobTable, Jobs, Refusal};

/// How long an upload waits for its submission before it gives way.
const SUBMISSION_TIME: DurationMs = DurationMs::from_secs(10 * 60);

impl Job {
    /// Returns the definitions that tasks have, or may get without a user's request.
    pub(super) fn needed_specs(&self) -> impl Iterator<Item = &Spec> {
        let instances = self.live().take_while(|_| self.is_service());
        let running = BTreeSet::from_iter(instances.map(|it| it.version));
        let versions = running.into_iter().filter_map(|it| self.history.get(&it));
        let all = self.specs().chain(versions.map(|it| &it.spec));
        let most = if faults::is(Fault::ReleaseFallbacks) {
            1
        } else {
            usize::MAX
        };
        all.take(most).map(|it| &**it)
    }

    /// Returns the workspaces that only old versions have, each with the time of its last version.
    pub(super) fn old_workspaces(&self) -> BTreeMap<TreeKey, Millis> {
        let of_version = |it: &Version| Some((workspace_of(&it.spec)?, it.created_at));
        let mut all = BTreeMap::from_iter(self.history.values().filter_map(of_version));
        for key in self.needed_specs().filter_map(workspace_of) {
            all.remove(&key);
        }
        all
    }
}

/// Returns whether a submission may be about to use a tree.
pub(super) fn awaits_submission(tree: &TreeRecord, now: Millis) -> bool {
    (tree.uploaded_at).is_some_and(|at| now < Millis(at) + SUBMISSION_TIME)
}

impl Store {
    /// Returns an unfinished job that reads the results of another, and not only in old versions.
    pub(super) fn reader_in_need(&self, id: JobId, jobs: &JobTable) -> Option<JobId> {
        let reads = |spec: &Spec| spec.input_jobs().any(|it| it == id);
        let needs = |job: &Job| !job.is_service() || job.needed_specs().any(reads);
        let pairs = self.readers.range((id, JobId::MIN)..=(id, JobId::MAX));
        let mut readers = pairs.map(|(_, reader)| *reader);
        readers.find(|reader| jobs.get(reader).is_none_or(needs))
    }

    /// Returns the trees that only their timers keep.
    pub(super) fn unreferenced(&self) -> impl Iterator<Item = (&TreeKey, &TreeRecord)> {
        let timed = self.uploads.iter().chain(self.releases.iter());
        let keys = BTreeSet::from_iter(timed.map(|(_, key)| key)).into_iter();
        let keys = keys.filter(|key| !self.references.contains_key(*key));
        keys.filter_map(|key| Some((key, self.trees.get(key)?)))
    }

    /// Deletes the record of a tree whatever keeps it, and returns its size.
    pub(super) fn release(&mut self, key: &TreeKey, changed: &mut Changed) -> u64 {
        let Some(size) = self.trees.get(key).map(|it| it.size) else {
            return 0;
        };
        self.put_tree(key, None);
        changed.insert(Key::Tree(key.0.clone(), key.1));
        size
    }

    /// Says why a version cannot get its files again.
    pub(crate) fn why_no_files(&self, spec: &Spec, jobs: &JobTable) -> Option<String> {
        Some(match self.lacking(spec, jobs)? {
            Lacking::RunningInput(_) | Lacking::FailedInput(_) => return None,
            Lacking::Workspace => "its workspace was released to free space in the store".into(),
            Lacking::Results(id) => format!("the results of its input, job {id}, were released"),
            other => other.to_string(),
        })
    }
}

impl Jobs {
    /// Returns the trees of an owner that give way, beginning with the least wanted.
    pub fn spare_trees(&self, now: Millis, owner: &str) -> Vec<TreeId> {
        let workspaces = self.spare_workspaces(now, owner).into_iter();
        let inputs = self.spare_inputs(now, owner).into_iter();
        let results = inputs.flat_map(|id| self.store.own_results(id));
        workspaces.chain(results).collect()
    }

    /// Deletes those of these trees that still give way, and returns their number. The results of
    /// a job are deleted together.
    pub fn release_trees(&mut self, now: Millis, owner: &str, trees: &[TreeId]) -> usize {
        if !self.mode.is_enabled() {
            return 0;
        }
        (self.store).follow_jobs(now, &mut self.jobs, &mut self.changed);
        let wanted = BTreeSet::from_iter(trees.iter().copied());
        let mut released = 0;
        for id in self.spare_workspaces(now, owner) {
            if wanted.contains(&id) {
                (self.store).release(&(owner.to_owned(), id), &mut self.changed);
                released += 1;
            }
        }
        for id in self.spare_inputs(now, owner) {
            let own = self.store.own_results(id);
            let chosen = own.filter(|it| wanted.contains(it)).count();
            if chosen > 0 {
                self.delete_results(now, id);
                released += chosen;
            }
        }
        marks::reach_if("spare_files_give_way", released > 0);
        released
    }

    /// Returns the services that have an earlier version with files of an owner. There are none
    /// while a restore is held, because their instances may run any version.
    fn updated_services(&self, owner: &str) -> impl Iterator<Item = &Job> {
        let is_own = move |it: &Version| it.spec.sources.iter().any(|it| it.owner == owner);
        let services = self.services.all(&self.jobs);
        let services = services.take_while(|_| !self.quarantine.is_enabled);
        services.filter(move |job| job.history.len() > 1 && job.history.values().any(is_own))
    }

    fn spare_workspaces(&self, now: Millis, owner: &str) -> Vec<TreeId> {
        let is_unused = |tree: &TreeRecord| tree.released_at.is_none() || tree.is_replaced;
        let unused = self.store.unreferenced().filter(|(key, tree)| {
            key.0 == owner && is_unused(tree) && !awaits_submission(tree, now)
        });
        let unused = unused.take_while(|_| !self.quarantine.is_enabled);
        let mut unused =
            Vec::from_iter(unused.map(|(key, it)| (it.uploaded_at.max(it.released_at), key.1)));
        unused.sort_unstable();
        let unused = unused.into_iter().map(|(_, id)| id);
        unused.chain(self.old_workspaces(now, owner)).collect()
    }

    /// Returns the workspaces of an owner that nothing but old versions refers to, oldest first.
    pub(super) fn old_workspaces(&self, now: Millis, owner: &str) -> Vec<TreeId> {
        let mut found = BTreeMap::<TreeKey, (usize, Millis)>::new();
        for (key, at) in self.updated_services(owner).flat_map(Job::old_workspaces) {
            let (services, newest) = found.entry(key).or_insert((0, at));
            *services += 1;
            *newest = at.max(*newest);
        }
        found.retain(|key, (services, _)| {
            let tree = self.store.trees.get(key).filter(|_| key.0 == owner);
            tree.is_some_and(|it| !awaits_submission(it, now))
                && self.store.references.get(key) == Some(&*services)
        });
        let mut found = Vec::from_iter(found.into_iter().map(|(key, (_, at))| (at, key.1)));
        found.sort_unstable();
        found.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns the jobs of an owner whose results would have expired without old versions.
    pub(super) fn spare_inputs(&self, now: Millis, owner: &str) -> BTreeSet<JobId> {
        let specs = self.updated_services(owner).flat_map(Job::kept_specs);
        let specs = specs.filter(|spec| spec.sources.iter().any(|it| it.owner == owner));
        let mut inputs = BTreeSet::from_iter(specs.flat_map(Spec::input_jobs));
        inputs.retain(|id| {
            let job = self.jobs.get(id).filter(|it| it.phase.is_finished());
            let since = job.and_then(|it| it.ended_at.max(it.read_until));
            since.is_some_and(|since| since + self.store.retention() <= now)
                && self.store.has_results(*id)
                && self.store.reader_in_need(*id, &self.jobs).is_none()
        });
        inputs
    }

    /// Rejects a rollback to a definition whose files are gone.
    pub(crate) fn require_version_files(&self, job: &Job, spec: &Spec) -> Result<(), Refusal> {
        let reason = self.store.why_no_files(spec, &self.jobs);
        let Some(reason) = reason.filter(|_| !job.spec.has_same_tasks(spec)) else {
            return Ok(());
        };
        Err(Refusal::Conflict(format!(
            "'{}' cannot return to that version, because {reason}: submit its files again, or \
             choose a version that has them from 'caprock job history'",
            job.spec.name
        )))
    }
}

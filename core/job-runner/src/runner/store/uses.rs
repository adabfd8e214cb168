//! What unfinished jobs need from the store. It is derived from each job whose record has changed,
//! so no request has to remember to take or to release a tree.

use std::collections::BTreeSet;

use caprock_jobs::JobId;
use caprock_jobs::record::Key;
use caprock_jobs::spec::Spec;
use caprock_model::Millis;

use super::{Store, TreeKey, count};
use crate::faults::{self, Fault};
use crate::job::Job;
use crate::runner::recovery::standby::job_of;
use crate::runner::{Changed, JobTable};

/// The trees and the jobs that the definitions of a job refer to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Uses {
    pub workspaces: BTreeSet<TreeKey>,
    inputs: BTreeSet<JobId>,
    /// The names or IDs of the schedules that it follows.
    followed: BTreeSet<String>,
}

impl Uses {
    pub fn of(job: &Job) -> Self {
        let mut uses = Self::default();
        for spec in job.kept_specs() {
            uses.workspaces.extend(workspace_of(spec));
            uses.inputs.extend(spec.input_jobs());
        }
        uses
    }
}

pub(super) fn workspace_of(spec: &Spec) -> Option<TreeKey> {
    let id = spec.workspace_tree()?;
    Some((spec.sources.as_ref()?.owner.clone(), id))
}

impl Job {
    /// Returns the definitions from which the job can start tasks, also after a rollback.
    pub(super) fn kept_specs(&self) -> impl Iterator<Item = &Spec> {
        let versions = self.history.values().map(|it| &it.spec);
        self.specs().chain(versions).map(|it| &**it)
    }
}

impl Store {
    /// Works like [`Uses::of`], but replaces each followed schedule with its newest results.
    fn needs_of(&self, job: &Job, jobs: &JobTable) -> Uses {
        let mut uses = Uses::of(job);
        for spec in job.specs() {
            let followed = jobs.followed(job.id, spec).into_iter();
            uses.followed.extend(followed.map(|(_, key)| key));
        }
        if !uses.followed.is_empty() {
            (uses.inputs).retain(|id| jobs.get(id).is_some_and(|it| !it.is_scheduled()));
            let followed = uses.followed.iter();
            (uses.inputs).extend(followed.filter_map(|key| self.newest_results(key, jobs)));
        }
        uses
    }

    /// Derives the indexes that depend on the jobs, after all records have been loaded.
    pub fn resume(&mut self, now: Millis, jobs: &JobTable, changed: &mut Changed) {
        self.index_jobs(jobs);
        self.find_suspects();
        // An operator has deleted the corrupt records of the job that kept such a tree.
        let orphans = self.trees.iter().filter(|(key, it)| !self.keeps(key, it));
        for key in Vec::from_iter(orphans.map(|(key, _)| key.clone())) {
            self.edit_tree(&key, changed, |it| it.released_at = Some(now.0));
        }
    }

    fn index_jobs(&mut self, jobs: &JobTable) {
        for job in jobs.unfinished() {
            self.set_uses(job.id, self.needs_of(job, jobs));
        }
        let mut owners = Vec::from_iter(self.results.keys().map(|(id, _)| *id));
        owners.dedup();
        for id in owners {
            self.note_idleness(id, jobs);
        }
    }

    /// Follows the jobs that have changed in this step. It has to precede every deletion.
    pub fn follow_jobs(&mut self, now: Millis, jobs: &mut JobTable, changed: &mut Changed) {
        let of_jobs = changed.range(Key::Job(JobId::MIN)..=Key::Job(JobId::MAX));
        let versions = Key::Version(JobId::MIN, 0)..=Key::Version(JobId::MAX, u32::MAX);
        let ids = of_jobs.chain(changed.range(versions));
        let ids = ids.filter_map(job_of);
        let mut ids = BTreeSet::from_iter(ids);
        let known = ids.iter().filter_map(|id| jobs.get(id));
        let followers = Vec::from_iter(known.flat_map(|job| self.followers_of(job)));
        ids.extend(followers);
        for id in ids {
            self.follow_job(now, id, jobs, changed);
        }
    }

    pub(super) fn follow_job(
        &mut self,
        now: Millis,
        id: JobId,
        jobs: &mut JobTable,
        changed: &mut Changed,
    ) {
        let job = jobs.get(&id);
        let now = job.and_then(|it| it.ended_at).unwrap_or(now);
        let job = job.filter(|it| !it.phase.is_finished());
        let needs = job.map(|it| self.needs_of(it, jobs));
        let is_updated = job.is_some();
        let (ended, begun) = self.set_uses(id, needs.unwrap_or_default());
        for key in &ended.workspaces {
            self.edit_tree(key, changed, |tree| {
                tree.released_at = tree.released_at.max(Some(now.0));
                tree.is_replaced = is_updated;
            });
        }
        for input in ended.inputs.iter().filter(|it| self.has_results(**it)) {
            if let Some(job) = jobs.get_mut(input) {
                job.read_until = job.read_until.max(Some(now));
                changed.insert(Key::Job(*input));
            }
        }
        for id in ended.inputs.into_iter().chain(begun).chain([id]) {
            self.note_idleness(id, jobs);
        }
    }

    /// Returns what the job no longer needs, and the jobs that it has begun to read.
    fn set_uses(&mut self, id: JobId, new: Uses) -> (Uses, Vec<JobId>) {
        let old = self.uses.get(&id).cloned().unwrap_or_default();
        if old == new {
            return Default::default();
        }
        for (uses, change) in [(&old, -1), (&new, 1)] {
            for key in &uses.workspaces {
                count(&mut self.references, key.clone(), change);
            }
        }
        let ended = Uses {
            workspaces: &old.workspaces - &new.workspaces,
            inputs: &old.inputs - &new.inputs,
            followed: &old.followed - &new.followed,
        };
        for key in &ended.followed {
            self.followers.remove_mut(&(key.clone(), id));
        }
        for key in &new.followed {
            self.followers.insert_mut((key.clone(), id));
        }
        let begun = Vec::from_iter(new.inputs.difference(&old.inputs).copied());
        for input in &ended.inputs {
            self.readers.remove_mut(&(*input, id));
        }
        for input in &begun {
            self.readers.insert_mut((*input, id));
        }
        match new == Uses::default() {
            true => drop(self.uses.remove_mut(&id)),
            false => self.uses.insert_mut(id, new),
        }
        (ended, begun)
    }

    /// Starts or stops the retention of a job's results.
    pub(super) fn note_idleness(&mut self, id: JobId, jobs: &JobTable) {
        if let Some(since) = self.idle_since.get(&id).copied() {
            self.idle.remove_mut(&(since, id));
            self.idle_since.remove_mut(&id);
        }
        let job = jobs.get(&id);
        let is_running = job.is_some_and(|it| !it.phase.is_finished());
        let is_read = self.reader_of(id).is_some() && !faults::is(Fault::ExpireReadResults);
        if !is_running && self.has_results(id) && !is_read {
            let since = job.and_then(|it| it.ended_at.max(it.read_until));
            let since = since.unwrap_or_default();
            self.idle.insert_mut((since, id));
            self.idle_since.insert_mut(id, since);
        }
    }

    /// Returns how the records or the indexes contradict the jobs, between two steps.
    pub fn contradictions(&self, jobs: &JobTable) -> Vec<String> {
        let mut derived = Self::default();
        for (key, tree) in &self.trees {
            derived.put_tree(key, Some(tree.clone()));
        }
        for (key, result) in &self.results {
            derived.put_result(*key, Some(result.clone()));
        }
        derived.index_jobs(jobs);
        let (kept, expected) = (format!("{self:?}"), format!("{derived:?}"));
        let is_wrong = kept != expected;
        let mut found = Vec::from_iter(is_wrong.then(|| format!("{kept} is not {expected}")));
        let orphans = self.trees.iter().filter(|(key, it)| !self.keeps(key, it));
        found.extend(orphans.map(|(key, _)| format!("nothing keeps the tree {key:?}")));
        // The workspace of an old version may have given way.
        let workspaces = jobs.unfinished().flat_map(Job::specs);
        let workspaces = workspaces.filter_map(|spec| workspace_of(spec));
        let needed = workspaces.chain(self.sizes.holders.keys().map(|(key, _)| key.clone()));
        let dangling = needed.filter(|key| !self.trees.contains_key(key));
        found.extend(dangling.map(|key| format!("the tree {key:?} is needed, but has no record")));
        let jobless = self.results.keys().filter(|it| !jobs.contains_key(&it.0));
        found.extend(jobless.map(|key| format!("the result {key:?} has no job")));
        found
    }
}

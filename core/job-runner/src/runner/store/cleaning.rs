//! The two ways in which records end: their time has passed, or a user cleans their job.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::api::Cleaned;
use caprock_jobs::record::Key;
use caprock_model::{DurationMs, Millis};

use super::spare::awaits_submission;
use super::uses::Uses;
use super::{Store, TreeKey, UPLOAD_TIME};
use crate::faults::{self, Fault};
use crate::job::Job;
use crate::runner::{Jobs, Refusal};

/// A step begins no further deletion once it has changed this many records.
const STEP_RECORDS: usize = 20_000;

impl Store {
    /// Returns when the next timer ends.
    pub fn next_expiry(&self) -> Option<Millis> {
        let idle = self.idle.first();
        let idle = idle.filter(|_| !faults::is(Fault::KeepResults));
        let ends = [
            self.uploads.first().map(|it| it.0 + UPLOAD_TIME),
            self.releases.first().map(|it| it.0 + self.retention()),
            idle.map(|it| it.0 + self.retention()),
        ];
        ends.into_iter().flatten().min()
    }
}

impl Jobs {
    /// Sets how long workspaces and results stay after their last use.
    pub fn set_store_retention(&mut self, retention: DurationMs) {
        self.store.retention = Some(retention);
    }

    /// Deletes the trees and the results whose time has passed.
    pub(crate) fn expire_stored(&mut self, now: Millis) {
        if self.store.next_expiry().is_none_or(|at| at > now) {
            return;
        }
        (self.store).follow_jobs(now, &mut self.jobs, &mut self.changed);
        let retention = self.store.retention();
        while self.changed.len() < STEP_RECORDS {
            let (store, changed) = (&mut self.store, &mut self.changed);
            if let Some((at, key)) = store.uploads.first().cloned()
                && at + UPLOAD_TIME <= now
            {
                store.edit_tree(&key, changed, |it| it.uploaded_at = None);
            } else if let Some((at, key)) = store.releases.first().cloned()
                && at + retention <= now
            {
                store.edit_tree(&key, changed, |it| it.released_at = None);
            } else if let Some((at, id)) = store.idle.first().copied()
                && at + retention <= now
                && !faults::is(Fault::KeepResults)
            {
                self.delete_results(now, id);
            } else {
                return;
            }
        }
    }

    /// Returns the number of results, and the number of bytes that their deletion frees.
    pub(super) fn delete_results(&mut self, now: Millis, id: JobId) -> (usize, u64) {
        let indexes = Vec::from_iter(self.store.results_of(id).map(|(index, _)| index));
        let delete = |index: &_| (self.store).set_result((id, *index), None, &mut self.changed);
        let bytes = indexes.iter().map(delete).sum();
        self.store.note_idleness(id, &self.jobs);
        // The history has passed over the job if only its results have kept it.
        if let Some(job) = self.jobs.get(&id).filter(|it| it.expired.is_some()) {
            Arc::make_mut(&mut self.history).add(now, job);
        }
        (indexes.len(), bytes)
    }

    /// Deletes the results of a finished job, and its workspace unless another job has used that
    /// too. For a schedule, it cleans each finished run that no other job reads. For it and for
    /// a running service, it also releases the files of the definitions that no longer run.
    ///
    /// # Errors
    /// The job is an unfinished batch job, or an unfinished job reads its results.
    pub fn clean(&mut self, now: Millis, id: JobId) -> Result<Cleaned, Refusal> {
        self.mode.require_enabled()?;
        (self.store).follow_jobs(now, &mut self.jobs, &mut self.changed);
        let ids = self.jobs_to_clean(id)?;
        let (mut results, mut bytes, mut workspaces) = (0, 0, BTreeSet::new());
        for id in ids {
            let job = &mut self.jobs[&id];
            workspaces.extend(Uses::of(job).workspaces);
            job.is_cleaned = true;
            self.changed.insert(Key::Job(id));
            let deleted = self.delete_results(now, id);
            (results, bytes) = (results + deleted.0, bytes + deleted.1);
        }
        let retained = self.retained_workspaces(now);
        for key in workspaces.difference(&retained) {
            bytes += (self.store).edit_tree(key, &mut self.changed, |it| it.released_at = None);
        }
        if self.jobs[&id].is_updatable() {
            let deleted = self.clean_old_versions(now, id, &retained);
            results += deleted.0;
            bytes += deleted.1;
        }
        Ok(Cleaned { id, results, bytes })
    }

    /// Returns the workspaces with which finished jobs can still be retried.
    fn retained_workspaces(&self, now: Millis) -> BTreeSet<TreeKey> {
        let retention = self.store.retention();
        let is_retained = |job: &&Job| job.ended_at.is_some_and(|at| now < at + retention);
        let jobs = self.jobs.values().filter(|job| !job.is_cleaned);
        let jobs = jobs.filter(is_retained);
        jobs.flat_map(|it| Uses::of(it).workspaces).collect()
    }

    /// Releases what gives way among the files of a service or a schedule. No record says whose
    /// definition a replaced workspace was, so this includes all of its owner's that no job has.
    fn clean_old_versions(
        &mut self,
        now: Millis,
        id: JobId,
        retained: &BTreeSet<TreeKey>,
    ) -> (usize, u64) {
        let job = &self.jobs[&id];
        let sources = job.kept_specs().filter_map(|it| it.sources.as_ref());
        let mut owners = BTreeSet::from_iter(sources.map(|it| it.owner.clone()));
        owners.insert(job.owner().into_owned());
        let own = job.old_workspaces();
        let read = BTreeSet::from_iter(job.kept_specs().flat_map(|it| it.input_jobs()));
        let (mut trees, mut inputs) = (Vec::new(), Vec::new());
        for owner in &owners {
            let old = self.old_workspaces(now, owner).into_iter();
            let old = old.map(|tree| (owner.clone(), tree));
            trees.extend(old.filter(|key| own.contains_key(key)));
            inputs.extend(self.spare_inputs(now, owner).intersection(&read).copied());
        }
        let unused = self.store.unreferenced().filter(|(key, tree)| {
            let is_left = tree.is_replaced || !retained.contains(*key);
            owners.contains(&key.0) && is_left && !awaits_submission(tree, now)
        });
        trees.extend(unused.map(|(key, _)| key.clone()));
        let release = |key: &TreeKey| self.store.release(key, &mut self.changed);
        let (mut results, mut bytes) = (0, trees.iter().map(release).sum::<u64>());
        for input in inputs {
            let deleted = self.delete_results(now, input);
            results += deleted.0;
            bytes += deleted.1;
        }
        (results, bytes)
    }

    fn jobs_to_clean(&self, id: JobId) -> Result<Vec<JobId>, Refusal> {
        let job = self.jobs.get(&id);
        let job = job.ok_or_else(|| Refusal::Unknown(id.to_string()))?;
        if !job.is_scheduled() && !job.is_updatable() && !job.phase.is_finished() {
            return Err(job.conflict("still needs its files: wait for it, or cancel it"));
        }
        if let Some(reader) = self.store.reader_in_need(id, &self.jobs) {
            let why = if self.jobs.get(&reader).is_some_and(Job::is_scheduled) {
                "a schedule whose next run needs it: change its 'inputs', or cancel it"
            } else {
                "which has not finished: wait for that job, or cancel it"
            };
            return Err(job.conflict(&format!("is an input of job {reader}, {why}")));
        }
        let later = self.jobs.range(id..).map(|(_, it)| it);
        let runs = later.take_while(|_| job.is_scheduled());
        let all = runs.filter(|it| it.started_by == Some(id)).chain([job]);
        let finished = all.filter(|it| it.phase.is_finished() && !it.is_cleaned);
        let stored = finished.filter(|it| it.kept_specs().any(|spec| spec.sources.is_some()));
        let unread = stored.filter(|it| self.store.reader_in_need(it.id, &self.jobs).is_none());
        Ok(unread.map(|it| it.id).collect())
    }
}

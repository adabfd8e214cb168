//! The two ways in which records end: their time has passed, or a user cleans their job.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::api::Cleaned;
use caprock_jobs::record::Key;
use caprock_model::{DurationMs, Millis};

use super::uses::Uses;
use super::{Store, UPLOAD_TIME};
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
    fn delete_results(&mut self, now: Millis, id: JobId) -> (usize, u64) {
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
    /// too. For a schedule, it cleans each finished run that no other job reads.
    ///
    /// # Errors
    /// The job is unfinished, or an unfinished job reads its results.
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
        let retention = self.store.retention();
        let is_retained = |job: &&Job| job.ended_at.is_some_and(|at| now < at + retention);
        let others = self.jobs.values().filter(|job| !job.is_cleaned);
        for key in others
            .filter(is_retained)
            .flat_map(|it| Uses::of(it).workspaces)
        {
            workspaces.remove(&key);
        }
        for key in &workspaces {
            bytes += (self.store).edit_tree(key, &mut self.changed, |it| it.released_at = None);
        }
        Ok(Cleaned { id, results, bytes })
    }

    fn jobs_to_clean(&self, id: JobId) -> Result<Vec<JobId>, Refusal> {
        let job = self.jobs.get(&id);
        let job = job.ok_or_else(|| Refusal::Unknown(id.to_string()))?;
        if !job.is_scheduled() && !job.phase.is_finished() {
            return Err(job.conflict("still needs its files: wait for it, or cancel it"));
        }
        if let Some(reader) = self.store.reader_of(id) {
            return Err(job.conflict(&format!(
                "is an input of job {reader}, which has not finished: wait for that job, or cancel \
                 it"
            )));
        }
        let later = self.jobs.range(id..).map(|(_, it)| it);
        let runs = later.take_while(|_| job.is_scheduled());
        let all = runs.filter(|it| it.started_by == Some(id)).chain([job]);
        let finished = all.filter(|it| it.phase.is_finished() && !it.is_cleaned);
        let stored = finished.filter(|it| it.kept_specs().any(|spec| spec.sources.is_some()));
        let unread = stored.filter(|it| self.store.reader_of(it.id).is_none());
        Ok(unread.map(|it| it.id).collect())
    }
}

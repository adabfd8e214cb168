//! The requests of instances that have to stop before their successors start.
//!
//! Such a run is not queued, because its task still runs. A round nevertheless serves it like one
//! that is. Instead of starting it, the round *grants* it the room, which becomes part of its
//! place. Nothing here is stored: each evaluation of a service repeats its requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_jobs::spec::Spec;
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis};

use super::Queue;
use crate::job::{Job, Phase};
use crate::runner::runs_of;

/// How long a grant waits for the leader to rescind the offers that have a part of its room.
const GRANT_WAIT: DurationMs = DurationMs::from_secs(5);

/// The definitions of the successors, by run.
type Specs = BTreeMap<(JobId, Index), Arc<Spec>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Requests {
    waiting: Specs,
    /// When each recent grant expires.
    granted: BTreeMap<(JobId, Index), Millis>,
    /// The number of all grants so far.
    pub grants: u64,
}

impl Requests {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn of<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = (Index, &'a Spec)> {
        let all = self.waiting.range(runs_of(job.id));
        let all = all.map(|((_, index), spec)| (*index, &**spec));
        // A reader may come between a change of the service and its evaluation.
        all.filter(|(index, _)| job.phase == Phase::Active && index.position() < job.runs.len())
    }

    pub fn insert(&mut self, run: (JobId, Index), spec: &Arc<Spec>) {
        self.waiting.insert(run, Arc::clone(spec));
    }

    /// Withdraws the requests of a service before its evaluation, and returns them.
    pub fn take(&mut self, id: JobId) -> Specs {
        self.waiting.extract_if(runs_of(id), |_, _| true).collect()
    }

    pub fn is_granted(&self, now: Millis, run: (JobId, Index)) -> bool {
        self.granted.get(&run).is_some_and(|until| now < *until)
    }
}

impl Queue {
    /// Returns whether a job has a run that is ready, or a request.
    pub fn is_waiting(&self, id: JobId) -> bool {
        self.has_ready(id) || self.requests.waiting.range(runs_of(id)).next().is_some()
    }

    /// Returns whether nothing waits for a round.
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.requests.is_empty()
    }

    /// Makes a round due if the evaluation of a service has changed its requests.
    pub fn review_requests(&mut self, id: JobId, before: &Specs) {
        let after = self.requests.waiting.range(runs_of(id));
        self.is_due |= !after.eq(before);
        for run in before.keys() {
            if !self.requests.waiting.contains_key(run) && !self.ready.contains(run) {
                self.backfill_memory.forget(run.0, run.1);
            }
        }
    }

    pub fn note_grant(&mut self, now: Millis, run: (JobId, Index)) {
        let requests = &mut self.requests;
        requests.waiting.remove(&run);
        requests.granted.retain(|_, until| now < *until);
        requests.granted.insert(run, now + GRANT_WAIT);
        requests.grants += 1;
        self.backfill_memory.forget(run.0, run.1);
    }
}

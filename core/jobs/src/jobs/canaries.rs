//! Canaries: an update that replaces its first instances and then waits to be promoted.
//!
//! [`crate::job::Job::target`] keeps the other instances on the previous version, and `rollout`
//! treats both versions alike. A canary shares its run with the old instance of the same index. If
//! that instance is lost, a *stand-in* replaces it: an extra run of the previous version, whose
//! tasks have the canary's `$CAPROCK_JOB_INDEX`.

use std::collections::BTreeSet;

use super::{Jobs, Refusal};
use crate::job::{Index, Job, JobId, Live};
use crate::record::Key;

impl Jobs {
    /// Lets an update replace all instances, provided that its canaries are ready.
    pub(super) fn promote(&mut self, id: JobId) -> Result<(), Refusal> {
        let job = self.jobs.get(&id);
        let job = job.ok_or_else(|| Refusal::Unknown(id.to_string()))?;
        let (name, ready, canaries) = (&job.spec.name, job.ready_canaries(), job.canaries());
        if !job.awaits_promotion() {
            return Err(Refusal::Conflict(format!(
                "service '{name}' has no update that waits for promotion: see 'caprock job status \
                 {name}'"
            )));
        }
        if ready < canaries {
            return Err(Refusal::Conflict(format!(
                "only {ready} of {canaries} canaries of '{name}' are ready: run 'caprock job wait \
                 {name}' and try again"
            )));
        }
        self.skip_canaries(id);
        Ok(())
    }

    /// Applies the update in progress to all instances.
    pub(super) fn skip_canaries(&mut self, id: JobId) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.unpromoted = false;
            self.changed.insert(Key::Job(id));
            self.restart_progress(id);
        }
    }

    /// Starts a stand-in for each canary that has no old instance beside it.
    pub(super) fn assign_stand_ins(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let canaries = Index::first(job.canaries());
        let wanted = canaries.filter(|canary| self.needs_stand_in(job, *canary));
        let wanted: BTreeSet<Index> = wanted.map(|canary| job.stand_in_index(canary)).collect();
        if wanted == job.stand_ins {
            return;
        }
        let ended: Vec<Index> = job.stand_ins.difference(&wanted).copied().collect();
        for index in ended {
            self.dequeue(id, index);
        }
        if let Some(last) = wanted.last() {
            self.add_surplus_run(id, *last);
        }
        if let Some(job) = self.jobs.get_mut(&id) {
            job.stand_ins = wanted;
        }
        self.enqueue(id);
    }

    fn needs_stand_in(&self, job: &Job, canary: Index) -> bool {
        let index = job.stand_in_index(canary);
        let (promoted, version) = job.target(index);
        let kept = |index: Index| {
            job.runs
                .get(index.position())
                .into_iter()
                .flat_map(|it| it.kept())
        };
        let can_stay = |task: &Live| {
            (task.version, task.index) == (version, canary) && !task.draining && !task.overdue
        };
        // Where two instances of one index cannot run together, the canary takes the old one's
        // place.
        if job.stops_first() || promoted.is_stateful() || kept(canary).any(can_stay) {
            return false;
        }
        kept(index).any(|task| task.index == canary)
            || self.has_agents_for(promoted, index.position() + 1)
    }
}

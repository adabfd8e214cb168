//! Changes of a batch job that keep its ID, its dependents and its age in the queue: holding it,
//! releasing it, and giving it another priority or time limit.

use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::api::Amendment;
use caprock_jobs::check::check_time_limit;

use crate::job::{Job, Phase};
use crate::runner::limits::time_limits::check_team_maximum;
use crate::runner::requests::submit::invalid;
use crate::runner::{JobTable, Jobs, Refusal};

impl JobTable {
    fn batch_job_to_change(&self, id: JobId, advice: &str) -> Result<&Job, Refusal> {
        let job = &self[&id];
        if job.is_scheduled() {
            let text = format!("is a schedule: {advice}, or name one of its runs by its ID");
            return Err(job.conflict(&text));
        }
        if job.is_service() {
            return Err(job.conflict("is a service: scale it, or submit it again with the change"));
        }
        self.batch_job(id)
    }
}

impl Jobs {
    /// Keeps a job from starting tasks, or lets it start them again. Running tasks continue.
    pub(super) fn set_on_hold(&mut self, id: JobId, is_on_hold: bool) -> Result<(), Refusal> {
        let job = self.jobs.batch_job_to_change(id, "pause it or resume it")?;
        if !matches!(job.phase, Phase::Active | Phase::Blocked) {
            let text = format!("has no tasks left to start: see 'caprock job status {id}'");
            return Err(job.conflict(&text));
        }
        self.requeue(id, |job| {
            job.is_on_hold = is_on_hold;
            job.held_by.take_if(|_| !is_on_hold);
        });
        Ok(())
    }

    /// Changes a job that can still start tasks, which a failed one can if it is retried.
    pub(super) fn amend(&mut self, id: JobId, amendment: Amendment) -> Result<(), Refusal> {
        let job = self
            .jobs
            .batch_job_to_change(id, "submit it again with the change")?;
        if job.phase == Phase::Succeeded {
            return Err(job.conflict("has succeeded: submit it again"));
        }
        let spec = amendment.apply(&job.spec);
        if let Some(limit) = amendment.time_limit {
            if let Some(before) = spec.warn_before.filter(|before| *before >= limit) {
                let text = format!(
                    "{} is not longer than the job's 'warn_before' of {}, which an update cannot \
                     change: choose a longer limit, or submit the job again",
                    limit.0, before.0
                );
                return Err(invalid(&spec, "time_limit", text));
            }
            check_time_limit(&spec).map_err(|it| invalid(&spec, it.field, it.text))?;
            check_team_maximum(&spec, &self.teams)?;
            // The next review of the tasks applies the limit to them.
            self.hosts.have_changed = true;
        } else if amendment.priority.is_none() {
            let text = "the update names neither it nor 'time_limit': set one of them";
            return Err(invalid(&spec, "priority", text.to_owned()));
        }
        self.requeue(id, |job| job.spec = Arc::new(spec));
        Ok(())
    }

    /// Changes a job outside the indexes, which are sorted by its definition.
    fn requeue(&mut self, id: JobId, change: impl FnOnce(&mut Job)) {
        for index in self.jobs.indexes(id) {
            self.dequeue(id, index);
        }
        let job = &mut self.jobs[&id];
        self.evictions.forget_priority(job);
        change(job);
        if !job.phase.is_finished() {
            self.evictions.note(job);
        }
        self.enqueue(id);
    }
}

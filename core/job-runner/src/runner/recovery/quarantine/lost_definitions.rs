//! Lists the jobs whose definition is lost, keeps their tasks, and applies the decision about them.

use std::cmp::Reverse;
use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::record::Key;
use caprock_jobs::record::quarantine::{Decision, Quarantined, Subject};
use caprock_jobs::spec::Spec;
use caprock_model::Millis;

use super::Quarantine;
use crate::job::{Job, Phase, Run};
use crate::runner::{Changed, JobTable, Jobs, Refusal};

impl Quarantine {
    /// Returns whether a task runs on other volumes than the next task of its instance would get.
    /// Either may have the newer data, so only an operator may stop it.
    pub(crate) fn is_contested(&self, task: &str) -> bool {
        self.contested.contains(task)
    }

    pub(super) fn has_contested_task(&self, job: &Job) -> bool {
        let mut tasks = job.runs.iter().flat_map(Run::kept);
        !self.contested.is_empty() && tasks.any(|it| self.is_contested(&it.task))
    }

    fn has_quarantined_tasks(&self, job: &Job) -> bool {
        let lacks_definition = job.spec.is_stand_in() && job.pending.is_none();
        job.phase == Phase::Active && (lacks_definition || self.has_contested_task(job))
    }

    /// Returns whether the lost tasks of a job are killed or replaced without asking.
    pub(super) fn is_released(&self, id: JobId) -> bool {
        self.decision(Subject::Tasks, id) == Some(Decision::Proceed)
    }

    /// The decision stays, because it also covers the tasks on agents that return later.
    pub(super) fn release(&mut self, job: &Job, changed: &mut Changed) {
        let record = Quarantined {
            decision: Decision::Proceed,
            ..Quarantined::named(job.spec.qualified_name())
        };
        self.set(Subject::Tasks, job.id, Some(record), changed);
    }

    /// Updates the records that list the jobs with quarantined tasks, at the end of a step.
    pub(crate) fn list_quarantined_tasks(&mut self, jobs: &JobTable, changed: &mut Changed) {
        if !self.is_enabled {
            return;
        }
        let mut ids = std::mem::take(&mut self.unlisted);
        ids.extend(changed.iter().filter_map(|key| match key {
            Key::Job(id) | Key::Run(id, _) => Some(*id),
            _ => None,
        }));
        for id in ids {
            let job = jobs.get(&id).filter(|job| self.has_quarantined_tasks(job));
            let decision = self.decision(Subject::Tasks, id).unwrap_or_default();
            if decision == Decision::Proceed {
                continue;
            }
            let record = job.map(|job| Quarantined {
                decision,
                tasks: job.runs.iter().flat_map(Run::kept).count(),
                is_job_known: job.restored_definition().is_some(),
                ..Quarantined::named(job.spec.qualified_name())
            });
            self.set(Subject::Tasks, id, record, changed);
        }
    }
}

impl Job {
    /// Returns the last definition that the restored state has of a service, with its number.
    pub(crate) fn restored_definition(&self) -> Option<(u32, &Spec)> {
        let mut earlier = self.history.range(..=self.version);
        let last = earlier.rfind(|(_, it)| it.failure.is_empty() && !it.spec.is_stand_in());
        last.map(|(number, it)| (*number, &*it.spec))
    }

    /// Rejects a request that would start tasks from a stand-in.
    pub(crate) fn require_definition(&self, spec: &Spec) -> Result<(), Refusal> {
        let text = "cannot start tasks from a definition that a restore has lost: submit it again";
        match spec.is_stand_in() {
            true => Err(self.conflict(text)),
            false => Ok(()),
        }
    }
}

impl Jobs {
    /// Keeps all instances of a service about which nobody has decided. Returns whether it is one.
    pub(crate) fn keep_quarantined_instances(&mut self, id: JobId) -> bool {
        let job = &self.jobs[&id];
        let is_undecided = job.pending.is_some() || !self.quarantine.is_confirmed(id);
        if !(self.quarantine.has_contested_task(job) || (job.spec.is_stand_in() && is_undecided)) {
            return false;
        }
        for index in self.jobs.indexes(id) {
            let run = &self.jobs[(id, index)];
            if run.live().is_none() {
                let mut kept = Vec::from_iter(run.kept().map(|it| it.number));
                kept.sort_by_key(|number| Reverse(*number));
                self.arrange(id, index, &kept, false);
            }
        }
        true
    }

    /// Returns a quarantined service to its restored definition, or cancels a job that has none.
    pub(super) fn give_up_lost_tasks(&mut self, now: Millis, id: JobId) {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|it| self.quarantine.has_quarantined_tasks(it))
        else {
            return;
        };
        let current = Arc::clone(&job.spec);
        let restored = job.restored_definition().map(|(_, spec)| spec.clone());
        self.quarantine.release(job, &mut self.changed);
        self.quarantine.confirm_service(id, &mut self.changed);
        let Some(mut restored) = restored else {
            return self.cancel_id(now, id, false);
        };
        for index in self.jobs.indexes(id) {
            let run = &self.jobs[(id, index)];
            let (contested, others): (Vec<_>, Vec<_>) = run
                .kept()
                .partition(|it| self.quarantine.is_contested(&it.task));
            if !contested.is_empty() {
                let kept = Vec::from_iter(others.iter().map(|it| it.number));
                self.arrange(id, index, &kept, false);
            }
        }
        if current.is_stand_in() {
            // A job never returns to a team that it has left, and its volumes have the new role.
            if restored.team() != current.team() || current.is_stateful() {
                (restored.team, restored.role) = (current.team.clone(), current.role.clone());
            }
            self.change_service(id, |versions| versions.start(now, Arc::new(restored)));
            self.jobs[&id].fallback = None;
        }
        self.resize(id);
    }
}

//! Batch tasks that were interrupted without having failed. They usually start again, and use no
//! retry. This module has the exceptions, and lets an owner restart a task on a silent agent.

use caprock_jobs::record::Key;
use caprock_jobs::timeline::EndReason;
use caprock_jobs::{Index, JobId};
use caprock_proto::mesos::v1::TaskState;

use super::end::End;
use crate::job::{Job, Live, Outcome, Phase, Run};
use crate::runner::{Jobs, Refusal};

/// A task under which machines have crashed this often is probably the cause.
const CRASHES_MAX: usize = 5;

impl Run {
    /// Returns the task of a run, if the leader has no contact with its agent.
    pub(crate) fn stuck_task(&self) -> Option<&Live> {
        self.live().filter(|task| task.lost_since().is_some())
    }
}

impl Job {
    /// Returns the end of a task with the reason why its run fails instead of starting again.
    pub(super) fn end_without_restart(&self, index: Index, end: &End) -> Option<End> {
        let run = &self.runs[index.position()];
        let is_open = self.phase == Phase::Active && !run.is_cancelled;
        if !is_open || self.is_service() || end.state == TaskState::TaskFinished {
            return None;
        }
        // The other tasks of a gang are only stopped because its result is known.
        let has_failed = |run: &Run| run.outcome == Some(Outcome::Failed);
        if self.spec.gang && (self.has_rank_0_succeeded() || self.runs.iter().any(has_failed)) {
            return None;
        }
        let is_interrupted =
            end.state != TaskState::TaskFailed && end.cause.reason != EndReason::LaunchFailure;
        let has_run = end.state != TaskState::TaskDropped;
        let must_not_requeue = self.spec.slurm.as_ref().is_some_and(|it| it.no_requeue);
        let message = if end.is_retried {
            return None;
        } else if run.crashes.len() >= CRASHES_MAX {
            format!(
                "its machine has crashed under it {CRASHES_MAX} times, so it is not started again: \
                 read the kernel logs of its agents, and then run 'caprock job retry {}'",
                self.id
            )
        } else if must_not_requeue && is_interrupted && has_run {
            let message = &end.message;
            format!("it was interrupted, and --no-requeue forbids another start: {message}")
        } else {
            return None;
        };
        Some(End {
            message,
            cause: end.cause.clone(),
            ..end.clone()
        })
    }

    /// Returns the runs among these whose tasks are on agents without contact.
    ///
    /// # Errors
    /// There are some, but the job must not run twice.
    pub(crate) fn stuck_runs(&self, runs: &[Index]) -> Result<Vec<Index>, Refusal> {
        let task = |index: &Index| self.runs[index.position()].stuck_task();
        if let Some(task) = runs.iter().find_map(task)
            && self.spec.waits_for_agents()
        {
            return Err(self.conflict(&format!(
                "has 'overlap: false', and task {} may still run: wait for its agent, or ask an \
                 operator to switch that machine off and run 'caprock agent gone {}'",
                task.task, task.agent.id
            )));
        }
        let stuck = runs.iter().filter(|index| task(index).is_some());
        Ok(stuck.copied().collect())
    }
}

impl Jobs {
    /// Counts a crash of the machine under a batch task. The report may arrive more than once, and
    /// long after the task was replaced, because the machine has to boot first.
    pub(super) fn note_crash(&mut self, (id, index): (JobId, Index), number: u32, end: &End) {
        if !end.exit.machine_crashed || self.jobs.get(&id).is_none_or(Job::is_service) {
            return;
        }
        if let Some(run) = self.jobs.run_mut(id, index)
            && run.outcome.is_none()
            && run.crashes.len() < CRASHES_MAX
            && !run.crashes.contains(&number)
        {
            run.crashes.push(number);
            self.changed.insert(Key::Run(id, index));
        }
    }

    /// Gives up the task of a run without waiting for `lost_after`, and queues the run again.
    pub(crate) fn restart_stuck(&mut self, id: JobId, index: Index) {
        let Some(task) = self.jobs[(id, index)].stuck_task() else {
            return;
        };
        let (task, agent) = (task.task.clone(), task.agent.id.clone());
        self.outbox.kill(&task, &agent);
        let message = "it was retried while its agent was unreachable".to_owned();
        let end = End {
            is_retried: true,
            ..End::unreported(TaskState::TaskUnreachable, message)
        };
        self.end_task(self.clock.now(), (id, index), &task, &end);
    }
}

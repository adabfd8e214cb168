//! Lets a job give up after `max_failures` failed tasks.
//!
//! The limit is applied before each round, and not where a task ends. A run can return to the queue
//! in many ways, and a new leader must know all tasks before it can tell which runs have none.

use caprock_jobs::{Index, JobId};
use caprock_model::Millis;

use crate::job::{Job, Kind, Outcome, Phase, Run};
use crate::runner::Jobs;

impl Job {
    fn failed_tasks(&self) -> u32 {
        u32::try_from(self.runs.count(Kind::Failed)).unwrap_or(u32::MAX)
    }

    fn has_reached_failure_limit(&self) -> bool {
        let limit = self.spec.max_failures;
        limit > 0 && self.failed_tasks().saturating_sub(self.earlier_failures) >= limit
    }

    /// Starts the count again. Returns whether that has changed the job.
    pub(crate) fn restart_failure_count(&mut self) -> bool {
        if self.spec.max_failures == 0 {
            return false;
        }
        let failed = self.failed_tasks();
        std::mem::replace(&mut self.earlier_failures, failed) != failed
    }

    /// Says that the job has given up, and which tasks that has left out.
    pub(crate) fn note_on_failure_limit(&self) -> Option<String> {
        let limit = Some(self.spec.max_failures).filter(|it| *it > 0)?;
        let skipped = self.runs.count(Kind::Skipped);
        let failures = if limit == 1 { "failure" } else { "failures" };
        let reason = format!("gave up after {limit} {failures} (max_failures)");
        match skipped {
            0 => self.has_reached_failure_limit().then_some(reason),
            1 => Some(format!("{reason}, and skipped 1 task")),
            _ => Some(format!("{reason}, and skipped {skipped} tasks")),
        }
    }
}

impl Jobs {
    /// Finishes the waiting runs of the jobs that have reached their limit.
    pub(crate) fn apply_failure_limits(&mut self, now: Millis) {
        if !self.queue.is_open() {
            return;
        }
        for id in std::mem::take(&mut self.queue.may_give_up) {
            let job = self.jobs.get(&id).filter(|job| job.phase == Phase::Active);
            if job.is_some_and(Job::has_reached_failure_limit) {
                self.give_up(now, id);
            }
        }
    }

    fn give_up(&mut self, now: Millis, id: JobId) {
        let is_waiting = |(index, run): &(Index, &Run)| {
            run.live().is_none() && !self.prepared.has_run(id, *index)
        };
        let waiting = self.jobs[&id]
            .runs
            .with(Kind::Unfinished)
            .filter(is_waiting);
        for index in Vec::from_iter(waiting.map(|(index, _)| index)) {
            let run = &mut self.jobs[(id, index)];
            // A task that waits for a retry keeps its failure.
            run.is_skipped = run.failures == 0;
            let outcome = if run.is_skipped {
                Outcome::Cancelled
            } else {
                Outcome::Failed
            };
            self.close_run(id, index, outcome);
        }
        self.settle(now, id);
    }
}

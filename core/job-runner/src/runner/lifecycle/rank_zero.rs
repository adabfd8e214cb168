//! Ends a gang with `ends_with_rank_0` when its task 0 exits.
//!
//! Workers often fail when they lose task 0, and that failure may be reported before task 0 has
//! exited. It is therefore recorded without being counted. It counts, and stops the gang, only if
//! task 0 is still running after [`GRACE`].

use caprock_jobs::record::Key;
use caprock_jobs::timeline::Ended;
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis};
use caprock_proto::mesos::v1::TaskState;

use super::end::{End, batch_backoff};
use super::gangs;
use crate::job::{Job, Live, Outcome};
use crate::runner::Jobs;

/// How long task 0 may take to exit after another task has failed.
const GRACE: DurationMs = DurationMs::from_secs(10);

impl Job {
    /// Returns whether the gang has its result, so that only its other tasks remain to be stopped.
    pub(crate) fn has_rank_0_succeeded(&self) -> bool {
        let outcome = self.runs.first().and_then(|run| run.outcome);
        self.spec.ends_with_rank_0 && outcome == Some(Outcome::Succeeded)
    }

    /// Returns task 0, if the result of the current attempt depends on it.
    pub(crate) fn deciding_task(&self) -> Option<&Live> {
        let run = self.runs.first().filter(|_| self.spec.ends_with_rank_0)?;
        run.live().filter(|it| run.eviction_of(it).is_none())
    }

    /// Returns the first failure that is not counted yet. Any other end without success would have
    /// stopped the attempt.
    pub(crate) fn uncounted_failure(&self) -> Option<(Index, &Ended)> {
        let number = self.deciding_task()?.number;
        let ended = Index::all().zip(&self.runs).filter(|(_, run)| {
            run.live().is_none() && run.outcome.is_none() && run.ended == number
        });
        let ended = ended.filter_map(|(index, run)| Some((index, run.attempts.last()?)));
        ended.min_by_key(|(_, last)| last.ended_at)
    }
}

impl Jobs {
    /// Stops the remaining tasks of a gang whose task 0 has succeeded.
    pub(crate) fn stop_other_ranks(&mut self, now: Millis, id: JobId) {
        for index in self.jobs.indexes(id) {
            let run = &self.jobs[(id, index)];
            if run.outcome.is_some() {
                continue;
            }
            if let Some(number) = run.live().map(|it| it.number) {
                self.evict(id, index, &gangs::stopped(number, "task 0 has succeeded"));
            } else {
                self.close_run(id, index, Outcome::Cancelled);
            }
        }
        self.settle(now, id);
    }

    /// Counts a failure that task 0 has outlived, or arranges to be called when it would have. A
    /// new leader starts the wait again.
    pub(crate) fn review_uncounted_failure(&mut self, now: Millis, id: JobId) {
        let running = self.clock.running_time(now);
        let job = &self.jobs[&id];
        let (Some((index, last)), Some(first)) = (job.uncounted_failure(), job.deciding_task())
        else {
            return;
        };
        // Its command has exited, so its terminal status decides, however long that takes.
        if first.saving().is_some() {
            return;
        }
        let since = self.evictions.graces.entry(id).or_insert(running);
        let deadline = *since + GRACE + self.clock.paused();
        if now < deadline {
            let next = self.hosts.next_lost.map_or(deadline, |at| at.min(deadline));
            self.hosts.next_lost = Some(next);
            return;
        }
        let failure = End::unreported(TaskState::TaskFailed, last.message.clone());
        let (number, agent) = (first.number, last.agent.id.clone());
        let end = job
            .end_by_peer(&self.hosts, first, &failure)
            .unwrap_or(failure);
        if end.state == TaskState::TaskFailed {
            self.count_failure(now, id, index, &agent);
        }
        self.stop_gang(now, id, &gangs::stopped(number, &end.cause(index)));
    }

    fn count_failure(&mut self, now: Millis, id: JobId, index: Index, agent: &str) {
        self.jobs[(id, index)].count_failure(agent);
        self.changed.insert(Key::Run(id, index));
        let job = &self.jobs[&id];
        let failures: u32 = job.runs.iter().map(|run| run.failures).sum();
        if failures > job.spec.retries {
            self.close_run(id, index, Outcome::Failed);
        } else {
            let at = now + batch_backoff(&job.spec, failures);
            self.dequeue(id, index);
            self.wait_until(id, index, at, now);
        }
    }
}

//! Promises about gangs: a gang starts, runs and succeeds only as a whole, and an attempt in which
//! all tasks have succeeded is the last. With `ends_with_rank_0`, the success of task 0 is enough.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::view::RunState::{
    Failed, Running, Starting, Stopping, Succeeded, Unreachable, Waiting,
};
use caprock_jobs::view::{Detail, RunState};
use caprock_jobs::{JobId, Spec};
use caprock_leader::JobCall;

use super::sharing::details;
use super::{JOBS, Slot, parse};
use crate::world::World;

/// How long a stopped gang waits for a task on a silent agent, according to the manual.
pub(super) const STOPPED_LOST_AFTER_MS: i64 = 15_000;

impl World {
    /// Checks the claims of one step of a runner, and its gangs after that step.
    pub fn judge_gangs(&mut self, member: usize, claims: &[JobCall]) {
        // Listing the jobs after every step is expensive.
        if !self.case.planned_jobs().any(|job| job.gang) {
            return;
        }
        let mut counts = BTreeMap::<&str, u32>::new();
        for (name, _) in claims
            .iter()
            .flat_map(JobCall::tasks)
            .filter_map(|it| parse(&it.task_id.value))
        {
            *counts.entry(name).or_default() += 1;
        }
        for (name, count) in counts {
            if self
                .planned_job(name)
                .is_some_and(|job| job.gang && job.count != count)
            {
                return self.fail(
                    JOBS,
                    format!("only {count} tasks of the gang {name} are launched"),
                );
            }
        }
        let runner = self.members[member].runner.as_ref();
        let runner = runner.filter(|runner| runner.core.is_subscribed());
        let jobs = runner
            .map(|runner| details(&runner.core.jobs))
            .unwrap_or_default();
        let is_partial = |job: &&Detail| {
            let has = |states: &[RunState]| job.runs.iter().any(|run| states.contains(&run.state));
            let first = job.runs.first().filter(|_| job.spec.ends_with_rank_0);
            let is_broken = match first.map(|run| &run.state) {
                Some(Succeeded) => true,
                // Another task may wait while task 0 has time to exit.
                Some(Starting | Running | Unreachable | Stopping) => has(&[Failed]),
                _ => has(&[Waiting, Failed]),
            };
            job.spec.gang && is_broken && has(&[Starting, Running])
        };
        if let Some(job) = jobs.iter().find(is_partial) {
            self.fail(JOBS, format!("a part of a gang keeps running: {job:?}"));
        }
    }

    /// Returns whether a task that starts repeats the work of a gang. The launch of a task that
    /// does not decide the result may still be on its way when its own attempt succeeds.
    pub(super) fn repeats_gang(&self, task: &str, (id, index): Slot, spec: &Spec) -> bool {
        self.successful_attempt(id, spec).is_some_and(|attempt| {
            index < deciding_tasks(spec) || task.rsplit('.').next() != Some(attempt)
        })
    }

    /// Returns the attempt that has succeeded, if the runner must know that.
    pub(super) fn successful_attempt(&self, id: JobId, spec: &Spec) -> Option<&str> {
        let attempts = (0..deciding_tasks(spec)).map(|index| {
            let task = self.certain_success((id, index));
            let task = task.filter(|it| !self.oracles.jobs.given_up.contains(*it))?;
            task.rsplit('.').next()
        });
        let attempts: Option<BTreeSet<&str>> = attempts.collect();
        attempts.filter(|it| it.len() == 1)?.pop_first()
    }
}

/// Returns how many tasks of a job, from index 0, must succeed.
pub(super) fn deciding_tasks(spec: &Spec) -> u32 {
    if spec.ends_with_rank_0 { 1 } else { spec.count }
}

/// Checks that the deciding tasks of a gang have succeeded in the same attempt.
pub(super) fn check_attempt(job: &Detail, finished: &BTreeSet<String>) -> Result<(), String> {
    let count = deciding_tasks(&job.spec) as usize;
    let tasks = job
        .runs
        .iter()
        .take(count)
        .filter_map(|run| run.id.as_ref());
    let tasks: Vec<_> = tasks.filter(|id| finished.contains(*id)).collect();
    let attempts: BTreeSet<_> = tasks.iter().map(|id| id.rsplit('.').next()).collect();
    match tasks.len() == count && attempts.len() == 1 {
        true => Ok(()),
        false => Err(format!("a gang did not succeed as a whole: {job:?}")),
    }
}

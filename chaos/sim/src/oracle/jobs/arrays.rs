//! Promises about single tasks of an array: a cancelled one stops and stays finished, and one that
//! is run again does not stay cancelled. Each gets its own value, none starts after its job has
//! given up, and a retry requeues the jobs that wait for the array.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;
use caprock_jobs::spec::IndexSet;
use caprock_jobs::view::{Detail, RunState, State};
use caprock_leader::JobCall;

use super::{JOBS, Slot, parse};
use crate::case::Planned;
use crate::jobs::{Request, SWEEP};
use crate::sizes::Sizing;
use crate::world::World;

/// Whether the last accepted request that has named each task was a cancellation.
#[derive(Debug, Default)]
pub(super) struct Tasks(BTreeMap<Slot, bool>);

impl Tasks {
    pub fn note_accepted(&mut self, request: &Request, ids: &[JobId]) {
        let (indexes, is_cancelled) = match request {
            Request::CancelTasks(_, indexes) => (indexes, true),
            Request::Retry(_, Some(indexes)) => (indexes, false),
            // A task that had failed before its cancellation runs again.
            Request::Retry(_, None) => return self.0.retain(|(id, _), _| !ids.contains(id)),
            _ => return,
        };
        for id in ids {
            let slots = indexes.iter().map(|index| ((*id, index), is_cancelled));
            self.0.extend(slots);
        }
    }

    /// Counts the tasks that a retry has named, which may have taken a failure back.
    fn retried(&self, job: &Detail) -> usize {
        let own = self.0.keys().filter(|(id, _)| *id == job.summary.id);
        own.count()
    }

    pub fn check(&self, job: &Detail) -> Result<(), String> {
        let limit = job.spec.max_failures as usize;
        let may_have_given_up = limit > 0 && job.summary.reason.starts_with("gave up");
        for run in &job.runs {
            let is_finished = matches!(
                run.state,
                RunState::Succeeded | RunState::Failed | RunState::Cancelled
            );
            let problem = match self.0.get(&(job.summary.id, run.index.0)) {
                Some(true) if !is_finished => "was cancelled, but has not finished",
                Some(false) if run.state == RunState::Cancelled => {
                    if may_have_given_up && job.summary.tasks.failed + self.retried(job) > limit {
                        continue;
                    }
                    "was retried, but is cancelled"
                }
                _ => continue,
            };
            return Err(format!("task {} {problem}: {job:?}", run.index));
        }
        Ok(())
    }
}

/// The accepted retries that name an index. Each allows one more success, because the cancellation
/// before it may have hidden a success from the runner.
#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The numbers of the requests. A request is accepted again if its response was lost.
    accepted: BTreeMap<Slot, BTreeSet<usize>>,
    /// How many retries of its slot had been accepted when each task was launched.
    at_launch: BTreeMap<String, usize>,
    /// The most failed tasks that any retry of a job has left. They count for no limit.
    earlier_failures: BTreeMap<JobId, usize>,
}

impl Retries {
    pub fn note_launch(&mut self, task: &str) {
        if let Some((_, slot)) = parse(task) {
            let count = self.accepted.get(&slot).map_or(0, BTreeSet::len);
            self.at_launch.insert(task.to_owned(), count);
        }
    }

    /// Returns whether a retry was accepted between the launches of two tasks of one slot.
    pub fn separate(&self, one: &str, other: &str) -> bool {
        let count = |task: &str| self.at_launch.get(task).copied().unwrap_or(0);
        count(one) != count(other)
    }
}

impl World {
    fn job_at(&self, member: usize, id: JobId) -> Option<Detail> {
        let runner = self.members[member].runner.as_ref()?;
        runner.core.jobs.detail(&id.to_string()).ok()
    }

    /// Checks the value of each task in a claim, and that its job has not reached `max_failures`.
    pub(super) fn judge_launches_of_arrays(&mut self, member: usize, call: &JobCall) {
        let mut checked = BTreeSet::new();
        for task in call.tasks() {
            let name = &task.task_id.value;
            let Some((job, (id, index))) = parse(name) else {
                continue;
            };
            let Some(planned) = self.planned_job(job) else {
                continue;
            };
            let environment = task.command.iter().flat_map(|it| &it.environment);
            let mut variables = environment.flat_map(|it| &it.variables);
            let value = variables.find(|it| it.name == "CAPROCK_JOB_VALUE");
            let indexes = Vec::from_iter(planned.array.iter().flat_map(IndexSet::iter));
            let position = indexes.iter().position(|it| *it == index);
            let expected = position.and_then(|at| planned.values.get(at));
            if value.and_then(|it| it.value.as_ref()) != expected {
                let text = format!("{name} has the value {value:?} instead of {expected:?}");
                return self.fail(JOBS, text);
            }
            let limit = planned.max_failures as usize;
            if limit == 0 || !checked.insert(id) {
                continue;
            }
            let failed = (self.job_at(member, id)).map_or(0, |job| job.summary.tasks.failed);
            let earlier = self.oracles.jobs.retries.earlier_failures.get(&id);
            if failed >= limit + earlier.copied().unwrap_or(0) {
                return self.fail(JOBS, format!("{name} is launched after {failed} failures"));
            }
        }
    }

    /// Checks that a job which the array has kept from starting has failed with its last run, so
    /// that every retry of the array has requeued it.
    pub(super) fn check_dependent(&self, leader: usize, job: &Detail) -> Result<(), String> {
        // A low quota of the state may leave no space for it.
        if self.sizing() != Sizing::Default
            || !job.spec.after.iter().any(|it| it == SWEEP)
            || job.summary.state != State::Failed
            || job.runs.iter().any(|run| run.id.is_some())
        {
            return Ok(());
        }
        let mut awaited = job.after.iter().filter_map(|id| self.job_at(leader, *id));
        if awaited.any(|other| other.summary.ended_at == job.summary.ended_at) {
            return Ok(());
        }
        Err(format!(
            "the retry of its dependency has left a job: {job:?}"
        ))
    }

    /// Records that a runner has accepted a request. A retried task may start before the user
    /// receives the response.
    pub fn observe_accepted_request(&mut self, member: usize, number: usize, ids: &[JobId]) {
        let is_retry = |it: &Planned<Request>| matches!(it.what, Request::Retry(..));
        if (self.case.job_requests.iter()).any(|it| it.number == number && is_retry(it)) {
            for id in ids {
                let failed = (self.job_at(member, *id)).map_or(0, |job| job.summary.tasks.failed);
                let most = self.oracles.jobs.retries.earlier_failures.entry(*id);
                let most = most.or_default();
                *most = failed.max(*most);
            }
        }
        let request = self.case.job_requests.iter().find(|it| it.number == number);
        if let Some(Request::Retry(_, Some(indexes))) = request.map(|it| &it.what)
            && self.is_in_office(member)
        {
            let accepted = &mut self.oracles.jobs.retries.accepted;
            for id in ids {
                for index in indexes.iter() {
                    accepted.entry((*id, index)).or_default().insert(number);
                }
            }
        }
    }
}

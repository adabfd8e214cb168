//! Promises about single tasks of an array: a cancelled one stops and stays finished, and one that
//! is run again does not stay cancelled.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;
use caprock_jobs::view::{Detail, RunState};

use super::{Slot, parse};
use crate::jobs::Request;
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

    pub fn check(&self, job: &Detail) -> Result<(), String> {
        for run in &job.runs {
            let is_finished = matches!(
                run.state,
                RunState::Succeeded | RunState::Failed | RunState::Cancelled
            );
            let problem = match self.0.get(&(job.summary.id, run.index.0)) {
                Some(true) if !is_finished => "was cancelled, but has not finished",
                Some(false) if run.state == RunState::Cancelled => "was retried, but is cancelled",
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
    /// Records that a runner has accepted a request. A retried task may start before the user
    /// receives the response.
    pub fn observe_accepted_request(&mut self, member: usize, number: usize, ids: &[JobId]) {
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

//! Promises about single tasks of an array: a cancelled one stops and stays finished, and one that
//! is run again does not stay cancelled.

use std::collections::BTreeMap;

use caprock_jobs::JobId;
use caprock_jobs::view::{Detail, RunState};

use super::Slot;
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

impl World {
    /// Returns whether the user asks to run this task again. Its cancellation may have hidden a
    /// success from the runner.
    pub(super) fn is_retried_by_index(&self, name: &str, index: u32) -> bool {
        self.case.job_requests.iter().any(|it| match &it.what {
            Request::Retry(job, Some(indexes)) => {
                job == name && indexes.position_of(index).is_some()
            }
            _ => false,
        })
    }
}

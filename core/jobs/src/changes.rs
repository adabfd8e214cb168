//! The deployments, stops, evictions and failures that the runner reports, for the events.

use crate::ids::JobId;
use crate::timeline::{Cause, EndReason};

/// A change, with the name and the owner that its job has afterwards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobChange {
    pub id: JobId,
    pub name: String,
    pub user: String,
    /// `None` is the default team.
    pub team: Option<String>,
    pub change: Change,
}

/// What happened to a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A service started to deploy this version.
    Deploying(u32),
    /// All instances run this version.
    Deployed(u32),
    /// A service returned to this version. The cause is empty if a user asked for it.
    RolledBack { version: u32, cause: String },
    /// The job failed.
    Failed {
        cause: String,
        /// Why its first failed task has ended, if it has one.
        reason: Option<EndReason>,
    },
    /// This many tasks have exited that were stopped on purpose.
    Stopped { tasks: usize, cause: Cause },
    /// This many tasks have exited whose results are only in their sandboxes.
    Unsaved {
        tasks: usize,
        /// The ID of the first of them, why its results were not stored, and how to get them.
        first: (String, String),
    },
    /// This many runs lost their tasks to another job or to the owner of revocable resources, or
    /// else because their gang was stopped.
    Evicted {
        tasks: usize,
        reason: String,
        for_job: Option<JobId>,
        /// Whether something else needs the resources. Otherwise a gang has stopped itself.
        is_preemption: bool,
    },
}

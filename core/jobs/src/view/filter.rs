//! The conditions and the page of a list of jobs.

use std::num::NonZeroUsize;

use super::State;
use crate::ids::JobId;

/// The conditions of a list. A job must meet all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Whether finished jobs are included, if `states` is empty.
    pub all: bool,
    /// The job has one of these states.
    pub states: Vec<State>,
    /// The job has this name, which may include its team.
    pub name: Option<String>,
    pub user: Option<String>,
    /// This principal has submitted the job's current definition, itself or through its jobs.
    pub submitter: Option<String>,
    /// Whether the batch jobs of other submitters are omitted.
    pub own: bool,
    /// Whether all jobs of other submitters are omitted, including their services and schedules.
    pub mine: bool,
    /// The job has each of these labels, given as `KEY=VALUE`, or as `KEY` for any value.
    pub labels: Vec<String>,
    /// The page starts after this ID. IDs only grow, so this cursor stays valid when jobs are added
    /// or deleted, and across elections.
    pub after: Option<JobId>,
    pub limit: Option<NonZeroUsize>,
}

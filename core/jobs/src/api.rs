//! The bodies of the requests that change jobs, and of their responses. They are a public API:
//! fields may be added but not changed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::job::{Index, JobId};
use crate::plan::CountChange;

/// The response to a submission.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Submitted {
    /// The IDs of the jobs, in the order of the request.
    pub ids: Vec<JobId>,
    /// The services whose number of instances the submission has changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub count_changes: Vec<CountChange>,
}

/// The response to a cancellation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Cancelled {
    pub id: JobId,
    /// The number of persistent volumes that outlive the service.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub kept_volumes: usize,
}

/// The response to an action on a service or a schedule.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Affected {
    /// The ID of the job, or that of the run which the action has started.
    pub id: JobId,
    /// The version that a rollback deploys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// The earlier version whose definition that version has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restores: Option<u32>,
}

/// The body of the action `scale`.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Scale {
    /// The number of instances.
    pub count: u32,
}

/// The body of the action `rollback`.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rollback {
    /// The version to return to. By default the last update is undone.
    pub version: Option<u32>,
}

/// The body of the action `detach`.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Detach {
    /// The index of the instance.
    pub index: Index,
}

fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

//! The bodies of the requests that change jobs, and of their responses. They are a public API:
//! fields may be added but not changed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::deployment::DeploymentId;
use crate::ids::{Index, JobId};
use crate::spec::{IndexSet, Span, Spec};
use crate::view::State;
use crate::view::dry_run::CountChange;

/// The response to a submission.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Submitted {
    /// The IDs of the jobs, in the order of the request.
    pub ids: Vec<JobId>,
    /// The services whose number of instances the submission has changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub count_changes: Vec<CountChange>,
    /// The new revisions of the services and schedules, in the order of the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revisions: Vec<String>,
    /// Where the status of each service and schedule reports the result of this submission. It is
    /// absent until all masters keep `deployments`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deployments: Vec<DeploymentId>,
    /// What may not work as the user expects, such as a field without effect, output in a private
    /// `/tmp`, or a script's environment that is not safe in this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The response to a cancellation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Cancelled {
    pub id: JobId,
    /// The number of persistent volumes that outlive the service.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub kept_volumes: usize,
    /// The final state of a job that had finished before the request, and was left as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub already_finished: Option<State>,
}

/// The response to the action `clean`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cleaned {
    pub id: JobId,
    /// The number of tasks whose results were deleted.
    pub results: usize,
    /// The size of the deleted results and workspaces, without those that other jobs share.
    pub bytes: u64,
}

/// The response to an action on a job.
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
    /// The new revision of the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// The number of the entry in the job's `deployments` that reports the result of this action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deployment: Option<u32>,
    /// Which running tasks a new time limit does not reach, or what a rollback discards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The body of the action `scale`.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Scale {
    /// The number of instances.
    pub count: u32,
}

/// The body of the action `update`. A field that is absent keeps its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Amendment {
    /// Jobs with higher priorities start first.
    pub priority: Option<i32>,
    /// The time limit of each task. Only an administrator can extend that of running tasks.
    pub time_limit: Option<Span>,
}

impl Amendment {
    /// Returns the definition after the change.
    pub fn apply(&self, spec: &Spec) -> Spec {
        Spec {
            priority: self.priority.unwrap_or(spec.priority),
            time_limit: self.time_limit.or(spec.time_limit),
            ..spec.clone()
        }
    }
}

/// The body of the action `rollback`.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rollback {
    /// The version to return to. By default the last update is undone.
    pub version: Option<u32>,
}

/// The body of the action `move`.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Move {
    /// The name of the new team.
    pub team: String,
}

/// The body of the action `detach`.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Detach {
    /// The index of the instance.
    pub index: Index,
}

/// The body of the action `cancel`.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelTasks {
    /// The indexes of the tasks, such as "2" or "1,3,7-20:2".
    pub indexes: IndexSet,
}

/// The body of the action `retry`.
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Retry {
    /// The indexes of finished or unreachable tasks. By default the failed tasks run again, and
    /// those that `max_failures` has skipped.
    pub indexes: Option<IndexSet>,
}

/// The response to the cancellation of single tasks of a batch job.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ChangedTasks {
    pub id: JobId,
    /// The indexes of the tasks that the request has changed. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexes: Option<IndexSet>,
}

/// The response to the action `retry`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Retried {
    pub id: JobId,
    /// The indexes of the tasks that run again. It is absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexes: Option<IndexSet>,
    /// The batch jobs that never started because of this one, and now wait for it again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requeued: Vec<Dependent>,
    /// The other jobs that stopped waiting for it, as far as the caller may see them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left: Vec<Dependent>,
}

/// A job that has waited for a retried one, directly or through others.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DependentJob")]
pub struct Dependent {
    pub id: JobId,
    /// Its name, as `NAME@TEAM` outside the default team.
    pub name: String,
    /// Why it was not requeued.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// What must be true of the jobs that a request changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Precondition {
    #[default]
    None,
    /// Each job has one of these revisions.
    Revision(Vec<String>),
    Exists,
    /// The request creates its jobs, and updates none.
    Absent,
}

/// Why a [`Precondition`] has stopped a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unmet {
    #[error(
        "job {0} does not have the expected revision, so nothing was changed: read it again, and \
         repeat the change with its current revision"
    )]
    Changed(JobId),
    #[error(
        "there is no service or schedule '{0}' to update, so nothing was changed: submit it \
         without a revision"
    )]
    Missing(String),
    #[error("the name belongs to job {0}, so nothing was changed: update that job, or cancel it")]
    Exists(JobId),
}

fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

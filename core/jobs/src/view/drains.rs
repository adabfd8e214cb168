//! The response of `GET /drains`: the drains in progress, and what each is waiting for.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response of `GET /drains`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Drains {
    pub drains: Vec<Drain>,
}

/// A drain that has not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Drain {
    pub agent_id: String,
    pub hostname: String,
    pub started_ms: i64,
    /// When the drain stops waiting for jobs. Without it, it waits as long as they need.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub force_at_ms: Option<i64>,
    /// The instances and batch jobs on the agent. Its other tasks are killed after these.
    pub waiting_for: Vec<Wait>,
}

/// Why an instance or a batch job is still on a draining agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrainWait")]
pub struct Wait {
    pub reason: Reason,
    pub message: String,
    /// Absent for a batch job, and if the caller may not see the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<Instance>,
}

/// The kind of a wait.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "DrainWaitReason")]
pub enum Reason {
    /// The instance must stop before its successor starts, and too few others are ready.
    Minimum,
    /// Its replacement on another agent is not ready.
    Replacement,
    /// A batch job that is not preemptible has unfinished tasks.
    BatchJob,
    /// It has been asked to stop.
    Stopping,
    /// It cannot move to another agent, so it stops after other tasks.
    OtherTasks,
    /// The job runner is not running, so no instance can move.
    JobRunner,
    /// A reason of a newer release.
    #[serde(other)]
    Unknown,
}

/// An instance, and the state of its service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrainedInstance")]
pub struct Instance {
    pub service: String,
    /// `None` is the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    pub index: u32,
    /// The number of the service's instances that are ready.
    pub ready: usize,
    /// The number of instances that it should have.
    pub count: usize,
    /// The number of ready instances that a drain leaves it.
    pub minimum: usize,
}

//! A run as `GET /jobs/JOB` shows it.

use std::collections::BTreeMap;

use caprock_model::Millis;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::RunState;
use super::timeline::{Attempt, EndDetails};
use crate::ids::Index;
use crate::timeline::{Agent, EndReason};

/// A run, shown as its live task or else its last one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Run")]
pub struct Task {
    pub index: Index,
    /// Its entry in the job's `values`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// `waiting`, `starting`, `running`, `stopping`, `unreachable`, or the outcome.
    pub state: RunState,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<Agent>,
    /// The ports of a live task, in the order of `$PORT0`, `$PORT1`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy: Option<bool>,
    /// Whether a live instance of a service is ready for traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    /// Why it is not: `starting`, `check_failing`, `sidecar_failing`, `no_contact` or `stopping`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unready_reason: Option<String>,
    /// The same for users, with the cause of a failing check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unready_message: Option<String>,
    pub failures: u32,
    /// The time of the next retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_try: Option<Millis>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Why the last attempt has ended. It is absent while the run has a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<EndReason>,
    #[serde(flatten)]
    pub end: EndDetails,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub named_ports: BTreeMap<String, u64>,
    /// The version of the service that a live task runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// Whether the task has sidecars, and so runs in a task group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_sidecars: Option<bool>,
    /// The instance that keeps serving until this one is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<Box<Task>>,
    /// The most recent attempts before this one, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attempts: Vec<Attempt>,
}

//! The response of `GET /events`.

use std::collections::BTreeMap;

use clap::ValueEnum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How much attention an event needs.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    ValueEnum,
    JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    #[default]
    Info,
    Warning,
    Error,
}

impl std::fmt::Display for Severity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// One event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// The log index. Several events can share one.
    pub index: u64,
    pub time_ms: i64,
    pub kind: String,
    pub action: String,
    pub severity: Severity,
    pub message: String,
    /// The principal and its address; empty unless the caller may read the audit trail. The
    /// principal who killed a task is shown to every caller who sees the event.
    pub who: String,
    pub from: String,
    pub attributes: BTreeMap<String, String>,
}

/// Indicates that older events of a kind have been evicted from the requested range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EvictedEvents")]
pub struct Incomplete {
    pub kind: String,
    pub before_index: u64,
    pub before_ms: i64,
}

/// A response of `GET /events`, or one line of its stream.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EventPage")]
pub struct Page {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// Passing this value as `after` to any member resumes without gaps or duplicates.
    pub index: u64,
    /// Whether the limit has cut the page short.
    pub more: bool,
    pub incomplete: Vec<Incomplete>,
    pub epoch: u64,
    pub member: u64,
    /// False if the member is behind or has no contact with a leader, so newer events may exist.
    pub has_leader: bool,
}

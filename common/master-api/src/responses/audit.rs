//! The response of `GET /audit`.

use std::fmt;

use clap::ValueEnum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a record of the audit trail is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    Agent,
    Certificate,
    Framework,
    Job,
    Maintenance,
    Member,
    Migration,
    Opening,
    Quota,
    Reservation,
    Restore,
    Secret,
    Session,
    Setting,
    Task,
    Team,
    Token,
    User,
    Volume,
    Weight,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// A record as the endpoint shows it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AuditRecord")]
pub struct Shown {
    pub index: u64,
    pub time_ms: i64,
    pub who: String,
    pub from: String,
    pub through: String,
    pub what: String,
    pub change: String,
    /// The team of the changed object, unless it is the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    /// The name of the changed job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<String>,
    /// The ID of the changed job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job_id: Option<u64>,
    /// The run of the pipeline, or the task, whose token the request had.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
}

//! The finished attempts of a job, as a reader may see them.

use caprock_model::Millis;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{AttemptState, Detail};
use crate::ids::{Index, JobId};
use crate::timeline::{Agent, EndReason};

/// A finished attempt of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Attempt {
    pub id: String,
    /// The index of its run.
    #[serde(default)]
    pub index: Index,
    /// The version of the service that it ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    pub agent: Agent,
    /// It is absent if the command did not start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Millis>,
    pub ended_at: Millis,
    /// For example `TASK_FAILED`.
    pub state: AttemptState,
    #[serde(default)]
    pub reason: EndReason,
    /// The reason for users.
    pub message: String,
    #[serde(flatten)]
    pub end: EndDetails,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_sidecars: bool,
}

/// What has ended an attempt, and what the attempt has used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndDetails {
    /// The principal who asked for the stop. It is absent without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<String>,
    /// The job for which it was evicted, if the caller may see that job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evicted_for_job: Option<JobId>,
    /// The role for whose guarantee it was evicted, if the caller may see that role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evicted_for_role: Option<String>,
    /// The name of the sidecar whose failure has ended the attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_sidecar: Option<String>,
    /// The exit code of the command. It is absent if a signal terminated the command, or if the
    /// command did not start or its agent was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<u8>,
    /// The number of the signal that terminated the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<u8>,
    /// The CPU time that the attempt has used, with its sidecars. It is absent while the attempt
    /// runs, and if it was not measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_ms: Option<u64>,
    /// The most memory that the attempt has used, without the file cache. It is absent like
    /// `cpu_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak_mem_bytes: Option<u64>,
}

/// The recent failures of a service that keeps failing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Crashes {
    /// The number of failures in the last 15 minutes that the timeline still has.
    pub count: usize,
    /// The reason of the last one.
    pub reason: EndReason,
    /// The same for users.
    pub message: String,
}

/// Why one task has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Ending<'a> {
    pub reason: EndReason,
    pub message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<&'a str>,
}

impl Detail {
    /// Returns why a task has ended, if the job remembers it.
    pub fn attempt(&self, task: &str) -> Option<Ending<'_>> {
        let of_runs = self.runs.iter().flat_map(|run| &run.attempts);
        let mut attempts = self.timeline.iter().chain(of_runs);
        if let Some(attempt) = attempts.find(|it| it.id == task) {
            return Some(Ending {
                reason: attempt.reason,
                message: &attempt.message,
                requested_by: attempt.end.requested_by.as_deref(),
            });
        }
        let run = self.runs.iter().find(|it| it.id.as_deref() == Some(task))?;
        Some(Ending {
            reason: run.reason?,
            message: &run.message,
            requested_by: run.end.requested_by.as_deref(),
        })
    }
}

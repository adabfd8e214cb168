//! The jobs that the entries of `inputs` mean, as the status and the plan show them.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::JobId;

/// An entry of `inputs`, and the job whose results it means.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResolvedInput {
    /// The entry as it is written.
    pub input: String,
    /// It is absent if a schedule has no run to read. In a plan, it is also absent for a job of the
    /// same submission, which has no ID yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// The name of that job or schedule, unless it is no longer known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether each run of this schedule reads the newest run of another one, which is `job` now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_schedule: bool,
}

impl fmt::Display for ResolvedInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name.as_ref().unwrap_or(&self.input))?;
        match (self.job, self.follows_schedule, &self.name) {
            (Some(id), true, _) => write!(f, " (its newest run, now job {id})"),
            (None, true, Some(_)) => f.write_str(" (its newest run, none yet)"),
            (None, true, None) => f.write_str(" (no longer a schedule)"),
            (Some(id), false, _) => write!(f, " (job {id})"),
            (None, false, Some(_)) => f.write_str(" (of this submission)"),
            (None, false, None) => f.write_str(" (no run was found)"),
        }
    }
}

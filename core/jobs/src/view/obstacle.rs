//! What is in the way of a waiting job, as far as the reader may know it.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::JobId;

/// What a waiting job has to wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "QueueObstacle")]
pub struct Obstacle {
    pub kind: ObstacleKind,
    /// The job that is in the way. It is absent if the caller may not see that job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub job: Option<JobId>,
    /// The role whose quota is in the way. It is absent if the caller may not see that role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The host name of the agent whose maintenance is in the way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ObstacleKind {
    /// The resources are reserved for a job that is ahead in the queue.
    WaitingJob,
    /// A task of another job has to finish.
    RunningJob,
    /// The job would exceed the limit of a role.
    Limit,
    /// The resources are kept for the guarantee of another role.
    Guarantee,
    /// The job would not finish before an agent's maintenance.
    Maintenance,
    /// Frameworks use the resources.
    Frameworks,
    /// A later release has added this kind.
    #[serde(other)]
    Other,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let job = self.job.map(|id| format!("job {id}"));
        let job = job.as_deref().unwrap_or("a job of another owner");
        let role = self.role.as_ref().map(|role| format!("role '{role}'"));
        let role = role.as_deref().unwrap_or("another role");
        let agent = self.agent.as_deref().unwrap_or("an agent");
        match self.kind {
            ObstacleKind::WaitingJob => write!(f, "{job}, which is ahead in the queue"),
            ObstacleKind::RunningJob => write!(f, "{job}, which is running"),
            ObstacleKind::Limit => write!(f, "the limit of {role}"),
            ObstacleKind::Guarantee => write!(f, "the guarantee of {role}"),
            ObstacleKind::Maintenance => write!(f, "the maintenance of {agent}"),
            ObstacleKind::Frameworks => f.write_str("the tasks of frameworks"),
            ObstacleKind::Other => f.write_str("something that only a newer CLI can show"),
        }
    }
}

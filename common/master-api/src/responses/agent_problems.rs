//! The response of `GET /agent-problems`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The problems of one agent. The response lists only agents that have any.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AgentProblems {
    pub agent_id: String,
    pub hostname: String,
    /// While there is one, the agent is not offered.
    pub conditions: Vec<Condition>,
    /// Directories on the agent's disk that belong to none of its volumes.
    pub unclaimed_volumes: Vec<Volume>,
    /// The volumes of an unreachable agent.
    pub unreachable_volumes: Vec<Volume>,
    /// Volumes that are missing, or that the agent cannot create or delete.
    #[serde(default)]
    pub unusable_volumes: Vec<UnusableVolume>,
}

/// A persistent volume whose tasks wait, or whose data remains although it was destroyed.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct UnusableVolume {
    pub role: String,
    pub id: String,
    pub is_destroyed: bool,
    pub message: String,
}

/// A reason why an agent cannot start tasks.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AgentCondition")]
pub struct Condition {
    pub kind: String,
    pub message: String,
}

/// A persistent volume.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AgentVolume")]
pub struct Volume {
    pub role: String,
    pub id: String,
    /// Absent for an unclaimed volume.
    pub size_mb: Option<f64>,
}

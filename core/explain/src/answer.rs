//! The answers, as structured data with human-readable summaries.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The answer to a question.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "about", rename_all = "snake_case")]
#[schemars(rename = "Explanation")]
pub enum Answer {
    Framework(FrameworkAnswer),
    Role(RoleAnswer),
    Agent(AgentAnswer),
    Task(Box<TaskAnswer>),
}

/// Scalar amounts by resource name.
pub type Amounts = BTreeMap<String, f64>;

/// Explains why a framework gets no offers, or what it would get.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FrameworkAnswer {
    pub framework_id: String,
    pub name: String,
    /// The answer in a sentence or two.
    pub summary: String,
    pub connected: bool,
    pub roles: Vec<RoleOfFramework>,
    /// The framework's outstanding offers.
    pub offers: Vec<OfferLine>,
    /// The framework's active offer filters.
    pub refusals: Vec<RefusalLine>,
}

/// A framework's state in one of its roles.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RoleOfFramework {
    pub role: String,
    pub suppressed: bool,
    /// Dominant share of the framework within the role.
    pub share: f64,
    /// The dominant share of the role and its subroles, divided by its weight.
    pub role_share: f64,
    pub weight: f64,
    pub allocated: Amounts,
    /// The quota of the top-level role, if it has one.
    pub quota: Option<QuotaLine>,
    /// The resources that the next cycle would offer.
    pub would_get: Vec<AgentLine>,
    /// The reasons why it would not get more.
    pub refused: Vec<ReasonLine>,
}

/// A quota and its consumption.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaLine {
    /// The role on which the quota is set.
    pub role: String,
    pub guarantees: Amounts,
    pub limits: Amounts,
    pub consumed: Amounts,
    /// The unmet part of the guarantees.
    pub missing: Amounts,
    /// How much the role may still take.
    pub below_limits: Amounts,
}

/// Resources on one agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AgentLine {
    pub agent_id: String,
    pub hostname: String,
    pub resources: String,
}

/// A reason and the number of agents that it applies to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReasonLine {
    /// The machine-readable name of the reason.
    pub reason: String,
    pub text: String,
    /// Advice for the user.
    pub advice: String,
    pub agents: u32,
    /// A few of the affected agents.
    pub examples: Vec<String>,
}

/// An outstanding offer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OfferLine {
    pub offer_id: String,
    pub framework_id: String,
    pub framework_name: String,
    pub role: String,
    pub agent_id: String,
    pub hostname: String,
    pub resources: String,
}

/// An active offer filter.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RefusalLine {
    pub role: String,
    pub agent_id: String,
    pub hostname: String,
    pub resources: String,
    pub remaining_seconds: f64,
}

/// Explains the allocation within a role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RoleAnswer {
    pub role: String,
    pub summary: String,
    pub weight: f64,
    pub share: f64,
    /// The resources of the role and its subroles.
    pub allocated: Amounts,
    pub quota: Option<QuotaLine>,
    pub frameworks: Vec<FrameworkInRole>,
}

/// One of a role's frameworks. They are listed in share order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FrameworkInRole {
    pub framework_id: String,
    pub name: String,
    pub connected: bool,
    pub suppressed: bool,
    pub share: f64,
    pub allocated: Amounts,
    /// The number of agents that the next cycle would offer.
    pub would_get_agents: u32,
    pub would_get: Amounts,
    /// The reasons why it would not get more, with their agent counts.
    pub refused: Vec<ReasonLine>,
}

/// Explains which frameworks are offered an agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AgentAnswer {
    pub agent_id: String,
    pub hostname: String,
    pub summary: String,
    pub condition: String,
    pub total: String,
    pub free: String,
    /// The agent's outstanding offers.
    pub offers: Vec<OfferLine>,
    /// The frameworks that want offers, each with its result in the next cycle.
    pub candidates: Vec<Candidate>,
}

/// The result for one framework on the agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Candidate {
    pub framework_id: String,
    pub name: String,
    pub role: String,
    /// The resources that it would be offered, or an empty string for none.
    pub resources: String,
    /// The machine-readable reason for no offer, followed by its description. Both are empty if
    /// there is an offer.
    pub reason: String,
    pub text: String,
}

/// Explains a task's state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TaskAnswer {
    pub task_id: String,
    pub name: String,
    pub summary: String,
    pub state: String,
    pub role: String,
    pub resources: String,
    pub agent_id: String,
    pub hostname: String,
    pub agent_condition: String,
    /// The explanation for the task's framework.
    pub framework: Option<FrameworkAnswer>,
}

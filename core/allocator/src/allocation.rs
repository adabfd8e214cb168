//! The result of a cycle: its grants, and the reasons why other resources were not granted.

use std::collections::BTreeMap;
use std::fmt;

use caprock_model::{AgentId, FrameworkId, Resources, Role};

/// The result of a cycle.
#[derive(Debug, Clone, Default)]
pub struct Allocation {
    /// The grants in the order in which they were made, at most one per framework, role and agent.
    pub grants: Vec<Grant>,
    /// The results for each framework in each of its roles.
    pub tallies: BTreeMap<(Role, FrameworkId), Tally>,
    /// The number of agents that had free resources.
    pub agents: u32,
}

/// Resources of one agent that one framework is to be offered in one role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The framework that receives the offer.
    pub framework: FrameworkId,
    /// The role that the resources are allocated to.
    pub role: Role,
    /// The agent that has the resources.
    pub agent: AgentId,
    /// The resources, in allocated form.
    pub resources: Resources,
}

/// An agent that a cycle has left free, because jobs come before the framework that wants it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobsTurn {
    /// The agent.
    pub agent: AgentId,
    /// The roles of those jobs.
    pub roles: Vec<Role>,
}

/// Why a framework was not offered an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// Other frameworks came first and took everything.
    NothingLeft,
    /// The free resources are reserved for roles other than this one and its ancestors.
    ReservedToOthers,
    /// The agent has GPUs, and the framework lacks the GPU_RESOURCES capability.
    GpuAgent,
    /// The agent is in another region, and the framework is not region-aware.
    RemoteAgent,
    /// The framework is multi-role, which the agent does not support.
    AgentLacksMultiRole,
    /// The role is hierarchical, which the agent does not support.
    AgentLacksHierarchicalRole,
    /// All free resources are shared, revocable or reserved in a way that the framework does not
    /// support.
    NotUnderstood,
    /// The resources are below the minimum offer size.
    BelowMinimum,
    /// The role has reached the limits of its quota.
    QuotaLimit,
    /// The free resources are headroom for other roles' guarantees.
    QuotaHeadroom,
    /// The framework has an active filter for these resources on this agent.
    Filtered,
    /// The framework's offer constraints exclude the agent.
    Constraints,
    /// One of the framework's tasks failed on the agent right after its launch.
    TaskFailed,
    /// Only shared volumes are free, and the framework already holds an offer for them.
    AlreadyOffered,
    /// A waiting job has booked the free resources.
    Earmarked,
}

impl Reason {
    /// All reasons, in the order of their declaration.
    pub const ALL: [Reason; 15] = [
        Reason::NothingLeft,
        Reason::ReservedToOthers,
        Reason::GpuAgent,
        Reason::RemoteAgent,
        Reason::AgentLacksMultiRole,
        Reason::AgentLacksHierarchicalRole,
        Reason::NotUnderstood,
        Reason::BelowMinimum,
        Reason::QuotaLimit,
        Reason::QuotaHeadroom,
        Reason::Filtered,
        Reason::Constraints,
        Reason::TaskFailed,
        Reason::AlreadyOffered,
        Reason::Earmarked,
    ];
}

impl Reason {
    /// Returns the machine-readable name of the reason.
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::NothingLeft => "NOTHING_LEFT",
            Reason::ReservedToOthers => "RESERVED_TO_OTHERS",
            Reason::GpuAgent => "GPU_AGENT",
            Reason::RemoteAgent => "REMOTE_AGENT",
            Reason::AgentLacksMultiRole => "AGENT_LACKS_MULTI_ROLE",
            Reason::AgentLacksHierarchicalRole => "AGENT_LACKS_HIERARCHICAL_ROLE",
            Reason::NotUnderstood => "NOT_UNDERSTOOD",
            Reason::BelowMinimum => "BELOW_MINIMUM",
            Reason::QuotaLimit => "QUOTA_LIMIT",
            Reason::QuotaHeadroom => "QUOTA_HEADROOM",
            Reason::Filtered => "FILTERED",
            Reason::Constraints => "CONSTRAINTS",
            Reason::TaskFailed => "TASK_FAILED",
            Reason::AlreadyOffered => "ALREADY_OFFERED",
            Reason::Earmarked => "EARMARKED",
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::NothingLeft => "frameworks with smaller shares took everything",
            Reason::ReservedToOthers => "all free resources are reserved for other roles",
            Reason::GpuAgent => {
                "the agent has GPUs and the framework lacks the GPU_RESOURCES capability"
            }
            Reason::RemoteAgent => "the agent is in another region",
            Reason::AgentLacksMultiRole => "the agent lacks the MULTI_ROLE capability",
            Reason::AgentLacksHierarchicalRole => {
                "the agent lacks the HIERARCHICAL_ROLE capability"
            }
            Reason::NotUnderstood => {
                "the framework lacks a capability that the free resources require"
            }
            Reason::BelowMinimum => "the free resources are below the minimum offer size",
            Reason::QuotaLimit => "the role has reached the limits of its quota",
            Reason::QuotaHeadroom => {
                "the free resources are held for the guarantees of other roles"
            }
            Reason::Filtered => {
                "the framework declined these resources and its filter is still active"
            }
            Reason::Constraints => "the framework's offer constraints exclude the agent",
            Reason::TaskFailed => "a task of the framework has just failed on the agent",
            Reason::Earmarked => "a waiting job has booked the free resources",
            Reason::AlreadyOffered => {
                "only shared volumes are free, and the framework already has an offer for them"
            }
        })
    }
}

/// The results for one framework in one role, over all agents with free resources.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of agents on which it was granted resources.
    pub granted: u32,
    refused: [u32; Reason::ALL.len()],
}

impl Tally {
    /// Returns the number of agents that were not granted for this reason.
    pub fn refused(&self, reason: Reason) -> u32 {
        self.refused[reason as usize]
    }

    /// Returns the reasons that occurred, with the numbers of agents.
    pub fn reasons(&self) -> impl Iterator<Item = (Reason, u32)> {
        let occurred = |reason| (reason, self.refused(reason));
        Reason::ALL
            .into_iter()
            .map(occurred)
            .filter(|(_, agents)| *agents > 0)
    }

    pub(crate) fn count(&mut self, reason: Reason) {
        self.refused[reason as usize] += 1;
    }

    /// Completes the tally. Agents that were neither granted nor refused were exhausted before the
    /// framework's turn.
    pub(crate) fn settle(&mut self, agents: u32, reserved_to_others: u32) {
        self.refused[Reason::ReservedToOthers as usize] += reserved_to_others;
        let seen: u32 = self.granted + self.refused.iter().sum::<u32>();
        self.refused[Reason::NothingLeft as usize] += agents.saturating_sub(seen);
    }
}

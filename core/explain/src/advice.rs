//! Formats allocation reasons, each with advice for the operator or framework.

use std::collections::BTreeMap;

use caprock_allocator::Reason;
use caprock_model::{AgentId, Name, Quantities, Scalar};

use crate::answer::{Amounts, ReasonLine};

/// The maximum number of agents listed as examples of a reason.
pub(crate) const EXAMPLES: usize = 3;

fn advice(reason: Reason) -> &'static str {
    match reason {
        Reason::NothingLeft => {
            "increase the role's weight, give it a quota guarantee, or add agents"
        }
        Reason::ReservedToOthers => "unreserve the resources, or reserve some for this role",
        Reason::GpuAgent => "subscribe with the GPU_RESOURCES capability",
        Reason::RemoteAgent => "subscribe with the REGION_AWARE capability",
        Reason::AgentLacksMultiRole | Reason::AgentLacksHierarchicalRole => "upgrade the agent",
        Reason::NotUnderstood => {
            "subscribe with SHARED_RESOURCES, REVOCABLE_RESOURCES or RESERVATION_REFINEMENT, \
             depending on the free resources"
        }
        Reason::BelowMinimum => {
            "lower --min-allocatable-resources, or the framework's own minimum in its offer filters"
        }
        Reason::QuotaLimit => "raise the limits of the role's quota",
        Reason::QuotaHeadroom => "add agents, or lower the guarantees of the other roles",
        Reason::Filtered => {
            "wait for the filters to expire, or have the framework send REVIVE or use a shorter \
             refuse_seconds"
        }
        Reason::Constraints => "change the framework's offer constraints or the agent's attributes",
        Reason::TaskFailed => {
            "find out why its tasks fail there; the agent is offered again within \
             --allocation-interval"
        }
        Reason::Earmarked => "wait until that job has started; 'caprock job list' shows it",
        Reason::AlreadyOffered => "have the framework accept or decline its outstanding offers",
    }
}

/// Builds the line for a reason that applies to these agents.
pub(crate) fn line(reason: Reason, agents: u32, examples: &[&AgentId]) -> ReasonLine {
    let some = examples.iter().take(EXAMPLES);
    ReasonLine {
        reason: reason.as_str().to_owned(),
        text: reason.to_string(),
        advice: advice(reason).to_owned(),
        agents,
        examples: some.map(ToString::to_string).collect(),
    }
}

pub(crate) fn amounts(quantities: &Quantities) -> Amounts {
    let amount = |(name, amount): (&Name, Scalar)| (name.to_string(), amount.to_f64());
    quantities.iter().map(amount).collect()
}

pub(crate) fn limits(limits: &BTreeMap<Name, Scalar>) -> Amounts {
    let amount = |(name, amount): (&Name, &Scalar)| (name.to_string(), amount.to_f64());
    limits.iter().map(amount).collect()
}

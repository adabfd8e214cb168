//! Formats allocation reasons, each with advice for the operator or framework.

use std::collections::BTreeMap;

use caprock_allocator::Reason;
use caprock_model::{AgentId, Name, Quantities, Scalar};

use crate::answer::{Amounts, ReasonLine};

/// The maximum number of agents listed as examples of a reason.
const EXAMPLES: usize = 3;

fn advice(reason: Reason) -> &'static str {
    match reason {
        Reason::NothingLeft => {
            "it takes its turn by share: a larger weight of its role, a quota guarantee, or more \
             agents help"
        }
        Reason::ReservedToOthers => "unreserve it, or reserve something for this role",
        Reason::GpuAgent => "subscribe with the capability GPU_RESOURCES",
        Reason::RemoteAgent => "subscribe with the capability REGION_AWARE",
        Reason::AgentLacksMultiRole | Reason::AgentLacksHierarchicalRole => "upgrade the agent",
        Reason::NotUnderstood => {
            "subscribe with SHARED_RESOURCES, REVOCABLE_RESOURCES or RESERVATION_REFINEMENT, as \
             what is free needs"
        }
        Reason::BelowMinimum => {
            "lower --min-allocatable-resources, or the framework's own minimum in its offer filters"
        }
        Reason::QuotaLimit => "raise the limits of the role's quota",
        Reason::QuotaHeadroom => "add agents, or lower the guarantees of the other roles",
        Reason::Filtered => {
            "wait for the refusals to end, or let the framework REVIVE or decline for a shorter \
             time"
        }
        Reason::Constraints => "change the framework's offer constraints, or the attributes",
        Reason::TaskFailed => {
            "look why its tasks fail there; it gets offers of the agent again within \
             --allocation-interval"
        }
        Reason::AlreadyOffered => "let the framework answer its offers",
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

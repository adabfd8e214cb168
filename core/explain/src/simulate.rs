//! Runs the allocator before and after hypothetical changes, and compares the offers.

use std::collections::BTreeMap;

use caprock_allocator::{Grant, Reason};
use caprock_model::{FrameworkId, Invalid, Quantities, Role};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::advice::{amounts, line};
use crate::answer::{Amounts, ReasonLine};
use crate::edit::Edit;
use crate::view::ClusterView;

/// The initial conditions of a simulation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Start {
    /// Whether outstanding offers are kept instead of being rescinded.
    pub keep_offers: bool,
    /// Whether offer filters are ignored.
    pub forget_refusals: bool,
}

/// The result of a simulation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Simulation {
    /// The changes, as they were requested.
    pub changes: Vec<String>,
    /// One line for each framework and role that would get an offer before or after the changes.
    pub shares: Vec<ShareLine>,
    /// The resources that would not be offered to any framework.
    pub left: Amounts,
    pub left_after: Amounts,
}

/// The resources that a framework would be offered for a role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ShareLine {
    pub role: String,
    pub framework_id: String,
    pub name: String,
    /// The framework's current allocation.
    pub allocated: Amounts,
    pub agents: u32,
    pub offered: Amounts,
    pub agents_after: u32,
    pub offered_after: Amounts,
    /// The reasons why it would not get more after the changes.
    pub refused_after: Vec<ReasonLine>,
}

/// Runs one cycle before the changes and one after.
///
/// # Errors
/// Fails if a change cannot be parsed or applied.
pub fn simulate(
    cluster: &ClusterView,
    sets: &[String],
    start: Start,
) -> Result<Simulation, Invalid> {
    let mut before = cluster.clone();
    if !start.keep_offers {
        before.return_offers();
    }
    if start.forget_refusals {
        before.refusals.clear();
        before.turns.clear();
        before.booked.clear();
    }
    let mut after = before.clone();
    for set in sets {
        for edit in Edit::parse(set)? {
            edit.apply(&mut after)
                .map_err(|error| format!("--set {set}: {error}"))?;
        }
    }
    let (first, second) = (Outcome::of(&before), Outcome::of(&after));
    Ok(Simulation {
        changes: sets.to_vec(),
        shares: shares(&after, &first, &second),
        left: amounts(&first.left),
        left_after: amounts(&second.left),
    })
}

type Party = (Role, FrameworkId);

#[derive(Default)]
struct Outcome {
    offered: BTreeMap<Party, (u32, Quantities)>,
    refused: BTreeMap<Party, Vec<(Reason, u32)>>,
    left: Quantities,
}

impl Outcome {
    fn of(cluster: &ClusterView) -> Self {
        let mut outcome = Self::default();
        let allocation = cluster.allocate();
        for supply in cluster.supplies() {
            outcome.left += &supply.available.quantities();
        }
        for Grant {
            framework,
            role,
            resources,
            ..
        } in allocation.grants
        {
            let amounts = resources.quantities();
            outcome.left -= &amounts;
            let (agents, offered) = outcome.offered.entry((role, framework)).or_default();
            *agents += 1;
            *offered += &amounts;
        }
        for (party, tally) in allocation.tallies {
            outcome.refused.insert(party, tally.reasons().collect());
        }
        outcome
    }

    fn of_party(&self, party: &Party) -> (u32, Amounts) {
        let found = self.offered.get(party);
        found
            .map(|(agents, offered)| (*agents, amounts(offered)))
            .unwrap_or_default()
    }
}

fn shares(cluster: &ClusterView, before: &Outcome, after: &Outcome) -> Vec<ShareLine> {
    let mut parties: Vec<&Party> = before.refused.keys().chain(after.refused.keys()).collect();
    parties.sort();
    parties.dedup();
    parties
        .into_iter()
        .map(|party| {
            let (role, framework) = party;
            let known = cluster.frameworks.get(framework);
            let demand = known.and_then(|known| known.demands.get(role));
            let reasons = after.refused.get(party).into_iter().flatten();
            let (agents, offered) = before.of_party(party);
            let (agents_after, offered_after) = after.of_party(party);
            ShareLine {
                role: role.to_string(),
                framework_id: framework.to_string(),
                name: cluster.name_of(framework),
                allocated: demand
                    .map(|demand| amounts(&demand.allocated))
                    .unwrap_or_default(),
                agents,
                offered,
                agents_after,
                offered_after,
                refused_after: reasons.map(|(r, agents)| line(*r, *agents, &[])).collect(),
            }
        })
        .collect()
}

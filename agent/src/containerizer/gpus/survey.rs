//! Gathers the facts about the machine's GPUs for the core.

use std::path::Path;

use caprock_agent_core::gpus::{Card, Inventory, Listed, Machine, Policy};
use caprock_runtime::cdi::Spec;

use super::nodes::nvidia_nodes;

/// What NVIDIA's driver has reported. It is empty on a machine without the library.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Report {
    pub cards: Vec<Card>,
    /// Why there are no cards.
    pub problem: Option<String>,
}

/// The devices of the machine at one time.
#[derive(Debug)]
pub struct Survey {
    /// The CDI spec in which the devices were found.
    pub spec: Option<Spec>,
    pub inventory: Inventory,
}

impl Survey {
    pub fn take(policy: Policy, spec: Option<Spec>, report: &Report) -> Self {
        let is_nvidia = spec.as_ref().is_none_or(Spec::is_nvidia);
        let report = if is_nvidia {
            report.clone()
        } else {
            Report::default()
        };
        let machine = Machine {
            cards: report.cards,
            driver_problem: report.problem,
            listed: spec.as_ref().map(listed_in),
            nodes: nvidia_nodes(Path::new("/")),
        };
        let inventory = Inventory::new(policy, &machine);
        Self { spec, inventory }
    }
}

fn listed_in(spec: &Spec) -> Vec<Listed> {
    let listed = spec.names().into_iter().map(|name| {
        let nodes = spec.nodes_of(&name);
        Listed {
            aliases: spec.aliases_of(&name),
            is_present: nodes.iter().all(|node| node.exists()),
            nodes,
            name,
        }
    });
    listed.collect()
}

//! A run over all agents of a large cluster, in slices: made at once, their offers would keep the
//! leader from everything else for a second and more.

use std::collections::BTreeSet;

use caprock_model::AgentId;

use crate::agents::Agents;

/// How far the slices have come.
#[derive(Debug, Default)]
pub(super) struct Round {
    last: AgentId,
    left: usize,
}

impl Round {
    /// Goes once around from where it is, so that no agent waits for ever however often this is
    /// asked for.
    pub fn begin(&mut self, agents: &Agents) {
        self.left = agents.count();
    }

    pub fn is_over(&self) -> bool {
        self.left == 0
    }

    /// Adds the next agents to those of a run.
    pub fn add_slice(&mut self, agents: &Agents, most: usize, run: &mut BTreeSet<AgentId>) {
        let count = self.left.min(most);
        self.left -= count;
        for agent in agents.around(&self.last.clone()).take(count) {
            self.last = agent.clone();
            run.insert(agent.clone());
        }
    }
}

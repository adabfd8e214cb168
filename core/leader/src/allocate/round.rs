//! Splits a full run over a large cluster into slices. Making all offers at once would block the
//! leader for a second or more.

use std::collections::BTreeSet;

use caprock_model::AgentId;

use crate::agents::Agents;

/// The progress of a sliced run.
#[derive(Debug, Default)]
pub(super) struct Round {
    last: AgentId,
    left: usize,
}

impl Round {
    /// Starts a full pass from the current position, so that no agent is starved however often a
    /// pass is restarted.
    pub fn begin(&mut self, agents: &Agents) {
        self.left = agents.count();
    }

    pub fn is_finished(&self) -> bool {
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

//! Tracks disturbed agents, which may lose their tasks or appear to.

use std::collections::BTreeSet;

use caprock_proto::caprock::registry::entry::Command;

use crate::node::Node;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Harm {
    /// Ids of agents that may have lost the tasks of frameworks without checkpoints.
    shaken: BTreeSet<String>,
    /// Ids of agents that may have lost everything.
    ruined: BTreeSet<String>,
}

impl Harm {
    /// Returns whether a framework's tasks may legitimately be lost on this agent.
    pub fn may_lose(&self, agent: &str, checkpoint: bool) -> bool {
        self.ruined.contains(agent) || !checkpoint && self.shaken.contains(agent)
    }
}

impl World {
    /// Records a disturbance of this agent that its leader may notice.
    pub fn disturb(&mut self, agent: usize) {
        self.agents[agent].disturbed_at = self.now;
    }

    /// Records that tasks of non-checkpointing frameworks may be lost on this agent.
    pub fn harm(&mut self, agent: usize) {
        self.disturb(agent);
        let id = self.agents[agent].id.clone();
        self.oracles.harm.shaken.insert(id);
    }

    /// Records that all tasks on this agent may be lost.
    pub fn ruin(&mut self, agent: usize) {
        self.harm(agent);
        let id = self.agents[agent].id.clone();
        self.oracles.harm.ruined.insert(id);
    }

    pub fn note_harm(&mut self, command: &Option<Command>) {
        let agent = match command {
            Some(Command::MarkAgentUnreachable(mark)) => &mark.agent_id,
            Some(Command::RemoveAgent(remove)) => &remove.agent_id,
            _ => return,
        };
        self.oracles.harm.ruined.insert(agent.clone());
    }

    /// Marks agents that cannot reach every member as disturbed, both now and when they reconnect.
    pub fn disturb_cut_off(&mut self) {
        for agent in 0..self.agents.len() {
            if self.is_cut_off(agent) {
                self.harm(agent);
            }
        }
    }

    /// Returns whether this agent is currently cut off from at least one member.
    pub fn is_cut_off(&self, agent: usize) -> bool {
        let here = Node::Agent(agent);
        let mut members = (0..self.members.len()).map(Node::Member);
        members.any(|member| !self.network.talk(here, member))
    }
}

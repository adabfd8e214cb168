//! Extra pings for the agents that the job runner names. The regular pings and the keepalive of the
//! stream notice a dead machine too late to keep requests away from its services.

use caprock_model::AgentId;

use crate::agents::Presence;
use crate::context::StepContext;
use crate::state::LeaderState;

impl LeaderState {
    /// Pings these agents, and notes since when each owes an answer. These pings never count
    /// towards marking an agent unreachable.
    pub(crate) fn probe_agents(&mut self, cx: &mut StepContext<'_>, agents: Vec<AgentId>) {
        let gone = self.unanswered.keys();
        let gone = gone.filter(|agent| self.agents.peer(agent).is_none());
        for agent in gone.cloned().collect::<Vec<_>>() {
            self.unanswered.remove_mut(&agent);
        }
        for agent in agents {
            let Some(peer) = self.agents.peer(&agent) else {
                continue;
            };
            // An agent cannot answer before its turn to attach to a new leader.
            let is_early = peer.presence == Presence::Recovered && cx.now < self.announced_by;
            if is_early || self.agents.waiting().contains_key(&agent) {
                self.unanswered.remove_mut(&agent);
                continue;
            }
            if !self.unanswered.contains_key(&agent) {
                self.unanswered.insert_mut(agent.clone(), cx.now);
            }
            self.unsent_pings.push_back((agent, 0));
        }
        self.send_pings(cx);
    }
}

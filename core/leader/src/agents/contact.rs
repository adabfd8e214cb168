//! The leader's recent contact with agents. The regular pings and the stream's keepalive notice
//! a dead machine too late to keep launches of jobs, or requests for its services, away from it.

use caprock_model::{AgentId, DurationMs, Millis};

use crate::agents::{Agents, Presence};
use crate::context::StepContext;
use crate::state::LeaderState;

/// How long any message shows that an agent is alive. It spares a busy agent the ping before each
/// launch, because the exit of one task usually causes the launch of the next.
const RECENT: DurationMs = DurationMs(100);
/// The same after an overdue answer. An agent on a slow link would otherwise have to answer again
/// before its claim is repeated, and would never get a task.
const RECENT_IF_SLOW: DurationMs = DurationMs::from_secs(5);

/// Whether jobs may be launched on an attached agent.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Contact {
    /// Until this time, a launch needs no ping.
    recent_until: Millis,
    /// Whether a claim was refused because the agent did not answer, and it is still silent.
    is_overdue: bool,
}

impl Agents {
    /// Returns whether an attached agent has to answer a ping before a job is launched on it.
    pub fn needs_ping(&self, agent: &AgentId, now: Millis) -> bool {
        self.peers.get(agent).is_some_and(|peer| {
            matches!(peer.presence, Presence::Attached(_))
                && !peer.contact.is_overdue
                && peer.contact.recent_until < now
        })
    }

    /// Returns whether an agent is withheld from jobs until its next message.
    pub fn is_overdue(&self, agent: &AgentId) -> bool {
        self.peers
            .get(agent)
            .is_some_and(|peer| peer.contact.is_overdue)
    }

    pub fn mark_overdue(&mut self, agent: &AgentId) {
        if let Some(peer) = self.peer_mut(agent) {
            peer.contact.is_overdue = true;
        }
    }
}

impl LeaderState {
    /// Records a message from an attached agent.
    pub(crate) fn note_contact(&mut self, now: Millis, agent: &AgentId) {
        self.held_job_calls.note_answer(now, agent);
        let Some(peer) = self.agents.peers.get_mut(agent) else {
            return;
        };
        let was_overdue = std::mem::take(&mut peer.contact.is_overdue);
        let period = if was_overdue { RECENT_IF_SLOW } else { RECENT };
        peer.contact.recent_until = peer.contact.recent_until.max(now + period);
        if was_overdue {
            self.republish_agent(agent);
        }
    }

    /// Shows the job runner a change of an agent that is not in the log.
    pub(crate) fn republish_agent(&mut self, agent: &AgentId) {
        self.agents.touch(agent);
        self.allocation.jobs.is_supply_outdated = true;
    }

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

//! Agents that a new leader offers before they have attached.
//!
//! An attached agent receives only committed orders, so it runs nothing that the log lacks. It
//! reports that to the followers (`InSync`), and withdraws the notice if it becomes unhealthy. A
//! follower that is elected counts these agents as connected without exchanging a message. They
//! still receive no order until they have stored the new term and attached, which an order
//! triggers immediately.

use caprock_model::{AgentId, DurationMs};

use super::Agents;
use crate::context::StepContext;
use crate::input::{AgentSessionId, TimerKey};
use crate::state::LeaderState;

/// How long a new leader trusts a stream from before its election, once it has asked the agent to
/// attach. The agent may have died with the previous leader, too recently for a ping to show it.
/// This is shorter than the default allocation interval, so that a small cluster never offers such
/// an agent. Jobs are placed sooner, so their claims are held (`claims::held`).
const ATTACH_TIMEOUT: DurationMs = DurationMs(500);

impl Agents {
    /// Records a notice that a follower has received. An empty ID withdraws the previous one.
    pub fn note_in_sync(&mut self, session: AgentSessionId, id: &str) {
        self.end_sync(session);
        // An outdated agent considers itself healthy, but must not be offered.
        let link = self.links.get_mut(&session).filter(|it| !it.is_outdated);
        let Some(link) = link.filter(|_| !id.is_empty()) else {
            return;
        };
        let agent = AgentId::from(id);
        link.in_sync = Some(agent.clone());
        self.in_sync.insert(agent.clone(), session);
        self.update_connected(&agent);
    }

    /// Discards the notice on a stream. Returns the agent if it was still relied on.
    pub(super) fn end_sync(&mut self, session: AgentSessionId) -> Option<AgentId> {
        let agent = self.links.get_mut(&session)?.in_sync.take()?;
        if self.in_sync.get(&agent) != Some(&session) {
            return None;
        }
        self.forget_sync(&agent);
        Some(agent)
    }

    /// Returns the stream of an agent that counts as connected only because of its notice.
    pub fn in_sync_on(&self, agent: &AgentId) -> Option<AgentSessionId> {
        self.in_sync.get(agent).copied()
    }

    /// Sets the timer that ends the trust in this stream unless the agent attaches.
    pub fn await_attachment(&self, cx: &mut StepContext<'_>, session: AgentSessionId) {
        if self
            .links
            .get(&session)
            .is_some_and(|it| it.predates_election)
        {
            cx.wake(cx.now + ATTACH_TIMEOUT, TimerKey::EndSync(session));
        }
    }

    /// Makes the agent unavailable until it attaches.
    pub fn forget_sync(&mut self, agent: &AgentId) {
        self.in_sync.remove(agent);
        self.update_connected(agent);
    }

    /// Returns whether any agent is connected only because of its notice.
    pub fn has_any_in_sync(&self) -> bool {
        !self.in_sync.is_empty()
    }
}

impl LeaderState {
    /// Treats the agent of this stream as absent, unless it has attached.
    pub(crate) fn attach_timed_out(&mut self, cx: &mut StepContext<'_>, session: AgentSessionId) {
        self.agents.forget_waiting(session);
        self.end_sync(cx, session);
    }

    /// Stops offering the agent of this stream, unless it has attached.
    pub(crate) fn end_sync(&mut self, cx: &mut StepContext<'_>, session: AgentSessionId) {
        if let Some(agent) = self.agents.end_sync(session) {
            self.offer_handler().rescind_of_agent(cx, &agent);
        }
    }
}

//! Detects lost agents through missed pings, broken streams and deadlines (Mesos: SlaveObserver in
//! src/master/master.cpp).

use caprock_model::log_line::LogLine;
use caprock_model::{AgentId, DurationMs, Millis, TaskId};
use caprock_proto::caprock::registry::RecordedUpdate;
use caprock_proto::caprock::session::{Ping, from_master};
use caprock_proto::mesos::v1::{TaskState, task_status::Reason};

use crate::agents::Presence;
use crate::agents::removal_reason::RemovalReason;
use crate::context::StepContext;
use crate::faults::{self, Fault};
use crate::input::{AgentSessionId, TimerKey};
use crate::orders;
use crate::state::LeaderState;
use crate::tasks::status::MasterStatus;

/// The number of pings sent in one batch before a pause. Pinging a large cluster all at once and
/// handling the replies would block the leader for a second.
const PING_SLICE: usize = 100;
const PING_PAUSE: DurationMs = DurationMs(10);

/// The ping state of one agent.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Pings {
    sequence: u64,
    /// Whether the agent has been silent since the last ping.
    awaited: bool,
    misses: u32,
}

impl Pings {
    /// Records a miss if the last ping was not answered, and starts the next ping.
    fn next_ping(&mut self) -> (u64, u32) {
        self.misses = if self.awaited { self.misses + 1 } else { 0 };
        self.awaited = true;
        self.sequence += 1;
        (self.sequence, self.misses)
    }

    /// Returns the number of consecutive missed pings.
    pub fn misses(&self) -> u32 {
        self.misses
    }

    /// Records a reply to any ping as a sign of life. If only the latest ping counted, an agent
    /// whose replies take longer than the ping interval would miss all of them (Mesos:
    /// SlaveObserver::pong).
    fn answer(&mut self) {
        self.awaited = false;
        self.misses = 0;
    }
}

impl LeaderState {
    pub(crate) fn pong(&mut self, agent: &AgentId) {
        if let Some(pings) = self.agents.pings_mut(agent)
            && !faults::is(Fault::IgnorePongs)
        {
            pings.answer();
            self.silent_agents.remove_mut(agent);
            self.unanswered.remove_mut(agent);
        }
    }

    /// Pings all agents and counts the misses from the previous round. An agent whose stream is
    /// broken misses every ping.
    pub(crate) fn ping_agents(&mut self, cx: &mut StepContext<'_>) {
        let max_misses = cx.config.max_agent_ping_timeouts.max(1);
        // Finish the previous round first. With a short `agent_ping_timeout`, the last agents would
        // otherwise never be pinged.
        self.send_first_pings(cx, usize::MAX);
        let mut lost = Vec::new();
        let was_silent = std::mem::take(&mut self.silent_agents);
        for (agent, presence, pings) in self.agents.all_pings_mut() {
            if presence == Presence::Recovered {
                continue;
            }
            let (sequence, misses) = pings.next_ping();
            if misses > 0 {
                let pinged_at = cx.now - cx.config.agent_ping_timeout;
                let since = was_silent.get(agent).copied().unwrap_or(pinged_at);
                self.silent_agents.insert_mut(agent.clone(), since);
            }
            if misses >= max_misses {
                lost.push(agent.clone());
            } else if let Presence::Attached(_) = presence {
                self.unsent_pings.push_back((agent.clone(), sequence));
            }
        }
        self.send_pings(cx);
        self.check_mass_loss(cx);
        for agent in lost {
            self.handle_missing_agent(cx, &agent, RemovalReason::Unhealthy);
        }
        self.ask_to_attach(cx);
        let at = cx.now + cx.config.agent_ping_timeout;
        cx.wake(at, TimerKey::PingAgents);
    }

    pub(crate) fn send_pings(&mut self, cx: &mut StepContext<'_>) {
        self.send_first_pings(cx, PING_SLICE);
        if !self.unsent_pings.is_empty() {
            cx.wake(cx.now + PING_PAUSE, TimerKey::SendPings);
        }
    }

    fn send_first_pings(&mut self, cx: &mut StepContext<'_>, most: usize) {
        let count = self.unsent_pings.len().min(most);
        for (agent, sequence) in self.unsent_pings.drain(..count) {
            if let Some(session) = self.agents.attached_session(&agent) {
                let ping = Ping {
                    sequence,
                    attached: true,
                };
                cx.to_agent(session, from_master::Message::Ping(ping));
            }
        }
    }

    /// Asks the agent on each stream that is not attached to attach.
    fn ask_to_attach(&mut self, cx: &mut StepContext<'_>) {
        let idle: Vec<_> = self
            .agents
            .links()
            .filter(|(session, agent)| {
                let peer = agent.and_then(|agent| self.agents.peer(agent));
                let attaching = peer.is_some_and(|peer| peer.attaching == Some(*session));
                !attaching && self.agents.attached_on(*session).is_none()
            })
            .map(|(session, _)| session)
            .collect();
        for session in idle {
            orders::attach_now(cx, session);
        }
    }

    /// Sets the timers at which a disconnected agent's non-checkpointed tasks, and later the agent
    /// itself, are considered lost.
    pub(crate) fn arm_disconnect_deadlines(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        let key = || TimerKey::AgentDeadline(agent.to_string());
        cx.wake(cx.now + cx.config.agent_disconnect_grace, key());
        cx.wake(cx.now + cx.config.agent_reregister_timeout, key());
    }

    pub(crate) fn reregistration_deadline(&mut self, cx: &mut StepContext<'_>) {
        let peers = self.agents.peers();
        let missing = peers
            .filter(|(_, peer)| peer.presence == Presence::Recovered && peer.predates_election);
        for agent in missing.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.agent_deadline(cx, &agent);
        }
    }

    pub(crate) fn agent_deadline(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        let Some(peer) = self.agents.peer(agent) else {
            return;
        };
        let timeout = cx.config.agent_reregister_timeout;
        let away = |since: Millis| cx.now >= since + timeout;
        match peer.presence {
            Presence::Attached(_) => {}
            Presence::Recovered if away(self.elected_at) => {
                let due = self.expected_since(cx, agent) + timeout;
                if cx.now < due {
                    return cx.wake(due, TimerKey::AgentDeadline(agent.to_string()));
                }
                self.handle_missing_agent(cx, agent, RemovalReason::MissingSinceElection(timeout));
            }
            Presence::Disconnected { since, .. } if away(since) => {
                let reason = RemovalReason::MissingSinceDisconnection(timeout);
                self.handle_missing_agent(cx, agent, reason);
            }
            Presence::Disconnected {
                since,
                tasks_lost: false,
            } => {
                // The stream of a Mesos agent also breaks when the master that holds it stops.
                let is_mesos = cx.registry.agent(agent).is_some_and(|it| it.is_mesos());
                if !is_mesos && cx.now >= since + cx.config.agent_disconnect_grace {
                    self.lose_tasks_without_checkpoints(cx, agent, since);
                }
            }
            Presence::Recovered | Presence::Disconnected { .. } => {}
        }
    }

    /// Handles the report that the process of a Mesos agent has exited.
    pub(crate) fn agent_exited(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        agent: &AgentId,
    ) {
        self.ask_again(cx, session);
        // A removal reports the tasks itself.
        let is_leaving = self.agents.peer(agent).is_none_or(|peer| peer.removing);
        if !is_leaving && super::removal::is_present(cx, agent) {
            let now = cx.now;
            self.lose_tasks_without_checkpoints(cx, agent, now);
        }
    }

    /// Marks the tasks of non-checkpointing frameworks as lost when the stream breaks, because they
    /// do not survive the agent's process (Mesos: Master::_exited).
    fn lose_tasks_without_checkpoints(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        since: Millis,
    ) {
        let presence = Presence::Disconnected {
            since,
            tasks_lost: true,
        };
        self.agents.set_presence(agent, presence);
        let Some(known) = cx.registry.agent(agent) else {
            return;
        };
        let message = format!("Agent {} disconnected", known.info.hostname);
        for (framework_id, task_id) in &known.tasks {
            let Some(framework) = cx.registry.framework(framework_id) else {
                continue;
            };
            let Some(task) = framework.task(task_id) else {
                continue;
            };
            if framework.info.checkpoint() || caprock_model::task::is_terminal(task.latest_state) {
                continue;
            }
            let status = MasterStatus {
                task: &TaskId::clone(task_id),
                agent: Some(agent),
                executor: Some(&task.executor_id),
                state: TaskState::TaskLost,
                reason: Reason::AgentDisconnected,
                message: message.clone(),
            };
            let update = RecordedUpdate {
                framework_id: framework_id.to_string(),
                agent_id: agent.to_string(),
                status: Some(status.at(cx.timestamp())),
                latest_state: TaskState::TaskLost as i32,
            };
            self.task_handler().record_update(cx, update);
        }
        for (framework_id, executor_id) in known.executors.keys() {
            let framework = cx.registry.framework(framework_id);
            if framework.is_some_and(|framework| !framework.info.checkpoint()) {
                self.task_handler()
                    .forget_executor(cx, framework_id, agent, executor_id, None);
            }
        }
    }

    pub(crate) fn mark_unreachable(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        reason: RemovalReason,
    ) {
        cx.log(
            LogLine::warn("marking an agent unreachable")
                .agent(agent)
                .detail(reason),
        );
        self.propose_agent_removal(cx, agent, reason, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consecutive_missed_pings_count() {
        let mut pings = Pings::default();
        assert_eq!(pings.next_ping(), (1, 0));
        assert_eq!(pings.next_ping(), (2, 1));
        assert_eq!(pings.next_ping(), (3, 2));
        pings.answer();
        assert_eq!(pings.next_ping(), (4, 0));
    }
}

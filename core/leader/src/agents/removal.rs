//! Removal of agents that are unreachable, unregistered, replaced or shut down.

use std::sync::Arc;

use caprock_model::AgentId;
use caprock_model::log_line::LogLine;
use caprock_model::task::{is_terminal, state_for};
use caprock_proto::caprock::registry::remove_agent::Removal;
use caprock_proto::caprock::session::{Refused, from_master};
use caprock_proto::mesos::v1::{OperationState, TaskState, task_status::Reason};
use caprock_registry::{Outcome, Task};

use crate::agents::Presence;
use crate::agents::removal_reason::RemovalReason;
use crate::context::StepContext;
use crate::effect::Reply;
use crate::event;
use crate::input::{RequestId, TimerKey};
use crate::metrics;
use crate::operations::status::report_operations;
use crate::operator::caller::OperatorCaller;
use crate::proposals::{Pending, Verdict};
use crate::state::LeaderState;
use crate::tasks::status::MasterStatus;
use crate::tasks::updates::count_end;

/// An agent removal that is waiting to be committed.
#[derive(Debug, Clone)]
pub(crate) struct PendingAgentRemoval {
    pub agent: AgentId,
    pub hostname: String,
    pub reason: RemovalReason,
    /// Whether frameworks still consider the agent reachable.
    was_reachable: bool,
    /// The agent's tasks whose terminal status has not been acknowledged.
    unacknowledged: Vec<Arc<Task>>,
    /// The call that requested the removal.
    pub request: Option<RequestId>,
}

impl PendingAgentRemoval {
    pub fn new(cx: &StepContext<'_>, agent: &AgentId, reason: RemovalReason) -> Self {
        let known = cx.registry.agent(agent);
        let hostname = known.map(|known| known.info.hostname.clone());
        let ids = known.into_iter().flat_map(|known| &known.tasks);
        let tasks = ids.filter_map(|(owner, id)| cx.registry.framework(owner)?.tasks.get(id));
        let unacknowledged = tasks.filter(|task| task.end_was_reported());
        Self {
            unacknowledged: unacknowledged.cloned().collect(),
            agent: agent.clone(),
            hostname: hostname.unwrap_or_else(|| agent.to_string()),
            reason,
            was_reachable: known.is_none_or(|known| known.is_reachable()),
            request: None,
        }
    }

    /// Creates the removal of an agent that the log has already removed or marked unreachable, but
    /// whose frameworks have not been notified.
    pub fn unreported(cx: &StepContext<'_>, agent: &AgentId) -> Self {
        Self {
            was_reachable: true,
            ..Self::new(cx, agent, RemovalReason::Unhealthy)
        }
    }

    /// Returns this removal with the reason that the log has recorded. An entry whose result was
    /// lost may have removed the agent for another reason.
    fn as_recorded(&self, cx: &StepContext<'_>) -> Self {
        let mut recorded = self.clone();
        if let Some(removed) = cx.registry.removed_agent(&self.agent)
            && self.reason.removal() != Some(removed.removal)
        {
            recorded.reason = removed.removal.into();
        }
        recorded
    }
}

/// Returns whether the agent is reachable according to the log. An attached agent may not be,
/// because the leader learns the results of its proposals late, or only in a sweep.
pub(crate) fn is_present(cx: &StepContext<'_>, agent: &AgentId) -> bool {
    cx.registry
        .agent(agent)
        .is_some_and(|agent| agent.is_reachable())
}

/// Returns whether the removal is in the log.
fn has_left(cx: &StepContext<'_>, pending: &PendingAgentRemoval) -> bool {
    match pending.reason.removal() {
        None => !is_present(cx, &pending.agent),
        Some(_) => cx.registry.agent(&pending.agent).is_none(),
    }
}

impl LeaderState {
    /// Handles a graceful shutdown of an agent, which has already killed its tasks.
    pub(crate) fn unregister(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        self.remove_agent(cx, agent, RemovalReason::Unregistered);
    }

    pub(crate) fn remove_agent(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        reason: RemovalReason,
    ) {
        if self.agents.peer(agent).is_some_and(|peer| peer.removing) {
            return;
        }
        cx.log(
            LogLine::info("removing an agent")
                .agent(agent)
                .detail(reason),
        );
        self.propose_agent_removal(cx, agent, reason, None);
    }

    /// Proposes an agent's removal, either for an operator call or on the leader's own initiative.
    pub(crate) fn propose_agent_removal(
        &mut self,
        cx: &mut StepContext<'_>,
        agent: &AgentId,
        reason: RemovalReason,
        caller: Option<OperatorCaller>,
    ) {
        let peer = self.agents.peer_or_new(agent);
        peer.removing = true;
        if let Some(known) = cx.registry.agent(agent) {
            peer.leaving_operations = known.operations.clone();
        }
        let command = reason.command(agent);
        let mut pending = PendingAgentRemoval::new(cx, agent, reason);
        pending.request = caller.as_ref().map(|caller| caller.request);
        let pending = Pending::RemoveAgent(pending);
        match caller {
            Some(caller) => self
                .proposals
                .propose_operator_call(cx, caller, command, pending),
            None => self.proposals.propose(cx, command, pending),
        };
    }

    pub(crate) fn agent_removal_applied(
        &mut self,
        cx: &mut StepContext<'_>,
        pending: &PendingAgentRemoval,
        verdict: &Verdict,
    ) {
        self.reply_to_agent_removal(cx, pending, verdict);
        match verdict {
            Verdict::Applied(Outcome::Duplicate { .. }) => self.agent_was_removed(cx, pending),
            Verdict::Applied(outcome) => self.agent_removed(cx, pending, outcome),
            // An earlier entry, whose result was lost, already removed the agent.
            Verdict::Rejected(_) if !is_present(cx, &pending.agent) => {
                self.agent_was_removed(cx, pending);
            }
            // The removal was applied after all, so the agent must not be offered.
            Verdict::Unknown if has_left(cx, pending) => self.agent_was_removed(cx, pending),
            Verdict::Rejected(rejection) => {
                let agent = &pending.agent;
                cx.log(
                    LogLine::warn("cannot remove an agent")
                        .agent(agent)
                        .detail(rejection),
                );
                self.stays(cx, pending);
            }
            Verdict::NotCommitted | Verdict::Unknown => {
                self.stays(cx, pending);
                self.retry_agent_removal(cx, pending);
            }
        }
    }

    fn reply_to_agent_removal(
        &self,
        cx: &mut StepContext<'_>,
        pending: &PendingAgentRemoval,
        verdict: &Verdict,
    ) {
        let Some(request) = pending.request else {
            return;
        };
        let removed = cx.registry.removed_agent(&pending.agent);
        let is_gone = removed.is_some_and(|removed| removed.removal == Removal::Gone);
        match verdict {
            Verdict::Applied(_) => cx.reply(request, Reply::Ok),
            Verdict::Rejected(_) if is_gone => cx.reply(request, Reply::Ok),
            Verdict::Rejected(rejection) => {
                cx.reply(request, Reply::NotFound(rejection.to_string()));
            }
            Verdict::NotCommitted | Verdict::Unknown => cx.unavailable(request),
        }
    }

    fn retry_agent_removal(&mut self, cx: &mut StepContext<'_>, pending: &PendingAgentRemoval) {
        match pending.reason {
            // The next ping or this timer will detect the missing agent again.
            RemovalReason::Unhealthy
            | RemovalReason::MissingSinceElection(_)
            | RemovalReason::MissingSinceDisconnection(_) => {
                let key = TimerKey::AgentDeadline(pending.agent.to_string());
                cx.wake(cx.now + cx.config.retry_delay, key);
            }
            // The next sweep will find the agent on the machine again.
            RemovalReason::MachineDown => self.windows.clear_machines(),
            // Either the operator received an error, or the next sweep will find the agent drained.
            RemovalReason::MarkedGone => {}
            // The agent reattaches and repeats its request to unregister or to replace another
            // agent.
            RemovalReason::Unregistered | RemovalReason::Replaced => {
                if let Some(session) = self.agents.attached_session(&pending.agent) {
                    cx.out.push(crate::Effect::CloseAgent(session));
                }
            }
        }
    }

    fn stays(&mut self, cx: &mut StepContext<'_>, pending: &PendingAgentRemoval) {
        let agent = &pending.agent;
        let Some(peer) = self.agents.peer_mut(agent) else {
            return;
        };
        peer.removing = false;
        let is_attaching = peer.attaching.is_some();
        match peer.deferred.take() {
            Some((session, attach)) if !matches!(pending.reason, RemovalReason::Replaced) => {
                self.attach(cx, session, *attach);
            }
            successor => {
                // Attaching it at once would propose the same removal again, without a pause.
                if let Some((session, _)) = successor {
                    self.ask_again(cx, session);
                }
                if !pending.was_reachable && !is_attaching {
                    // The agent becomes unreachable again.
                    self.agents.remove(agent);
                    return;
                }
            }
        }
        self.allocation.mark_dirty(cx, agent);
    }

    /// Notifies frameworks in the same order as Mesos: status updates, rescinds, then FAILURE
    /// (Mesos: Master::__removeSlave).
    fn agent_removed(
        &mut self,
        cx: &mut StepContext<'_>,
        pending: &PendingAgentRemoval,
        outcome: &Outcome,
    ) {
        let agent = &pending.agent;
        self.report_lost_operations(cx, pending);
        if let Outcome::Ended { tasks } = outcome {
            for task in tasks {
                self.repeat_terminal_status(cx, task);
                self.report_removal(cx, pending, task);
            }
        }
        self.offer_handler().rescind_of_agent(cx, agent);
        if pending.was_reachable {
            self.sessions.send_to_all(cx, &event::agent_failure(agent));
            self.count_agent_removal(cx, pending);
        }
        let session = self.agents.attached_session(agent);
        if let Some(session) = session
            && pending.reason.shuts_agent_down()
        {
            let refused = Refused {
                reason: pending.reason.to_string(),
                shutdown: true,
            };
            cx.to_agent(session, from_master::Message::Refused(refused));
        }
        self.forget_removed_agent(cx, agent);
    }

    fn report_lost_operations(&mut self, cx: &mut StepContext<'_>, pending: &PendingAgentRemoval) {
        match pending.reason.removal() {
            None => {
                if let Some(known) = cx.registry.agent(&pending.agent) {
                    let state = OperationState::OperationUnreachable;
                    let text = "Agent was marked unreachable";
                    report_operations(cx, &self.sessions, known.operations.values(), state, text);
                }
            }
            Some(Removal::Gone) => {
                if let Some(peer) = self.agents.peer(&pending.agent) {
                    let operations = peer.leaving_operations.clone();
                    let state = OperationState::OperationGoneByOperator;
                    let text = "Agent has been marked gone";
                    for operation in operations.values().filter(|one| one.is_pending()) {
                        let kind = operation.info.r#type();
                        cx.metrics.count_operation_end(kind, state);
                    }
                    report_operations(cx, &self.sessions, operations.values(), state, text);
                }
            }
            Some(Removal::Unregistered | Removal::Replaced) => {}
        }
    }

    fn count_agent_removal(&self, cx: &mut StepContext<'_>, pending: &PendingAgentRemoval) {
        cx.metrics.count(metrics::AGENT_REMOVALS);
        let removal = pending.reason.removal();
        if removal.is_none() {
            cx.metrics.count(metrics::AGENTS_UNREACHABLE);
            let peer = self.agents.peer(&pending.agent);
            if peer.is_some_and(|peer| peer.presence == Presence::Recovered) {
                cx.metrics.count(metrics::RECOVERY_REMOVALS);
            }
        }
        cx.metrics.count(match removal {
            None => metrics::REMOVALS_UNHEALTHY,
            Some(Removal::Replaced) => metrics::REMOVALS_REGISTERED,
            Some(Removal::Unregistered) => metrics::REMOVALS_UNREGISTERED,
            Some(Removal::Gone) => metrics::REMOVALS_GONE,
        });
    }

    /// Handles a removal that is in the log but has not been reported to frameworks.
    pub(crate) fn agent_was_removed(
        &mut self,
        cx: &mut StepContext<'_>,
        pending: &PendingAgentRemoval,
    ) {
        let (registry, pending) = (cx.registry, &pending.as_recorded(cx));
        let mut tasks = Vec::new();
        if let Some(agent) = registry.agent(&pending.agent) {
            for (framework, task) in &agent.tasks {
                let framework = registry.framework(framework);
                tasks.extend(
                    framework
                        .and_then(|known| known.unreachable_tasks.get(task))
                        .cloned(),
                );
            }
        } else if let Some(removed) = registry.removed_agent(&pending.agent) {
            // The removal has completed the agent's tasks, with statuses that carry the time of the
            // removal.
            let at = Some(removed.at.seconds_f64());
            let completed = registry.frameworks();
            let completed = completed.flat_map(|framework| framework.completed_tasks.iter());
            let lost = completed.filter(|task| {
                let last = task.statuses.last();
                let is_unreported =
                    last.is_some_and(|it| it.timestamp == at || it.state() != task.state);
                task.agent_id == pending.agent && is_unreported
            });
            tasks.extend(lost.cloned());
        }
        for task in &pending.unacknowledged {
            let is_same =
                |other: &Arc<Task>| other.id == task.id && other.framework_id == task.framework_id;
            if !tasks.iter().any(is_same) {
                self.repeat_terminal_status(cx, task);
            }
        }
        self.agent_removed(cx, pending, &Outcome::Ended { tasks });
    }

    /// Discards the leader's state for a removed agent. The agent must attach again if it returns.
    pub(crate) fn forget_removed_agent(&mut self, cx: &mut StepContext<'_>, agent: &AgentId) {
        self.offer_handler().rescind_of_agent(cx, agent);
        self.filters.forget_agent(agent);
        self.inverse.forget_agent(agent);
        self.windows.forget(agent);
        self.agents.forget_sync(agent);
        let session = self.agents.attached_session(agent);
        let Some(peer) = self.agents.remove(agent) else {
            return;
        };
        if let Some((session, attach)) = peer.deferred {
            self.attach(cx, session, *attach);
        } else if let Some(session) = session {
            self.agents.close(session);
            cx.out.push(crate::Effect::CloseAgent(session));
        }
    }

    fn report_removal(
        &mut self,
        cx: &mut StepContext<'_>,
        pending: &PendingAgentRemoval,
        task: &Task,
    ) {
        let Some(framework) = cx.registry.framework(&task.framework_id) else {
            return;
        };
        let reason = pending.reason;
        let (state, message) = match reason.removal() {
            None => (TaskState::TaskUnreachable, reason.to_string()),
            Some(Removal::Gone) => (TaskState::TaskGoneByOperator, reason.to_string()),
            Some(Removal::Unregistered | Removal::Replaced) => (
                TaskState::TaskLost,
                format!("Agent {} removed: {reason}", pending.hostname),
            ),
        };
        let state = state_for(framework.capabilities, state);
        // A framework that does not support this state does not support its reason either.
        let reason = match state {
            TaskState::TaskGoneByOperator => Reason::AgentRemovedByOperator,
            _ => Reason::AgentRemoved,
        };
        let mut status = MasterStatus {
            task: &task.id,
            agent: Some(&task.agent_id),
            executor: Some(&task.executor_id),
            state,
            reason,
            message,
        }
        .at(cx.timestamp());
        if pending.reason.removal().is_none() {
            let known = cx.registry.agent(&pending.agent);
            let since = known
                .and_then(|agent| agent.unreachable_since())
                .unwrap_or(cx.timestamp());
            status.unreachable_time = Some(since.to_proto());
        }
        if is_terminal(state) {
            count_end(cx, &task.framework_id, &status);
        }
        self.sessions
            .send(cx, &task.framework_id, event::update(status));
    }
}

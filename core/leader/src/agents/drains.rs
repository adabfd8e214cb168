//! Agent draining. An agent is DRAINING until it has no tasks or operations, then DRAINED, and then
//! marked gone if the operator requested it (Mesos: Master::checkAndTransitionDrainingAgent). All
//! drain state is in the log, so the next leader can resume a drain.
//!
//! While an agent runs instances of `caprock job` services, the order to kill its tasks is
//! postponed, so that the job runner can start replacements first. Only the operator ends that
//! wait early, because the order may take a service below its minimum.

use std::collections::BTreeSet;

use caprock_model::log_line::LogLine;
use caprock_model::{AgentId, Millis};
use caprock_proto::caprock::registry::{FinishDrain, entry::Command};
use caprock_registry::{Agent, Registry};

use crate::agents::Presence;
use crate::agents::removal_reason::RemovalReason;
use crate::context::StepContext;
use crate::orders;
use crate::proposals::{Pending, Verdict};
use crate::state::LeaderState;

/// The agents whose drains are in progress.
#[derive(Debug, Default)]
pub(crate) struct Drains {
    watched: BTreeSet<AgentId>,
    /// Agents whose transition to DRAINED is waiting to be committed.
    finishing: BTreeSet<AgentId>,
    /// Agents that have not been ordered to drain yet.
    postponed: BTreeSet<AgentId>,
}

impl Drains {
    pub fn recover(&mut self, registry: &Registry, now: Millis) {
        for agent in registry
            .irregular_agents()
            .filter(|agent| agent.drain.is_some())
        {
            self.watch(registry, &agent.id, now);
        }
    }

    /// Starts tracking a drain. `now` is a timestamp, like the drain's deadline.
    pub fn watch(&mut self, registry: &Registry, id: &AgentId, now: Millis) {
        let waits = |agent: &Agent| {
            agent.drain.is_some_and(|it| !it.is_forced(now)) && runs_services(registry, agent)
        };
        if self.watched.insert(id.clone()) && registry.agent(id).is_some_and(|it| waits(it)) {
            self.postponed.insert(id.clone());
        }
    }

    pub fn stop_waiting(&mut self, agent: &AgentId) {
        self.postponed.remove(agent);
    }

    pub fn is_postponed(&self, agent: &AgentId) -> bool {
        self.postponed.contains(agent)
    }
}

/// Returns whether the job runner still has instances to move or to stop. An instance that drains
/// last waits for all other tasks, so it postpones the drain only if there are none.
fn runs_services(registry: &Registry, agent: &Agent) -> bool {
    let (mut has_last, mut has_others) = (false, false);
    for (framework, task) in &agent.tasks {
        let Some(task) = registry.task(framework, task).filter(|it| !it.has_ended()) else {
            continue;
        };
        match registry
            .framework(framework)
            .and_then(|it| it.job_task(task))
        {
            Some(job) if job.drains_last => has_last = true,
            Some(job) if job.is_instance() => return true,
            Some(_) | None => has_others = true,
        }
    }
    has_last && !has_others
}

impl LeaderState {
    /// Advances any drains that can make progress. This is cheap when no agent is draining.
    pub(crate) fn advance_drains(&mut self, cx: &mut StepContext<'_>) {
        if self.drains.watched.is_empty() {
            return;
        }
        for id in self.drains.watched.clone() {
            self.order_postponed_drain(cx, &id);
            let agent = cx.registry.agent(&id);
            match agent.and_then(|agent| Some((agent, agent.drain?))) {
                Some((_, drain)) if drain.finished && drain.marks_gone() => {
                    self.remove_agent(cx, &id, RemovalReason::MarkedGone);
                }
                Some((agent, drain)) if !drain.finished => self.finish_drain(cx, agent),
                Some(_) | None => {
                    self.drains.watched.remove(&id);
                }
            }
        }
    }

    fn order_postponed_drain(&mut self, cx: &mut StepContext<'_>, id: &AgentId) {
        if !self.drains.is_postponed(id) {
            return;
        }
        let agent = cx.registry.agent(id);
        if let Some((agent, drain)) = agent.and_then(|agent| Some((agent, agent.drain?))) {
            if runs_services(cx.registry, agent) {
                if !drain.is_forced(cx.timestamp()) {
                    return;
                }
                cx.log(
                    LogLine::warn("deadline of a drain has passed; stopping services").agent(id),
                );
            }
            orders::drain(cx, &self.agents, id, &drain);
        }
        self.drains.postponed.remove(id);
    }

    /// Completes a drain. The agent must be attached, because otherwise it may be running tasks
    /// that are not in the log.
    fn finish_drain(&mut self, cx: &mut StepContext<'_>, agent: &Agent) {
        let id = &agent.id;
        let empty = agent.tasks.is_empty() && agent.operations.is_empty();
        let present = self.agents.peer(id).is_some_and(|peer| {
            let attached = matches!(peer.presence, Presence::Attached(_));
            attached && !peer.removing && peer.attaching.is_none()
        });
        if !empty || !present || !self.drains.finishing.insert(id.clone()) {
            return;
        }
        let command = Command::FinishDrain(FinishDrain {
            agent_id: id.to_string(),
        });
        self.proposals
            .propose(cx, command, Pending::FinishDrain(id.clone()));
    }

    /// Handles the result of the DRAINED proposal. If it failed, the next check proposes it again.
    pub(crate) fn drain_finished(
        &mut self,
        cx: &mut StepContext<'_>,
        id: &AgentId,
        verdict: &Verdict,
    ) {
        self.drains.finishing.remove(id);
        if matches!(verdict, Verdict::Applied(_)) {
            cx.log(LogLine::info("agent is drained").agent(id));
        }
    }
}

//! Agent draining. An agent is DRAINING until it has no tasks or operations, then DRAINED, and then
//! marked gone if the operator requested it (Mesos: Master::checkAndTransitionDrainingAgent). All
//! drain state is in the log, so the next leader can resume a drain.
//!
//! While an agent runs instances of services, or batch tasks that are not preemptible, the order to
//! kill its tasks is postponed, so that the instances can move and the batch tasks can finish. Only
//! the operator ends that wait early, because the order may take a service down or repeat work.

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
    /// Starts tracking a drain. `now` is a timestamp, like the drain's deadline.
    pub fn watch(&mut self, registry: &Registry, id: &AgentId, now: Millis) {
        let waits = |agent: &Agent| {
            agent.drain.is_some_and(|it| !it.is_forced(now)) && has_jobs_to_await(registry, agent)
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

/// Returns whether instances still have to move or to stop, or batch tasks to finish. An instance
/// that drains last waits for all other tasks, so it postpones the drain only if there are none.
fn has_jobs_to_await(registry: &Registry, agent: &Agent) -> bool {
    // The log lists no tasks for an unreachable agent, but they may return with it.
    if !agent.is_reachable() {
        return true;
    }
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
            Some(job) if job.is_instance() || job.eviction_priority.is_none() => return true,
            Some(_) | None => has_others = true,
        }
    }
    has_last && !has_others
}

impl LeaderState {
    /// Tracks the drains that an earlier leader has started.
    pub(crate) fn resume_drains(&mut self, cx: &mut StepContext<'_>) {
        let registry = cx.registry;
        for agent in registry.irregular_agents().filter(|it| it.drain.is_some()) {
            self.agents
                .drains
                .watch(registry, &agent.id, cx.timestamp());
            self.republish_agent(&agent.id);
        }
    }

    /// Advances any drains that can make progress. This is cheap when no agent is draining.
    pub(crate) fn advance_drains(&mut self, cx: &mut StepContext<'_>) {
        if self.agents.drains.watched.is_empty() {
            return;
        }
        for id in self.agents.drains.watched.clone() {
            self.order_postponed_drain(cx, &id);
            let agent = cx.registry.agent(&id);
            match agent.and_then(|agent| Some((agent, agent.drain?))) {
                Some((_, drain)) if drain.finished && drain.marks_gone() => {
                    self.remove_agent(cx, &id, RemovalReason::MarkedGone);
                }
                Some((agent, drain)) if !drain.finished => self.finish_drain(cx, agent),
                Some(_) | None => {
                    self.agents.drains.watched.remove(&id);
                }
            }
        }
    }

    fn order_postponed_drain(&mut self, cx: &mut StepContext<'_>, id: &AgentId) {
        if !self.agents.drains.is_postponed(id) {
            return;
        }
        let agent = cx.registry.agent(id);
        if let Some((agent, drain)) = agent.and_then(|agent| Some((agent, agent.drain?))) {
            if has_jobs_to_await(cx.registry, agent) {
                if !drain.is_forced(cx.timestamp()) {
                    return;
                }
                cx.log(LogLine::warn("deadline of a drain has passed; stopping jobs").agent(id));
            }
            orders::drain(cx, &self.agents, id, &drain);
        }
        self.agents.drains.stop_waiting(id);
        self.republish_agent(id);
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
        if !empty || !present || !self.agents.drains.finishing.insert(id.clone()) {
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
        self.agents.drains.finishing.remove(id);
        if matches!(verdict, Verdict::Applied(_)) {
            cx.log(LogLine::info("agent is drained").agent(id));
        }
    }
}

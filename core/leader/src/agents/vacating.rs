//! Removes the agents of machines that are down, once the tasks of jobs have exited.
//!
//! An agent that is removed kills its tasks within seconds, and their successors start without
//! waiting for that. So an agent with tasks of jobs is *vacated* first: it is not offered, and the
//! job runner stops those tasks with their grace periods. This is not stored, because a new leader
//! finds the same agents on the same machines.

use caprock_model::log_line::LogLine;
use caprock_model::task::STOP_DELAY_MAX;
use caprock_model::{AgentId, DurationMs, job_task};
use caprock_registry::{Agent, Registry};

use crate::agents::removal_reason::RemovalReason;
use crate::context::StepContext;
use crate::faults::{self, Fault};
use crate::state::LeaderState;

/// The time for kills to reach the agent, for its default grace period, and for the reports.
const MARGIN: DurationMs = DurationMs::from_secs(60);

/// Returns how long the tasks of jobs on an agent may take to stop.
fn time_to_stop(registry: &Registry, agent: &Agent) -> DurationMs {
    let times = registry.job_tasks_on(agent).filter_map(|(framework, id)| {
        let framework = registry.framework(framework)?;
        let info = framework.task(id)?.info.without_resources();
        let delay = job_task::stop_delay(info.labels.as_ref()).unwrap_or_default();
        let grace = info.kill_policy.and_then(|it| it.grace_period);
        let grace = grace.as_ref().map(DurationMs::from).unwrap_or_default();
        // Sidecars stop after their main task, each with the same grace period.
        let own = delay.min(STOP_DELAY_MAX) + grace;
        Some(framework.sidecars_of(id).fold(own, |sum, _| sum + grace))
    });
    times.max().unwrap_or_default() + MARGIN
}

fn is_down(registry: &Registry, agent: &Agent) -> bool {
    let maintenance = registry.maintenance();
    agent.is_reachable() && maintenance.forbids(&agent.info.hostname, &agent.address)
}

impl LeaderState {
    /// Vacates and removes an agent if its machine is down (Mesos:
    /// Master::Http::_startMaintenance). An agent that attaches again gets its full time again,
    /// because it may only now receive the kills.
    pub(crate) fn clear_machine(&mut self, cx: &mut StepContext<'_>, agent: &Agent) {
        let id = &agent.id;
        if !is_down(cx.registry, agent) {
            return;
        }
        if !self.may_run_jobs(cx.registry, agent) {
            return self.remove_agent(cx, id, RemovalReason::MachineDown);
        }
        let deadline = cx.now + time_to_stop(cx.registry, agent);
        if self.agents.vacating.insert(id.clone(), deadline).is_none() {
            cx.log(LogLine::info("stopping jobs before maintenance").agent(id));
            self.offer_handler().rescind_of_agent(cx, id);
            self.publish_vacating(cx, id);
        }
    }

    /// Removes the agents that are vacated, or whose time is up.
    pub(crate) fn advance_vacating(&mut self, cx: &mut StepContext<'_>) {
        let registry = cx.registry;
        for (id, deadline) in self.agents.vacating.clone() {
            match registry.agent(&id).filter(|it| is_down(registry, it)) {
                Some(agent) if cx.now < deadline && self.may_run_jobs(registry, agent) => {}
                Some(_) => self.remove_agent(cx, &id, RemovalReason::MachineDown),
                None => {
                    self.agents.vacating.remove(&id);
                    self.publish_vacating(cx, &id);
                }
            }
        }
    }

    /// Returns whether an agent has to attach although its machine is down, to stop its tasks.
    pub(crate) fn has_jobs_to_stop(&self, registry: &Registry, id: &AgentId) -> bool {
        let agent = registry.agent(id).filter(|it| is_down(registry, it));
        agent.is_some_and(|agent| self.may_run_jobs(registry, agent))
    }

    fn may_run_jobs(&self, registry: &Registry, agent: &Agent) -> bool {
        // A pending launch may be a job's.
        let peer = self.agents.peer(&agent.id);
        let is_launching = peer.is_some_and(|it| !it.holds.is_empty());
        (is_launching || registry.job_tasks_on(agent).next().is_some())
            && !faults::is(Fault::ShutDownAtOnce)
    }

    fn publish_vacating(&mut self, cx: &mut StepContext<'_>, id: &AgentId) {
        self.republish_agent(id);
        self.allocation.mark_dirty(cx, id);
    }
}

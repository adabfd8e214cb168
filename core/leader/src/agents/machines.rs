//! Machine maintenance. Offers from machines with scheduled maintenance include the unavailability
//! window, and agents on machines that are down are removed (`vacating`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::AgentId;
use caprock_proto::mesos::v1::Unavailability;
use caprock_proto::mesos::v1::maintenance::Schedule;
use caprock_registry::{Agent, Registry};

use crate::context::StepContext;
use crate::state::LeaderState;

/// The maintenance window of each agent, as last reported to frameworks.
#[derive(Debug, Default)]
pub(crate) struct Windows {
    of_agent: BTreeMap<AgentId, Unavailability>,
    /// The schedule from which the windows were read.
    schedule: Option<Arc<Schedule>>,
    /// Whether machines went down and their agents still need to be removed.
    to_clear: bool,
    /// The agents on machines that are down, which a standby removes when it is elected.
    left_over: BTreeSet<AgentId>,
}

impl Windows {
    pub fn of(&self, agent: &AgentId) -> Option<Unavailability> {
        self.of_agent.get(agent).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&AgentId, &Unavailability)> {
        self.of_agent.iter()
    }

    /// Makes the next schedule check remove the agents on machines that are down.
    pub fn clear_machines(&mut self) {
        self.to_clear = true;
    }

    pub fn forget(&mut self, agent: &AgentId) {
        self.of_agent.remove(agent);
    }

    /// Keeps the windows of a standby up to date, given the agents that have changed since `seen`.
    pub fn follow(
        &mut self,
        seen: Option<&Registry>,
        registry: &Registry,
        changed: &BTreeSet<AgentId>,
    ) {
        let maintenance = registry.maintenance();
        self.schedule = Some(Arc::clone(&maintenance.schedule));
        let is_unchanged = seen.is_some_and(|it| maintenance.is_unchanged_since(it.maintenance()));
        let others = registry.agents().take_while(|_| !is_unchanged);
        for id in changed.iter().chain(others.map(|agent| &agent.id)) {
            self.of_agent.remove(id);
            self.left_over.remove(id);
            let agent = registry.agent(id).filter(|agent| agent.is_reachable());
            if let Some(agent) = agent
                && let Some(window) = maintenance.window_of(agent)
            {
                self.of_agent.insert(id.clone(), *window);
                if maintenance.forbids(&agent.info.hostname, &agent.address) {
                    self.left_over.insert(id.clone());
                }
            }
        }
    }
}

impl LeaderState {
    /// Removes the agents on machines that are down, if the previous leader did not finish that.
    pub(crate) fn resume_maintenance(&mut self, cx: &mut StepContext<'_>) {
        let (registry, left_over) = (cx.registry, std::mem::take(&mut self.windows.left_over));
        for agent in left_over.iter().filter_map(|id| registry.agent(id)) {
            self.clear_machine(cx, agent);
        }
    }

    /// Applies the changes to the schedule since the last check.
    pub(crate) fn check_maintenance_schedule(&mut self, cx: &mut StepContext<'_>) {
        let registry = cx.registry;
        let schedule = &registry.maintenance().schedule;
        let same = self
            .windows
            .schedule
            .as_ref()
            .is_some_and(|seen| Arc::ptr_eq(seen, schedule));
        if !same {
            self.windows.schedule = Some(Arc::clone(schedule));
            if !schedule.windows.is_empty() || !self.windows.of_agent.is_empty() {
                for agent in registry.agents() {
                    self.update_maintenance_window(cx, agent);
                }
            }
        }
        if std::mem::take(&mut self.windows.to_clear) && !registry.maintenance().down.is_empty() {
            for agent in registry.agents() {
                if !self.agents.vacating.contains_key(&agent.id) {
                    self.clear_machine(cx, agent);
                }
            }
        }
    }

    /// Updates an agent's window after it attaches or the schedule changes. Offers made with a
    /// different window, or with none, are rescinded.
    pub(crate) fn update_maintenance_window(&mut self, cx: &mut StepContext<'_>, agent: &Agent) {
        let id = &agent.id;
        let window = cx.registry.maintenance().window_of(agent).copied();
        let window = window.filter(|_| agent.is_reachable());
        if window == self.windows.of(id) {
            return;
        }
        self.offer_handler().rescind_of_agent(cx, id);
        self.inverse.forget_agent(id);
        match window {
            Some(window) => {
                self.windows.of_agent.insert(id.clone(), window);
            }
            None => self.windows.forget(id),
        }
        self.allocation.mark_dirty(cx, id);
    }
}

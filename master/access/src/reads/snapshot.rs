//! A consistent snapshot of the registry and the leader's view, with the queries that readers need.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_health::AgentState;
use caprock_leader::{LeaderView, OfferView};
use caprock_master_state::published::{Published, Shown};
use caprock_model::{AgentId, FrameworkId, Millis, Resources, job_runner};
use caprock_proto::mesos::v1::{AgentInfo, FrameworkInfo, InverseOffer, Resource, TaskState};
use caprock_registry::{Agent, Executor, Framework, Registry, Task};

use crate::Viewer;

/// The state as readers see it.
#[derive(Debug)]
pub struct Snapshot {
    pub registry: Arc<Registry>,
    pub view: Arc<LeaderView>,
    shown: Shown,
    /// The reader, if ACLs hide anything from it.
    viewer: Option<Viewer>,
    offers_by_framework: BTreeMap<FrameworkId, Vec<Arc<OfferView>>>,
    offered_by_framework: BTreeMap<FrameworkId, Resources>,
    offered_by_agent: BTreeMap<AgentId, Resources>,
    used_by_framework: BTreeMap<FrameworkId, Resources>,
}

impl Snapshot {
    /// Takes a snapshot of the currently published state.
    pub fn take(published: &Published) -> Self {
        Self::of(
            published.registry_to_keep(),
            published.view(),
            published.shown,
        )
    }

    /// Creates a snapshot of a registry and a view.
    pub fn of(registry: Arc<Registry>, view: Arc<LeaderView>, shown: Shown) -> Self {
        let mut snapshot = Self::without_sums(registry, view, shown);
        snapshot.sum_up_offers();
        snapshot.sum_up_use();
        snapshot
    }

    /// Creates a snapshot cheaply, without the totals of offered and used resources.
    pub fn without_sums(registry: Arc<Registry>, view: Arc<LeaderView>, shown: Shown) -> Self {
        Self {
            shown: shown.of(&registry),
            registry,
            view,
            viewer: None,
            offers_by_framework: BTreeMap::new(),
            offered_by_framework: BTreeMap::new(),
            offered_by_agent: BTreeMap::new(),
            used_by_framework: BTreeMap::new(),
        }
    }

    /// Restricts the snapshot to what this reader may see.
    pub fn seen_by(self, viewer: Option<Viewer>) -> Self {
        Self { viewer, ..self }
    }

    /// Returns a one-word summary of an agent's state.
    pub fn agent_state(&self, agent: &Agent) -> &'static str {
        self.state_of(agent).name()
    }

    /// Returns the state behind that word.
    pub fn state_of(&self, agent: &Agent) -> AgentState {
        let is_down = (self.registry.maintenance()).forbids(&agent.info.hostname, &agent.address);
        match agent.drain {
            _ if !agent.is_reachable() => AgentState::Unreachable,
            Some(drain) if drain.finished => AgentState::Drained,
            _ if !self.is_attached(agent) || self.is_silent(agent) => AgentState::Disconnected,
            Some(_) => AgentState::Draining,
            None if is_down => AgentState::Draining,
            None if agent.deactivated => AgentState::Deactivated,
            None if !self.view.conditions(&agent.id).is_empty() => AgentState::Unhealthy,
            None => AgentState::Active,
        }
    }

    /// Returns whether an agent has stopped answering. A machine without power closes no session.
    fn is_silent(&self, agent: &Agent) -> bool {
        self.view.silent_agents.contains_key(&agent.id)
            || (self.view.unanswered.contains_key(&agent.id)
                && self
                    .registry
                    .silent_agents()
                    .any(|id| id == agent.id.as_str()))
    }

    /// Returns whether the reader sees a framework.
    pub fn shows(&self, framework: &Framework) -> bool {
        let viewer = self.viewer.as_ref();
        viewer.is_none_or(|viewer| viewer.sees_framework(framework))
    }

    /// Returns whether the reader sees a task of a framework that it sees.
    pub fn shows_task(&self, framework: &Framework, task: &Task) -> bool {
        let viewer = self.viewer.as_ref();
        viewer.is_none_or(|viewer| viewer.sees_task(framework, task))
    }

    /// Returns whether the reader sees an executor.
    pub fn shows_executor(&self, executor: &Executor) -> bool {
        let Some(viewer) = &self.viewer else {
            return true;
        };
        let framework = self.registry.framework(&executor.framework_id);
        framework.is_some_and(|framework| {
            viewer.sees_framework(framework) && viewer.sees_executor(framework, executor)
        })
    }

    /// Returns whether the reader sees a role and its reservations.
    pub fn shows_role(&self, role: &str) -> bool {
        self.viewer.as_ref().is_none_or(|it| it.sees_role(role))
    }

    /// Converts resources to the form of the APIs, without what the reader may not see.
    pub fn shown_resources(&self, resources: &Resources) -> Vec<Resource> {
        let mut shown = resources.to_protos_for_endpoints();
        if let Some(viewer) = &self.viewer {
            viewer.conceal(&mut shown);
        }
        shown
    }

    /// Returns an agent's description, without the reservations that the reader may not see.
    pub fn shown_agent_info(&self, agent: &Agent) -> AgentInfo {
        let mut info = agent.whole_info();
        if let Some(viewer) = &self.viewer {
            viewer.conceal(&mut info.resources);
        }
        info
    }

    /// Returns the roles of a framework that the reader may see.
    pub fn shown_roles(&self, framework: &Framework) -> Vec<String> {
        let mut roles = framework.info.roles.clone();
        if let Some(viewer) = &self.viewer {
            viewer.conceal_roles_of(&framework.info, &mut roles);
        }
        roles
    }

    /// Returns a framework's description, without the roles that the reader may not see.
    pub fn shown_framework_info(&self, framework: &Framework) -> FrameworkInfo {
        FrameworkInfo {
            roles: self.shown_roles(framework),
            ..(*framework.info).clone()
        }
    }

    fn sum_up_offers(&mut self) {
        for offer in self.view.offers.values() {
            let framework = FrameworkId::from(&offer.outline.framework_id);
            *self
                .offered_by_framework
                .entry(framework.clone())
                .or_default() += &offer.resources;
            let agent = AgentId::from(&offer.outline.agent_id);
            *self.offered_by_agent.entry(agent).or_default() += &offer.resources;
            self.offers_by_framework
                .entry(framework)
                .or_default()
                .push(Arc::clone(offer));
        }
    }

    fn sum_up_use(&mut self) {
        for agent in self.registry.agents() {
            for (framework, used) in &agent.used_by {
                *self.used_by_framework.entry(framework.clone()).or_default() += used;
            }
        }
    }

    /// Returns whether the framework's scheduler has an open stream.
    pub fn is_connected(&self, framework: &Framework) -> bool {
        self.view.connected_frameworks.contains_key(&framework.id)
    }

    /// Returns whether the agent is attached, so that its resources are offered.
    pub fn is_active(&self, agent: &Agent) -> bool {
        agent.may_be_offered()
            && self.is_attached(agent)
            && self.view.conditions(&agent.id).is_empty()
    }

    /// Returns whether the agent is attached to this leader, or is in sync and about to attach.
    pub fn is_attached(&self, agent: &Agent) -> bool {
        agent.is_reachable() && self.view.connected_agents.contains_key(&agent.id)
    }

    /// Returns when the agent last reregistered, if ever. A reregistration that matches the log is
    /// not logged, so the leader's view is consulted too.
    pub fn reregistered_at(&self, agent: &Agent) -> Option<Millis> {
        let attached_at = self.view.attached_at.get(&agent.id).copied();
        let came_back = attached_at.filter(|at| *at > agent.registered_at);
        came_back.max(agent.reregistered_at)
    }

    /// Iterates over the agents that have been out of contact since the election but are not yet
    /// considered lost.
    pub fn awaited_agents(&self) -> impl Iterator<Item = &Arc<Agent>> {
        self.reachable_agents()
            .filter(|agent| !self.view.attached_at.contains_key(&agent.id))
            .filter(|agent| !self.is_attached(agent))
    }

    /// Iterates over the agents that count as members of the cluster.
    pub fn reachable_agents(&self) -> impl Iterator<Item = &Arc<Agent>> {
        self.registry.agents().filter(|agent| agent.is_reachable())
    }

    /// Iterates over the frameworks that were not removed.
    pub fn frameworks(&self) -> impl Iterator<Item = &Arc<Framework>> {
        let all = self.registry.frameworks();
        all.filter(|framework| self.shows(framework))
    }

    /// Iterates over the most recently removed frameworks, oldest first.
    pub fn completed_frameworks(&self) -> impl Iterator<Item = &Arc<Framework>> {
        let all = self.registry.completed_frameworks();
        let hidden = all.len().saturating_sub(self.shown.completed_frameworks);
        all.skip(hidden).filter(|framework| self.shows(framework))
    }

    /// Iterates over a framework's active and unacknowledged terminal tasks.
    pub fn tasks_of<'a>(&'a self, framework: &'a Framework) -> impl Iterator<Item = &'a Arc<Task>> {
        let all = framework.tasks.values();
        all.filter(|task| self.shows_task(framework, task))
    }

    /// Iterates over a framework's most recently completed tasks, oldest first.
    pub fn completed_tasks_of<'a>(
        &'a self,
        framework: &'a Framework,
    ) -> impl Iterator<Item = &'a Arc<Task>> {
        let all = framework.completed_tasks.iter();
        let hidden = all
            .len()
            .saturating_sub(self.shown.completed_tasks_per_framework);
        all.skip(hidden)
            .filter(|task| self.shows_task(framework, task))
    }

    /// Iterates over a framework's tasks on unreachable agents.
    pub fn unreachable_tasks_of<'a>(
        &'a self,
        framework: &'a Framework,
    ) -> impl Iterator<Item = &'a Arc<Task>> {
        // All jobs share one framework, and must not hide each other's tasks.
        let max = match job_runner::describes(&framework.info) {
            true => usize::MAX,
            false => self.shown.unreachable_tasks_per_framework,
        };
        framework
            .unreachable_tasks
            .values()
            .take(max)
            .filter(|task| self.shows_task(framework, task))
    }

    /// Returns a framework's outstanding offers.
    pub fn offers_of(&self, framework: &FrameworkId) -> &[Arc<OfferView>] {
        self.offers_by_framework
            .get(framework)
            .map_or(&[], Vec::as_slice)
    }

    /// Returns a framework's outstanding inverse offers.
    pub fn inverse_offers_of(&self, framework: &FrameworkId) -> Vec<InverseOffer> {
        let all = self.view.inverse_offers.values();
        all.filter(|offer| framework.as_str() == offer.framework_id.value)
            .map(|offer| (**offer).clone())
            .collect()
    }

    /// Returns the resources offered to a framework.
    pub fn offered_to(&self, framework: &FrameworkId) -> Resources {
        self.offered_by_framework
            .get(framework)
            .cloned()
            .unwrap_or_default()
    }

    /// Returns an agent's offered resources.
    pub fn offered_on(&self, agent: &AgentId) -> Resources {
        self.offered_by_agent
            .get(agent)
            .cloned()
            .unwrap_or_default()
    }

    /// Returns the resources that a framework's tasks and executors use.
    pub fn used_by(&self, framework: &FrameworkId) -> Resources {
        self.used_by_framework
            .get(framework)
            .cloned()
            .unwrap_or_default()
    }

    /// Iterates over the offered resources of all frameworks.
    pub fn all_offered(&self) -> impl Iterator<Item = (&FrameworkId, &Resources)> {
        self.offered_by_framework.iter()
    }

    /// Iterates over the used resources of all frameworks.
    pub fn all_used(&self) -> impl Iterator<Item = (&FrameworkId, &Resources)> {
        self.used_by_framework.iter()
    }
}

fn all_frameworks(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Framework>> {
    snapshot.frameworks().chain(snapshot.completed_frameworks())
}

/// Iterates over the active and unacknowledged terminal tasks.
pub fn live_tasks(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Task>> {
    all_frameworks(snapshot).flat_map(|framework| snapshot.tasks_of(framework))
}

/// Iterates over the tasks on unreachable agents.
pub fn unreachable_tasks(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Task>> {
    all_frameworks(snapshot).flat_map(|framework| snapshot.unreachable_tasks_of(framework))
}

/// Iterates over the completed tasks, in order of completion.
pub fn completed_tasks(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Task>> {
    all_frameworks(snapshot).flat_map(|framework| snapshot.completed_tasks_of(framework))
}

/// Returns the latest state from the agent, unless the task has become unreachable or lost.
pub fn shown_state(task: &Task) -> TaskState {
    match task.state {
        TaskState::TaskUnreachable | TaskState::TaskLost => task.state,
        _ => task.latest_state,
    }
}

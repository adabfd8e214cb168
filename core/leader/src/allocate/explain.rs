//! Exports the allocator's view as plain data, which `caprock-explain` can query and modify without
//! affecting the leader.

use std::collections::BTreeMap;

use caprock_explain::view::{AgentView, FrameworkView, OfferView, Refusal};
use caprock_explain::{ClusterView, TaskFacts};
use caprock_model::task::is_terminal;
use caprock_model::{Millis, OfferConstraints, OfferId, TaskId};
use caprock_proto::mesos::v1::MasterInfo;
use caprock_registry::{Agent, Framework, Registry, Task};

use super::cluster::Cluster;
use crate::Leader;
use crate::config::Config;
use crate::offers::Outstanding;
use crate::state::LeaderState;

/// Selects which agents and frameworks count as connected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// Only agents and frameworks with an open stream count.
    AsSeen,
    /// Every subscribed framework and reachable agent in the registry counts.
    Assumed,
}

impl Leader {
    /// Returns the allocator's view, or `None` if this member is not the leader.
    pub fn cluster_view(&self, registry: &Registry, now: Millis) -> Option<ClusterView> {
        let state = self.state.as_ref()?;
        Some(state.cluster_view(registry, now, Presence::AsSeen))
    }
}

/// Returns the allocator's view of a registry alone, such as a snapshot. It has no offers or
/// filters, and every subscribed framework and reachable agent counts as connected.
pub fn cluster_view_of(registry: &Registry, config: &Config, now: Millis) -> ClusterView {
    let state = LeaderState::new(config, (0, 0), now, MasterInfo::default());
    state.cluster_view(registry, now, Presence::Assumed)
}

/// Returns the facts about active or completed tasks with this ID, in all frameworks or only in the
/// one with the given ID or name.
pub fn task_facts(registry: &Registry, id: &TaskId, framework: Option<&str>) -> Vec<TaskFacts> {
    let frameworks = registry.frameworks().chain(registry.completed_frameworks());
    let is_wanted = |known: &&Framework| {
        framework.is_none_or(|name| known.id.as_str() == name || known.info.name == name)
    };
    let frameworks = frameworks.map(AsRef::as_ref).filter(is_wanted);
    let tasks = frameworks.filter_map(|framework: &Framework| {
        let remembered = || framework.completed_tasks.iter().find(|task| task.id == *id);
        let present = framework
            .task(id)
            .or_else(|| framework.unreachable_tasks.get(id));
        let facts = present.map(|task| facts_of(task, true));
        facts.or_else(|| remembered().map(|task| facts_of(task, false)))
    });
    tasks.collect()
}

/// Describes a task. A terminal task that is still in the active set has not been acknowledged.
fn facts_of(task: &Task, is_present: bool) -> TaskFacts {
    let is_finished = is_terminal(task.state);
    let role = task.resources.allocations().into_keys().next();
    TaskFacts {
        task_id: task.id.to_string(),
        name: task.info.without_resources().name,
        framework: task.framework_id.clone(),
        agent: task.agent_id.clone(),
        state: task.state.as_str_name().to_owned(),
        is_terminal: is_finished,
        role: role.unwrap_or_default().to_string(),
        resources: task.resources.unallocated().to_string(),
        kill_requested: task.kill.is_some(),
        is_unacknowledged: is_finished && is_present,
    }
}

impl LeaderState {
    pub(super) fn cluster_view(
        &self,
        registry: &Registry,
        now: Millis,
        presence: Presence,
    ) -> ClusterView {
        let cluster = self.cluster(registry);
        let whole = cluster.whole();
        let waiting = self.allocation.failures.iter();
        let turns = self
            .filters
            .turns
            .iter()
            .map(|(framework, role, agent, had)| {
                (
                    (framework.clone(), role.clone(), agent.clone()),
                    had.clone(),
                )
            });
        let mut view = ClusterView {
            total: whole.total,
            roles: whole.roles,
            frameworks: BTreeMap::new(),
            agents: BTreeMap::new(),
            offers: self.offers.iter().map(offer_view).collect(),
            refusals: self.refusals(now),
            turns: turns.collect(),
            booked: self.allocation.jobs.demand.booked.clone(),
            job_roles: self.allocation.jobs.demand.roles.clone(),
            waiting: waiting
                .map(|(framework, agent)| (framework.clone(), agent.clone()))
                .collect(),
            options: self.allocation.policy.options.clone(),
        };
        for framework in registry.frameworks() {
            let connected = framework.subscribed
                && (presence == Presence::Assumed || self.sessions.is_connected(&framework.id));
            let known = framework_view(&cluster, framework, connected);
            for (role, demand) in &known.demands {
                if connected && !framework.suppressed.contains(role) {
                    let entry = view.roles.entry(role.clone()).or_default();
                    entry
                        .frameworks
                        .insert(framework.id.clone(), demand.clone());
                }
            }
            view.frameworks.insert(framework.id.clone(), known);
        }
        for agent in registry.agents() {
            let known = agent_view(&cluster, agent, presence);
            view.agents.insert(agent.id.clone(), known);
        }
        view
    }

    fn refusals(&self, now: Millis) -> Vec<Refusal> {
        let held = self.filters.iter().filter(|(.., until)| *until > now);
        held.map(|(framework, role, agent, refused, until)| Refusal {
            framework: framework.clone(),
            role: role.clone(),
            agent: agent.clone(),
            resources: refused.clone(),
            remaining_ms: (until - now).0,
        })
        .collect()
    }
}

fn offer_view((id, offer): (&OfferId, &Outstanding)) -> OfferView {
    OfferView {
        id: id.clone(),
        framework: offer.framework.clone(),
        role: offer.role.clone(),
        agent: offer.agent.clone(),
        resources: offer.resources.clone(),
    }
}

fn agent_view(cluster: &Cluster<'_>, agent: &Agent, presence: Presence) -> AgentView {
    let maintenance = cluster.registry.maintenance();
    let condition = match presence {
        Presence::AsSeen => cluster.condition(agent),
        Presence::Assumed => {
            let is_down = maintenance.forbids(&agent.info.hostname, &agent.address);
            cluster.condition_if(agent, !is_down)
        }
    };
    let problems = cluster.agents.conditions(&agent.id);
    let used = agent.used_by.iter();
    let volumes = used.map(|(framework, used)| (framework.clone(), used.shared()));
    AgentView {
        info: agent.info.clone(),
        total: agent.total.clone(),
        supply: cluster.supply_of(agent),
        job_volumes: cluster.free_job_volumes(agent),
        condition,
        problems: problems.iter().map(|it| it.message.clone()).collect(),
        volumes: volumes.filter(|(_, shared)| !shared.is_empty()).collect(),
    }
}

fn framework_view(cluster: &Cluster<'_>, framework: &Framework, connected: bool) -> FrameworkView {
    // Constraints were validated when they were accepted. Unparsable ones exclude nothing.
    let parse = |constraints| OfferConstraints::parse(constraints).unwrap_or_default();
    let suppressed = |role| (Clone::clone(role), framework.suppressed.contains(role));
    let demand = |role| (Clone::clone(role), cluster.demand(framework, role));
    FrameworkView {
        name: framework.info.name.clone(),
        connected,
        is_job_runner: framework.is_job_runner,
        roles: framework.roles.iter().map(suppressed).collect(),
        demands: framework.roles.iter().map(demand).collect(),
        constraints: framework.constraints.as_deref().map(parse),
    }
}

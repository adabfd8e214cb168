//! What the allocator sees, as data that can be asked about and changed without changing
//! anything here (`caprock-explain`).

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

/// Who counts as being there.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// Those with an open stream.
    AsSeen,
    /// All that the registry has as subscribed or reachable.
    Assumed,
}

impl Leader {
    /// What the allocator of this leader sees; None if this member does not lead.
    pub fn cluster_view(&self, registry: &Registry, now: Millis) -> Option<ClusterView> {
        let state = self.state.as_ref()?;
        Some(state.cluster_view(registry, now, Presence::AsSeen))
    }
}

/// What the allocator would see of a registry alone, as of a snapshot: with nothing offered
/// or refused, and everybody there whom the registry does not have as gone.
pub fn cluster_view_of(registry: &Registry, config: &Config, now: Millis) -> ClusterView {
    let state = LeaderState::new(config, 0, now, MasterInfo::default());
    state.cluster_view(registry, now, Presence::Assumed)
}

/// What is known of the tasks of this id, live or remembered, in all frameworks or in the one
/// of this id or name.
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

/// A task that is over and still among the present ones has not been acknowledged.
fn facts_of(task: &Task, is_present: bool) -> TaskFacts {
    let is_over = is_terminal(task.state);
    let role = task.resources.allocations().into_keys().next();
    TaskFacts {
        task_id: task.id.to_string(),
        name: task.info.without_resources().name,
        framework: task.framework_id.clone(),
        agent: task.agent_id.clone(),
        state: task.state.as_str_name().to_owned(),
        is_terminal: is_over,
        role: role.unwrap_or_default().to_string(),
        resources: task.resources.unallocated().to_string(),
        kill_requested: task.kill.is_some(),
        is_unacknowledged: is_over && is_present,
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
        let mut view = ClusterView {
            total: whole.total,
            roles: whole.roles,
            frameworks: BTreeMap::new(),
            agents: BTreeMap::new(),
            offers: self.offers.iter().map(offer_view).collect(),
            refusals: self.refusals(now),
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
    let used = agent.used_by.iter();
    let volumes = used.map(|(framework, used)| (framework.clone(), used.shared()));
    AgentView {
        info: agent.info.clone(),
        total: agent.total.clone(),
        supply: cluster.supply_of(agent),
        condition,
        volumes: volumes.filter(|(_, shared)| !shared.is_empty()).collect(),
    }
}

fn framework_view(cluster: &Cluster<'_>, framework: &Framework, connected: bool) -> FrameworkView {
    // They were checked when they were taken; what cannot be read excludes nothing.
    let parse = |constraints| OfferConstraints::parse(constraints).unwrap_or_default();
    let suppressed = |role| (Clone::clone(role), framework.suppressed.contains(role));
    let demand = |role| (Clone::clone(role), cluster.demand(framework, role));
    FrameworkView {
        name: framework.info.name.clone(),
        connected,
        roles: framework.roles.iter().map(suppressed).collect(),
        demands: framework.roles.iter().map(demand).collect(),
        constraints: framework.constraints.as_deref().map(parse),
    }
}

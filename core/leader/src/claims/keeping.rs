//! Keeps the places of services from frameworks.
//!
//! The runner states the places of running instances too, so the resources of a task that crashes
//! are never free. Until a new leader has heard from its runner, it offers nothing on the agents
//! where the log shows that an instance may need its place.

use std::collections::BTreeMap;

use caprock_allocator::Booked;
use caprock_leader_api::places::{
    Instance, InstancePlace, InstancePlaces, Kept, divide, instance_of,
};
use caprock_model::task::is_terminal;
use caprock_model::{AgentId, DurationMs, FrameworkId, Millis, Resource, Resources, Role};
use caprock_registry::{Agent, Registry};

use crate::agents::Agents;
use crate::context::StepContext;
use crate::input::ProposalId;
use crate::state::LeaderState;

/// How long places are kept while the job runner is not subscribed.
const ABSENCE_MAX: DurationMs = DurationMs::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Keeping {
    places: InstancePlaces,
    /// The agents that are away for maintenance, and on which places wait for their volumes.
    awaited: Vec<AgentId>,
    /// The launches of instances in their places, which use them before they are in the registry.
    launches: BTreeMap<AgentId, Vec<(ProposalId, Instance, Resources)>>,
    /// Whether the runner has stated its places in this term, or is no longer awaited.
    pub is_informed: bool,
    absent_since: Option<Millis>,
}

impl Keeping {
    /// Returns what is kept of an agent's `free` resources.
    pub fn on(
        &self,
        (registry, agents): (&Registry, &Agents),
        agent: &Agent,
        free: impl FnOnce() -> Resources,
    ) -> Vec<Kept> {
        let Some(places) = self.places_on(agent).filter(|_| agent.is_reachable()) else {
            return Vec::new();
        };
        let placed = |framework: &FrameworkId, id: &str| {
            instance_of(id)
                .filter(|it| places.contains_key(it) && registry.is_job_runner(framework))
        };
        let tasks = agent.tasks.iter().filter_map(|(framework, id)| {
            let (instance, task) = (placed(framework, id)?, registry.task(framework, id)?);
            (!is_terminal(task.latest_state)).then_some((instance, &task.resources))
        });
        let executors = (agent.executors.values())
            .filter_map(|it| Some((placed(&it.framework_id, &it.id)?, &it.resources)));
        let peer = agents.peer(&agent.id);
        let launches = self.launches.get(&agent.id).into_iter().flatten();
        let launches =
            launches.filter(|it| peer.is_some_and(|peer| peer.holds.contains_key(&it.0)));
        let launches = launches.map(|(_, instance, resources)| (*instance, resources));
        let mut used: BTreeMap<Instance, Resources> = BTreeMap::new();
        for (instance, resources) in tasks.chain(executors).chain(launches) {
            *used.entry(instance).or_default() += resources;
        }
        let used_by = |instance| used.get(&instance).cloned().unwrap_or_default();
        divide(places, used_by, free())
    }

    /// Returns the places on an agent. After maintenance it has a new ID, and could be offered
    /// before the runner has moved the places there.
    fn places_on(&self, agent: &Agent) -> Option<&BTreeMap<Instance, InstancePlace>> {
        let is_awaited = |(hostname, volume): &(String, String)| {
            let mut entries = agent.total.iter();
            *hostname == agent.info.hostname
                && entries.any(|it| it.persistence_id() == Some(volume.as_str()))
        };
        let brought_back = || {
            has_job_volumes(agent).then_some(())?;
            let mut away = self.awaited.iter().filter_map(|id| self.places.get(id));
            away.find(|places| {
                let mut awaited = places.values().filter_map(|it| it.awaited_volume.as_ref());
                awaited.any(is_awaited)
            })
        };
        let places = self.places.get(&agent.id).or_else(brought_back)?;
        Some(places)
    }

    /// Records that the latest proposal on an agent launches an instance with these resources.
    pub(super) fn note_launch(
        &mut self,
        agents: &Agents,
        (agent, instance, resources): (AgentId, Instance, Resources),
    ) {
        if let Some(peer) = agents.peer(&agent)
            && let Some((proposal, _)) = peer.holds.last_key_value()
        {
            let launches = self.launches.entry(agent).or_default();
            launches.retain(|it| peer.holds.contains_key(&it.0));
            launches.push((*proposal, instance, resources));
        }
    }

    /// Replaces the places, and returns the agents on which they have changed.
    pub fn replace(&mut self, places: InstancePlaces) -> Vec<AgentId> {
        let before = std::mem::replace(&mut self.places, places);
        let is_awaited = |it: &InstancePlace| it.awaited_volume.is_some();
        let awaited = (self.places.iter()).filter(|(_, it)| it.values().any(is_awaited));
        self.awaited = awaited.map(|(id, _)| id.clone()).collect();
        (self.is_informed, self.absent_since) = (true, None);
        self.launches.retain(|id, _| self.places.contains_key(id));
        let gone = before.keys().filter(|id| !self.places.contains_key(*id));
        let changed = (self.places.iter()).filter(|(id, it)| before.get(*id) != Some(*it));
        gone.chain(changed.map(|(id, _)| id)).cloned().collect()
    }

    /// Records whether the runner is subscribed, and returns whether it has been away too long.
    pub fn is_abandoned(&mut self, now: Millis, is_subscribed: bool) -> bool {
        self.absent_since = self.absent_since.or(Some(now)).filter(|_| !is_subscribed);
        (self.absent_since).is_some_and(|since| now >= since + ABSENCE_MAX)
    }

    /// Returns whether there may be places that this leader does not know. Only services have
    /// records of versions.
    pub fn awaits_runner(&self, registry: &Registry) -> bool {
        !self.is_informed && has_records(registry, "version/")
    }
}

pub(crate) fn has_job_volumes(agent: &Agent) -> bool {
    agent.total.iter().any(Resource::is_job_volume)
}

fn has_records(registry: &Registry, prefix: &str) -> bool {
    registry.job_records_under(prefix).next().is_some()
}

/// Returns bookings of a whole agent, if an instance may need its place there. The runner stores
/// an unused place before it acknowledges the end of its task.
pub(crate) fn precaution(registry: &Registry, agent: &Agent) -> Option<Vec<Booked>> {
    let mut tasks = agent.tasks.iter();
    let has_ended_instance = tasks.any(|(framework, id)| {
        registry.is_job_runner(framework)
            && (registry.task(framework, id)).is_some_and(|it| is_terminal(it.latest_state))
            && instance_of(id)
                .is_some_and(|it| has_records(registry, &format!("version/{}/", it.0)))
    });
    // After maintenance, the record may still have the agent's previous ID.
    let prefix = match agent.tasks.is_empty() && has_job_volumes(agent) {
        true => "place/".to_owned(),
        false => format!("place/{}/", agent.id),
    };
    (has_ended_instance || has_records(registry, &prefix)).then(|| {
        let roles = agent.total.reserved_quantities().into_keys();
        let everything = |role| Booked {
            role,
            amounts: agent.total.quantities(),
            ports: agent.total.ports(),
            precedes_guarantees: true,
            ..Booked::default()
        };
        roles.chain([Role::from("*")]).map(everything).collect()
    })
}

impl LeaderState {
    /// Replaces the places, and rescinds the offers that have a part of one.
    pub(super) fn keep_places(&mut self, cx: &mut StepContext<'_>, places: InstancePlaces) {
        let changed = self.allocation.set_places(cx, &mut self.agents, places);
        self.refresh_allocator(cx.registry, Some(cx.now));
        let (supply, mut rescinded) = (self.allocation.supply(), Vec::new());
        for agent in &changed {
            let mut missing: Resources = supply.kept_on(agent).iter().map(|it| &it.missing).sum();
            for offer in supply.agents.get(agent).iter().flat_map(|it| &it.offers) {
                let rest = &missing - &offer.resources.unallocated();
                if std::mem::replace(&mut missing, rest) != missing {
                    rescinded.push(offer.id.clone());
                }
            }
        }
        for offer in &rescinded {
            self.offer_handler().rescind_with_grace(cx, offer);
        }
        self.allocation.jobs.is_supply_outdated = true;
    }
}

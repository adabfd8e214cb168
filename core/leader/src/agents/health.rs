//! The problems and the revocable resources that agents report. They belong to a stream and are not
//! in the log, because an agent reports them to each leader before it can be offered.

use std::sync::Arc;

use caprock_model::lending::Lending;
use caprock_model::{AgentId, release};
use caprock_proto::caprock::session::{Condition, Health};
use caprock_registry::Map;

use super::{Agents, Link};
use crate::context::StepContext;
use crate::input::AgentSessionId;
use crate::state::LeaderState;

/// The kind of the condition that the leader gives an agent from before the previous release.
const OUTDATED: &str = "outdated";
/// Bounds on what the leader keeps of one report.
const CONDITIONS_MAX: usize = 16;
const MASTERS_MAX: usize = 64;
const NETWORKS_MAX: usize = 256;
const VOLUMES_MAX: usize = 256;
const TEXT_CHARS_MAX: usize = 512;

impl Agents {
    /// Returns the reports of the attached agents that have anything to report.
    pub fn health(&self) -> &Map<AgentId, Arc<Health>> {
        &self.health
    }

    pub(super) fn forget_health(&mut self, agent: &AgentId) {
        // Readers detect changes by the identity of the map.
        if self.health.contains_key(agent) {
            self.health.remove_mut(agent);
        }
    }

    /// Returns the sources of an attached agent's revocable resources, if it has any.
    pub fn lending(&self, agent: &AgentId) -> Option<Lending> {
        self.health.get(agent)?.lending.as_ref().map(Lending::from)
    }

    /// Returns why an attached agent cannot start tasks.
    pub fn conditions(&self, agent: &AgentId) -> &[Condition] {
        self.health.get(agent).map_or(&[], |it| &it.conditions)
    }

    /// Returns whether an agent is from before the previous release.
    pub fn is_outdated(&self, id: &AgentId) -> bool {
        self.conditions(id).iter().any(|it| it.kind == OUTDATED)
    }
}

impl Link {
    /// Stores a report. An agent from before the previous release would misread new tasks, so it
    /// gets a condition, which keeps them away and leaves its running tasks alone.
    pub(super) fn note_health(&mut self, reported: &Health) {
        let mut health = bounded(reported);
        if self.is_outdated {
            let oldest = release::PREVIOUS;
            let outdated = Condition {
                kind: OUTDATED.to_owned(),
                message: format!("its version is older than {oldest}; upgrade it"),
            };
            health.conditions.insert(0, outdated);
        }
        self.health = (health != Health::default()).then(|| Arc::new(health));
    }
}

impl LeaderState {
    pub(crate) fn health_reported(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        health: &Health,
    ) {
        if let Some(link) = self.agents.links.get_mut(&session) {
            link.note_health(health);
        }
        if let Some(agent) = self.agents.attached_on(session).cloned() {
            self.apply_health(cx, session, &agent);
        }
    }

    /// Applies the report on the stream of an attached agent.
    pub(crate) fn apply_health(
        &mut self,
        cx: &mut StepContext<'_>,
        session: AgentSessionId,
        agent: &AgentId,
    ) {
        let link = self.agents.links.get(&session);
        let reported = link.and_then(|link| link.health.clone());
        if reported.as_ref() == self.agents.health.get(agent) {
            return;
        }
        let has_lent = self.agents.lending(agent).is_some();
        match reported {
            Some(health) => self.agents.health.insert_mut(agent.clone(), health),
            None => self.agents.forget_health(agent),
        }
        self.agents.touch(agent);
        match self.agents.conditions(agent).is_empty() {
            true => self.allocation.mark_dirty(cx, agent),
            false => self.offer_handler().rescind_of_agent(cx, agent),
        }
        if let Some(agent) = cx.registry.agent(agent).filter(|_| has_lent) {
            self.offer_handler().make_room(cx, None, agent);
        }
    }
}

fn bounded(health: &Health) -> Health {
    let clip = |text: &mut String| *text = text.chars().take(TEXT_CHARS_MAX).collect();
    let conditions = health.conditions.iter().take(CONDITIONS_MAX);
    let volumes = health.unclaimed_volumes.iter().take(VOLUMES_MAX);
    let problems = health.volume_problems.iter().take(VOLUMES_MAX);
    let launches = health.launch_problems.iter().take(CONDITIONS_MAX);
    let missing = health.missing_features.iter().take(CONDITIONS_MAX);
    // A shortened list would deny networks that the agent has.
    let missing = missing.filter(|it| it.except.len() <= NETWORKS_MAX);
    let unreached = health.unreached_masters.iter().take(MASTERS_MAX);
    let mut bounded = Health {
        conditions: conditions.cloned().collect(),
        unclaimed_volumes: volumes.cloned().collect(),
        volume_problems: problems.cloned().collect(),
        launch_problems: launches.cloned().collect(),
        missing_features: missing.cloned().collect(),
        blocked_ports: health.blocked_ports.clone(),
        unreached_masters: unreached.cloned().collect(),
        has_undecided_acls: health.has_undecided_acls,
        lending: health
            .lending
            .as_ref()
            .map(|it| Lending::from(it).to_proto()),
    };
    for condition in &mut bounded.conditions {
        clip(&mut condition.kind);
        clip(&mut condition.message);
    }
    for problem in &mut bounded.launch_problems {
        problem.only_network.iter_mut().for_each(clip);
        clip(&mut problem.message);
    }
    bounded.blocked_ports.iter_mut().for_each(clip);
    for feature in &mut bounded.missing_features {
        clip(&mut feature.reason);
        feature.except.iter_mut().for_each(clip);
    }
    for amount in bounded
        .lending
        .iter_mut()
        .flat_map(|it| &mut it.oversubscribed)
    {
        clip(&mut amount.name);
    }
    for volume in &mut bounded.unclaimed_volumes {
        clip(&mut volume.role);
        clip(&mut volume.id);
    }
    for problem in &mut bounded.volume_problems {
        clip(&mut problem.role);
        clip(&mut problem.id);
        clip(&mut problem.message);
    }
    bounded.unreached_masters.iter_mut().for_each(clip);
    bounded
}

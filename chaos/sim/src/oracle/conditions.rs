//! Property: an agent is not offered once its leader has been told of a condition, and every
//! condition clears after its cause has gone. An agent that has not attached is offered only while
//! the leader holds its notice that it is in sync, and no job is launched on it.

use std::collections::{BTreeMap, BTreeSet};

use caprock_leader::Effect;
use caprock_model::{AgentId, job_runner};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::mesos::v1::Offer;

use super::property::CONDITIONS;
use crate::network::PipeId;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Conditions {
    /// The connections on which an agent has attached. Until then, the leader may still rely on the
    /// report on a previous connection.
    attached: BTreeSet<PipeId>,
    /// The connections whose last delivered report has a condition.
    raised: BTreeSet<PipeId>,
    /// The agent ID in the last `InSync` notice that was delivered on each connection.
    in_sync: BTreeMap<PipeId, String>,
}

impl Conditions {
    pub fn note_attached(&mut self, pipe: PipeId) {
        self.attached.insert(pipe);
    }

    pub fn note_sync(&mut self, pipe: PipeId, agent: &str) {
        self.in_sync.insert(pipe, agent.to_owned());
        // Only an agent without conditions sends the notice.
        if !agent.is_empty() {
            self.raised.remove(&pipe);
        }
    }

    pub fn note_report(&mut self, pipe: PipeId, has_conditions: bool) {
        match has_conditions {
            true => self.raised.insert(pipe),
            false => self.raised.remove(&pipe),
        };
    }
}

impl World {
    pub fn judge_offered_agents(&mut self, member: usize, fresh: &[&Offer]) {
        let Conditions {
            attached, raised, ..
        } = &self.oracles.conditions;
        let is_unhealthy = |pipe: &PipeId| attached.contains(pipe) && raised.contains(pipe);
        let offered = self.agents.iter().find(|host| {
            host.links.get(&member).is_some_and(is_unhealthy)
                && fresh.iter().any(|offer| offer.agent_id.value == host.id)
        });
        if let Some(host) = offered {
            let text = format!("agent {} is offered, and has a condition", host.id);
            return self.fail(CONDITIONS, text);
        }
        let state = &self.members[member];
        let (view, in_sync) = (state.leader.view(), &self.oracles.conditions.in_sync);
        let is_known = |id: &String| {
            view.attached_at.contains_key(&AgentId::from(id.as_str()))
                || state
                    .hellos
                    .keys()
                    .any(|pipe| in_sync.get(pipe) == Some(id))
        };
        let mut ids = fresh.iter().map(|offer| &offer.agent_id.value);
        if let Some(id) = ids.find(|id| !is_known(id)) {
            let text = format!("agent {id} is offered, but is neither attached nor in sync");
            self.fail(CONDITIONS, text);
        }
    }

    pub fn judge_job_launches(&mut self, member: usize, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Propose { entry, .. } = effect
                && let Some(Command::Launch(launch)) = &entry.command
                && job_runner::is_reserved_id(&launch.framework_id)
            {
                let (view, agent) = (self.members[member].leader.view(), &launch.agent_id);
                if !view.attached_at.contains_key(agent.as_str()) {
                    let text =
                        format!("a job is launched on agent {agent}, which has not answered");
                    return self.fail(CONDITIONS, text);
                }
            }
        }
    }

    pub fn judge_conditions_cleared(&mut self, leader: usize) {
        let view = self.members[leader].leader.view();
        let mut reports = view.agent_health.iter();
        if let Some((agent, report)) = reports.find(|(_, it)| !it.conditions.is_empty()) {
            self.fail(
                CONDITIONS,
                format!("agent {agent} still reports {report:?}"),
            );
        }
    }
}

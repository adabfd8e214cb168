//! Property: an agent is not offered once its leader has been told of a condition, and every
//! condition clears after its cause has gone. An agent that has not attached is offered only while
//! the leader holds its notice that it is in sync, and no job is launched on it. Neither is one
//! launched on an agent that had been silent for seconds when the job claimed it.

use std::collections::{BTreeMap, BTreeSet};

use caprock_leader::{Effect, Input, JobCall};
use caprock_model::{AgentId, DurationMs, Millis, job_runner};
use caprock_proto::caprock::registry::entry::Command;
use caprock_proto::caprock::session::from_master;
use caprock_proto::mesos::v1::Offer;

use super::property::CONDITIONS;
use crate::network::PipeId;
use crate::world::World;

/// The longest silence after which a job may be launched, even on an agent that is slow.
const SILENCE_MAX: DurationMs = DurationMs::from_secs(6);

#[derive(Debug, Default)]
pub struct Conditions {
    /// The connections on which an agent has attached. Until then, the leader may still rely on the
    /// report on a previous connection.
    attached: BTreeSet<PipeId>,
    /// The connections whose last delivered report has a condition.
    raised: BTreeSet<PipeId>,
    /// The agent ID in the last `InSync` notice that was delivered on each connection.
    in_sync: BTreeMap<PipeId, String>,
    /// The connection on which each member last attached each agent.
    pipes: BTreeMap<(usize, String), PipeId>,
    /// The last message or attachment on each connection, in its member's running time.
    contacts: BTreeMap<PipeId, Millis>,
    /// When each member last received a claim on each agent.
    claims: BTreeMap<(usize, String), Millis>,
}

impl Conditions {
    /// Observes an input of a member's leader.
    pub fn note_input(&mut self, member: usize, now: Millis, input: &Input) {
        match input {
            Input::AgentMessage { session, .. } => {
                self.contacts.insert(session.0, now);
            }
            Input::Jobs {
                call: JobCall::Claim(claim),
                ..
            } => {
                let agents = claim.shares.keys();
                self.claims
                    .extend(agents.map(|id| ((member, id.to_string()), now)));
            }
            _ => {}
        }
    }

    fn was_silent_when_claimed(&self, member: usize, agent: &str) -> bool {
        let key = (member, agent.to_owned());
        let contact = self.pipes.get(&key).and_then(|it| self.contacts.get(it));
        let times = contact.zip(self.claims.get(&key));
        times.is_some_and(|(contact, claim)| *contact + SILENCE_MAX < *claim)
    }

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
        let now = self.members[member].process.clock.running(self.now);
        for effect in effects {
            let conditions = &mut self.oracles.conditions;
            if let Effect::ToAgent { session, message } = effect
                && let from_master::Message::Attached(attached) = &**message
            {
                let key = (member, attached.agent_id.clone());
                conditions.pipes.insert(key, session.0);
                conditions.contacts.insert(session.0, now);
            }
            if let Effect::Propose { entry, .. } = effect
                && let Some(Command::Launch(launch)) = &entry.command
                && job_runner::is_reserved_id(&launch.framework_id)
            {
                let (view, agent) = (self.members[member].leader.view(), &launch.agent_id);
                if !view.attached_at.contains_key(agent.as_str())
                    || conditions.was_silent_when_claimed(member, agent)
                {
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

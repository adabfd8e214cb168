//! Property: an attachment belongs to one leadership, even if a term has several. An agent sends
//! updates only to a leadership that has attached it, and a leader attaches an agent only on a
//! report that was written for its current leadership.

use std::collections::{BTreeMap, VecDeque};

use caprock_agent_core::Effect as AgentEffect;
use caprock_leader::Effect;
use caprock_model::marks;
use caprock_proto::caprock::session::from_agent::Message;
use caprock_proto::caprock::session::{FromMaster, from_master};
use caprock_quorum::LeadershipId;

use super::property::LEADERSHIPS;
use crate::network::PipeId;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Leaderships(BTreeMap<PipeId, Stream>);

/// The history of an agent's connection. It does not rely on what the agent claims.
#[derive(Debug, Default)]
struct Stream {
    /// The leadership of which the agent was last notified.
    announced: Option<LeadershipId>,
    /// Whether that leadership has attached the agent.
    is_attached: bool,
    /// The value of `announced` for each report in flight.
    reports: VecDeque<Option<LeadershipId>>,
    /// The same for the last report that has arrived.
    reported: Option<LeadershipId>,
}

fn is_gap_between(earlier: Option<LeadershipId>, later: Option<LeadershipId>) -> bool {
    let both = earlier.zip(later);
    both.is_some_and(|(earlier, later)| earlier.term == later.term && earlier < later)
}

impl Leaderships {
    /// Observes a message that an agent receives.
    pub fn note_to_agent(&mut self, pipe: PipeId, message: &FromMaster) {
        let stream = self.0.entry(pipe).or_default();
        let (term, serial) = (message.term, message.serial);
        let sender = Some(LeadershipId { term, serial });
        match &message.message {
            Some(from_master::Message::Standing(standing)) => {
                let announced = sender.filter(|_| standing.is_leader);
                marks::reach_if(
                    "attached_agent_misses_the_notice_of_a_gap",
                    stream.is_attached && is_gap_between(stream.announced, announced),
                );
                stream.is_attached &= stream.announced == announced;
                stream.announced = announced;
            }
            Some(from_master::Message::Attached(_)) => {
                stream.is_attached = stream.announced == sender;
            }
            _ => {}
        }
    }
}

impl World {
    /// Observes a message that a member receives.
    pub fn note_from_agent(&mut self, member: usize, pipe: PipeId, message: &Message) {
        let office = self.members[member].office;
        let stream = self.oracles.leaderships.0.entry(pipe).or_default();
        match message {
            Message::Attach(_) | Message::Confirm(_) => {
                stream.reported = stream.reports.pop_front().flatten();
                let is_late = is_gap_between(stream.reported, office);
                marks::reach_if("report_from_before_a_gap_arrives", is_late);
            }
            Message::Update(_) => {
                let is_late = is_gap_between(stream.reported, office);
                marks::reach_if("update_from_before_a_gap_arrives", is_late);
            }
            _ => {}
        }
    }

    /// Checks the messages of an agent's step.
    pub fn judge_recipients(&mut self, agent: usize, effects: &[AgentEffect]) {
        for effect in effects {
            let AgentEffect::ToMaster { link, message } = effect else {
                continue;
            };
            let Some(pipe) = self.agents[agent].links.get(&(link.0 as usize)) else {
                continue;
            };
            let stream = self.oracles.leaderships.0.entry(*pipe).or_default();
            match **message {
                Message::Attach(_) | Message::Confirm(_) => {
                    stream.reports.push_back(stream.announced);
                }
                Message::Update(_) if !stream.is_attached => {
                    let text = format!(
                        "agent {agent} sends an update to {:?}, which has not attached it",
                        stream.announced
                    );
                    return self.fail(LEADERSHIPS, text);
                }
                _ => {}
            }
        }
    }

    /// Checks the attachments of a leader's step.
    pub fn judge_attachments(&mut self, member: usize, effects: &[Effect]) {
        let office = self.members[member].office;
        for effect in effects {
            if let Effect::ToAgent { session, message } = effect
                && let from_master::Message::Attached(attached) = &**message
            {
                let stream = self.oracles.leaderships.0.get(&session.0);
                let reported = stream.and_then(|it| it.reported);
                if reported != office {
                    let agent = &attached.agent_id;
                    let text = format!("{office:?} attaches {agent} on a report for {reported:?}");
                    return self.fail(LEADERSHIPS, text);
                }
            }
        }
    }
}

//! Performs the effects of the state machine.

use std::sync::Arc;

use caprock_leader::{Effect, SessionId};
use caprock_master_state::{audit, events};
use caprock_proto::caprock::registry::entry;
use caprock_proto::caprock::session;
use caprock_proto::mesos::v1::scheduler::Event;
use caprock_raft_store::LeadershipId;

use super::Driver;
use crate::agent_queues::Content;
use crate::scheduler_streams::Undelivered;

impl Driver {
    pub(super) fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Propose { proposal, entry } => {
                let leadership = LeadershipId {
                    serial: self.serial,
                    term: self.known_term(),
                };
                let registry = self.published.registry();
                let revision = caprock_registry::needed_revision(&entry);
                // A new leader disconnects every framework. The election event already covers that.
                let command = match entry.command {
                    Some(entry::Command::DisconnectFramework(_)) if self.is_new_leader => {
                        audit::encode(&self.store, *entry)
                    }
                    _ => events::encode(&self.store, &registry, *entry),
                };
                self.proposer
                    .propose(leadership, proposal, revision, command);
            }
            Effect::Reply { request, reply } => self.sessions.reply(request, reply),
            Effect::Event { session, event } => self.deliver(session, event),
            Effect::Close(session) => {
                self.sessions.close(session);
            }
            Effect::WakeJobRunner => self.published.new_supply.notify_one(),
            Effect::ToAgent { session, message } => {
                use session::from_master::Message;
                let members_follow = matches!(*message, Message::Standing(_) | Message::Ping(_));
                if !self
                    .agents
                    .send(session, self.stamp(), Content::Message(message))
                {
                    self.agent_closed(session);
                } else if members_follow {
                    self.agents
                        .announce_members(session, self.stamp(), &self.members);
                }
            }
            Effect::Order { session, order } => {
                if !self
                    .agents
                    .send(session, self.stamp(), Content::Order(order))
                {
                    self.agent_closed(session);
                }
            }
            Effect::CloseAgent(session) => {
                self.agents.remove(session);
            }
            Effect::Wake { at, key } => self.timers.add(at, key),
            Effect::Log(line) => caprock_process::log_line!(*line),
        }
    }

    fn deliver(&mut self, session: SessionId, event: Arc<Event>) {
        match self.sessions.deliver(session, event) {
            Ok(()) | Err(Undelivered::Unknown) => {}
            // The stream's guard reports the disconnect.
            Err(Undelivered::Gone) => {}
            Err(Undelivered::TooSlow) => {
                tracing::warn!(
                    ?session,
                    buffered_events = self.settings.scheduler_event_buffer,
                    "scheduler is not reading its events; closing its stream"
                );
                self.take_closed(session);
            }
        }
    }
}

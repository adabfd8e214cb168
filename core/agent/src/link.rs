//! Standing sessions to every master. The agent sends Hello, each master replies with its
//! leadership status, and the agent attaches through the leader's link.

use caprock_model::log_line::LogLine;
use caprock_proto::caprock::session::{FromMaster, HasUpdates, Hello, Ping, Pong, Standing};
use caprock_proto::caprock::session::{from_agent, from_master};

use caprock_proto::mesos::v1::FrameworkInfo;

use crate::agent::Agent;
use crate::faults::{self, Fault};
use crate::fence::{Leadership, Rank, Sender};
use crate::input::LinkId;

/// An open session.
#[derive(Debug, Clone, Default)]
pub(crate) struct Link {
    /// The leadership that the master at the other end claims.
    pub leadership: Option<Leadership>,
    /// The framework of the last launch, which the leader need not send again.
    pub last_framework: Option<FrameworkInfo>,
    /// Whether `HasUpdates` was sent since the agent was last attached.
    pub knows_of_updates: bool,
    /// The epoch of the master, if it last reported that it is a follower in this agent's cluster.
    pub follower_epoch: Option<u64>,
    /// Whether the master holds this agent's `InSync` notice.
    pub knows_of_sync: bool,
}

impl Agent {
    pub(crate) fn link_up(&mut self, link: LinkId) {
        if self
            .attachment
            .as_ref()
            .is_some_and(|attachment| attachment.link == link)
        {
            self.detach();
        }
        self.links.insert(link, Link::default());
        let hello = Hello {
            agent_id: self.identity.agent_id.clone(),
            hostname: self.config.info.hostname.clone(),
            highest_term: self.fence.highest.term,
            highest_epoch: self.fence.highest.epoch,
            cluster_id: self.identity.cluster_id.clone(),
            remembers_framework: true,
            has_leader: (self.attachment.as_ref()).is_some_and(|it| it.is_established()),
            caprock_version: None,
        };
        self.send_to_master(link, from_agent::Message::Hello(hello));
    }

    /// Notifies each master once if status updates are waiting for a leader. In a large cluster,
    /// the agent's regular turn to attach can be half a minute away.
    pub(crate) fn announce_updates(&mut self) {
        let is_waiting = self.attachment.is_none() && self.pending_update_bytes > 0;
        let mut unaware = Vec::new();
        for (id, link) in &mut self.links {
            if !std::mem::replace(&mut link.knows_of_updates, is_waiting) && is_waiting {
                unaware.push(*id);
            }
        }
        for link in unaware {
            self.send_to_master(link, from_agent::Message::HasUpdates(HasUpdates {}));
        }
    }

    pub(crate) fn link_down(&mut self, link: LinkId) {
        self.links.remove(&link);
        if self
            .attachment
            .as_ref()
            .is_some_and(|attachment| attachment.link == link)
        {
            self.detach();
            self.try_attach();
        }
    }

    pub(crate) fn master_message(&mut self, link: LinkId, message: FromMaster) {
        if !self.links.contains_key(&link) {
            return;
        }
        let rank = Rank {
            epoch: message.epoch,
            term: message.term,
        };
        let serial = match faults::is(Fault::IgnoreResumptions) {
            true => 0,
            false => message.serial,
        };
        let sender = Sender {
            leadership: Leadership { rank, serial },
            leader_id: message.leader_id,
        };
        match message.message {
            Some(from_master::Message::Standing(standing)) => {
                self.standing(link, sender, &standing);
            }
            Some(from_master::Message::Attached(attached)) => {
                if self.admit(link, sender) {
                    self.attached(link, sender.leadership, attached);
                }
            }
            Some(from_master::Message::AttachFully(_)) => {
                if self.admit(link, sender) {
                    self.attach_fully(link, sender.leadership);
                }
            }
            Some(from_master::Message::Refused(refused)) => {
                if self.admit(link, sender) {
                    self.refused(link, &refused);
                }
            }
            Some(from_master::Message::Order(mut order)) => {
                self.expand_launch(link, &mut order);
                if self.admit(link, sender) {
                    self.note_leader_contact(link);
                    self.order(order);
                }
            }
            Some(from_master::Message::Members(members)) => {
                // Accept this only from a leader of this cluster that has sent its Standing and has
                // not been deposed since.
                let leads = self.links.get(&link).and_then(|link| link.leadership);
                if leads == Some(sender.leadership) && self.admit(link, sender) {
                    self.learn_masters(members);
                }
            }
            Some(from_master::Message::Ping(ping)) => self.ping(link, sender, ping),
            None => self.warn("ignoring unknown message type from a master"),
        }
    }

    fn standing(&mut self, link: LinkId, sender: Sender, standing: &Standing) {
        let leadership = sender.leadership;
        let ours = &self.identity.cluster_id;
        if !ours.is_empty() && !standing.cluster_id.is_empty() && *ours != standing.cluster_id {
            let detail = format!("expected cluster {ours}, found {}", standing.cluster_id);
            self.set_leadership(link, None);
            self.log(LogLine::warn("ignoring a master of another cluster").detail(detail));
            return;
        }
        if !standing.is_leader && !standing.cluster_id.is_empty() {
            self.look_for_leader(&standing.leader_address);
        }
        let leads = standing.is_leader && self.admit(link, sender);
        self.set_leadership(link, leads.then_some(leadership));
        if let Some(found) = self.links.get_mut(&link) {
            let follows = !standing.is_leader && !standing.cluster_id.is_empty();
            found.follower_epoch = follows.then_some(leadership.rank.epoch);
            // The follower may have been the leader in the meantime, which discards all notices.
            if follows && self.in_sync_with == found.follower_epoch {
                found.knows_of_sync = false;
            }
        }
        self.try_attach();
    }

    /// Records the leadership of a link's master, and ends an attachment to any other one.
    fn set_leadership(&mut self, link: LinkId, leadership: Option<Leadership>) {
        if let Some(found) = self.links.get_mut(&link) {
            found.leadership = leadership;
        }
        let here = self.attachment.as_ref().filter(|it| it.link == link);
        if here.is_some_and(|attachment| Some(attachment.leadership) != leadership) {
            self.detach();
        }
    }

    /// Answers a ping. Pings only test liveness, so they are answered in every phase.
    fn ping(&mut self, link: LinkId, sender: Sender, ping: Ping) {
        let pong = Pong {
            sequence: ping.sequence,
            leader_silence_ms: self.leader_silence_for(link),
        };
        self.send_to_master(link, from_agent::Message::Pong(pong));
        if self.fence.refuses(sender) {
            return;
        }
        // A master that has stopped leading also pings, possibly before it has sent its Standing.
        let claimed = self.links.get(&link).and_then(|it| it.leadership);
        if claimed.is_some_and(|it| it != sender.leadership) {
            self.set_leadership(link, None);
            return self.try_attach();
        }
        self.note_leader_contact(link);
        if self.attachment.is_none() && !ping.attached {
            return self.try_attach();
        }
        let attached_here = self
            .attachment
            .as_ref()
            .is_some_and(|attachment| attachment.link == link && attachment.is_established());
        if attached_here && ping.attached {
            self.note_in_sync(sender.leadership.rank.epoch);
            self.note_launches_resent();
        } else if attached_here {
            self.warn("the leader does not consider this agent registered; reregistering");
            self.detach();
            self.try_attach();
        }
    }
}

//! Tells the followers whether the next leader may offer this agent before it has attached. The
//! notice stays valid while the agent has no leader, because it starts nothing without orders.

use caprock_proto::caprock::session::{InSync, from_agent};

use crate::agent::Agent;
use crate::framework::Framework;
use crate::view::Phase;

impl Agent {
    /// Records that the leader of this epoch considers the agent attached. Only attachments and
    /// pings renew a withdrawn notice, so that short tasks do not cause a stream of notices.
    pub(crate) fn note_in_sync(&mut self, epoch: u64) {
        self.in_sync_with = Some(epoch);
    }

    /// Sends or withdraws the notice on each link whose master has outdated information.
    pub(crate) fn announce_sync(&mut self) {
        if self.in_sync_with.is_some() && !self.may_be_offered_unattached() {
            self.in_sync_with = None;
        }
        let mut notices = Vec::new();
        for (id, link) in &mut self.links {
            let is_in_sync = match self.in_sync_with {
                None => false,
                // The log of another epoch was restored, and may lack this agent's tasks.
                Some(epoch) => link.knows_of_sync || link.follower_epoch == Some(epoch),
            };
            if std::mem::replace(&mut link.knows_of_sync, is_in_sync) != is_in_sync {
                notices.push((*id, is_in_sync));
            }
        }
        for (link, is_in_sync) in notices {
            let agent_id = match is_in_sync {
                true => self.identity.agent_id.clone(),
                false => String::new(),
            };
            self.send_to_master(link, from_agent::Message::InSync(InSync { agent_id }));
        }
    }

    /// A leader that loses this agent's stream frees the resources of frameworks that do not
    /// checkpoint, although their tasks may still run. The log would then show too little usage.
    fn may_be_offered_unattached(&self) -> bool {
        self.phase == Phase::Ready
            && !self.health.has_conditions()
            && self.frameworks.values().all(Framework::checkpoints)
    }
}

//! The list of masters, as reported by the leader. The agent keeps a session with each, so
//! membership can change while it runs. The list is checkpointed, so a restarted agent finds the
//! cluster even if none of its configured masters remain.

use caprock_model::log_line::LogLine;
use caprock_proto::caprock::session::Members;

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::effect::Effect;

impl Agent {
    pub(crate) fn learn_masters(&mut self, members: Members) {
        let masters = members.addresses;
        if masters.is_empty() || masters == self.identity.masters {
            return;
        }
        self.log(LogLine::info("list of masters changed").detail(masters.join(", ")));
        self.identity.masters = masters;
        self.mark(Key::Identity);
        self.follow_masters();
    }

    /// Connects to the leader that a follower named. It may be a new member that this agent does
    /// not know, if the previous leader died before announcing it.
    pub(crate) fn look_for_leader(&mut self, address: &str) {
        let is_known = self.identity.masters.iter().any(|known| known == address);
        if !address.is_empty() && !is_known {
            self.emit(Effect::FollowMasters(vec![address.to_owned()]));
        }
    }

    /// Connects to a leader that has announced itself, such as one that was restored on a new
    /// machine. The session then decides as usual whether this agent follows it.
    pub(crate) fn invited(&mut self, cluster_id: &str, address: &str) {
        if cluster_id == self.identity.cluster_id {
            self.look_for_leader(address);
        }
    }

    /// Asks the shell to connect to any masters that it is not connected to.
    pub(crate) fn follow_masters(&mut self) {
        let masters = self.identity.masters.clone();
        if !masters.is_empty() {
            self.emit(Effect::FollowMasters(masters));
        }
    }
}

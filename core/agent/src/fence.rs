//! Fencing. The agent rejects any leader whose epoch and term are lower than the highest it has
//! seen, and any second leader of the same term. The fence is on disk before any of its leader's
//! orders are performed, because a step checkpoints first.

use caprock_proto::caprock::checkpoint;
use caprock_proto::caprock::session::{Fenced, from_agent};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::faults::{self, Fault};
use crate::input::LinkId;

/// A leader's epoch and term. The epoch takes precedence: terms may restart after a recovery from
/// quorum loss, and surviving old members must be rejected whatever their term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub epoch: u64,
    pub term: u64,
}

/// One period in which a master serves as the leader. An attachment lasts no longer than that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Leadership {
    pub rank: Rank,
    /// Changes when a leader resumes in the same term. It needs no fence, because the orders of
    /// one master arrive in order.
    pub serial: u64,
}

/// The highest epoch and term that the agent has accepted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Fence {
    pub highest: Rank,
    /// The member ID of that term's leader, or 0 until it has identified itself.
    pub leader_id: u64,
}

/// The sender of a message: its leadership, and its member ID if it claims to be the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sender {
    pub leadership: Leadership,
    pub leader_id: u64,
}

impl Fence {
    pub fn to_record(self) -> checkpoint::Fence {
        checkpoint::Fence {
            highest_term: self.highest.term,
            highest_epoch: self.highest.epoch,
            leader_id: self.leader_id,
        }
    }

    pub fn from_record(record: &checkpoint::Fence) -> Self {
        let highest = Rank {
            epoch: record.highest_epoch,
            term: record.highest_term,
        };
        Self {
            highest,
            leader_id: record.leader_id,
        }
    }

    /// Returns whether the sender is fenced off. A term has only one leader, so a second one is
    /// rejected.
    pub fn refuses(self, sender: Sender) -> bool {
        let (rank, leader_id) = (sender.leadership.rank, sender.leader_id);
        if faults::is(Fault::IgnoreEpochs) {
            return rank.term < self.highest.term;
        }
        let another = leader_id != 0 && self.leader_id != 0 && leader_id != self.leader_id;
        rank < self.highest || (rank == self.highest && another)
    }
}

impl Agent {
    /// Returns whether to accept a message from this leader. A higher epoch or term raises the
    /// fence. A fenced leader is notified so that it can step down.
    pub(crate) fn admit(&mut self, link: LinkId, sender: Sender) -> bool {
        let (rank, leader_id) = (sender.leadership.rank, sender.leader_id);
        let highest = self.fence.highest;
        if self.fence.refuses(sender) && !faults::is(Fault::ObeyTheDeposed) {
            self.counters.fenced_orders += 1;
            let fenced = Fenced {
                order_term: rank.term,
                highest_term: highest.term,
                order_epoch: rank.epoch,
                highest_epoch: highest.epoch,
            };
            self.send_to_master(link, from_agent::Message::Fenced(fenced));
            return false;
        }
        let first_word = rank == highest && self.fence.leader_id == 0 && leader_id != 0;
        if rank > highest || first_word {
            self.fence = Fence {
                highest: rank,
                leader_id,
            };
            self.mark(Key::Fence);
            if self
                .attachment
                .as_ref()
                .is_some_and(|attachment| attachment.leadership.rank < rank)
            {
                self.detach();
            }
        }
        true
    }
}

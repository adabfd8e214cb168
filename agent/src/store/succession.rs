//! Remembers which master has last lost the leadership. It may have lost power, which a connection
//! notices only after many seconds, so the calls to the store avoid it.

use std::collections::BTreeSet;

use caprock_proto::caprock::session::FromMaster;

#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The epoch and the term of the latest leader.
    fence: (u64, u64),
    leader_id: u64,
    /// An agent may know one master under several names.
    leader: BTreeSet<String>,
    deposed: BTreeSet<String>,
}

impl Succession {
    /// Notes a message of a session, and returns whether another master leads now.
    pub fn note(&mut self, address: &str, message: &FromMaster) -> bool {
        let fence = (message.epoch, message.term);
        if message.leader_id == 0 || fence < self.fence {
            return false;
        }
        let is_new = message.leader_id != self.leader_id;
        if is_new {
            self.deposed = std::mem::take(&mut self.leader);
        }
        self.fence = fence;
        self.leader_id = message.leader_id;
        if !self.leader.contains(address) {
            self.deposed.remove(address);
            self.leader.insert(address.to_owned());
        }
        is_new
    }

    pub fn is_deposed(&self, address: &str) -> bool {
        self.deposed.contains(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_leader_deposes_one() {
        let mut succession = Succession::default();
        for (address, term, leader_id, is_new, deposed) in [
            ("a", 1, 1, true, ""),
            ("b", 2, 0, false, ""),
            ("a", 2, 1, false, ""),
            ("b", 3, 2, true, "a"),
            ("a", 2, 1, false, "a"),
            ("a", 4, 1, true, "b"),
            // A new member has the address of the leader.
            ("a", 5, 4, true, ""),
        ] {
            let message = FromMaster {
                term,
                leader_id,
                ..FromMaster::default()
            };
            assert_eq!(succession.note(address, &message), is_new, "term {term}");
            for address in ["a", "b"] {
                assert_eq!(
                    succession.is_deposed(address),
                    address == deposed,
                    "term {term}"
                );
            }
        }
    }
}

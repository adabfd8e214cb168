//! A group that replaces one machine at a time, and waits for `/ready`, never takes a voter away
//! while an earlier one still has its vote. With three voters, that would lose the quorum.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use caprock_raft_store::{MemberId, Role};

use crate::event::{Event, View, What};
use crate::oracles::Oracle;
use crate::oracles::history::History;

#[derive(Default)]
pub(super) struct Rolling {
    gone: BTreeSet<MemberId>,
    /// The last view of the leader of the newest term.
    led: View,
}

impl Oracle for Rolling {
    fn name(&self) -> &'static str {
        "a rolling update keeps the quorum"
    }

    fn observe(&mut self, event: &Event, _history: &History) -> Result<()> {
        match &event.what {
            What::Leaves { member } => {
                self.gone.insert(*member);
            }
            What::Status { view, .. }
                if view.role == Role::Leader && view.term >= self.led.term =>
            {
                self.led = view.clone();
            }
            _ => return Ok(()),
        }
        let members = self.led.members.iter();
        let missing = members.filter(|(id, votes)| *votes && self.gone.contains(id));
        ensure!(
            missing.count() <= 1,
            "two voters are among the machines {:?}, which are gone: {}",
            self.gone,
            self.led
        );
        Ok(())
    }
}

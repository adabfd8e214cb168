//! A member may stop by itself only if it lost its disk, has a state that differs, or is being
//! removed. In those cases it is expected to stop.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use caprock_raft_store::MemberId;

use crate::event::{Event, What};
use crate::oracles::Oracle;
use crate::oracles::history::History;

#[derive(Default)]
pub(super) struct NoUnexpectedStop {
    excused: BTreeSet<MemberId>,
}

impl Oracle for NoUnexpectedStop {
    fn name(&self) -> &'static str {
        "no member stops unexpectedly"
    }

    fn observe(&mut self, event: &Event, _history: &History) -> Result<()> {
        match &event.what {
            What::Leaves { member } | What::Wiped { member } => {
                self.excused.insert(*member);
            }
            What::Stopped { member, reason } if !self.excused.contains(member) => {
                bail!("m{member}: {reason}");
            }
            _ => {}
        }
        Ok(())
    }
}

//! A member whose state is known to differ stops soon, and never takes part again.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use caprock_raft_store::MemberId;

use crate::event::{Event, What};
use crate::oracles::Oracle;
use crate::oracles::history::History;

/// The time in which the member stops. If the leader dies first, its successor compares again.
const STOPS_WITHIN_MS: u64 = 5_000;

#[derive(Default)]
pub(super) struct DifferingStops {
    /// When each member was first found to differ.
    found_at_ms: BTreeMap<MemberId, u64>,
    stopped: BTreeSet<MemberId>,
}

impl Oracle for DifferingStops {
    fn name(&self) -> &'static str {
        "a member that differs stops"
    }

    fn observe(&mut self, event: &Event, _history: &History) -> Result<()> {
        match &event.what {
            What::Differs { member } => {
                self.found_at_ms.entry(*member).or_insert(event.at_ms);
            }
            What::Stopped { member, .. } if self.found_at_ms.contains_key(member) => {
                self.stopped.insert(*member);
            }
            What::Applied(applied) => {
                let member = applied.member;
                let found_at_ms = self.found_at_ms.get(&member);
                if found_at_ms.is_some_and(|at| event.at_ms > at + STOPS_WITHIN_MS) {
                    bail!("m{member} is still running: '{applied}'");
                }
            }
            What::Opened { member, .. } if self.stopped.contains(member) => {
                bail!("m{member} starts again");
            }
            _ => {}
        }
        Ok(())
    }
}

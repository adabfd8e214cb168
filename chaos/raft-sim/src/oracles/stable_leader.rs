//! The first leader stays and accepts every write, however much data is in transit and however long
//! followers take to sync or to answer.

use anyhow::{Result, bail};

use crate::event::{Event, What};
use crate::oracles::Oracle;
use crate::oracles::history::History;

/// The time by which the cluster is formed. The first large entry comes later.
const FORMED_BY_MS: u64 = 2_000;

#[derive(Default)]
pub(super) struct StableLeader {
    term: u64,
}

impl Oracle for StableLeader {
    fn name(&self) -> &'static str {
        "stable leader"
    }

    fn observe(&mut self, event: &Event, _history: &History) -> Result<()> {
        if let What::Refused { member } = event.what
            && event.at_ms > FORMED_BY_MS
        {
            bail!("m{member} leads, but refuses a write at {} ms", event.at_ms);
        }
        if let What::Status { member, view, .. } = &event.what
            && view.term > self.term
        {
            if event.at_ms > FORMED_BY_MS {
                bail!("m{member} is in term {} without a fault", view.term);
            }
            self.term = view.term;
        }
        Ok(())
    }
}

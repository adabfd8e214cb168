//! A majority of usable members commits within a bound, whatever the other members do. It applies
//! to the runs without random faults, which always have such a majority.

use anyhow::{Result, bail};

use crate::event::{Event, What};
use crate::oracles::Oracle;
use crate::oracles::history::History;

/// The longest time without a commit: 5 s to notice a link that loses entries, and an election.
const PAUSE_MAX_MS: u64 = 8_000;

pub(super) struct Progress {
    /// Clients write until this time.
    workload_end_ms: u64,
    committed: u64,
    committed_at_ms: u64,
}

impl Progress {
    pub(super) fn until(workload_end_ms: u64) -> Self {
        Self {
            workload_end_ms,
            committed: 0,
            committed_at_ms: 0,
        }
    }
}

impl Oracle for Progress {
    fn name(&self) -> &'static str {
        "a usable majority commits"
    }

    fn observe(&mut self, event: &Event, _history: &History) -> Result<()> {
        let since_ms = self.committed_at_ms;
        if event.at_ms.min(self.workload_end_ms) > since_ms + PAUSE_MAX_MS {
            bail!(
                "nothing was committed from {since_ms} to {} ms",
                event.at_ms
            );
        }
        if let What::Applied(applied) = &event.what
            && applied.index > self.committed
        {
            (self.committed, self.committed_at_ms) = (applied.index, event.at_ms);
        }
        Ok(())
    }
}

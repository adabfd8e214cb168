//! The log on disk is bounded, because snapshots let it be purged.

use crate::event::Event;
use crate::oracles::history::History;
use crate::oracles::{End, Oracle};
use crate::plan::Plan;

/// An allowance for entries that are logged while a snapshot is written.
const SLACK: u64 = 100;

pub(super) struct BoundedLog {
    entries_max: u64,
}

impl BoundedLog {
    pub(super) fn new(plan: &Plan) -> Self {
        let entries = plan.snapshot_every_entries * 2 + plan.keep_entries_after_snapshot;
        Self {
            entries_max: entries + SLACK,
        }
    }
}

impl Oracle for BoundedLog {
    fn name(&self) -> &'static str {
        "bounded log"
    }

    fn observe(&mut self, _event: &Event, _history: &History) -> Result<(), String> {
        Ok(())
    }

    fn finish(&mut self, end: &End, _history: &History) -> Result<(), String> {
        let limit = self.entries_max;
        match end.log_entries.iter().find(|(_, count)| **count > limit) {
            Some((id, count)) => Err(format!("m{id} keeps {count} entries, more than {limit}")),
            None => Ok(()),
        }
    }
}

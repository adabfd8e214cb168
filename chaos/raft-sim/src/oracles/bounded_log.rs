//! The log on disk is bounded, because snapshots let it be purged.

use caprock_registry::Registry;
use prost::Message;

use crate::event::{Event, What};
use crate::oracles::End;
use crate::plan::Plan;

/// An allowance for entries that are logged while a snapshot is written.
const SLACK: u64 = 100;

pub(super) struct BoundedLog {
    plan: Plan,
    /// The most recent state that a member has reached.
    newest: Option<Registry>,
}

impl BoundedLog {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            plan: plan.clone(),
            newest: None,
        }
    }

    pub(super) fn note(&mut self, event: &Event) {
        if let What::Applied(applied) = &event.what
            && self
                .newest
                .as_ref()
                .is_none_or(|it| it.applied() < applied.index)
        {
            self.newest = Some(applied.registry.clone());
        }
    }

    /// A state of several times `snapshot_every_bytes` is written that many times less often.
    fn entries_max(&self) -> u64 {
        let chunks = self.newest.iter().flat_map(Registry::chunks);
        let bytes: usize = chunks.map(|chunk| chunk.encoded_len()).sum();
        let growth = (bytes as u64 / self.plan.snapshot_every_bytes).max(1);
        self.plan.snapshot_every_entries * (growth + 1)
            + self.plan.keep_entries_after_snapshot
            + SLACK
    }

    /// Describes a log that is too long. A snapshot that was deferred may still shorten it.
    pub(super) fn violation(&self, end: &End) -> Option<String> {
        let limit = self.entries_max();
        let (id, count) = end.log_entries.iter().find(|(_, count)| **count > limit)?;
        Some(format!(
            "bounded log: m{id} keeps {count} entries, more than {limit}"
        ))
    }
}

//! The one history that all members must share: each entry as the first member applied it.

use std::collections::BTreeMap;

use caprock_raft_store::MemberId;
use caprock_registry::Registry;

use crate::event::{Applied, Event, What};

#[derive(Default)]
pub(super) struct History {
    entries: BTreeMap<u64, Applied>,
    /// The index of the last command that each member has applied to its registry.
    positions: BTreeMap<MemberId, u64>,
    empty: Option<Registry>,
}

impl History {
    pub(super) fn note(&mut self, event: &Event) {
        match &event.what {
            What::Started { member, .. } => {
                self.positions.insert(*member, 0);
            }
            What::Applied(applied) => {
                self.positions.insert(applied.member, applied.index);
                let entry = self.entries.entry(applied.index);
                entry.or_insert_with(|| applied.clone());
            }
            What::Restored { member, registry } => {
                self.positions.insert(*member, registry.applied());
            }
            _ => {}
        }
        if self.empty.is_none() {
            self.empty = Some(Registry::new(caprock_registry::Limits::default()));
        }
    }

    /// Returns the command at an index.
    pub(super) fn entry(&self, index: u64) -> Option<&Applied> {
        self.entries.get(&index)
    }

    /// Returns the registry after the command at an index, or the empty registry for index 0.
    pub(super) fn registry(&self, index: u64) -> Option<&Registry> {
        match index {
            0 => self.empty.as_ref(),
            index => self.entries.get(&index).map(|entry| &entry.registry),
        }
    }

    /// Returns the index of the last command before `index`.
    pub(super) fn before(&self, index: u64) -> u64 {
        let before = self.entries.range(..index).next_back();
        before.map_or(0, |(index, _)| *index)
    }

    /// Returns the index of the last command in the history.
    pub(super) fn last(&self) -> u64 {
        self.entries.keys().next_back().copied().unwrap_or(0)
    }

    /// Returns the index of the last command that a member has applied to its registry.
    pub(super) fn position(&self, member: MemberId) -> u64 {
        self.positions.get(&member).copied().unwrap_or(0)
    }
}

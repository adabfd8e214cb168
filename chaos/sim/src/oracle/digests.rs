//! Property: members at the same applied index hold the same valid registry, whether they got it
//! from the log or from a snapshot.

use std::collections::BTreeMap;

use caprock_registry::{Digest, LogIndex, Registry};

use super::property::{DIGESTS, SOUND};
use crate::world::World;

/// The interval between state comparisons, in entries.
const EVERY: LogIndex = 32;

#[derive(Debug, Default)]
pub struct Digests {
    /// The first state seen at each index, and its member.
    first: BTreeMap<LogIndex, (Digest, Registry)>,
}

impl World {
    pub fn judge_digest(&mut self, member: usize, index: LogIndex) {
        if !index.is_multiple_of(EVERY) {
            return;
        }
        if let Err(found) = self.members[member].registry.check_invariants() {
            return self.fail(SOUND, format!("entry {index}: {found:#?}"));
        }
        self.judge_state(member);
    }

    /// Compares a member's state with the first one seen at its index.
    pub fn judge_state(&mut self, member: usize) {
        let registry = &self.members[member].registry;
        let (index, digest) = (registry.applied(), registry.digest());
        let copy = || (digest, registry.clone());
        let (known, first) = self.oracles.digests.first.entry(index).or_insert_with(copy);
        if *known != digest {
            let lines = first.diff(registry).join("\n  ");
            let text = format!("member {member} differs at entry {index}:\n  {lines}");
            self.fail(DIGESTS, text);
        }
    }
}

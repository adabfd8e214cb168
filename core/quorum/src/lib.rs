//! Decides which masters the quorum can rely on. `raft-store` supplies the facts.
//!
//! A member is *usable* if it has recently stored the end of the log durably, its state is not
//! known to differ, and it has the encryption keys (see `keys`). Answering heartbeats is not
//! enough: a member whose disk hangs still answers.
//!
//! Reading order: `survey` (the definition, and every decision that uses it), `log_ends` (what
//! "recently" requires), `digests` (when a state is known to differ). `epochs` decides between the
//! masters of a recovery and the previous ones. `staleness` decides whether a master may answer
//! from its own state. `directory` decides which masters a client tries, and `revision` when the
//! log revision rises. `floor` decides whether a master may run beside older ones. `seats` decides
//! when a new master or a spare gets a vote.
//! `outages` measures the times without a serving leader, and `copies` who holds stored data.

pub mod copies;
mod digests;
pub mod directory;
pub mod epochs;
pub mod faults;
pub mod floor;
mod keys;
mod leadership;
mod log_ends;
pub mod outages;
mod replication;
pub mod revision;
pub mod seats;
pub mod staleness;
mod survey;

use std::collections::BTreeSet;

pub use digests::{Finding, compare};
pub use keys::{HeldKeys, Key, KeyId, Keys, MissingKey, Purpose, Remedy};
pub use leadership::{Leader, Leadership, LeadershipId};
pub use log_ends::LogEnds;
pub use replication::ReplicationState;
pub use survey::{Member, Obstacle, Survey, Unusable};

/// Identifies a member permanently. The ID of a removed member is never reused.
pub type MemberId = u64;

/// A set of members.
pub type Members = BTreeSet<MemberId>;

/// Returns whether these members are a majority of each set of voters. There are two sets during
/// some membership changes.
pub fn is_majority(members: &Members, voters: &[Members]) -> bool {
    let of_set = |set: &Members| set.intersection(members).count() > set.len() / 2;
    !voters.is_empty() && voters.iter().all(of_set)
}

//! The Raft log of the masters. Every member applies the same entries in the same order to its
//! state machine.
//!
//! This is not a database. The state machine lives in memory; this crate ensures that it can be
//! rebuilt from the snapshot and log on disk, and that a majority has stored each command before
//! its outcome is returned. No other crate uses the consensus engine, openraft.
//!
//! ```text
//!   propose ──► store ──► node ──► engine ──► log ──► writer thread ──► RocksDB (log, meta)
//!      ▲                            │  ▲                  one queue, group commit, fsync
//!      │                            │  └──── network::server ◄──── other members (gRPC)
//!      │                            ├──────► network::client ────► other members
//!      └──── outcome ◄── machine ◄──┘ apply, in order
//!                           │ freeze, restore
//!                           └──► snapshot ──► RocksDB (sm): chunks of the latest snapshot
//! ```
//!
//! Read the files at the top first, which define the API: `machine` (what is replicated), `store`
//! (the handle), `options`, `status`, `leadership` (who leads) and `error`. Continue with `node`, a
//! running member, and `node::startup`, which assembles it. Each other folder has one subject.
//!
//! A module whose state `Node` holds does not import `node`. Tasks that need the whole member are
//! in modules of their own, beside the state of their subject.
//!
//! The storage modules (`disk::db`, `disk::identity`, `log`, `snapshot` and those that they import)
//! do not depend on `node`, so `offline` can change the directory of a stopped member with them.
//!
//! Through `simulation`, a simulator controls randomness, disk delays and the network.

mod backup;
mod compaction;
mod disk;
mod election;
mod engine;
mod error;
pub mod faults;
mod health;
mod leadership;
mod lease;
mod log;
mod machine;
mod membership;
mod network;
mod node;
pub mod offline;
mod options;
mod peers;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
#[cfg(not(any(test, feature = "simulation")))]
mod simulation;
mod snapshot;
mod status;
mod store;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use backup::file::{FILE_FORMAT, FileError, SnapshotFile, SnapshotInfo};
pub use caprock_quorum::ReplicationState;
pub use caprock_quorum::seats::{Eviction, Intent, Move, Part, Reason, Step, Waiting};
pub use caprock_quorum::{Finding, HeldKeys, Key, KeyId, MemberId, MissingKey, Purpose, Remedy};
pub use caprock_quorum::{Leader, Leadership, LeadershipId};
pub use disk::free_space::wait_for_free_space;
pub use election::departure::{Departure, LastContact};
pub use error::{ApplyError, MemberError, OpenError, ProposeError, TransferError};
pub use health::latencies::Latencies;
pub use health::readiness::NotReady;
pub use health::replication::Replication;
pub use lease::resignation::Resignation;
pub use machine::{Committed, FrozenState, StateMachine};
pub use membership::changes::{RemovalGuard, RemovalPreparation};
pub use membership::epoch::Witnesses;
pub use membership::seats::Enrollment;
pub use options::Options;
pub use peers::keys::KeySource;
pub use snapshot::CHUNK_BYTES_MAX;
pub use status::{MemberStatus, Role, Status};
pub use store::{Proposed, Store};

/// The default log filter for openraft, which would otherwise warn about every heartbeat that a
/// dead member misses. Prepend it to the user's filter.
pub const LOG_FILTER: &str = "openraft=error";

/// A position in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogIndex(
    /// The index starts at 0, which is the initial membership entry.
    pub u64,
);

impl std::fmt::Display for LogIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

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
//! Reading order: `machine` (what is replicated), `store` (the handle), `options`, `status`,
//! `leadership` (who leads), `error`; then `node`, and `startup`, which puts the parts together:
//!
//! | | |
//! |---|---|
//! | state of `Node` | `lifecycle`, `published`, `storage`, `parts` |
//! | membership | `identity`, `formation`, `membership`, `joint`, `removal`, `epoch` |
//! | member addresses and log revisions | `peers`, `addresses`, `revisions`, `upgrade` |
//! | leases and reads | `acks`, `lease`, `reads`, `read_rounds`, `heartbeat_pause`, `resignation` |
//! | elections | `timeouts`, `contact`, `early_election`, `transfer` |
//! | log and state | `log`, `state`, `snapshot`, `network`, `replication` |
//! | size of the log | `compaction`, `deferral`, `log_sizes` |
//! | disks | `db`, `damage` (lost writes), `rollback` and `contradiction` (older copies), `space` |
//! | health | `usable`, `differing`, `readiness`, `monitor`, `supervision` |
//!
//! A module whose state `Node` holds does not import `node`. Tasks that need the whole member are
//! in modules of their own.
//!
//! The storage modules (`db`, `identity`, `log`, `snapshot` and those that they import) do not
//! depend on `node`, so `offline` can use them without a running member.
//!
//! `convert` defines what is on the wire and on disk. `file` is a snapshot outside of any member,
//! `offline` changes the directory of a member that is stopped. Through `runtime`, `determinism`
//! and `simulation` a simulator controls randomness, disk delays and the network.

mod acks;
mod addresses;
mod blocking;
mod calls;
mod compaction;
mod contact;
mod contradiction;
mod convert;
mod damage;
mod db;
mod deferral;
mod departure;
mod determinism;
mod differing;
mod digest;
mod early_election;
mod epoch;
mod error;
pub mod faults;
mod file;
mod formation;
mod heartbeat_pause;
mod identity;
mod joint;
mod keys;
mod latencies;
mod leadership;
mod lease;
mod lifecycle;
mod log;
mod log_sizes;
mod machine;
mod membership;
mod monitor;
mod network;
mod node;
pub mod offline;
mod options;
mod parts;
mod peers;
mod published;
mod read_rounds;
mod readiness;
mod reads;
mod removal;
mod replication;
mod resignation;
mod revisions;
mod rollback;
mod runtime;
mod save;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
#[cfg(not(any(test, feature = "simulation")))]
mod simulation;
mod snapshot;
mod space;
mod startup;
mod state;
mod status;
mod storage;
mod store;
mod supervision;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod timeouts;
mod transfer;
mod types;
mod upgrade;
mod usable;

pub use caprock_quorum::ReplicationState;
pub use caprock_quorum::revision::LAST_UNCOMMITTED;
pub use caprock_quorum::{Finding, HeldKeys, Key, KeyId, MemberId, MissingKey, Purpose, Remedy};
pub use departure::{Departure, LastContact};
pub use epoch::Witnesses;
pub use error::{ApplyError, MemberError, OpenError, ProposeError, TransferError};
pub use file::{FILE_FORMAT, FileError, SnapshotFile, SnapshotInfo};
pub use keys::KeySource;
pub use latencies::Latencies;
pub use machine::{Committed, FrozenState, StateMachine};
pub use options::Options;
pub use readiness::NotReady;
pub use replication::Replication;
pub use resignation::Resignation;
pub use snapshot::CHUNK_BYTES_MAX;
pub use space::wait_for_free_space;
pub use status::{Leadership, MemberStatus, Role, Status};
pub use store::{Proposed, Store};

/// The default log filter for openraft, which would otherwise warn about every heartbeat that a
/// dead member misses. Prepend it to the user's filter.
pub const LOG_FILTER: &str = "openraft=error";

/// The leader of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leader {
    /// The leader's member ID.
    pub member_id: MemberId,
    /// The leader's `host:port` address.
    pub address: String,
}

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

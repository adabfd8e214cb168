//! The replicated state of a Caprock cluster: agents, frameworks, tasks and executors, and
//! the one function that changes them.
//!
//! Every member applies the same log entries in the same order, and so holds the same [`Registry`].
//! The crate has no clock, randomness or I/O; an entry's timestamp comes from its proposer. The
//! leader's in-memory state, such as offers, filters, streams and timers, is in `caprock-leader`.
//!
//! ```text
//!   log ──► Entry ──► Registry::apply ──► Outcome ──► leader: events, orders, answers
//!                          │
//!          ┌───────────────┼──────────────────────┐
//!          ▼               ▼                      ▼
//!     clone: O(1)     SnapshotChunk ...       digest, diff, check_invariants
//!     view of a       to disk, to another     are the members equal, and is
//!     moment          member, and back        each of them sound?
//! ```
//!
//! The maps are persistent data structures: a clone shares everything with the original, and a
//! change copies only the path to the changed node. Readers and snapshots therefore use a clone and
//! never block `apply`.
//!
//! Where to start reading:
//! 1. the records: [`Agent`], [`Framework`], [`Task`], [`Executor`];
//! 2. `registry.rs`: the state and its queries;
//! 3. `apply.rs` and its submodules: one per group of commands;
//! 4. `outcome.rs`: the results of commands;
//! 5. `accounts.rs`: incremental resource accounting; `ledger.rs`, `retention.rs`: sizes in bytes;
//! 6. `snapshot.rs`, `digest.rs`, `invariants.rs`, `diff.rs`: the state as a whole.

mod accounts;
mod agent;
mod apply;
mod attempts;
mod audit;
pub mod closing;
mod diff;
mod digest;
mod drain;
mod executor;
mod failures;
mod faults;
mod features;
mod framework;
mod freed_ports;
mod history;
mod idempotency;
mod invariants;
mod job_tasks;
mod jobs;
mod journal;
mod ledger;
mod limits;
mod lists;
mod logouts;
mod maintenance;
mod migration;
mod openings;
mod operation;
mod outcome;
mod owners;
mod pki;
pub mod quarantine;
mod quota;
pub mod readiness;
mod registry;
mod removed;
mod retention;
mod revoked_users;
mod secrets;
pub mod settings;
mod snapshot;
mod summary;
mod task;
mod task_info;
mod task_status;
mod upgrade;

#[cfg(test)]
mod properties;
#[cfg(test)]
mod testing;

pub use agent::{Agent, Reachability};
pub use attempts::{Attempts, Outdated};
pub use audit::{AUDIT_RECORDS_MAX, AuditHistory, team_of_record};
pub use digest::{Digest, Hasher};
pub use drain::{Drain, DrainDeadline};
pub use executor::Executor;
pub use failures::FAILURES_KIND;
pub use features::{Feature, OLDEST_REVISION, REVISION};
pub use framework::{Framework, NAMED_AT_LABEL};
pub use freed_ports::FreedPorts;
pub use history::History;
pub use idempotency::{KEY_REUSED, Remembered, request_digest};
pub use journal::{Changes, JournalMark, KillRequest};
pub use limits::{DEFAULT_HISTORY, Limits};
pub use maintenance::{Machine, Maintenance};
pub use migration::{IMPORTED_REGISTRATION, MESOS_REGISTRATION};
pub use operation::{Operation, OperationUuid};
pub use outcome::{Outcome, Rejection};
pub use owners::{Accounts, OwnerUsage};
pub use pki::{PkiState, claimed_id, is_reusable, login_of};
pub use quota::{DEFAULT_WEIGHT, Quota, amounts_text};
pub use registry::{Registry, entry};
pub use removed::RemovedAgent;
pub use secrets::Secrets;
pub use snapshot::RestoreError;
pub use summary::TaskSummary;
pub use task::{Kill, Task};
pub use task_info::PackedTaskInfo;
pub use task_status::PackedStatus;
pub use upgrade::{Unsupported, needed_revision, to_revision};

/// Position of an entry in the log.
pub type LogIndex = u64;

/// The format version of the entries and records that this build writes. It cannot read newer ones.
pub const FORMAT: u32 = 1;

/// Persistent ordered map: its clone costs O(1).
pub type Map<K, V> = rpds::RedBlackTreeMapSync<K, V>;

/// Persistent ordered set: its clone costs O(1).
pub type Set<T> = rpds::RedBlackTreeSetSync<T>;

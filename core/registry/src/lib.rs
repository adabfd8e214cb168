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
mod diff;
mod digest;
mod drain;
mod executor;
mod failures;
mod faults;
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
mod maintenance;
mod migration;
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
pub use framework::{Framework, NAMED_AT_LABEL};
pub use freed_ports::FreedPorts;
pub use history::History;
pub use idempotency::{KEY_REUSED, Remembered, request_digest};
pub use journal::{Changes, JournalMark};
pub use limits::{DEFAULT_HISTORY, Limits};
pub use maintenance::{Machine, Maintenance};
pub use migration::{IMPORTED_REGISTRATION, MESOS_REGISTRATION};
pub use operation::{Operation, OperationUuid};
pub use outcome::{Outcome, Rejection};
pub use owners::{Accounts, OwnerUsage};
pub use pki::PkiState;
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

/// The revision of the entry format, which increases with each addition; see [`to_revision`].
pub const REVISION: u32 = 9;

/// The first revision that records the SUBSCRIBE attempts and the departure of a scheduler.
pub const ATTEMPTS_REVISION: u32 = 9;

/// The first revision that keeps audit records for each team, and names the job of a failed task.
pub const AUDIT_BY_TEAM_REVISION: u32 = 9;

/// The first revision that supports the hold after a restore or a recovery.
pub const HOLD_REVISION: u32 = 8;

/// The first revision in which a drain can have a deadline, and can be cancelled.
pub const DRAINS_REVISION: u32 = 8;

/// The first revision whose members know the DNS names in the templates of jobs.
pub const DNS_NAMES_REVISION: u32 = 8;

/// The first revision that supports the policies of teams, and moving a job to another team.
pub const OWNERS_REVISION: u32 = 8;

/// The first revision that supports revoked users, RS256 task tokens, and the tokens that masters
/// sign for people.
pub const LOGIN_REVISION: u32 = 8;

/// The first revision that supports teams. They must not be written earlier.
pub const TEAMS_REVISION: u32 = 7;

/// The first revision with the environments of scripts, and their dependencies and constraints.
pub const SLURM_REVISION: u32 = 8;

/// The first revision that stores the rules of time zones, and knows the filters of templates.
pub const JOB_VALUES_REVISION: u32 = 8;

/// The first revision whose members take the limits of the history from the log.
pub const HISTORY_REVISION: u32 = 6;

/// The first revision whose members accept launches on revocable resources that an agent lends.
pub const LENDING_REVISION: u32 = 6;

/// The first revision whose members record which scheduler instance has subscribed.
pub const SCHEDULER_FENCE_REVISION: u32 = 5;

/// The first revision whose members store receipts with idempotency keys.
pub const RECEIPTS_REVISION: u32 = 6;

/// The first revision that supports job records. They must not be written earlier.
pub const JOBS_REVISION: u32 = 2;

/// The first revision whose members understand schema 2 of the job records.
pub const JOBS_SCHEMA_2_REVISION: u32 = 5;

/// The first revision whose members understand routes and sidecars in job records.
pub const JOB_ROUTES_REVISION: u32 = 6;

/// The first revision that supports CAs, join tokens and certificates.
pub const IDENTITY_REVISION: u32 = 3;

/// The first revision whose members enforce the name in a join token, and do not identify an agent
/// by a host name in a certificate of the cluster's own CA.
pub const CERTIFIED_NAMES_REVISION: u32 = 5;

/// The first revision whose members keep their state at a checkpoint entry.
pub const CHECKPOINT_REVISION: u32 = 6;

/// The first revision that supports secrets. They must not be written earlier.
pub const SECRETS_REVISION: u32 = 5;

/// The first revision in which an audit record has its own timestamp.
pub const AUDIT_TIME_REVISION: u32 = 5;

/// The first revision whose members keep the details of events, and record task failures.
pub const EVENTS_REVISION: u32 = 5;

/// The first revision whose imports have unreachable and gone agents, and can be incomplete.
pub const LOST_AGENTS_IMPORT_REVISION: u32 = 6;

/// The first revision that supports Mesos agents, imports and the state of a migration.
pub const MIGRATION_REVISION: u32 = 5;

/// Persistent ordered map: its clone costs O(1).
pub type Map<K, V> = rpds::RedBlackTreeMapSync<K, V>;

/// Persistent ordered set: its clone costs O(1).
pub type Set<T> = rpds::RedBlackTreeSetSync<T>;

//! What all crates of the master share: its flags, its copy of the replicated state, and the audit
//! records and events that accompany each change.
//!
//! ```text
//!   entry ──► audit ──► raft-store ──► machine ──► published ──► readers
//! ```
//!
//! Reading order: [`config`] and [`member`] (the flags, and the names of this master); [`machine`]
//! and [`published`] (the state, and what readers see of it); [`settings`] (the configuration that
//! is in effect); [`freshness`] (the age of the state) and
//! [`epochs`]; [`audit`], [`idempotency`] and [`events`] (what an entry carries besides its
//! command). [`chores`] restarts background tasks.

// The comments of flags are also their help text, where markup would be printed.
#![allow(rustdoc::bare_urls)]

pub mod announcement;
pub mod audit;
pub mod chores;
pub mod config;
pub mod epochs;
pub mod events;
pub mod file_certificates;
pub mod freshness;
pub mod idempotency;
pub mod machine;
pub mod member;
pub mod published;
pub mod requests;
pub mod secret_names;
pub mod settings;

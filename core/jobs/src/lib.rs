//! The job runner behind `caprock job`: a queue for batch jobs, and a supervisor for services.
//!
//! It is a part of the leader, written as a pure state machine. Time, status updates and the
//! allocator's [`Supply`](caprock_leader::Supply) are inputs, and each step produces [`Effects`]:
//! records for the replicated log, then claims and calls. `master/driver` adds the I/O. To
//! operators its tasks belong to the framework `jobs`, which receives no offers.
//!
//! ```text
//!   submit, cancel ──┐                 ┌──► records ──► the log, on all members
//!   supply, updates ─┼──► Jobs ────────┤
//!   time ────────────┘   jobs, runs    └──► claims and calls, once the records are written
//! ```
//!
//! State that must survive a failover is written before the runner acts on it. Launches are not
//! recorded here, because the registry already has them: a new leader reads the records and then
//! adopts the registry's tasks ([`Jobs::reconcile`]). A terminal status is acknowledged only after
//! its record is written, so every task is always in the registry or in a record.
//!
//! Reading order: [`spec`] and `check` (what users submit), [`job`] (its state), `record` (the
//! stored format), `jobs` (the state machine), `jobs/round` (placement and eviction), [`session`]
//! (its steps in a leader), [`timeline`] (how attempts ended),
//! [`view`] (API responses), [`access`] (who may see and change a job).

pub mod api;
pub mod bare;
pub mod changes;
mod check;
pub mod cluster;
mod constraint;
mod contact;
mod cron;
mod default_name;
pub mod deployment;
pub mod drains;
mod faults;
mod fields;
mod file;
pub mod hold;
pub mod identity;
mod ids;
mod index_set;
pub mod job;
mod jobs;
mod named_ports;
mod options;
pub mod plan;
pub mod queue;
mod reason;
mod record;
pub mod registry;
mod revision;
pub mod routes;
mod schema;
pub mod session;
pub mod slurm;
pub mod spec;
mod synonyms;
mod task;
pub mod timeline;
pub mod usage;
pub mod view;
pub mod zones;

pub use caprock_model::template::{DNS_DOMAIN_VARIABLE, DNS_NAME_VARIABLE};
pub use check::{Problem, check, warnings};
pub use cron::schedule_warning;
pub use fields::Either;
pub use job::{Index, JobId, Phase};
pub use jobs::{
    Action, Effects, Jobs, KnownTask, QueueLimits, Record, Refusal, RestoreError, Submission,
};
pub use jobs::{Availability, Booking, Displaced, Fate, Obstacle, Outlook};
pub use jobs::{access, split_write};
pub use queue::{Order, Rules};
pub use schema::json_schema;
pub use spec::{Spec, read};
pub use task::{is_instance, job_of_task};

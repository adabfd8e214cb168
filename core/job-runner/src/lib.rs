//! The job runner behind `caprock job`: a queue for batch jobs, and a supervisor for services.
//!
//! It is a part of the leader, written as a pure state machine. Time, status updates and the
//! allocator's [`Supply`](caprock_leader_api::Supply) are inputs, and each step produces
//! [`Effects`]: records for the replicated log, then claims and calls. `master/driver` adds the
//! I/O. To operators its tasks belong to the framework `jobs`, which receives no offers.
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
//! [`caprock_jobs`] defines what a job is. Reading order here: [`job`] (its state in memory),
//! `task` (its Mesos tasks), `runner` (the state machine, with the queue, services, schedules and
//! history), [`session`] (its steps in a leader).
//!
//! | Term | Meaning |
//! |---|---|
//! | dry run | the prediction of a request, which users know as `caprock job plan` |
//! | backfill plan | the booked starts of waiting runs, which later runs must not delay |
//! | hold | a user keeps a batch job from starting |
//! | quarantine | work waits for an operator after a restore; APIs and stored formats say "held" |
//! | stand-in | the definition of a job that a restore has lost, as far as its tasks show it |
//! | claim | a request to the leader for resources |
//! | volume binding | ties an instance to the agent of its volumes; its record is `claim/...` |

pub mod bare;
mod cluster;
mod faults;
pub mod job;
pub mod quarantine;
mod runner;
pub mod scripts;
pub mod session;
mod task;

pub use caprock_model::template::{DNS_DOMAIN_VARIABLE, DNS_NAME_VARIABLE};

pub use job::Phase;
pub use runner::{
    Action, Availability, Booking, Displaced, EarlyExpiry, Effects, Fate, Jobs, KnownTask,
    NotStored, Obstacle, Outlook, Refusal, RestoreError, SUBMISSION_BYTES_MAX, Standby, Submission,
    View, Write, access, split_write,
};

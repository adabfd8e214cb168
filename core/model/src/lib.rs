//! The cluster's value types and their arithmetic: IDs, time, roles, resources, tasks and message
//! validation.
//!
//! This crate holds no state and makes no decisions: it does not know which agents, frameworks or
//! offers exist. Every function is pure.
//!
//! ```text
//!   wire messages (caprock_proto)
//!        |                                    ^
//!        | from_protos, From<&proto>          | to_protos, to_proto
//!        v                                    |
//!   ids  time  role  resources  capabilities  task  attribute  constraints
//!        |
//!        v
//!   validate: Ok, or Mesos' error message
//! ```
//!
//! Reading order: [`ids`], [`time`], [`role`]; then [`resources`], the central type; [`task`],
//! [`framework`], [`capabilities`]; [`attribute`] and [`constraints`]; [`inventory`], which master
//! and agent use to compare state; and finally [`validate`]. [`template`] is the syntax of the
//! templates in job files, and [`job_task`] is how the facts about a job's task are encoded.
//! [`scheduler_view`] and [`offer_delay`] are the exception to the rule above: they are the pure
//! state of a process that holds a scheduler's stream across failovers.

pub mod account;
pub mod attribute;
pub mod capabilities;
pub mod confinement;
pub mod constraints;
pub mod disk_usage;
mod error_code;
pub mod exit;
pub mod faults;
pub mod framework;
pub mod host_access;
pub mod ids;
pub mod inventory;
pub mod job_runner;
pub mod job_task;
pub mod lending;
pub mod log_line;
pub mod marks;
pub mod offer_delay;
pub mod opening;
pub mod operation;
pub mod outage;
pub mod owner;
pub mod random;
pub mod release;
pub mod resources;
pub mod role;
pub mod scheduler_view;
pub mod secrets;
pub mod shell;
pub mod sizes;
pub mod task;
pub mod team;
pub mod template;
pub mod time;
pub mod tree;
pub mod units;
pub mod validate;

pub use capabilities::{AgentCapabilities, Capabilities};
pub use confinement::{Confinement, Protection};
pub use constraints::{AgentTraits, OfferConstraints};
pub use error_code::ErrorCode;
pub use framework::roles_of;
pub use ids::{AgentId, ContainerId, ExecutorId, FrameworkId, OfferId, OperationId, TaskId};
pub use inventory::Inventory;
pub use random::SplitMix64;
pub use resources::{
    Amount, Items, Name, Quantities, Ranges, Reservation, ReservationKind, Resource, ResourceError,
    Resources, Scalar,
};
pub use role::Role;
pub use time::{DurationMs, Millis, format_duration};
pub use units::parse_duration;
pub use validate::Invalid;

//! The job runner in the simulated cluster: the real `caprock_job_runner::session` in each leader,
//! and a user who submits dependency graphs, updates services and cancels jobs.

mod arrays;
mod contention;
pub mod full_queue;
mod gangs;
mod maintenance;
pub mod nightly;
mod planning;
pub mod projects;
mod receipts;
pub mod releases;
mod runner;
pub mod short_tasks;
mod standby;
mod teams;
mod updates;
mod user;
pub mod writers;

pub use arrays::{SWEEP, plan_arrays};
pub use contention::TOO_MANY_PORTS;
pub use gangs::{GPU_ROLE, plan_gangs};
pub use planning::plan_time_limits;
pub use runner::Runner;
pub use teams::{TEAMS, as_principal, plan_teams};
pub use updates::UNREADY;
pub use user::{
    CANARY, LOST_AFTER_TICKS, PROGRESS_DEADLINE_TICKS, Program, Request, SERVICES, User, plan,
};

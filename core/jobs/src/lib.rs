//! What a job is: its definition, its checks, its stored records and its views in the API.
//!
//! `caprock-job-runner` runs jobs, and depends on this crate. This one needs neither the leader nor
//! the allocator.
//!
//! Reading order: [`spec`] (what users submit), [`check()`] (which of it is valid), [`timeline`]
//! and [`deployment`] (how attempts and updates have ended), [`record`] (the stored format),
//! [`view`] and [`api`] (responses and requests).

pub mod api;
pub mod changes;
pub mod check;
pub mod deployment;
pub mod ids;
pub mod queue;
pub mod record;
pub mod routes;
pub mod spec;
pub mod timeline;
pub mod uploads;
pub mod usage;
pub mod view;

pub use check::{Problem, check, warnings};
pub use ids::{Index, JobId, job_of_task};
pub use queue::{Order, QueueLimits, Rules};
pub use record::Record;
pub use spec::fields::Either;
pub use spec::schema::json_schema;
pub use spec::{Spec, read};

//! Builds the responses to read calls from one consistent snapshot, without holding a lock or
//! blocking a writer. This module has the v1 API messages; the legacy JSON formats are in `legacy`.

mod agents;
mod answers;
mod executors;
mod fields;
mod frameworks;
pub(crate) mod json;
mod maintenance;
mod operations;
mod quota;
mod responses;
mod tasks;

pub(crate) use agents::{agent, pid};
pub use answers::Answers;
pub(crate) use answers::Question;
pub(crate) use frameworks::{framework, is_recovered};
pub(crate) use maintenance::{maintenance_schedule, maintenance_status};
pub(crate) use operations::operations;
pub(crate) use quota::{quota_status, weight_infos};
pub(crate) use responses::{Part, append_part, append_subscribed, write_response};
pub(crate) use tasks::task;

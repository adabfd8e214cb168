//! Builds the responses to read calls from one consistent snapshot, without holding a lock or
//! blocking a writer. This module has the v1 API messages; the legacy JSON formats are in
//! `http/legacy`.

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
mod roles;
mod snapshot;
mod tasks;

pub use agents::{agent, pid};
pub use answers::{Answers, Question};
pub use frameworks::{framework, is_recovered};
pub use maintenance::{maintenance_schedule, maintenance_status};
pub use operations::operations;
pub use quota::{quota_status, weight_infos};
pub use responses::{Part, append_part, append_subscribed, write_response};
pub use roles::{RoleUse, role_uses, roles};
pub use snapshot::{Snapshot, completed_tasks, live_tasks, shown_state, unreachable_tasks};
pub use tasks::task;

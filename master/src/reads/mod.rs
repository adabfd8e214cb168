//! Builds the responses to read calls from one consistent snapshot, without holding a lock or
//! blocking a writer. This module has the v1 API messages; the legacy JSON formats are in
//! `http/legacy`.

mod agents;
mod answers;
mod executors;
mod frameworks;
pub(crate) mod json;
mod lists;
mod maintenance;
mod operations;
mod quota;
mod roles;
mod snapshot;
mod tasks;

pub use agents::{agent, agents, pid};
pub use answers::{Answers, Question};
pub use executors::executors;
pub use frameworks::{framework, frameworks, is_recovered};
pub use lists::{append_response, state as write_state, write_response};
pub use maintenance::{maintenance_schedule, maintenance_status};
pub use operations::operations;
pub use quota::{quota_status, weight_infos};
pub use roles::{RoleUse, role_uses, roles};
pub use snapshot::Snapshot;
pub use tasks::{completed_tasks, live_tasks, shown_state, task, tasks, unreachable_tasks};

use caprock_proto::mesos::v1::master::response;

/// Builds the GET_STATE response.
pub fn state(snapshot: &Snapshot) -> response::GetState {
    response::GetState {
        get_tasks: Some(tasks(snapshot)),
        get_executors: Some(executors(snapshot)),
        get_frameworks: Some(frameworks(snapshot)),
        get_agents: Some(agents(snapshot)),
    }
}

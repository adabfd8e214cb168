//! `POST /kill-task`: an operator kills a task in the same way as its scheduler would.

use std::sync::Arc;

use caprock_http::reply;
use caprock_master_access::{Approved, Caller};
use caprock_master_driver::{Answer, DriverHandle, answer};
use caprock_master_state::events::Notice;
use caprock_master_state::published::Published;
use caprock_proto::caprock::registry::{AuditRecord, RequestKill};
use caprock_proto::mesos::v1::{DurationInfo, KillPolicy};
use caprock_registry::Registry;
use http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::api::{self, Accepted, Body, State};

const EXAMPLE: &str = r#"{"framework_id": "...", "task_id": "...", "grace_period_ms": 5000}"#;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "KillTask")]
pub(crate) struct Request {
    framework_id: String,
    task_id: String,
    /// Replaces the grace period of the task's kill policy.
    grace_period_ms: Option<u32>,
}

pub(crate) async fn kill(
    State(published): State<Arc<Published>>,
    State(driver): State<DriverHandle>,
    caller: Caller,
    body: Body<Request>,
) -> api::Answer<Accepted> {
    let request = body.expecting(EXAMPLE)?;
    let kill = RequestKill {
        framework_id: request.framework_id,
        task_id: request.task_id,
        kill_policy: request.grace_period_ms.map(|ms| KillPolicy {
            grace_period: Some(DurationInfo {
                nanoseconds: i64::from(ms) * 1_000_000,
            }),
        }),
        ..RequestKill::default()
    };
    let (kill, event) = admit(&published.registry(), &caller, kill)?;
    Ok(Accepted::from(match driver.kill_task(kill, event).await {
        Answer::Reply(verdict) => answer::reply(verdict),
        Answer::Stream(_) => reply::status_line(StatusCode::INTERNAL_SERVER_ERROR),
    }))
}

/// Checks that the caller may kill the task and that it can be killed. Also returns the event.
fn admit(
    registry: &Registry,
    caller: &Caller,
    kill: RequestKill,
) -> api::Answer<(Approved<RequestKill>, AuditRecord)> {
    let (kill, framework, task) = caller.approve_kill(kill, registry)?;
    let id = &task.id;
    if framework.unreachable_tasks.contains_key(id) {
        let text = format!(
            "The agent of task {id} is unreachable: wait until it returns, or remove it with \
             'caprock agent gone {}'",
            task.agent_id
        );
        return Err(reply::text(StatusCode::CONFLICT, text).into());
    }
    if task.has_ended() || framework.task(id).is_none() {
        return Err(reply::text(StatusCode::CONFLICT, format!("Task {id} is terminal")).into());
    }
    let agent = registry.agent(&task.agent_id);
    let hostname = agent.map_or(task.agent_id.as_str(), |agent| &agent.info.hostname);
    let name = &framework.info.name;
    let message = format!("killed task {id} of {name} on {hostname}");
    let notice = Notice::new("task", "killed", message).of_task(registry, task);
    // Kills have their own history, so that a flood of task failures does not evict them.
    Ok((kill, notice.stored_as("kill").record(caller.principal())))
}

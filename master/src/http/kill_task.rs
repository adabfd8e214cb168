//! `POST /kill-task`: an operator kills a task in the same way as its scheduler would.

use caprock_auth::acl::Action;
use caprock_http::{Reply, reply};
use caprock_model::{FrameworkId, TaskId};
use caprock_proto::caprock::registry::{AuditRecord, RequestKill};
use caprock_proto::mesos::v1::{DurationInfo, KillPolicy};
use caprock_registry::Registry;
use http::StatusCode;
use schemars::JsonSchema;
use serde::Deserialize;

use super::answer;
use crate::access::Acls;
use crate::access::owners::TaskOwner;
use crate::driver::{Answer, DriverHandle};
use crate::events::Notice;
use crate::published::Published;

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

pub(super) async fn handle(
    published: &Published,
    acls: &Acls,
    driver: &DriverHandle,
    principal: Option<String>,
    body: &[u8],
) -> Reply {
    let request: Request = match serde_json::from_slice(body) {
        Ok(request) => request,
        Err(error) => return reply::bad_request(format!("Expecting {EXAMPLE}: {error}")),
    };
    let admitted = admit(&published.registry(), acls, principal.as_deref(), &request);
    let event = match admitted {
        Ok(event) => event,
        Err((status, text)) => return reply::text(status, text),
    };
    let kill = RequestKill {
        framework_id: request.framework_id,
        task_id: request.task_id,
        kill_policy: request.grace_period_ms.map(|ms| KillPolicy {
            grace_period: Some(DurationInfo {
                nanoseconds: i64::from(ms) * 1_000_000,
            }),
        }),
    };
    match driver.kill_task(principal, kill, event).await {
        Answer::Reply(verdict) => answer::reply(verdict),
        Answer::Stream(_) => reply::status_line(StatusCode::INTERNAL_SERVER_ERROR),
    }
}

/// Checks that the caller may kill the task and that it can be killed. Returns the kill's event.
fn admit(
    registry: &Registry,
    acls: &Acls,
    principal: Option<&str>,
    request: &Request,
) -> Result<AuditRecord, (StatusCode, String)> {
    let id = TaskId::from(request.task_id.as_str());
    let framework = registry.framework(&FrameworkId::from(request.framework_id.as_str()));
    let found = framework.and_then(|framework| {
        let mut completed = framework.completed_tasks.iter().rev();
        let task = framework.task(&id).or(framework.unreachable_tasks.get(&id));
        Some((
            framework,
            task.or_else(|| completed.find(|it| it.id == id))?,
        ))
    });
    let acls = &acls.common();
    let forbidden = || {
        let text = format!(
            "Not authorized to kill task {id}: it needs kill_nested_containers, or the permissions \
             'submitter' in the task's team"
        );
        Err((StatusCode::FORBIDDEN, text))
    };
    let Some((framework, task)) = found else {
        // Otherwise the status would reveal which tasks other users have.
        if !acls.allows_all(Action::KillNestedContainers, principal) {
            return forbidden();
        }
        let text = format!("Framework {} has no task {id}", request.framework_id);
        return Err((StatusCode::NOT_FOUND, text));
    };
    let owner = TaskOwner::of(framework, task);
    let owner = owner.get();
    if !acls.allows_on(Action::KillNestedContainers, principal, owner) {
        return forbidden();
    }
    if framework.unreachable_tasks.contains_key(&id) {
        let text = format!(
            "The agent of task {id} is unreachable: wait until it returns, or remove it with \
             'caprock agent gone {}'",
            task.agent_id
        );
        return Err((StatusCode::CONFLICT, text));
    }
    if task.has_ended() || framework.task(&id).is_none() {
        return Err((StatusCode::CONFLICT, format!("Task {id} is terminal")));
    }
    let agent = registry.agent(&task.agent_id);
    let hostname = agent.map_or(task.agent_id.as_str(), |agent| &agent.info.hostname);
    let name = &framework.info.name;
    let message = format!("killed task {id} of {name} on {hostname}");
    let notice = Notice::new("task", "killed", message)
        .with("task_id", &id)
        .with("task", &task.info.name())
        .with("user", owner.user)
        .with("team", owner.team.unwrap_or_default())
        .with("agent_id", &task.agent_id)
        .with("hostname", hostname)
        .of_framework(framework.id.as_str(), &framework.info);
    // Kills have their own history, so that a flood of task failures does not evict them.
    Ok(notice.stored_as("kill").record(principal))
}

//! `/tasks`, and a task, a status and an executor as the older endpoints show them.

use std::cmp::Reverse;
use std::sync::Arc;

use anyhow::anyhow;
use caprock_master_access::reads::{
    Snapshot, completed_tasks, live_tasks, shown_state, unreachable_tasks,
};
use caprock_model::secrets::redacted;
use caprock_proto::mesos::v1::{self, TaskStatus};
use caprock_registry::{Executor, Task};

use super::{Parameters, resources};
use crate::reads::json::{self, Object};

/// The default page size.
const LIMIT: usize = 100;

/// Returns one page of all tasks in the order of their first statuses.
pub fn page(snapshot: &Snapshot, parameters: &Parameters, out: &mut Vec<u8>) -> anyhow::Result<()> {
    let number = |name: &str, default: usize| match parameters.get(name) {
        None => Ok(default),
        // A negative limit means no limit. The CLI passes -1.
        Some(text) => match text.parse::<i64>() {
            Ok(number) => Ok(usize::try_from(number).unwrap_or(usize::MAX)),
            Err(_) => Err(anyhow!(
                "Failed to parse '{name}': '{text}' is not a number"
            )),
        },
    };
    let (limit, offset) = (number("limit", LIMIT)?, number("offset", 0)?);
    let wanted = |name: &str, value: &str| parameters.get(name).is_none_or(|only| only == value);
    let mut tasks: Vec<&Arc<Task>> = live_tasks(snapshot)
        .chain(unreachable_tasks(snapshot))
        .chain(completed_tasks(snapshot))
        .filter(|task| wanted("framework_id", task.framework_id.as_str()))
        .filter(|task| wanted("task_id", task.id.as_str()))
        .collect();
    // Tasks without a status sort first. IDs break ties so that pages do not overlap.
    let place = |task: &Arc<Task>| {
        let first_seconds = task.statuses.first().and_then(|status| status.timestamp);
        let first_us = (first_seconds.unwrap_or(0.0) * 1e6) as i64;
        (
            first_us,
            task.launched_at,
            task.framework_id.clone(),
            task.id.clone(),
        )
    };
    match parameters.get("order").map(String::as_str) {
        Some("asc") => tasks.sort_by_cached_key(|task| place(task)),
        _ => tasks.sort_by_cached_key(|task| Reverse(place(task))),
    }
    let shown = tasks.into_iter().skip(offset).take(limit);
    json::append(out, |o| o.list("tasks", shown, |o, one| task(o, one)));
    Ok(())
}

/// Writes the fields of one task.
pub fn task(o: &mut Object<'_>, task: &Task) {
    let info = task.info.without_resources();
    o.field("id", task.id.as_str());
    o.field("name", &info.name);
    o.field("framework_id", task.framework_id.as_str());
    let executor_id = if task.is_command {
        ""
    } else {
        task.executor_id.as_str()
    };
    o.field("executor_id", executor_id);
    o.field("slave_id", task.agent_id.as_str());
    o.field("state", shown_state(task).as_str_name());
    o.object("resources", |o| resources::write(o, &task.resources));
    if !info.limits.is_empty() {
        o.object("limits", |o| {
            for (name, limit) in &info.limits {
                match limit.value.is_finite() {
                    true => o.field(name, limit.value),
                    false => o.field(name, "Infinity"),
                }
            }
        });
    }
    let role = task.resources.allocation_role();
    o.optional("role", role.as_ref().map(|role| role.as_str()));
    o.list("statuses", &task.statuses, |o, one| status(o, &one.whole()));
    let command = info.command.as_ref();
    o.optional("user", command.and_then(|command| command.user.as_ref()));
    o.optional("labels", info.labels.as_ref().map(|list| &list.labels));
    o.optional("discovery", info.discovery.as_ref());
    o.optional("container", redacted(&info.container));
    o.optional("health_check", redacted(&info.health_check));
}

fn status(o: &mut Object<'_>, status: &TaskStatus) {
    o.field("state", status.state().as_str_name());
    o.field("timestamp", status.timestamp.unwrap_or(0.0));
    o.optional("labels", status.labels.as_ref().map(|list| &list.labels));
    o.optional("container_status", status.container_status.as_ref());
    o.optional("healthy", status.healthy);
}

/// Writes the fields of one executor.
pub fn executor(o: &mut Object<'_>, executor: &Executor) {
    let info = &executor.info;
    o.field("executor_id", executor.id.as_str());
    o.field("name", info.name());
    o.field("framework_id", executor.framework_id.as_str());
    o.object("command", |o| {
        if let Some(command) = &info.command {
            write_command(o, command);
        }
    });
    o.object("resources", |o| resources::write(o, &executor.resources));
    let role = executor.resources.allocation_role();
    o.optional("role", role.as_ref().map(|role| role.as_str()));
    o.optional("labels", info.labels.as_ref().map(|list| &list.labels));
    if info.r#type.is_some() {
        o.field("type", info.r#type().as_str_name());
    }
    o.field("slave_id", executor.agent_id.as_str());
}

fn write_command(o: &mut Object<'_>, command: &v1::CommandInfo) {
    o.optional("shell", command.shell);
    o.optional("value", command.value.as_ref());
    o.field("argv", &command.arguments);
    o.optional("environment", redacted(&command.environment));
    o.list("uris", &command.uris, |o, uri| {
        o.field("value", &uri.value);
        o.field("executable", uri.executable());
    });
}

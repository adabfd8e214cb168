//! Commands for launched tasks: status updates, acknowledgements and kills.

use std::sync::Arc;

use caprock_model::job_task::list;
use caprock_model::task::is_terminal;
use caprock_model::{FrameworkId, TaskId};
use caprock_proto::caprock::registry::{
    AcknowledgeTask, RecordUpdates, RecordedUpdate, RequestKill,
};
use caprock_proto::mesos::v1::TaskState;

use super::Moment;
use crate::ledger::Measured;
use crate::outcome::{Outcome, Rejection};
use crate::{Kill, Registry, Task};

/// Records updates individually. The outcome lists those that were ignored.
pub(super) fn record_updates(
    registry: &mut Registry,
    moment: Moment,
    record: &RecordUpdates,
) -> Result<Outcome, Rejection> {
    let mut ignored = Vec::new();
    for update in &record.updates {
        if let Err(rejection) = record_update(registry, moment, update) {
            let task_id = update
                .status
                .as_ref()
                .map(|status| TaskId::from(&status.task_id));
            let framework_id = FrameworkId::from(update.framework_id.as_str());
            ignored.push((framework_id, task_id.unwrap_or_default(), rejection));
        }
    }
    Ok(Outcome::Recorded { ignored })
}

fn record_update(
    registry: &mut Registry,
    moment: Moment,
    update: &RecordedUpdate,
) -> Result<(), Rejection> {
    let malformed = |text: &str| Rejection::Malformed(text.to_owned());
    let status = update
        .status
        .as_ref()
        .ok_or_else(|| malformed("Update without a status"))?;
    let (Ok(state), Ok(latest_state)) = (
        TaskState::try_from(status.state),
        TaskState::try_from(update.latest_state),
    ) else {
        return Err(malformed("Update with an unknown state"));
    };
    let framework_id = FrameworkId::from(update.framework_id.as_str());
    let task = known_task(registry, &framework_id, &TaskId::from(&status.task_id))?;
    if !update.agent_id.is_empty() && task.agent_id != *update.agent_id {
        return Err(Rejection::OtherAgent(
            task.id.clone(),
            task.agent_id.clone(),
        ));
    }
    let before = task.clone();
    if let Some(first) = list::of_status(status).filter(|_| registry.is_job_runner(&framework_id)) {
        if before.list().is_none_or(|own| own != *first) {
            return Err(Rejection::UnknownTask(before.id.clone()));
        }
        if list::is_return(status) {
            // It has never run, so it has no place in the history.
            registry.take_task(&framework_id, &before.id, false);
            return Ok(());
        }
    }
    let mut after = Task::clone(&before);
    after.record(status, state, latest_state)?;
    let frees = after.has_ended() && !before.has_ended();
    let ends = is_terminal(state) && after.status_uuid.is_empty();
    if after.end_was_reported() && !before.end_was_reported() {
        registry.record_failure(moment, &after, status);
    }
    registry
        .ledger
        .exchange_task(&after, before.size(), after.size());
    if let Some(framework) = registry.framework_mut(&framework_id) {
        if frees {
            framework.vacate(&after);
        }
        framework.summary.update(&before, &after);
        framework
            .tasks
            .insert_mut(before.id.clone(), Arc::new(after));
    }
    registry.journal.note_task(&framework_id, &before.id);
    if before.kill.is_some() && latest_state == TaskState::TaskKilling {
        registry
            .journal
            .note_answered_kill(&framework_id, &before.id);
    }
    if frees {
        registry.release_task(&before);
    }
    if ends {
        complete(registry, &framework_id, &before.id);
    }
    Ok(())
}

/// Completes a task when its terminal update is acknowledged, which frees its ID.
pub(super) fn acknowledge(
    registry: &mut Registry,
    call: &AcknowledgeTask,
) -> Result<Outcome, Rejection> {
    let framework_id = FrameworkId::from(call.framework_id.as_str());
    let task = known_task(
        registry,
        &framework_id,
        &TaskId::from(call.task_id.as_str()),
    )?;
    let task_id = task.id.clone();
    let is_last = !call.uuid.is_empty() && task.status_uuid == call.uuid;
    if !is_last || !task.end_was_reported() {
        return Err(Rejection::NotTheLastUpdate(task_id));
    }
    complete(registry, &framework_id, &task_id);
    Ok(Outcome::Applied)
}

/// Records a kill request until the task terminates. This is idempotent.
pub(super) fn request_kill(
    registry: &mut Registry,
    moment: Moment,
    request: &RequestKill,
) -> Result<Outcome, Rejection> {
    let framework_id = FrameworkId::from(request.framework_id.as_str());
    let task = known_task(
        registry,
        &framework_id,
        &TaskId::from(request.task_id.as_str()),
    )?;
    if !task.has_ended() {
        let task_id = task.id.clone();
        registry
            .journal
            .note_kill(&framework_id, &task_id, moment.index);
        edit(registry, &framework_id, &task_id, |task| {
            // A later request can only hurry a task that is already being killed.
            let requested_by = match task.kill.take() {
                Some(first) => first.requested_by,
                None => request.requested_by.as_deref().map(Into::into),
            };
            task.kill = Some(Kill {
                policy: request.kill_policy,
                requested_by,
            });
        });
    }
    Ok(Outcome::Applied)
}

/// Returns an active or unacknowledged terminal task, or the reason why there is none.
fn known_task<'a>(
    registry: &'a Registry,
    framework_id: &FrameworkId,
    task_id: &TaskId,
) -> Result<&'a Arc<Task>, Rejection> {
    let framework = registry.live_framework(framework_id)?;
    framework
        .task(task_id)
        .ok_or_else(|| match framework.unreachable_tasks.get(task_id) {
            Some(task) => Rejection::AgentUnreachable(task.agent_id.clone()),
            None => Rejection::UnknownTask(task_id.clone()),
        })
}

/// Modifies a task in a way that does not affect its state or its resource usage.
fn edit(
    registry: &mut Registry,
    framework_id: &FrameworkId,
    task_id: &TaskId,
    edit: impl FnOnce(&mut Task),
) {
    registry.journal.note_task(framework_id, task_id);
    let framework = registry.framework_mut(framework_id);
    if let Some(task) = framework.and_then(|framework| framework.tasks.get_mut(task_id)) {
        edit(Arc::make_mut(task));
    }
}

fn complete(registry: &mut Registry, framework_id: &FrameworkId, task_id: &TaskId) {
    if let Some(task) = registry.take_task(framework_id, task_id, false) {
        registry.add_completed_task(task);
    }
}

#[cfg(test)]
mod tests;

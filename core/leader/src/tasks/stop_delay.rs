//! Delays the kill of a task that clients find through service discovery.
//!
//! A task leaves discovery on every master as soon as its kill is in the log. The agent receives
//! the order only after the delay in the task's label, so that clients can notice first. The delay
//! is not stored: it starts again after a failover and when the agent reconnects.

use caprock_model::task::STOP_DELAY_MAX;
use caprock_model::{DurationMs, FrameworkId, TaskId, job_task};
use caprock_proto::mesos::v1::TaskState;
use caprock_registry::Task;

use crate::agents::Agents;
use crate::context::StepContext;
use crate::input::TimerKey;
use crate::orders;

/// Orders the kill that the log has recorded, immediately or after the task's delay.
pub(crate) fn order_kill(cx: &mut StepContext<'_>, agents: &Agents, task: &Task) {
    match delay_of(task) {
        Some(delay) => {
            let key = TimerKey::StopTask(task.framework_id.to_string(), task.id.to_string());
            cx.wake(cx.now + delay, key);
        }
        None => orders::kill(cx, agents, task),
    }
}

pub(crate) fn expired(
    cx: &mut StepContext<'_>,
    agents: &Agents,
    framework: &FrameworkId,
    task: &TaskId,
) {
    let task = cx.registry.task(framework, task);
    if let Some(task) = task.filter(|task| task.kill.is_some() && !task.has_ended()) {
        orders::kill(cx, agents, task);
    }
}

/// Returns a task's stop delay, if it has one. A task that is not running or is unhealthy has no
/// clients to wait for.
fn delay_of(task: &Task) -> Option<DurationMs> {
    let healthy = task.statuses.last().and_then(|status| status.healthy);
    if task.latest_state != TaskState::TaskRunning || healthy == Some(false) {
        return None;
    }
    let delay = job_task::stop_delay(task.info.labels().as_ref())?;
    (delay > DurationMs::ZERO).then(|| delay.min(STOP_DELAY_MAX))
}

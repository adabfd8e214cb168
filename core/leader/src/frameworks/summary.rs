//! Finds the tasks about which a summarized view and the registry may disagree, without visiting
//! the others.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_model::TaskId;
use caprock_proto::caprock::gateway::{KnownTask, SchedulerView};
use caprock_proto::mesos::v1::TaskState;
use caprock_registry::{Framework, Task};

/// Adds the unsettled tasks that the scheduler knows as running to a summary. All tasks that it
/// still omits are then running on both sides. Returns `None` if the checksum contradicts that, for
/// example because an agent was lost. A whole view is returned as it is.
pub(super) fn expand<'a>(
    framework: &Framework,
    view: &'a SchedulerView,
) -> Option<Cow<'a, SchedulerView>> {
    let Some(running) = &view.running else {
        return Some(Cow::Borrowed(view));
    };
    let ended: BTreeSet<&str> = running.recently_ended.iter().map(String::as_str).collect();
    let (mut expanded, mut checksum) = (view.clone(), framework.summary.checksum);
    for task in tasks_to_compare(framework, view) {
        let id = task.id.as_str();
        if task.is_settled() {
            checksum = checksum.wrapping_sub(task.fingerprint());
        } else if !view.tasks.contains_key(id) && !ended.contains(id) {
            checksum = checksum.wrapping_add(task.fingerprint());
            let known = KnownTask {
                agent_id: task.agent_id.to_string(),
                state: TaskState::TaskRunning as i32,
                ..KnownTask::default()
            };
            expanded.tasks.insert(id.to_owned(), known);
        }
    }
    (view.has_baseline && checksum == running.checksum).then_some(Cow::Owned(expanded))
}

/// Returns the active tasks of the framework, except for those that a summary's checksum covers.
pub(super) fn tasks_to_compare<'a>(
    framework: &'a Framework,
    view: &SchedulerView,
) -> Vec<&'a Arc<Task>> {
    if view.running.is_none() {
        return framework.tasks.values().collect();
    }
    let mut ids: BTreeSet<TaskId> = view.tasks.keys().map(TaskId::from).collect();
    ids.extend(framework.summary.unsettled.iter().cloned());
    ids.iter().filter_map(|id| framework.task(id)).collect()
}

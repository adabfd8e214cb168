//! Lists: tasks of one job that are launched together, and that run one after another in the
//! resources of one task.
//!
//! Each task has a label with the ID of the first one. An agent *returns* the tasks that it does
//! not start. They are no attempts, so the runner launches them again under the same IDs. A status
//! about a task that has not started therefore names the list, and applies to no later launch.

use caprock_proto::mesos::v1::{Labels, TaskInfo, TaskState, TaskStatus};

use super::labels::{LIST, find, label};
use crate::DurationMs;

/// How long after the first task of a list an agent may start another one.
pub const SPAN: DurationMs = DurationMs(250);

/// Returns the list that labels name. Other frameworks can set any label, so the caller has to know
/// that the task is the runner's.
pub fn named_by(labels: Option<&Labels>) -> Option<&str> {
    find(labels, LIST)
}

/// Makes a task a part of the list that begins with the task `first`.
pub fn add_task(task: &mut TaskInfo, first: &str) {
    name_in(&mut task.labels, first);
}

/// Restricts a status to the launch of its task in this list.
pub fn restrict(status: &mut TaskStatus, first: &str) {
    status.uuid = None;
    name_in(&mut status.labels, first);
}

/// Returns the list to which a status is restricted.
pub fn of_status(status: &TaskStatus) -> Option<&str> {
    named_by(status.labels.as_ref()).filter(|_| status.uuid.is_none())
}

/// Returns whether a status says that its task has not started, and never will in its list.
pub fn is_return(status: &TaskStatus) -> bool {
    status.state() == TaskState::TaskDropped && of_status(status).is_some()
}

fn name_in(labels: &mut Option<Labels>, first: &str) {
    let labels = &mut labels.get_or_insert_default().labels;
    labels.push(label(LIST, first.to_owned()));
}

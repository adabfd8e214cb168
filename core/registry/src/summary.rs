//! A summary of a framework's tasks, which a leader compares with that of a scheduler's view. It is
//! derived from the tasks, so snapshots and digests do not contain it.

use caprock_model::TaskId;
use caprock_model::scheduler_view::fingerprint;
use caprock_proto::mesos::v1::TaskState;

use crate::{Set, Task};

/// Divides tasks into those that are settled and those that are not.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskSummary {
    /// The sum of the fingerprints of the settled tasks.
    pub checksum: u64,
    pub unsettled: Set<TaskId>,
}

impl Task {
    /// Returns whether a scheduler that knows this task as running has missed nothing.
    pub fn is_settled(&self) -> bool {
        self.state == TaskState::TaskRunning
            && !self
                .statuses
                .iter()
                .any(|status| status.has_unreachable_time)
    }

    /// Returns this task's part in a checksum.
    pub fn fingerprint(&self) -> u64 {
        fingerprint(self.id.as_str(), self.agent_id.as_str())
    }
}

impl TaskSummary {
    pub(crate) fn add(&mut self, task: &Task) {
        match task.is_settled() {
            true => self.checksum = self.checksum.wrapping_add(task.fingerprint()),
            false => self.unsettled.insert_mut(task.id.clone()),
        }
    }

    pub(crate) fn remove(&mut self, task: &Task) {
        match task.is_settled() {
            true => self.checksum = self.checksum.wrapping_sub(task.fingerprint()),
            false => drop(self.unsettled.remove_mut(&task.id)),
        }
    }

    pub(crate) fn update(&mut self, before: &Task, after: &Task) {
        if before.is_settled() != after.is_settled() {
            self.remove(before);
            self.add(after);
        }
    }
}

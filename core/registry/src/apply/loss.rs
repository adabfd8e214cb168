//! Statuses that the master generates for tasks that are lost or unreachable.

use caprock_model::task::state_for;
use caprock_model::{Capabilities, Millis};
use caprock_proto::mesos::v1::task_status::{Reason, Source};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use crate::Task;

/// The reason why a task is lost or unreachable.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loss<'a> {
    /// The precise state. Frameworks that do not support it receive LOST.
    pub state: TaskState,
    pub reason: Reason,
    pub message: &'a str,
    pub at: Millis,
}

impl Loss<'_> {
    /// Returns the state to report to a framework with these capabilities.
    pub fn state_for(&self, capabilities: Capabilities) -> TaskState {
        state_for(capabilities, self.state)
    }

    /// Builds the status that is stored in the task's history.
    pub fn status(&self, task: &Task, capabilities: Capabilities) -> TaskStatus {
        let state = self.state_for(capabilities);
        let unreachable = self.state == TaskState::TaskUnreachable;
        // A framework that does not support GONE_BY_OPERATOR does not support its reason either
        // (Mesos: Master::_markGone in src/master/master.cpp).
        let reason = match (self.reason, state) {
            (Reason::AgentRemovedByOperator, TaskState::TaskLost) => Reason::AgentRemoved,
            (reason, _) => reason,
        };
        TaskStatus {
            task_id: task.id.to_proto(),
            state: state.into(),
            source: Some(Source::Master.into()),
            reason: Some(reason.into()),
            message: Some(self.message.to_owned()),
            agent_id: Some(task.agent_id.to_proto()),
            timestamp: Some(self.at.seconds_f64()),
            unreachable_time: unreachable.then(|| self.at.to_proto()),
            ..TaskStatus::default()
        }
    }
}

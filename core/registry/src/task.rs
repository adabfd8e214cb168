//! The record of a task, from its accepted launch until it leaves the history of completed tasks.

use std::sync::Arc;

use bytes::Bytes;
use caprock_model::job_task::list;
use caprock_model::task::is_terminal;
use caprock_model::{AgentId, ExecutorId, FrameworkId, Millis, Resources, TaskId};
use caprock_proto::caprock::registry::TaskRecord;
use caprock_proto::mesos::v1::{KillPolicy, TaskInfo, TaskState, TaskStatus};

use crate::LogIndex;
use crate::outcome::Rejection;
use crate::task_info::PackedTaskInfo;
use crate::task_status::PackedStatus;

/// The registry's record of one task.
#[derive(Clone, Debug)]
pub struct Task {
    pub id: TaskId,
    pub framework_id: FrameworkId,
    pub agent_id: AgentId,
    /// The executor's ID. For a command task, this equals the task ID.
    pub executor_id: ExecutorId,
    pub info: PackedTaskInfo,
    /// The resources, in allocated form.
    pub resources: Resources,
    /// The state last sent to the scheduler, or STAGING before the first update.
    pub state: TaskState,
    /// The latest state known to the agent. Resources are freed as soon as this is terminal.
    pub latest_state: TaskState,
    /// The latest status of each state, newest last, without `data`.
    pub statuses: Vec<PackedStatus>,
    /// The UUID of the status last sent to the scheduler. It is empty if that status had none.
    pub status_uuid: Bytes,
    /// The log index of the launch.
    pub launch_index: LogIndex,
    pub launched_at: Millis,
    pub kill: Option<Kill>,
    /// Whether the task was launched as part of a group.
    pub group: bool,
    /// Whether the task is run by the built-in command executor.
    pub is_command: bool,
    /// Whether its labels name a list, so that other tasks need not decode theirs.
    has_list: bool,
}

/// A pending request to kill a task.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct Kill {
    pub policy: Option<KillPolicy>,
    /// The operator's principal, if the first request came from one. It is empty without
    /// authentication.
    pub requested_by: Option<Arc<str>>,
}

impl Task {
    /// Creates a task that has just been accepted.
    pub(crate) fn staged(
        mut info: TaskInfo,
        framework_id: FrameworkId,
        agent_id: AgentId,
        group: bool,
    ) -> Result<Self, Rejection> {
        // A stored record identifies the agent only through the info.
        info.agent_id = agent_id.to_proto();
        let resources = Resources::from_protos(&info.resources)
            .map_err(|error| Rejection::Malformed(format!("Task's resources: {error}")))?;
        let id: Arc<str> = info.task_id.value.as_str().into();
        Ok(Self {
            id: TaskId::from(Arc::clone(&id)),
            framework_id,
            agent_id,
            executor_id: match &info.executor {
                Some(executor) => ExecutorId::from(&executor.executor_id),
                None => ExecutorId::from(id),
            },
            resources,
            state: TaskState::TaskStaging,
            latest_state: TaskState::TaskStaging,
            statuses: Vec::new(),
            status_uuid: Bytes::new(),
            launch_index: 0,
            launched_at: Millis::default(),
            kill: None,
            group,
            is_command: info.executor.is_none() && !group,
            has_list: list::named_by(info.labels.as_ref()).is_some(),
            info: PackedTaskInfo::new(info),
        })
    }

    /// Returns the [`list`] that its labels name, which means something only for the job runner.
    pub fn list(&self) -> Option<TaskId> {
        let labels = self.has_list.then(|| self.info.labels())?;
        list::named_by(labels.as_ref()).map(TaskId::from)
    }

    /// Returns the principal of the operator who has asked to kill the task.
    pub fn killer(&self) -> Option<&str> {
        self.kill.as_ref()?.requested_by.as_deref()
    }

    /// Returns whether the task has terminated on its agent and so uses no resources.
    pub fn has_ended(&self) -> bool {
        is_terminal(self.latest_state)
    }

    /// Returns whether the terminal state was sent to the scheduler and only awaits
    /// acknowledgement.
    pub fn end_was_reported(&self) -> bool {
        self.has_ended() && is_terminal(self.state)
    }

    /// Adds a status to the history, replacing any earlier one with the same state.
    pub(crate) fn observe(&mut self, status: &TaskStatus) {
        self.statuses
            .retain(|earlier| earlier.state != status.state);
        self.statuses.reserve_exact(1);
        self.statuses.push(PackedStatus::new(status));
    }

    /// Records a status from the agent. A terminal state never changes. A second terminal status
    /// only replaces the UUID, so that the acknowledgement of that status is accepted.
    pub(crate) fn record(
        &mut self,
        status: &TaskStatus,
        state: TaskState,
        latest_state: TaskState,
    ) -> Result<(), Rejection> {
        if self.end_was_reported() {
            if !is_terminal(state) {
                return Err(Rejection::TaskEnded(self.id.clone(), self.state));
            }
            self.status_uuid = copy(status.uuid());
            if state == self.state {
                self.observe(status);
            }
            return Ok(());
        }
        self.state = state;
        self.status_uuid = copy(status.uuid());
        if is_terminal(state) {
            self.latest_state = state;
        } else if !self.has_ended() {
            self.latest_state = latest_state;
        }
        self.observe(status);
        Ok(())
    }

    /// Records a master-generated terminal or lost status for the scheduler. A task that already
    /// terminated on its agent keeps that state.
    pub(crate) fn lose(&mut self, status: &TaskStatus, state: TaskState) {
        if self.has_ended() {
            self.state = self.latest_state;
            return;
        }
        self.state = state;
        self.latest_state = state;
        self.status_uuid = Bytes::new();
        self.observe(status);
    }

    /// Records that the agent became unreachable. `latest_state` keeps its last report.
    pub(crate) fn become_unreachable(&mut self, status: &TaskStatus, state: TaskState) {
        if self.end_was_reported() {
            return;
        }
        self.state = state;
        self.status_uuid = Bytes::new();
        self.observe(status);
    }

    /// Records that the agent has returned. `report` is its record of the task, if it has one.
    pub(crate) fn return_from_unreachable(&mut self, report: Option<&TaskRecord>) {
        let latest_state = report.and_then(|report| TaskState::try_from(report.latest_state).ok());
        if let (Some(report), Some(latest_state), false) = (report, latest_state, self.has_ended())
        {
            self.latest_state = latest_state;
            // The scheduler now receives the latest state. An acknowledgement with the UUID of an
            // earlier status must not count for that state.
            if report.state == report.latest_state {
                self.status_uuid = copy(&report.status_uuid);
            }
            report
                .statuses
                .iter()
                .for_each(|status| self.observe(status));
        }
        self.state = self.latest_state;
    }

    /// Reads a record of a snapshot, or of an agent's report.
    pub(crate) fn from_record(
        record: &TaskRecord,
        framework_id: FrameworkId,
        agent_id: AgentId,
    ) -> Result<Self, Rejection> {
        let malformed = |text: &str| Rejection::Malformed(text.to_owned());
        let info = record
            .info
            .clone()
            .ok_or_else(|| malformed("Task without TaskInfo"))?;
        let state = TaskState::try_from(record.state);
        let latest_state = TaskState::try_from(record.latest_state);
        let (Ok(state), Ok(latest_state)) = (state, latest_state) else {
            return Err(malformed("Task with an unknown state"));
        };
        let mut task = Self::staged(info, framework_id, agent_id, record.group)?;
        if !record.executor_id.is_empty() && task.executor_id != record.executor_id.as_str() {
            task.executor_id = ExecutorId::from(record.executor_id.as_str());
        }
        task.state = state;
        task.latest_state = latest_state;
        task.statuses = record.statuses.iter().map(PackedStatus::new).collect();
        task.status_uuid = copy(&record.status_uuid);
        task.launch_index = record.launch_index;
        task.launched_at = Millis(record.launched_ms);
        task.kill = record.kill_requested.then(|| Kill {
            policy: record.kill_policy,
            requested_by: record.kill_requested_by.as_deref().map(Arc::from),
        });
        Ok(task)
    }
}

/// Copies a UUID. A decoded one is a slice that keeps its whole log entry or snapshot piece
/// allocated.
fn copy(uuid: &[u8]) -> Bytes {
    Bytes::copy_from_slice(uuid)
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    /// Size matters because every master of a large cluster stores half a million tasks.
    #[test]
    fn task_records_are_small() {
        assert!(size_of::<Task>() <= 256, "{}", size_of::<Task>());
        assert!(size_of::<PackedStatus>() <= 40);
    }

    #[test]
    fn task_does_not_keep_the_buffer_that_it_was_decoded_from() {
        let status = TaskStatus {
            uuid: Some("uuid".into()),
            ..TaskStatus::default()
        };
        let record = TaskRecord {
            info: Some(TaskInfo {
                data: Some("data".into()),
                ..TaskInfo::default()
            }),
            status_uuid: "uuid".into(),
            statuses: vec![status],
            ..TaskRecord::default()
        };
        let buffer = Bytes::from(record.encode_to_vec());
        let record = TaskRecord::decode(buffer.clone()).unwrap();
        assert!(!buffer.is_unique());
        let restored = Task::from_record(&record, "f".into(), "a".into()).unwrap();
        let (mut updated, running) = (restored.clone(), TaskState::TaskRunning);
        updated
            .record(&record.statuses[0], running, running)
            .unwrap();
        drop(record);
        assert!(buffer.is_unique());
        assert_eq!(restored.status_uuid, updated.status_uuid);
    }
}

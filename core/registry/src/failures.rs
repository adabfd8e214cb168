//! Events for failed tasks. They are derived while an entry is applied, so a failure needs no log
//! entry of its own and a repeated status update is recorded once.
//!
//! Every member must derive the same records, so changing what is stored here needs a new revision.
//! The records therefore hold only facts, and readers format the messages.

use std::collections::BTreeMap;

use caprock_model::team;
use caprock_proto::caprock::registry::event_details::Severity;
use caprock_proto::caprock::registry::{AuditRecord, EventDetails};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use crate::apply::Moment;
use crate::{Registry, Task};

/// The audit trail's kind for task failures. Each kind has its own limit, so a flood of failures
/// evicts only other failures.
pub const FAILURES_KIND: &str = "event/task";

/// The maximum size of a recorded value. It is limited because frameworks choose the names and
/// messages, and every member keeps thousands of records.
const VALUE_BYTES_MAX: usize = 256;

fn is_failure(status: &TaskStatus) -> bool {
    match status.state() {
        TaskState::TaskFailed
        | TaskState::TaskError
        | TaskState::TaskLost
        | TaskState::TaskDropped
        | TaskState::TaskUnreachable
        | TaskState::TaskGone
        | TaskState::TaskGoneByOperator => true,
        TaskState::TaskKilled => status.healthy == Some(false),
        _ => false,
    }
}

impl Registry {
    /// Records an event if this status, with which the task has just terminated, is a failure.
    pub(crate) fn record_failure(&mut self, moment: Moment, task: &Task, status: &TaskStatus) {
        if moment.failure_time_ms == 0 || !is_failure(status) {
            return;
        }
        let Some(framework) = self.framework(&task.framework_id) else {
            return;
        };
        let (name, user) = (task.info.name(), task.info.user());
        let agent = self.agent(&task.agent_id);
        let reason = match (status.reason, status.state()) {
            (None, TaskState::TaskKilled) => Reason::TaskHealthCheckStatusUpdated.as_str_name(),
            (None, _) => "",
            (Some(_), _) => status.reason().as_str_name(),
        };
        let labels = task.info.labels();
        // Releases without teams recorded none, and their entries must give the same records.
        let team = team::of_task(&framework.info, labels.as_ref());
        let team = team.filter(|_| !self.teams.is_empty());
        let job = self.job_of_task(task).filter(|_| moment.audit_by_team);
        let (job_id, job) = job
            .map(|(id, name)| (id.to_string(), name))
            .unwrap_or_default();
        let facts = [
            ("task_id", task.id.as_str()),
            ("task", &name),
            ("framework_id", task.framework_id.as_str()),
            ("framework", &framework.info.name),
            ("agent_id", task.agent_id.as_str()),
            ("hostname", agent.map_or("", |agent| &agent.info.hostname)),
            ("state", status.state().as_str_name()),
            ("reason", reason),
            // Keep only the first paragraph, because the rest of the message holds statistics.
            ("cause", status.message().split("\n\n").next().unwrap_or("")),
            ("user", user.as_ref().unwrap_or(&framework.info.user)),
            ("framework_user", &framework.info.user),
            ("team", team.unwrap_or_default()),
            ("job_id", &job_id),
            ("job", job),
        ];
        let mut attributes = BTreeMap::new();
        for (name, value) in facts.into_iter().filter(|(_, value)| !value.is_empty()) {
            let value = &value[..value.floor_char_boundary(VALUE_BYTES_MAX)];
            attributes.insert(name.to_owned(), value.to_owned());
        }
        let record = AuditRecord {
            index: moment.index,
            time_ms: moment.failure_time_ms,
            kind: FAILURES_KIND.to_owned(),
            event: Some(EventDetails {
                action: "failed".to_owned(),
                severity: Severity::Warning.into(),
                attributes,
                ..EventDetails::default()
            }),
            ..AuditRecord::default()
        };
        self.put_audit_record(record, moment.audit_by_team);
    }

    /// Records an event for a task that was lost with its agent, unless it had already terminated.
    pub(crate) fn record_loss(&mut self, moment: Moment, task: &Task) {
        let is_loss = |status: &TaskStatus| {
            matches!(
                status.reason(),
                Reason::AgentRemoved | Reason::AgentRemovedByOperator
            )
        };
        let last = task.statuses.last().map(crate::PackedStatus::whole);
        if let Some(status) = last.filter(is_loss) {
            self.record_failure(moment, task, &status);
        }
    }
}

#[cfg(test)]
mod tests {
    use caprock_model::Millis;
    use caprock_proto::caprock::registry::entry::Command;
    use caprock_proto::caprock::registry::{MarkAgentUnreachable, RecordUpdates, RecordedUpdate};

    use super::*;
    use crate::testing::Cluster;

    fn update(state: TaskState, healthy: Option<bool>) -> Command {
        let status = TaskStatus {
            task_id: "t1".into(),
            state: state.into(),
            healthy,
            message: Some("\u{e9}".repeat(1_000)),
            uuid: Some(vec![1].into()),
            ..TaskStatus::default()
        };
        let update = RecordedUpdate {
            framework_id: "f1".to_owned(),
            agent_id: "a1".to_owned(),
            status: Some(status),
            latest_state: state.into(),
        };
        let updates = vec![update.clone(), update];
        Command::RecordUpdates(RecordUpdates { updates })
    }

    /// Applies the command twice, and returns the task states of the recorded failures.
    fn failures(command: &Command, failure_time_ms: i64) -> Vec<String> {
        let mut registry = Cluster::with_running_task().registry;
        let mut entry = crate::entry(Millis(7), command.clone());
        entry.failure_time_ms = failure_time_ms;
        for index in [100, 101] {
            registry.apply(index, &entry).unwrap();
        }
        let restored = Registry::restore(registry.chunks()).unwrap();
        let state = |record: &AuditRecord| {
            assert_eq!((record.index, record.time_ms), (100, 9));
            let attributes = &record.event.as_ref().unwrap().attributes;
            assert!(attributes.values().all(|it| it.len() <= VALUE_BYTES_MAX));
            attributes["state"].clone()
        };
        restored.audit_records().map(state).collect()
    }

    #[test]
    fn failure_is_recorded_once_and_only_if_the_entry_has_its_time() {
        let failed = update(TaskState::TaskFailed, None);
        assert_eq!(failures(&failed, 9), ["TASK_FAILED"]);
        // Entries had no such time up to revision 4.
        assert_eq!(failures(&failed, 0), [""; 0]);
    }

    #[test]
    fn a_kill_is_a_failure_only_after_failed_health_checks() {
        let unhealthy = update(TaskState::TaskKilled, Some(false));
        assert_eq!(failures(&unhealthy, 9), ["TASK_KILLED"]);
        for state in [TaskState::TaskKilled, TaskState::TaskFinished] {
            assert_eq!(failures(&update(state, None), 9), [""; 0]);
        }
    }

    #[test]
    fn tasks_of_an_unreachable_agent_are_failures() {
        let mark = Command::MarkAgentUnreachable(MarkAgentUnreachable {
            agent_id: "a1".to_owned(),
            cause: "silent".to_owned(),
        });
        assert_eq!(failures(&mark, 9).len(), 1);
    }
}

//! The leader's counters, named after the corresponding Mesos metrics.

use caprock_model::FrameworkId;
use caprock_proto::mesos::v1::offer::operation::Type;
use caprock_proto::mesos::v1::{OperationState, TaskState, TaskStatus, task_status};

use crate::view::{FrameworkTaskEnds, Metrics, OperationEnds, TaskEnd, TaskEnds};

/// Counts events since the election.
#[derive(Debug, Default, Clone)]
pub(crate) struct Counters {
    values: Metrics,
    task_ends: TaskEnds,
    framework_task_ends: FrameworkTaskEnds,
    operation_ends: OperationEnds,
}

impl Counters {
    pub fn count(&mut self, name: &'static str) {
        self.add(name, 1.0);
    }

    pub fn add(&mut self, name: &'static str, amount: f64) {
        let value = self.values.get(&name).copied().unwrap_or(0.0) + amount;
        self.values.insert_mut(name, value);
    }

    /// Counts a terminal task whose status includes a reason.
    pub fn count_reason(&mut self, status: &TaskStatus) {
        let reason = status.reason.map(task_status::Reason::try_from);
        let Some(Ok(reason)) = reason else { return };
        let end = TaskEnd {
            state: status.state(),
            source: status.source(),
            reason,
        };
        let count = self.task_ends.get(&end).copied().unwrap_or(0) + 1;
        self.task_ends.insert_mut(end, count);
    }

    /// Counts a terminal task of this framework.
    pub fn count_end_of(&mut self, framework: &FrameworkId, state: TaskState) {
        let end = (framework.clone(), state);
        let count = self.framework_task_ends.get(&end).copied().unwrap_or(0) + 1;
        self.framework_task_ends.insert_mut(end, count);
    }

    /// Drops the task counters of a removed framework.
    pub fn forget_framework(&mut self, framework: &FrameworkId) {
        // This state has the lowest enum value.
        let first = (framework.clone(), TaskState::TaskStarting);
        let ends = self.framework_task_ends.range(first..);
        let own = ends
            .map(|(end, _)| end)
            .take_while(|(id, _)| id == framework);
        for end in own.cloned().collect::<Vec<_>>() {
            self.framework_task_ends.remove_mut(&end);
        }
    }

    /// Counts an operation that reached a terminal state.
    pub fn count_operation_end(&mut self, kind: Type, state: OperationState) {
        let count = self
            .operation_ends
            .get(&(kind, state))
            .copied()
            .unwrap_or(0)
            + 1;
        self.operation_ends.insert_mut((kind, state), count);
    }

    pub fn values(&self) -> &Metrics {
        &self.values
    }

    pub fn task_ends(&self) -> &TaskEnds {
        &self.task_ends
    }

    pub fn framework_task_ends(&self) -> &FrameworkTaskEnds {
        &self.framework_task_ends
    }

    pub fn operation_ends(&self) -> &OperationEnds {
        &self.operation_ends
    }
}

pub(crate) const FRAMEWORKS_DISCONNECTED: &str = "caprock/framework_disconnections";
pub(crate) const ALLOCATION_RUNS: &str = "allocator/mesos/allocation_runs";
pub(crate) const OFFERS_MADE: &str = "caprock/offers_made";
pub(crate) const OFFERS_RESCINDED: &str = "caprock/offers_rescinded";
/// Calls from gateways that were addressed to another term.
pub(crate) const FENCED_CALLS: &str = "caprock/fenced_calls";
/// Retries of calls that were already received.
pub(crate) const REPEATED_CALLS: &str = "caprock/repeated_calls";
/// Offers from previous leaders that were supplied with a call.
pub(crate) const FORMER_OFFERS: &str = "caprock/vouched_offers";
/// Claims of the job runner that were refused because the cluster had changed.
pub(crate) const CLAIMS_REFUSED: &str = "caprock/jobs/claims_refused";
pub(crate) const PROPOSALS: &str = "caprock/proposals";
pub(crate) const PROPOSALS_FAILED: &str = "caprock/proposals_failed";
/// Requests, tasks and messages that exceeded a size limit.
pub(crate) const TOO_LARGE: &str = "caprock/limits/too_large";
pub(crate) const SHORTENED_UPDATES: &str = "caprock/limits/shortened_updates";
/// Calls and updates that must be sent again because a queue was full.
pub(crate) const QUEUE_FULL: &str = "caprock/limits/queue_full";
/// New work that was refused because of the quota of the state.
pub(crate) const STATE_FULL: &str = "caprock/state/refusals";
pub(crate) const TASKS_LAUNCHED: &str = "caprock/tasks_launched";
pub(crate) const TASKS_RETURNED: &str = "caprock/tasks_returned";
pub(crate) const VALID_UPDATES: &str = "master/valid_status_updates";
pub(crate) const INVALID_UPDATES: &str = "master/invalid_status_updates";
pub(crate) const VALID_ACKNOWLEDGEMENTS: &str = "master/valid_status_update_acknowledgements";
pub(crate) const INVALID_ACKNOWLEDGEMENTS: &str = "master/invalid_status_update_acknowledgements";
pub(crate) const AGENT_REGISTRATIONS: &str = "master/slave_registrations";
pub(crate) const AGENT_REREGISTRATIONS: &str = "master/slave_reregistrations";
pub(crate) const ATTACHED_BY_DIGEST: &str = "caprock/agents_attached_by_digest";
pub(crate) const ATTACHED_IN_FULL: &str = "caprock/agents_attached_in_full";
/// Tasks that were adopted from agents because they were not in the log.
pub(crate) const TASKS_TAKEN_UP: &str = "caprock/tasks_taken_up";
/// Digests that did not match the log, so that a full report was requested.
pub(crate) const DIGESTS_THAT_DIFFER: &str = "caprock/agent_digests_that_differ";
/// Messages that agents rejected because they have seen a newer leader.
pub(crate) const FENCED_ORDERS: &str = "caprock/fenced_orders";
pub(crate) const AGENT_REMOVALS: &str = "master/slave_removals";
/// Removals of agents that never reregistered with this leader.
pub(crate) const RECOVERY_REMOVALS: &str = "master/recovery_slave_removals";
pub(crate) const REMOVALS_UNHEALTHY: &str = "master/slave_removals/reason_unhealthy";
pub(crate) const REMOVALS_UNREGISTERED: &str = "master/slave_removals/reason_unregistered";
pub(crate) const REMOVALS_REGISTERED: &str = "master/slave_removals/reason_registered";
pub(crate) const REMOVALS_GONE: &str = "caprock/agents_marked_gone";
pub(crate) const UNREACHABLE_SCHEDULED: &str = "master/slave_unreachable_scheduled";
pub(crate) const UNREACHABLE_CANCELED: &str = "master/slave_unreachable_canceled";
pub(crate) const AGENTS_UNREACHABLE: &str = "master/slave_unreachable_completed";
pub(crate) const OPERATION_UPDATES: &str = "master/messages_operation_status_update";
pub(crate) const DROPPED_MESSAGES: &str = "master/dropped_messages";
pub(crate) const TASKS_FINISHED: &str = "master/tasks_finished";
pub(crate) const TASKS_FAILED: &str = "master/tasks_failed";
pub(crate) const TASKS_KILLED: &str = "master/tasks_killed";
pub(crate) const TASKS_ERROR: &str = "master/tasks_error";
pub(crate) const TASKS_LOST: &str = "master/tasks_lost";
pub(crate) const TASKS_DROPPED: &str = "master/tasks_dropped";
pub(crate) const TASKS_GONE: &str = "master/tasks_gone";
pub(crate) const TASKS_GONE_BY_OPERATOR: &str = "master/tasks_gone_by_operator";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_framework_leaves_no_counts() {
        let mut counters = Counters::default();
        for id in ["a", "b", "c"] {
            counters.count_end_of(&id.into(), TaskState::TaskFinished);
            counters.count_end_of(&id.into(), TaskState::TaskGoneByOperator);
        }
        counters.forget_framework(&"b".into());
        let left = counters.framework_task_ends().keys();
        let left: Vec<&str> = left.map(|(id, _)| id.as_str()).collect();
        assert_eq!(left, ["a", "a", "c", "c"]);
    }
}

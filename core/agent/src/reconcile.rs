//! Reconciles tasks that are in the log but that the agent did not report. Each gets a status
//! update, so none is dropped silently (Mesos: Slave::reregistered).

use caprock_model::{ExecutorId, FrameworkId, TaskId};
use caprock_proto::caprock::session::{Reconcile, TaskReference};
use caprock_proto::mesos::v1::{TaskState, task_status::Reason};

use crate::agent::Agent;

impl Agent {
    pub(crate) fn reconcile(&mut self, order: &Reconcile) {
        for reference in &order.tasks {
            let framework = FrameworkId::from(reference.framework_id.as_str());
            let task = TaskId::from(reference.task_id.as_str());
            let owner = self.frameworks.get_mut(&framework);
            let owner = owner.filter(|found| found.task(&task).is_some());
            let here = owner.is_some();
            if let Some(found) = owner.filter(|found| found.terminating) {
                // The end of this task will not be reported.
                found.has_missed_order = true;
            }
            // A task with a corrupt record may still have pending updates, but possibly no terminal
            // one.
            let reported = here || self.has_pending_terminal_update(&framework, &task);
            // The ID of a task that was returned is used again.
            let over = self.finished.get(&framework, &task);
            let is_later = over
                .is_some_and(|it| it.list().is_some() && it.launch_index != reference.launch_index);
            if !reported && (is_later || !self.resend_terminal_update(&framework, &task)) {
                self.report_unknown_task(reference);
            }
        }
    }

    /// Reports that a task is unknown. The leader says whether the framework is partition-aware,
    /// because the agent may have no record of it (Mesos: ReconcileTasksMessage.framework).
    fn report_unknown_task(&mut self, reference: &TaskReference) {
        let framework = FrameworkId::from(reference.framework_id.as_str());
        let task = TaskId::from(reference.task_id.as_str());
        let executor = ExecutorId::from(task.as_str());
        let state = match reference.partition_aware {
            // TASK_DROPPED would claim that the task never started.
            true if self.identity.may_lack_launches => TaskState::TaskGone,
            true => TaskState::TaskDropped,
            false => TaskState::TaskLost,
        };
        let mut status = self.agent_status(
            &framework,
            &executor,
            &task,
            state,
            Reason::Reconciliation,
            "Reconciliation: task unknown to the agent",
        );
        status.state = state as i32;
        self.enqueue_update(&framework, &executor, status);
    }
}

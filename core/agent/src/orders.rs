//! Dispatches the leader's orders, which have already passed the fence.

use caprock_model::{ExecutorId, FrameworkId};
use caprock_proto::caprock::session::{Order, UpdateFramework, order};

use crate::agent::Agent;
use crate::sent_kills::KillSource;

impl Agent {
    pub(crate) fn order(&mut self, order: Order) {
        use order::Order;

        match order.order {
            Some(Order::Launch(launch)) => self.launch(launch),
            Some(Order::LaunchGroup(launch)) => self.launch_group(launch),
            Some(Order::Kill(kill)) => {
                let source = KillSource::Request(kill.request_index);
                self.kill_task(kill, source);
            }
            Some(Order::ExtendTimeLimit(order)) => self.extend_time_limit(order),
            Some(Order::Acknowledge(acknowledge)) => self.acknowledge(&acknowledge),
            Some(Order::ShutdownExecutor(shutdown)) => {
                let framework = FrameworkId::from(shutdown.framework_id);
                self.shutdown_order(&framework, &ExecutorId::from(shutdown.executor_id));
            }
            Some(Order::ShutdownFramework(shutdown)) => {
                self.shut_down_framework(&FrameworkId::from(shutdown.framework_id));
            }
            Some(Order::FrameworkMessage(message)) => self.message_of_framework(message),
            Some(Order::UpdateFramework(update)) => self.update_framework(&update),
            Some(Order::Reconcile(reconcile)) => self.reconcile(&reconcile),
            Some(Order::ApplyOperation(operation)) => self.apply_operation(operation),
            Some(Order::AcknowledgeOperation(acknowledge)) => {
                self.acknowledge_operation(&acknowledge);
            }
            Some(Order::Drain(drain)) => self.drain_order(Some(&drain)),
            Some(Order::Reactivate(_)) => self.drain_order(None),
            None => self.warn("ignoring order of unknown type"),
        }
    }

    /// Updates a framework's info. The framework may have just reconnected, so its pending updates
    /// are resent immediately (Mesos: Slave::updateFramework).
    fn update_framework(&mut self, update: &UpdateFramework) {
        let Some(info) = &update.framework else {
            return;
        };
        let Some(id) = info.id.as_ref().map(FrameworkId::from) else {
            return;
        };
        if self.frameworks.contains_key(&id) {
            self.know_framework(&id, info);
        }
        self.resend_of(&id);
    }
}

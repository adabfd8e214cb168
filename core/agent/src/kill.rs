//! Handles the order to kill a task (Mesos: Slave::killTask).

use caprock_model::log_line::LogLine;
use caprock_model::{ExecutorId, FrameworkId, TaskId};
use caprock_proto::caprock::session;
use caprock_proto::mesos::v1::{KillPolicy, TaskState, task_status::Reason};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::input::ConnectionId;
use crate::sent_kills::KillSource;
use crate::subscribe::kill_event;
use crate::task::KillCause;
use crate::view::{ExecutorKind, ExecutorState};

impl Agent {
    pub(crate) fn kill_task(&mut self, order: session::Kill, source: KillSource) {
        let framework = FrameworkId::from(order.framework_id);
        let id = TaskId::from(order.task_id);
        let Some(owner) = self.frameworks.get(&framework) else {
            self.log(
                LogLine::info("ignoring kill of a task of an unknown framework")
                    .framework(&framework)
                    .task(&id),
            );
            return;
        };
        let Some(executor) = owner.placed.get(&id).cloned() else {
            self.kill_of_unknown(&framework, &id);
            return;
        };
        self.limit_saving(&framework, &executor);
        let Some(found) = self.executor(&framework, &executor) else {
            return;
        };
        let Some(task) = found.tasks.get(&id).filter(|task| !task.is_terminal()) else {
            return;
        };
        if !found.is_live() {
            // The tasks are reported when the executor terminates.
            return;
        }
        let delivered = task.delivered;
        let grace = self.kill_grace(task, order.kill_policy.as_ref());
        match found.kind {
            ExecutorKind::Pods if !found.start_order().is_empty() => {
                let is_main = found.start_order().last() == Some(&id);
                let policy = order.kill_policy.as_ref().filter(|_| is_main);
                self.stop_in_order(&framework, &executor, policy);
            }
            ExecutorKind::Pods if !delivered => {
                self.killed_during_launch(&framework, &executor, &id);
                self.pod_task_terminated(&framework, &executor, &id);
            }
            ExecutorKind::Pods => {
                self.kill_process(&framework, &id, grace, KillCause::Requested);
            }
            ExecutorKind::Command if delivered || task.may_run_unreported() => {
                self.kill_process(&framework, &id, grace, KillCause::Requested);
            }
            ExecutorKind::Command => self.kill_before_start(&framework, &executor),
            ExecutorKind::Custom if delivered => {
                self.pass_kill(&framework, &executor, &id, order.kill_policy, source);
            }
            ExecutorKind::Custom => self.kill_queued(&framework, &executor, &id),
        }
    }

    fn kill_of_unknown(&mut self, framework: &FrameworkId, id: &TaskId) {
        if self.return_task(framework, id) {
            return;
        }
        let over = self.finished.get(framework, id).is_some();
        if over || self.stream(framework, id).is_some() {
            self.log(
                LogLine::info("ignoring kill of a terminal task")
                    .framework(framework)
                    .task(id),
            );
            return;
        }
        let executor = ExecutorId::from(id.as_str());
        let status = self.agent_status(
            framework,
            &executor,
            id,
            TaskState::TaskDropped,
            Reason::ExecutorTerminated,
            "Cannot find executor",
        );
        self.enqueue_update(framework, &executor, status);
    }

    /// Kills the command task of an executor whose container is being launched.
    pub(crate) fn kill_before_start(&mut self, framework: &FrameworkId, executor: &ExecutorId) {
        let Some(found) = self.executor_mut(framework, executor) else {
            return;
        };
        found.state = ExecutorState::Terminating;
        let container = found.container.clone();
        let live = found.live_tasks();
        for id in live {
            self.killed_during_launch(framework, executor, &id);
        }
        self.mark(Key::Run(framework.clone(), executor.clone()));
        self.kill_container(&container);
    }

    /// Kills a task that waits for its executor, and with it its whole group.
    fn kill_queued(&mut self, framework: &FrameworkId, executor: &ExecutorId, id: &TaskId) {
        let Some(found) = self.executor(framework, executor) else {
            return;
        };
        let group = found.tasks.get(id).map_or(0, |task| task.group_index);
        let mut doomed = vec![id.clone()];
        if group != 0 {
            let mates = found.tasks.iter().filter(|(_, task)| {
                task.group_index == group && !task.delivered && !task.is_terminal()
            });
            doomed = mates.map(|(mate, _)| mate.clone()).collect();
        }
        for id in doomed {
            self.killed_during_launch(framework, executor, &id);
        }
    }

    pub(crate) fn killed_during_launch(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
    ) {
        // Its command has come and gone while the agent was down.
        if self
            .task_mut(framework, id)
            .is_some_and(|it| it.is_saving())
        {
            return;
        }
        let status = self.agent_status(
            framework,
            executor,
            id,
            TaskState::TaskKilled,
            Reason::TaskKilledDuringLaunch,
            "Killed before delivery to the executor",
        );
        self.apply_status(framework, executor, status);
    }

    /// Passes a kill to the executor, or holds it until the executor subscribes again.
    fn pass_kill(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
        policy: Option<KillPolicy>,
        source: KillSource,
    ) {
        let task = self.task_mut(framework, id);
        if !task.is_some_and(|task| task.sent_kills.admit(source, policy)) {
            return;
        }
        let event = kill_event(id, policy);
        if !self.send_event(framework, executor, event)
            && let Some(task) = self.task_mut(framework, id)
        {
            task.held_kill = Some(policy);
        }
    }

    /// Records that a kill has been sent, so that its repetitions are dropped from now on.
    pub(crate) fn kill_sent(&mut self, connection: ConnectionId, id: TaskId) {
        if let Some((framework, _)) = self.connections.get(&connection).cloned()
            && let Some(task) = self.task_mut(&framework, &id)
        {
            task.sent_kills.confirm();
            self.mark(Key::Task(framework, id));
        }
    }
}

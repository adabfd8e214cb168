//! The life cycle of containers and their executors: start, failure, exit, destruction and removal.

use caprock_model::{ContainerId, ExecutorId, FrameworkId, TaskId};
use caprock_proto::caprock::session;
use caprock_proto::mesos::v1::{NetworkInfo, TaskState, task_status::Reason};

use crate::agent::{Agent, ContainerOwner};
use crate::checkpoint::Key;
use crate::effect::{Effect, Signal};
use crate::executor::Termination;
use crate::input::TimerKey;
use crate::task::Task;
use crate::view::{ExecutorKind, ExecutorState};

impl Agent {
    pub(crate) fn task_mut(&mut self, framework: &FrameworkId, task: &TaskId) -> Option<&mut Task> {
        self.frameworks.get_mut(framework)?.task_mut(task)
    }

    pub(crate) fn kill_container(&mut self, container: &ContainerId) {
        if self.cancel_launch(container) {
            return;
        }
        self.emit(Effect::Signal {
            container: container.clone(),
            signal: Signal::Kill,
        });
    }

    pub(crate) fn container_started(
        &mut self,
        container: &ContainerId,
        pid: u32,
        networks: Vec<NetworkInfo>,
    ) {
        let Some(ContainerOwner {
            framework,
            executor,
            task,
        }) = self.owners.get(container).cloned()
        else {
            if let Some(orphan) = self.orphans.get_mut(container) {
                orphan.pid = pid;
                self.mark(Key::Orphan(container.clone()));
            }
            // The container is no longer needed.
            self.kill_container(container);
            return;
        };
        if let Some(task) = task {
            self.process_started(&framework, &executor, &task, pid, networks);
            return;
        }
        let Some(found) = self.executor_mut(&framework, &executor) else {
            return;
        };
        found.pid = Some(pid);
        found.networks = networks;
        let doomed = found.state == ExecutorState::Terminating && found.destroy_at.is_none();
        self.mark(Key::Run(framework, executor));
        if doomed {
            self.kill_container(container);
        }
    }

    /// Drops the task of a job that cannot start here, so that it returns to the queue without
    /// using a retry. A framework has chosen this agent, and a pod that has begun would repeat its
    /// work, so those are not dropped.
    pub(crate) fn launch_delayed(&mut self, container: &ContainerId, cause: &str) {
        let Some(owner) = self.owners.get(container).cloned() else {
            return;
        };
        let is_job = self.task_in(container).is_some_and(|it| it.job.is_some());
        let has_run = |task: &Task| task.process.iter().any(|it| it.started_at.is_some());
        let found = self.executor(&owner.framework, &owner.executor);
        if !is_job || found.is_none_or(|it| it.tasks.values().any(has_run)) {
            return;
        }
        let termination = Termination {
            state: TaskState::TaskDropped,
            reason: Reason::ContainerLaunchFailed,
            message: format!("Returned to the queue, because its agent cannot start it: {cause}"),
            exceeded: Vec::new(),
        };
        self.destroy_executor(&owner.framework, &owner.executor, Some(termination));
    }

    /// Makes the task a lost attempt, which uses no retry. Unlike a dropped task, it may have run.
    pub(crate) fn launch_aborted(&mut self, container: &ContainerId, cause: &str) {
        let Some(owner) = self.owners.get(container).cloned() else {
            return;
        };
        let termination = Termination {
            state: TaskState::TaskGone,
            message: format!("The agent could not supervise the command: {cause}"),
            ..Termination::executor_terminated()
        };
        self.destroy_executor(&owner.framework, &owner.executor, Some(termination));
    }

    pub(crate) fn container_failed(&mut self, container: &ContainerId, message: &str) {
        let Some(ContainerOwner {
            framework,
            executor,
            task,
        }) = self.owners.remove(container)
        else {
            self.orphan_gone(container);
            return;
        };
        self.counters.container_launch_errors += 1;
        let termination = Termination {
            state: TaskState::TaskFailed,
            reason: Reason::ContainerLaunchFailed,
            message: format!("Failed to launch container: {message}"),
            exceeded: Vec::new(),
        };
        if let Some(task) = task {
            // If the launch failed because the container was destroyed, report the cause of the
            // destruction.
            let found = self.executor(&framework, &executor);
            let destroyed = found.and_then(|found| found.termination.clone());
            let termination = destroyed.unwrap_or(termination);
            self.release_task_of_pod(&framework, &executor, container);
            self.process_failed(&framework, &executor, &task, &termination);
            return;
        }
        if let Some(found) = self.executor_mut(&framework, &executor) {
            found.termination.get_or_insert(termination);
        }
        self.executor_gone(&framework, &executor, None);
    }

    /// Handles the exit of a container. `cause` is set if it did not exit by itself.
    pub(crate) fn container_exited(
        &mut self,
        container: &ContainerId,
        wait_status: Option<i32>,
        cause: Option<Termination>,
    ) {
        let Some(ContainerOwner {
            framework,
            executor,
            task,
        }) = self.owners.remove(container)
        else {
            self.orphan_gone(container);
            return;
        };
        if let Some(task) = task {
            self.release_task_of_pod(&framework, &executor, container);
            return self.process_exited(&framework, &executor, &task, wait_status, cause);
        }
        if let (Some(found), Some(cause)) = (self.executor_mut(&framework, &executor), cause) {
            found.termination.get_or_insert(cause);
        }
        self.executor_gone(&framework, &executor, wait_status);
    }

    /// Releases the files of a container that is not its executor's. They include its secrets.
    fn release_task_of_pod(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        container: &ContainerId,
    ) {
        let found = self.executor(framework, executor);
        if found.is_none_or(|found| found.container != *container) {
            self.emit(Effect::CollectSandbox(container.clone()));
        }
    }

    fn orphan_gone(&mut self, container: &ContainerId) {
        if self.orphans.remove(container).is_some() {
            self.mark(Key::Orphan(container.clone()));
            self.emit(Effect::CollectSandbox(container.clone()));
            self.continue_retiring();
        }
    }

    /// Kills all containers of an executor. Its tasks are reported once the containers have exited.
    pub(crate) fn destroy_executor(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        termination: Option<Termination>,
    ) {
        let Some(found) = self.executor_mut(framework, executor) else {
            return;
        };
        if found.state == ExecutorState::Terminated {
            return;
        }
        found.state = ExecutorState::Terminating;
        found.awaited = false;
        found.destroy_at = None;
        if found.termination.is_none() {
            found.termination = termination;
        }
        let mut containers = vec![found.container.clone()];
        if found.kind == ExecutorKind::Pods {
            let live = found.tasks.values().filter(|task| task.may_run());
            let processes = live.filter_map(|task| task.process.as_ref());
            containers = processes.map(|process| process.container.clone()).collect();
        }
        self.mark(Key::Run(framework.clone(), executor.clone()));
        if containers.is_empty() {
            self.executor_gone(framework, executor, Some(0));
            return;
        }
        for container in &containers {
            self.kill_container(container);
        }
    }

    pub(crate) fn destroy_timeout(&mut self, container: &ContainerId) {
        let Some(ContainerOwner {
            framework,
            executor,
            ..
        }) = self.owners.get(container).cloned()
        else {
            return;
        };
        let Some(found) = self.executor(&framework, &executor) else {
            return;
        };
        let deadline = found
            .destroy_at
            .filter(|_| found.state == ExecutorState::Terminating);
        if self.is_due(deadline, TimerKey::Destroy(container.clone())) {
            self.destroy_executor(&framework, &executor, None);
        }
    }

    /// Handles the exit of an executor's container by terminating its active tasks and notifying
    /// the leader (Mesos: Slave::executorTerminated).
    pub(crate) fn executor_gone(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        wait_status: Option<i32>,
    ) {
        let Some(found) = self.executor_mut(framework, executor) else {
            return;
        };
        // The sandbox must not be collected yet. The end of the saving leads here again.
        if found.tasks.values().any(Task::is_saving) {
            self.evictions.request_review();
            return;
        }
        found.state = ExecutorState::Terminated;
        found.awaited = false;
        found.destroy_at = None;
        let kind = found.kind;
        let container = found.container.clone();
        let connection = found.connection.take();
        let live = found.live_tasks();
        let termination = found
            .termination
            .clone()
            .unwrap_or_else(Termination::executor_terminated);
        self.owners.remove(&container);
        if let Some(connection) = connection {
            self.connections.remove(&connection);
            self.emit(Effect::Close(connection));
        }
        for task in live {
            let status = self.termination_status(framework, executor, &task, &termination);
            self.apply_status(framework, executor, status);
        }
        self.counters.executors_terminated += 1;
        self.evictions.request_review();
        let terminating = self
            .frameworks
            .get(framework)
            .is_none_or(|found| found.terminating);
        if kind != ExecutorKind::Command && !terminating {
            self.send_executor_exit(framework, executor, wait_status);
        }
        self.emit(Effect::CollectSandbox(container));
        self.mark(Key::Run(framework.clone(), executor.clone()));
        self.remove_executor_if_done(framework, executor);
        self.recovered_if_complete();
        self.continue_retiring();
    }

    pub(crate) fn send_executor_exit(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        wait_status: Option<i32>,
    ) {
        self.report_executor_exit(session::ExecutorExited {
            framework_id: framework.to_string(),
            executor_id: executor.to_string(),
            wait_status: wait_status.unwrap_or(-1),
        });
    }
}

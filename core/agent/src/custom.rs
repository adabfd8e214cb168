//! Custom executors: launching their processes, delivering their tasks, and enforcing their
//! registration timeouts.

use caprock_model::owner::RunOwner;
use caprock_model::{ContainerId, ExecutorId, FrameworkId, TaskId};
use caprock_proto::mesos::v1::executor::{Event, event};
use caprock_proto::mesos::v1::{
    CommandInfo, TaskGroupInfo, TaskInfo, TaskState, task_status::Reason,
};

use crate::agent::{Agent, ContainerOwner};
use crate::checkpoint::Key;
use crate::container_resources::ContainerResources;
use crate::effect::{Effect, LaunchSpec};
use crate::executor::Termination;
use crate::input::TimerKey;
use crate::launch::role_of_task;
use crate::task::Task;
use crate::view::{ExecutorKind, ExecutorState};
use crate::volumes::mounts_of;

/// The queued tasks whose volumes are not usable, each with the index of its group.
struct Waiting(Vec<(TaskId, u64)>);

impl Waiting {
    /// Returns whether a task waits, because it or another task of its group lacks a volume.
    fn holds(&self, id: &TaskId, task: &Task) -> bool {
        let mut all = self.0.iter();
        all.any(|(other, group)| other == id || (*group != 0 && *group == task.group_index))
    }
}

impl Agent {
    pub(crate) fn launch_custom(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        tasks: &[TaskInfo],
    ) {
        let Some(owner) = self.frameworks.get(framework) else {
            return;
        };
        let Some(found) = owner.executors.get(executor) else {
            return;
        };
        let command = found
            .info
            .command
            .clone()
            .unwrap_or_else(CommandInfo::default);
        let allocated = found
            .info
            .resources
            .iter()
            .find_map(|r| r.allocation_info.as_ref());
        let mut resources = found.container_resources();
        for task in tasks.iter().map(ContainerResources::of_task) {
            resources.is_revocable |= task.is_revocable;
            resources.borrows_cpus |= task.borrows_cpus;
        }
        let spec = LaunchSpec {
            container: found.container.clone(),
            framework_id: framework.to_string(),
            // Jobs have no custom executors.
            is_job: false,
            batch_job: None,
            is_short: false,
            transfers: None,
            executor_id: executor.to_string(),
            agent_id: found.agent_id.clone(),
            user: Some(
                command
                    .user
                    .clone()
                    .unwrap_or_else(|| owner.info.user.clone()),
            ),
            owner: RunOwner::of(&owner.info, Some(&command), tasks.first()),
            command,
            confinement: found.confinement,
            container_info: found.info.container.clone(),
            resources,
            checkpoint: owner.checkpoints(),
            allocation_role: allocated
                .and_then(|info| info.role.clone())
                .or_else(|| tasks.first().and_then(role_of_task)),
            is_command_task: false,
            shutdown_grace: found.shutdown_grace(),
            pause: None,
            task_id: None,
            parent: None,
            volumes: mounts_of(&found.info.resources),
            pod_volumes: Vec::new(),
            pod_container_info: None,
            pod_resources: ContainerResources::default(),
        };
        let owner = ContainerOwner {
            framework: framework.clone(),
            executor: executor.clone(),
            task: None,
        };
        let container = spec.container.clone();
        self.owners.insert(container.clone(), owner);
        self.launch_container(spec);
        self.limit_launch(container);
    }

    /// Sets the deadline for a container's executor to subscribe or its command to start. The time
    /// counts from the start of the launch or the end of a pull. A job's download is a pull too.
    pub(crate) fn limit_launch(&mut self, container: ContainerId) {
        let at = self.after(self.config.executor_registration_timeout);
        self.wake(at, TimerKey::Registration(container));
    }

    /// Suspends the registration timeout while images or the downloads of a job are being pulled.
    pub(crate) fn pull_began(&mut self, container: &ContainerId) {
        if let Some(owner) = self.owners.get(container).cloned()
            && let Some(found) = self.executor_mut(&owner.framework, &owner.executor)
        {
            found.pulls += 1;
        }
    }

    pub(crate) fn pull_ended(&mut self, container: ContainerId) {
        let now = self.now;
        if let Some(owner) = self.owners.get(&container).cloned()
            && let Some(found) = self.executor_mut(&owner.framework, &owner.executor)
        {
            found.pulls = found.pulls.saturating_sub(1);
            found.pulled_at = Some(now);
            self.limit_launch(container);
        }
    }

    /// Sends the queued tasks and groups to an executor that has a stream.
    pub(crate) fn deliver_queued(&mut self, framework: &FrameworkId, executor: &ExecutorId) {
        let waiting = self.launches_without_volumes(framework, executor);
        let Some(found) = self.executor_mut(framework, executor) else {
            return;
        };
        if found.state != ExecutorState::Running || found.connection.is_none() {
            return;
        }
        let tasks = &found.tasks;
        let waits = |id: &TaskId| tasks.get(id).is_some_and(|it| waiting.holds(id, it));
        let queue: Vec<TaskId> = found.queue.extract_if(.., |id| !waits(id)).collect();
        let mut groups: Vec<(u64, Vec<TaskInfo>)> = Vec::new();
        for id in queue {
            let Some(task) = found.tasks.get_mut(&id) else {
                continue;
            };
            task.delivered = true;
            let info = task.info.as_ref().clone();
            match groups.last_mut() {
                Some((index, group)) if *index != 0 && *index == task.group_index => {
                    group.push(info);
                }
                _ => groups.push((task.group_index, vec![info])),
            }
        }
        if groups.is_empty() {
            return;
        }
        let container = found.container.clone();
        if !std::mem::replace(&mut found.ever_delivered, true) {
            self.mark(Key::Run(framework.clone(), executor.clone()));
        }
        self.update_container(framework, executor);
        for (index, tasks) in groups {
            let resources = tasks.iter().map(|task| mounts_of(&task.resources));
            let volumes: Vec<_> = resources.flatten().collect();
            if !volumes.is_empty() {
                let container = container.clone();
                self.emit(Effect::LinkVolumes { container, volumes });
            }
            for task in &tasks {
                self.mark(Key::Task(framework.clone(), TaskId::from(&task.task_id)));
            }
            self.send_event(framework, executor, launch_event(index != 0, tasks));
        }
    }

    fn launches_without_volumes(&self, framework: &FrameworkId, executor: &ExecutorId) -> Waiting {
        let found = self.executor(framework, executor).into_iter();
        let queued =
            found.flat_map(|it| it.queue.iter().filter_map(|id| it.tasks.get_key_value(id)));
        let lacking = queued.filter(|(_, task)| !self.has_volumes(&task.info.resources));
        Waiting(
            lacking
                .map(|(id, task)| (id.clone(), task.group_index))
                .collect(),
        )
    }

    pub(crate) fn registration_timeout(&mut self, container: &ContainerId) {
        let Some(owner) = self.owners.get(container).cloned() else {
            return;
        };
        let Some(found) = self.executor(&owner.framework, &owner.executor) else {
            return;
        };
        if found.state != ExecutorState::Registering || found.awaited || found.pulls > 0 {
            return;
        }
        let missed = match found.kind {
            ExecutorKind::Command => "Command was not started",
            ExecutorKind::Custom | ExecutorKind::Pods => "Executor did not register",
        };
        let timeout = self.config.executor_registration_timeout;
        let began = found.pulled_at.unwrap_or(found.launched_at);
        let deadline = began + timeout;
        if !self.is_due(Some(deadline), TimerKey::Registration(container.clone())) {
            return;
        }
        let termination = Termination {
            state: TaskState::TaskFailed,
            reason: Reason::ExecutorRegistrationTimeout,
            message: format!("{missed} within {timeout}"),
            exceeded: Vec::new(),
        };
        self.destroy_executor(&owner.framework, &owner.executor, Some(termination));
    }

    /// Handles the deadline for executors to resubscribe after an agent restart.
    pub(crate) fn reregistration_timeout(&mut self) {
        let timeout = self.config.executor_reregistration_timeout;
        let deadline = self.started_at + timeout;
        if !self.is_due(Some(deadline), TimerKey::Reregistration) {
            return;
        }
        let awaited = self.frameworks.values().flat_map(|framework| {
            let missing = framework
                .executors
                .values()
                .filter(|executor| executor.awaited);
            missing.map(|executor| (framework.id.clone(), executor.id.clone()))
        });
        let awaited: Vec<_> = awaited.collect();
        for (framework, executor) in awaited {
            let termination = Termination {
                state: TaskState::TaskGone,
                reason: Reason::ExecutorReregistrationTimeout,
                message: format!("Executor did not reregister within {timeout}"),
                exceeded: Vec::new(),
            };
            self.destroy_executor(&framework, &executor, Some(termination));
        }
        self.recovered();
    }
}

fn launch_event(group: bool, mut tasks: Vec<TaskInfo>) -> Event {
    if group {
        return Event {
            r#type: Some(event::Type::LaunchGroup as i32),
            launch_group: Some(event::LaunchGroup {
                task_group: TaskGroupInfo { tasks },
            }),
            ..Event::default()
        };
    }
    Event {
        r#type: Some(event::Type::Launch as i32),
        launch: tasks.pop().map(|task| event::Launch { task }),
        ..Event::default()
    }
}

//! Task groups under the default executor, which the agent implements itself. Each task runs in a
//! container nested in the executor's container, which has no process (Mesos:
//! src/launcher/default_executor.cpp).

use caprock_model::{ExecutorId, FrameworkId, TaskId};
use caprock_proto::mesos::v1::{ContainerInfo, TaskState};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::task::{KillCause, Process};
use crate::view::ExecutorKind;

impl Agent {
    /// Starts the processes of the queued tasks.
    pub(crate) fn start_pod_tasks(&mut self, framework: &FrameworkId, executor: &ExecutorId) {
        let Some(found) = self.executor_mut(framework, executor) else {
            return;
        };
        found.ever_delivered = true;
        let parent = found.container.clone();
        let has_own_network = names_network(found.info.container.as_ref());
        let queue = found.take_startable();
        self.mark(Key::Run(framework.clone(), executor.clone()));
        for id in queue {
            let container = self.ids.uuid_text().into();
            let Some(task) = self.task_mut(framework, &id) else {
                continue;
            };
            task.delivered = true;
            task.process = Some(Process::new(container, Some(parent.clone())));
            // If the task has its own network, its first status must include the address, which is
            // known only once the process is running.
            if !has_own_network && !names_network(task.info.container.as_ref()) {
                self.report(framework, executor, &id, TaskState::TaskStarting);
            }
            self.launch_process(framework, executor, &id);
        }
    }

    /// Returns whether this is the record of a pod's task that is starting. It must be synced: the
    /// task can leave `TASK_STAGING` in the step that creates it, so this may be its first record.
    pub(crate) fn starts_task_of_pod(&self, key: &Key) -> bool {
        let Key::Task(framework, id) = key else {
            return false;
        };
        let owner = self.frameworks.get(framework);
        let executor = owner.and_then(|owner| owner.executors.get(owner.placed.get(id)?));
        let pod = executor.filter(|it| it.kind == ExecutorKind::Pods);
        let task = pod.and_then(|it| it.tasks.get(id));
        task.is_some_and(|task| task.state == TaskState::TaskStarting)
    }

    /// Handles a terminated task of a pod. Unless it finished successfully, the rest of its group
    /// is killed. The executor terminates with its last task.
    pub(crate) fn pod_task_terminated(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
    ) {
        let Some(found) = self.executor(framework, executor) else {
            return;
        };
        let live = found.live_tasks();
        if live.is_empty() {
            self.executor_gone(framework, executor, Some(0));
            return;
        }
        // A terminal task of a removed framework has already left its executor.
        let over = found.tasks.get(id);
        // A reboot has ended the other started tasks too, and each of them reports that.
        let last = over.and_then(|it| it.results.held.as_deref().or(it.statuses.last()));
        let reason = last.map(|it| it.reason());
        let has_rebooted = reason == Some(crate::executor::Termination::rebooted().reason);
        if has_rebooted && found.queue.is_empty() {
            return;
        }
        if !found.start_order().is_empty() {
            return self.ordered_task_terminated(framework, executor, id);
        }
        let Some((state, group)) = over.map(|it| (it.state, it.group_index)) else {
            return;
        };
        if state == TaskState::TaskFinished || group == 0 {
            return;
        }
        let mates: Vec<_> = live
            .into_iter()
            .filter_map(|mate| {
                let task = found
                    .tasks
                    .get(&mate)
                    .filter(|task| task.group_index == group)?;
                Some((self.kill_grace(task, None), mate))
            })
            .collect();
        for (grace, mate) in mates {
            self.kill_process(framework, &mate, grace, KillCause::Requested);
        }
    }

    /// Kills all tasks of a pod executor.
    pub(crate) fn kill_pod_tasks(&mut self, framework: &FrameworkId, executor: &ExecutorId) {
        let Some(found) = self.executor(framework, executor) else {
            return;
        };
        if !found.start_order().is_empty() {
            return self.stop_in_order(framework, executor, None);
        }
        let live = found.live_tasks();
        if live.is_empty() {
            self.executor_gone(framework, executor, Some(0));
            return;
        }
        let graces: Vec<_> = live
            .into_iter()
            .filter_map(|id| Some((self.kill_grace(found.tasks.get(&id)?, None), id)))
            .collect();
        for (grace, id) in graces {
            self.kill_process(framework, &id, grace, KillCause::Requested);
        }
    }
}

fn names_network(container: Option<&ContainerInfo>) -> bool {
    container.is_some_and(|info| {
        info.network_infos
            .iter()
            .any(|network| network.name.is_some())
    })
}

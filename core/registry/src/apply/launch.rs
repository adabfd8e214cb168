//! Applies accepted launches. The leader has validated the request itself. This module checks what
//! depends on other log entries: whether IDs are in use, executors exist and resources are free.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::{AgentId, ExecutorId, FrameworkId, Resource, Resources, TaskId, validate};
use caprock_proto::caprock::registry::Launch;
use caprock_proto::mesos::v1::TaskInfo;

use super::Moment;
use crate::lists::ListKey;
use crate::outcome::{Outcome, Rejection};
use crate::{Agent, Executor, Framework, Registry, Task};

/// Launches tasks on one agent. A group is all-or-nothing, and other tasks are checked
/// individually.
pub(super) fn launch(
    registry: &mut Registry,
    moment: Moment,
    launch: &Launch,
) -> Result<Outcome, Rejection> {
    let framework = registry.live_framework(&FrameworkId::from(launch.framework_id.as_str()))?;
    let agent = registry.reachable_agent(&AgentId::from(launch.agent_id.as_str()))?;
    let mut plan = Plan::new(registry, moment, (framework, agent), launch);
    let mut rejected = Vec::new();
    if launch.group {
        plan.add_group(&launch.tasks)?;
    } else {
        for info in &launch.tasks {
            if let Err(rejection) = plan.add_task(info) {
                rejected.push((TaskId::from(&info.task_id), rejection));
            }
        }
    }
    let Plan {
        tasks, executors, ..
    } = plan;
    executors
        .values()
        .for_each(|executor| registry.add_executor(executor));
    tasks.into_iter().for_each(|task| registry.add_task(task));
    Ok(Outcome::Launched {
        rejected,
        new_executors: executors.into_keys().collect(),
    })
}

/// The tasks and executors that a launch will add, and the resources that remain.
struct Plan<'a> {
    registry: &'a Registry,
    moment: Moment,
    framework: &'a Framework,
    agent: &'a Agent,
    launch: &'a Launch,
    available: Resources,
    tasks: Vec<Arc<Task>>,
    task_ids: BTreeSet<TaskId>,
    lists: BTreeSet<ListKey>,
    executors: BTreeMap<ExecutorId, Arc<Executor>>,
}

impl<'a> Plan<'a> {
    fn new(
        registry: &'a Registry,
        moment: Moment,
        (framework, agent): (&'a Framework, &'a Agent),
        launch: &'a Launch,
    ) -> Self {
        Self {
            registry,
            moment,
            framework,
            agent,
            launch,
            available: agent.available(),
            tasks: Vec::with_capacity(launch.tasks.len()),
            task_ids: BTreeSet::new(),
            lists: BTreeSet::new(),
            executors: BTreeMap::new(),
        }
    }

    fn add_task(&mut self, info: &TaskInfo) -> Result<(), Rejection> {
        let task = self.check_task(info)?;
        let executor = self.new_executor(&task, info)?;
        let required = with_executor(&task.resources, executor.as_deref());
        let list = self.registry.list_of(&task);
        let has_resources = |key| self.lists.contains(key) || self.agent.lists.contains_key(key);
        if !list.as_ref().is_some_and(has_resources) {
            self.take(&required).map_err(|(required, available)| {
                Rejection::NotEnoughResources {
                    required,
                    available,
                }
            })?;
            self.lists.extend(list);
        }
        self.add(task, executor);
        Ok(())
    }

    /// Adds a group to the plan, or fails unless the whole group fits.
    fn add_group(&mut self, infos: &[TaskInfo]) -> Result<(), Rejection> {
        let mut required = Resources::default();
        for info in infos {
            let task = self.check_task(info)?;
            let executor = self.new_executor(&task, info)?;
            required += &with_executor(&task.resources, executor.as_deref());
            self.add(task, executor);
        }
        self.take(&required)
            .map_err(|(required, available)| Rejection::NotEnoughForGroup {
                required,
                available,
            })
    }

    fn add(&mut self, task: Task, executor: Option<Arc<Executor>>) {
        if let Some(executor) = executor {
            self.executors.insert(executor.id.clone(), executor);
        }
        self.task_ids.insert(task.id.clone());
        self.tasks.push(Arc::new(task));
    }

    fn take(&mut self, required: &Resources) -> Result<(), (String, String)> {
        let is_checked = |entry: &Resource| !(self.launch.borrows && entry.is_revocable());
        let plain = required.filter(is_checked).unallocated();
        if !self.available.suffice_for(&plain) {
            return Err((required.to_string(), self.available.to_string()));
        }
        self.available = self.available.left_by(&plain);
        Ok(())
    }

    fn check_task(&self, info: &TaskInfo) -> Result<Task, Rejection> {
        let id = TaskId::from(&info.task_id);
        if self.framework.tasks.contains_key(&id) || self.task_ids.contains(&id) {
            return Err(Rejection::DuplicateTask(id));
        }
        if self.framework.unreachable_tasks.contains_key(&id) {
            return Err(Rejection::UnreachableTask(id));
        }
        let framework_id = self.framework.id.clone();
        let group = self.launch.group;
        let mut task = Task::staged(info.clone(), framework_id, self.agent.id.clone(), group)?;
        if group && info.executor.is_none() {
            let Some(executor) = self.launch.new_executors.first() else {
                return Err(Rejection::UnknownExecutor(task.executor_id));
            };
            task.executor_id = ExecutorId::from(&executor.executor_id);
        }
        task.launch_index = self.moment.index;
        task.launched_at = self.moment.now;
        Ok(task)
    }

    /// Returns the task's executor if it must be started.
    fn new_executor(
        &self,
        task: &Task,
        info: &TaskInfo,
    ) -> Result<Option<Arc<Executor>>, Rejection> {
        if task.is_command {
            return Ok(None);
        }
        let id = &task.executor_id;
        let mut given = self.launch.new_executors.iter();
        let given = given.find(|executor| *id == executor.executor_id);
        let Some(wanted) = given.or(info.executor.as_ref()) else {
            return Err(Rejection::UnknownExecutor(id.clone()));
        };
        let present = self.agent.executor(&self.framework.id, id);
        if let Some(present) = present.or_else(|| self.executors.get(id)) {
            return match validate::executors_equal(&present.info, wanted) {
                true => Ok(None),
                false => Err(Rejection::ExecutorMismatch(id.clone())),
            };
        }
        let framework_id = self.framework.id.clone();
        let executor = Executor::new(wanted.clone(), framework_id, self.agent.id.clone())?;
        Ok(Some(Arc::new(executor)))
    }
}

/// Returns a task's resources plus those of its new executor, if any.
fn with_executor(resources: &Resources, executor: Option<&Executor>) -> Resources {
    match executor {
        Some(executor) => resources + &executor.resources,
        None => resources.clone(),
    }
}

#[cfg(test)]
mod tests;

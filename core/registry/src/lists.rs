//! The tasks of a [list](caprock_model::job_task::list) run one after another, so they use their
//! resources once, until all of them have ended. Like all totals, this is derived from the tasks.

use std::collections::BTreeSet;

use caprock_model::{FrameworkId, Resources, TaskId};

use crate::{Registry, Task};

/// The framework and the first task of a list.
pub(crate) type ListKey = (FrameworkId, TaskId);

#[derive(Clone, Debug)]
pub(crate) struct List {
    /// The number of its tasks that have not ended.
    tasks: usize,
    resources: Resources,
}

impl Registry {
    /// Returns the list of a task, if it is a job's.
    pub(crate) fn list_of(&self, task: &Task) -> Option<ListKey> {
        let first = task.list()?;
        let is_job = self.is_job_runner(&task.framework_id);
        is_job.then(|| (task.framework_id.clone(), first))
    }

    /// Counts a task that has not ended. Returns whether it needs resources of its own.
    pub(crate) fn join_list(&mut self, task: &Task) -> bool {
        let Some((key, agent)) = (self.list_of(task)).zip(self.agent_mut(&task.agent_id)) else {
            return true;
        };
        if let Some(list) = agent.lists.get_mut(&key) {
            list.tasks += 1;
            return false;
        }
        let (tasks, resources) = (1, task.resources.clone());
        agent.lists.insert_mut(key, List { tasks, resources });
        true
    }

    /// Counts the end of a task, and returns the resources that it frees.
    pub(crate) fn leave_list(&mut self, task: &Task) -> Option<Resources> {
        if let Some(first) = task.list()
            && let key = (task.framework_id.clone(), first)
            && let Some(agent) = self.agent_mut(&task.agent_id)
            && let Some(list) = agent.lists.get_mut(&key)
        {
            list.tasks -= 1;
            let resources = (list.tasks == 0).then(|| list.resources.clone())?;
            agent.lists.remove_mut(&key);
            return Some(resources);
        }
        Some(task.resources.clone())
    }

    /// Keeps the tasks whose resources count: those that have not ended, and only one of each list.
    pub fn holders<'a>(
        &'a self,
        tasks: impl Iterator<Item = &'a Task>,
    ) -> impl Iterator<Item = &'a Task> {
        let mut seen = BTreeSet::new();
        let tasks = tasks.filter(|task| !task.has_ended());
        tasks.filter(move |task| self.list_of(task).is_none_or(|key| seen.insert(key)))
    }
}

#[cfg(test)]
mod tests;

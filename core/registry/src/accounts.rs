//! Resource accounting. The totals are derived from tasks and executors, and are updated
//! incrementally with each change.

use std::sync::Arc;

use caprock_model::{
    AgentId, ExecutorId, FrameworkId, Millis, Quantities, Resource, Resources, Role, TaskId,
};

use crate::ledger::Measured;
use crate::{Agent, Executor, Framework, Map, Registry, Set, Task};

impl Agent {
    /// Adds the resources of a task or executor.
    pub(crate) fn charge(&mut self, framework_id: &FrameworkId, resources: &Resources) {
        if resources.is_empty() {
            return;
        }
        // Only ports and sets can be claimed twice.
        let only_scalars = resources.iter().all(|entry| entry.scalar().is_some());
        let before = (!only_scalars).then(|| self.used.clone());
        self.used += resources;
        if let Some(before) = before {
            self.overlapping |= &self.used - resources != before;
        }
        match self.used_by.get_mut(framework_id) {
            Some(used) => *used += resources,
            None => self
                .used_by
                .insert_mut(framework_id.clone(), resources.clone()),
        }
    }

    /// Subtracts the resources of a task or executor. Returns false if the totals must be
    /// recomputed because another consumer may claim the same resources.
    fn release(&mut self, framework_id: &FrameworkId, resources: &Resources) -> bool {
        if resources.iter().any(|entry| entry.scalar().is_none()) {
            let total = self.total.ports().count();
            self.freed_ports.add(&resources.ports(), total);
        }
        if self.overlapping {
            return false;
        }
        self.used -= resources;
        let rest_is_empty = self.used_by.get_mut(framework_id).is_some_and(|used| {
            *used -= resources;
            used.is_empty()
        });
        if rest_is_empty {
            self.used_by.remove_mut(framework_id);
        }
        true
    }

    /// Resets the totals.
    pub(crate) fn clear_accounts(&mut self) {
        self.used = Resources::default();
        self.used_by = Map::new_sync();
        self.overlapping = false;
    }
}

impl Framework {
    /// Adds the resources of a task or executor.
    pub(crate) fn charge(&mut self, resources: &Resources) {
        for (role, quantities) in by_role(resources) {
            add(&mut self.used, role, quantities);
        }
        for (role, quantities) in by_role(&resources.filter(Resource::counts_against_quota)) {
            add(&mut self.charged, role, quantities);
        }
    }

    /// Subtracts the resources of a task or executor.
    pub(crate) fn release(&mut self, resources: &Resources) {
        for (role, quantities) in by_role(resources) {
            take(&mut self.used, &role, &quantities);
        }
        for (role, quantities) in by_role(&resources.filter(Resource::counts_against_quota)) {
            take(&mut self.charged, &role, &quantities);
        }
    }
}

fn add(sums: &mut Map<Role, Quantities>, role: Role, quantities: Quantities) {
    match sums.get_mut(&role) {
        Some(sum) => *sum += &quantities,
        None => sums.insert_mut(role, quantities),
    }
}

fn take(sums: &mut Map<Role, Quantities>, role: &Role, quantities: &Quantities) {
    let rest_is_empty = sums.get_mut(role).is_some_and(|sum| {
        *sum -= quantities;
        sum.is_empty()
    });
    if rest_is_empty {
        sums.remove_mut(role);
    }
}

/// Returns the non-empty quantities, grouped by the role that they are allocated to.
fn by_role(resources: &Resources) -> Vec<(Role, Quantities)> {
    let mut parts = match resources.allocation_role() {
        Some(role) => vec![(role.clone(), resources.quantities())],
        None => resources
            .allocations()
            .into_iter()
            .map(|(role, part)| (role, part.quantities()))
            .collect(),
    };
    parts.retain(|(_, quantities)| !quantities.is_empty());
    parts
}

impl Registry {
    fn charge(&mut self, agent: &AgentId, framework: &FrameworkId, resources: &Resources) {
        let counted = self.without_copies(agent, framework, resources);
        if let Some(agent) = self.agent_mut(agent) {
            agent.charge(framework, resources);
        }
        if let Some(framework) = self.framework_mut(framework) {
            framework.charge(&counted);
        }
    }

    /// Returns the resources without the shared volumes that the framework's other tasks on the
    /// agent already use. A shared volume counts only once towards the framework's share.
    fn without_copies(
        &self,
        agent: &AgentId,
        framework: &FrameworkId,
        resources: &Resources,
    ) -> Resources {
        let used = self
            .agent(agent)
            .and_then(|agent| agent.used_by.get(framework));
        resources.filter(|entry| {
            let same = |other: &Resource| other.is_same_copy(entry);
            !entry.is_shared() || !used.is_some_and(|used| used.iter().any(same))
        })
    }

    /// Releases the resources of a task, which must already be removed or terminal.
    pub(crate) fn release_task(&mut self, task: &Task) {
        if let Some(resources) = self.leave_list(task) {
            self.release(&task.agent_id, &task.framework_id, &resources);
        }
    }

    fn release(&mut self, agent_id: &AgentId, framework_id: &FrameworkId, resources: &Resources) {
        let exact = self
            .agent_mut(agent_id)
            .is_none_or(|agent| agent.release(framework_id, resources));
        if !exact {
            self.recount(agent_id);
        }
        let counted = self.without_copies(agent_id, framework_id, resources);
        if let Some(framework) = self.framework_mut(framework_id) {
            framework.release(&counted);
        }
    }

    /// Recomputes an agent's totals.
    fn recount(&mut self, agent_id: &AgentId) {
        let Some(agent) = self.agent(agent_id) else {
            return;
        };
        let mut recounted = Agent::clone(agent);
        recounted.clear_accounts();
        for (framework_id, resources) in self.users_of(agent) {
            recounted.charge(framework_id, resources);
        }
        self.put_agent(recounted);
    }

    /// Iterates over the tasks and executors that use the agent's resources.
    pub(crate) fn users_of<'a>(
        &'a self,
        agent: &'a Agent,
    ) -> impl Iterator<Item = (&'a FrameworkId, &'a Resources)> {
        let tasks = agent
            .tasks
            .iter()
            .filter_map(|(framework, task)| self.task(framework, task));
        let tasks = self.holders(tasks.map(Arc::as_ref));
        let tasks = tasks.map(|task| (&task.framework_id, &task.resources));
        let executors = agent.executors.values();
        tasks.chain(executors.map(|executor| (&executor.framework_id, &executor.resources)))
    }

    /// Adds an active or unacknowledged terminal task on a reachable agent.
    pub(crate) fn add_task(&mut self, mut task: Arc<Task>) {
        // Instances of one job have similar IDs and usually the same resources.
        if let Some(framework) = self.framework(&task.framework_id)
            && let Some(new) = Arc::get_mut(&mut task)
            && let Some((_, previous)) = framework.tasks.range(..new.id.clone()).next_back()
        {
            new.resources.share_memory_with(&previous.resources);
        }
        self.journal.note_task(&task.framework_id, &task.id);
        self.ledger.exchange_task(&task, 0, task.size());
        if !task.has_ended() && self.join_list(&task) {
            self.charge(&task.agent_id, &task.framework_id, &task.resources);
        }
        if let Some(agent) = self.agent_mut(&task.agent_id) {
            agent
                .tasks
                .insert_mut((task.framework_id.clone(), task.id.clone()));
        }
        if let Some(framework) = self.framework_mut(&task.framework_id) {
            if !task.has_ended() {
                framework.occupy(&task);
            }
            framework.summary.add(&task);
            framework.tasks.insert_mut(task.id.clone(), task);
        }
    }

    /// Removes an active or unacknowledged terminal task. If `listed` is set, it stays in its
    /// agent's list because it is only becoming unreachable.
    pub(crate) fn take_task(
        &mut self,
        framework_id: &FrameworkId,
        task_id: &TaskId,
        listed: bool,
    ) -> Option<Arc<Task>> {
        let framework = self.framework_mut(framework_id)?;
        let task = framework.tasks.get(task_id)?.clone();
        framework.tasks.remove_mut(task_id);
        framework.summary.remove(&task);
        if !task.has_ended() {
            framework.vacate(&task);
        }
        self.journal.note_task(framework_id, task_id);
        self.journal.forget_kill(framework_id, task_id);
        self.ledger.exchange_task(&task, task.size(), 0);
        if !listed && let Some(agent) = self.agent_mut(&task.agent_id) {
            agent
                .tasks
                .remove_mut(&(framework_id.clone(), task_id.clone()));
        }
        if !task.has_ended() {
            self.release_task(&task);
        }
        Some(task)
    }

    /// Adds a task whose agent has been unreachable since `since`. If the framework has too many
    /// unreachable tasks, the oldest are evicted.
    pub(crate) fn add_unreachable_task(&mut self, task: Arc<Task>, since: Millis) {
        let framework_id = task.framework_id.clone();
        if let Some(agent) = self.agent_mut(&task.agent_id) {
            agent
                .tasks
                .insert_mut((framework_id.clone(), task.id.clone()));
        }
        if self.framework(&framework_id).is_some() {
            self.ledger.exchange_task(&task, 0, task.size());
        }
        let Some(framework) = self.framework_mut(&framework_id) else {
            return;
        };
        framework
            .unreachable_order
            .insert_mut((since, task.id.clone()));
        framework
            .unreachable_tasks
            .insert_mut(task.id.clone(), task);
        self.evict_unreachable_tasks(&framework_id);
    }

    /// Forgets the oldest unreachable tasks of a framework that has too many.
    pub(crate) fn evict_unreachable_tasks(&mut self, framework_id: &FrameworkId) {
        let max = self.limits.unreachable_tasks_per_framework;
        while let Some(framework) = self.framework(framework_id)
            && framework.unreachable_tasks.size() > max
            && let Some((since, task_id)) = framework.unreachable_order.first().cloned()
        {
            self.take_unreachable_task(framework_id, &task_id, since);
        }
    }

    /// Removes a task whose agent has been unreachable since `since`.
    pub(crate) fn take_unreachable_task(
        &mut self,
        framework_id: &FrameworkId,
        task_id: &TaskId,
        since: Millis,
    ) -> Option<Arc<Task>> {
        let framework = self.framework_mut(framework_id)?;
        framework
            .unreachable_order
            .remove_mut(&(since, task_id.clone()));
        let task = framework.unreachable_tasks.get(task_id)?.clone();
        framework.unreachable_tasks.remove_mut(task_id);
        self.journal.note_task(framework_id, task_id);
        self.ledger.exchange_task(&task, task.size(), 0);
        if let Some(agent) = self.agent_mut(&task.agent_id) {
            agent
                .tasks
                .remove_mut(&(framework_id.clone(), task_id.clone()));
        }
        Some(task)
    }

    /// Removes a task, whether or not its agent is reachable.
    pub(crate) fn take_any_task(
        &mut self,
        framework_id: &FrameworkId,
        task_id: &TaskId,
    ) -> Option<Arc<Task>> {
        let unreachable = self.framework(framework_id)?.unreachable_tasks.get(task_id);
        let Some(task) = unreachable else {
            return self.take_task(framework_id, task_id, false);
        };
        let since = self.agent(&task.agent_id)?.unreachable_since()?;
        self.take_unreachable_task(framework_id, task_id, since)
    }

    /// Adds an executor that is not on its agent yet.
    pub(crate) fn add_executor(&mut self, executor: &Arc<Executor>) {
        let Executor {
            id,
            framework_id,
            agent_id,
            resources,
            ..
        } = &**executor;
        self.charge(agent_id, framework_id, resources);
        self.ledger.exchange_executor(executor, 0, executor.size());
        if let Some(framework) = self.framework_mut(framework_id) {
            framework
                .executors
                .insert_mut((agent_id.clone(), id.clone()));
        }
        if let Some(agent) = self.agent_mut(agent_id) {
            let key = (framework_id.clone(), id.clone());
            agent.executors.insert_mut(key, executor.clone());
        }
    }

    /// Removes an executor. Returns false if it does not exist.
    pub(crate) fn take_executor(
        &mut self,
        agent_id: &AgentId,
        framework_id: &FrameworkId,
        executor_id: &ExecutorId,
    ) -> bool {
        let key = (framework_id.clone(), executor_id.clone());
        let Some(agent) = self.agent_mut(agent_id) else {
            return false;
        };
        let Some(executor) = agent.executors.get(&key).cloned() else {
            return false;
        };
        agent.executors.remove_mut(&key);
        self.ledger.exchange_executor(&executor, executor.size(), 0);
        if let Some(framework) = self.framework_mut(framework_id) {
            framework
                .executors
                .remove_mut(&(agent_id.clone(), executor_id.clone()));
        }
        self.release(agent_id, framework_id, &executor.resources);
        true
    }

    /// Removes all executors of an agent.
    pub(crate) fn take_executors_of(&mut self, agent_id: &AgentId) {
        let Some(agent) = self.agent(agent_id) else {
            return;
        };
        let executors = agent.executors.clone();
        for (framework_id, executor_id) in executors.keys() {
            self.take_executor(agent_id, framework_id, executor_id);
        }
    }

    /// Returns a copy of the IDs of an agent's tasks, which later changes do not affect.
    pub(crate) fn task_ids_of(&self, agent_id: &AgentId) -> Set<(FrameworkId, TaskId)> {
        self.agent(agent_id)
            .map_or_else(Set::new_sync, |agent| agent.tasks.clone())
    }
}

//! Property: a scheduler that never reconciles on an unbroken stream ends up with the same view as
//! the registry.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use caprock_model::task::is_terminal;
use caprock_model::{FrameworkId, TaskId};
use caprock_proto::caprock::gateway::SchedulerView;
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::scheduler::Event;
use caprock_proto::mesos::v1::task_status::Source;
use caprock_registry::{Framework, Registry};

use super::property::VIEWS;
use crate::world::World;

/// What a scheduler concludes from its events. This is independent of the product's view.
#[derive(Debug, Default)]
pub struct Beliefs {
    tasks: BTreeMap<String, TaskState>,
    /// Tasks whose ACCEPT was answered with success.
    confirmed: BTreeSet<String>,
    /// The custom or default executors of confirmed tasks.
    executor_of: BTreeMap<String, (String, String)>,
    /// Tasks of which an executor has sent an update.
    started: BTreeSet<String>,
    /// Agents that were offered after their last FAILURE.
    agents: BTreeSet<String>,
    /// Every FAILURE, by agent and executor.
    failures: BTreeSet<(String, Option<String>)>,
    confirmed_operations: BTreeSet<String>,
    reported_operations: BTreeSet<String>,
}

impl Beliefs {
    pub fn note_launches(&mut self, launches: &SchedulerView) {
        for (id, task) in &launches.tasks {
            let state = self.tasks.entry(id.clone());
            state.or_insert(TaskState::TaskStaging);
            self.confirmed.insert(id.clone());
            if !task.executor_id.is_empty() {
                let executor = (task.agent_id.clone(), task.executor_id.clone());
                self.executor_of.insert(id.clone(), executor);
            }
        }
        let operations = launches.operations.keys().cloned();
        self.confirmed_operations.extend(operations);
    }

    pub fn note_event(&mut self, event: &Event) {
        let offers = event.offers.iter().flat_map(|offers| &offers.offers);
        let offered = offers.map(|offer| offer.agent_id.value.clone());
        self.agents.extend(offered);
        if let Some(update) = &event.update {
            let (id, status) = (&update.status.task_id.value, &update.status);
            // Mesos may report a finished task again, as unreachable; schedulers ignore that.
            let known = self.tasks.get(id).copied();
            if !known.is_some_and(|state| is_terminal(state) && state != TaskState::TaskLost) {
                self.tasks.insert(id.clone(), status.state());
            }
            if status.source() == Source::Executor {
                self.started.insert(id.clone());
            }
        }
        if let Some(update) = &event.update_operation_status {
            let id = update.status.operation_id.iter();
            let id = id.map(|id| id.value.clone());
            self.reported_operations.extend(id);
        }
        if let Some(failure) = &event.failure {
            let agent = failure.agent_id.clone().unwrap_or_default().value;
            let executor = failure.executor_id.clone().map(|id| id.value);
            if executor.is_none() {
                self.agents.remove(&agent);
            }
            self.failures.insert((agent, executor));
        }
    }

    fn check_tasks(&self, state_of: impl Fn(&TaskId) -> Option<TaskState>) -> Result<()> {
        for (id, believed) in &self.tasks {
            // As in Mesos, reconciling any task ID on an unreachable agent returns
            // TASK_UNREACHABLE, even if the launch never reached a leader.
            let may_not_exist = !self.confirmed.contains(id) && !self.started.contains(id);
            if may_not_exist && *believed == TaskState::TaskUnreachable {
                continue;
            }
            let recorded = state_of(&TaskId::from(id));
            let is_finished =
                |state: TaskState| is_terminal(state) || state == TaskState::TaskUnknown;
            if !is_finished(*believed) && recorded.is_none_or(is_finished) {
                bail!("believes {id} to be {believed:?}, not {recorded:?}");
            }
        }
        Ok(())
    }

    fn check(&self, registry: &Registry, framework: &Framework) -> Result<()> {
        self.check_tasks(|id| {
            let task = framework.task(id);
            let task = task.or_else(|| framework.unreachable_tasks.get(id));
            task.map(|task| task.state)
        })?;
        for id in &self.agents {
            let agent = registry.agent(&id.into());
            if agent.is_none_or(|agent| !agent.is_reachable()) {
                bail!("received no FAILURE for agent {id}");
            }
        }
        for (agent, executor) in self
            .started
            .iter()
            .filter_map(|id| self.executor_of.get(id))
        {
            let key = (agent.into(), executor.into());
            let failed = |executor| self.failures.contains(&(agent.clone(), executor));
            let is_reported = failed(None) || failed(Some(executor.clone()));
            // As in Mesos, executors without checkpointing are dropped silently when their agent
            // disconnects.
            if framework.info.checkpoint() && !framework.executors.contains(&key) && !is_reported {
                bail!("received no FAILURE for {executor} on {agent}");
            }
        }
        // Mesos reports nothing for the operations of an agent that unregisters.
        let lost_agent = self.failures.iter().any(|(_, executor)| executor.is_none());
        let mut silent = self
            .confirmed_operations
            .difference(&self.reported_operations);
        match silent.next().filter(|_| !lost_agent) {
            Some(id) => bail!("received no status for operation {id}"),
            None => Ok(()),
        }
    }
}

impl World {
    /// Compares the beliefs of the schedulers that do not notice reconnects with the registry.
    pub fn judge_views(&mut self, leader: usize) {
        let registry = &self.members[leader].registry;
        let found = self.case.frameworks.clone().into_iter().find_map(|number| {
            let framework = &self.frameworks[number];
            let id = FrameworkId::from(framework.id.as_ref()?);
            let beliefs = &framework.transparent.as_ref()?.beliefs;
            let text = beliefs.check(registry, registry.framework(&id)?).err()?;
            Some(format!("{id} {text}"))
        });
        if let Some(text) = found {
            self.fail(VIEWS, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unconfirmed_launch_may_be_unreachable_without_a_record() {
        let believes = |state| Beliefs {
            tasks: [("task".to_owned(), state)].into(),
            ..Beliefs::default()
        };
        let is_legal = |beliefs: &Beliefs| beliefs.check_tasks(|_| None).is_ok();
        assert!(!is_legal(&believes(TaskState::TaskRunning)));
        let mut beliefs = believes(TaskState::TaskUnreachable);
        assert!(is_legal(&beliefs));
        beliefs.confirmed.insert("task".to_owned());
        assert!(!is_legal(&beliefs));
    }
}

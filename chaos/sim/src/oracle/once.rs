//! Property: no task is started twice, despite losses, retries and restarts.

use std::collections::BTreeMap;

use super::property::ONCE;
use crate::world::World;

#[derive(Debug, Default)]
pub struct Once {
    /// The agent that started each task, by framework ID and task ID.
    started: BTreeMap<(String, String), usize>,
}

impl World {
    /// Observes that a task starts to run, as a process or in an executor.
    pub fn observe_task_start(&mut self, agent: usize, framework: &str, task: &str) {
        self.stats.tasks_started += 1;
        let key = (framework.to_owned(), task.to_owned());
        if let Some(first) = self.oracles.once.started.insert(key, agent) {
            let text =
                format!("{task} of {framework} is started by agent {agent}, after agent {first}");
            self.fail(ONCE, text);
        }
    }

    pub fn was_started(&self, framework: &str, task: &str) -> bool {
        let key = (framework.to_owned(), task.to_owned());
        self.oracles.once.started.contains_key(&key)
    }
}

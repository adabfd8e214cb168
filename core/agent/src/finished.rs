//! A bounded history of finished launches. A leader that does not know a task's outcome resends its
//! launch, and this history prevents the task from running twice.

use std::collections::BTreeMap;

use caprock_model::job_task::list;
use caprock_model::{ExecutorId, FrameworkId, TaskId, marks};
use caprock_proto::caprock::checkpoint;
use caprock_proto::mesos::v1::TaskStatus;

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::lists::Lists;

#[derive(Debug, Clone, Default)]
pub(crate) struct Finished {
    by_task: BTreeMap<(FrameworkId, TaskId), Over>,
    /// The launches in eviction order.
    by_sequence: BTreeMap<u64, (FrameworkId, TaskId)>,
}

/// A finished launch.
#[derive(Debug, Clone)]
pub(crate) struct Over {
    pub launch_index: u64,
    /// The terminal status, or `None` if the task is only known to have disappeared.
    pub status: Option<TaskStatus>,
    sequence: u64,
}

impl Over {
    /// The launch index used when the record was corrupt. No real launch has this index.
    pub const UNKNOWN_INDEX: u64 = 0;

    /// Returns the list of a task that has not started in it.
    pub fn list(&self) -> Option<&str> {
        list::of_status(self.status.as_ref()?)
    }
}

impl Finished {
    pub fn get(&self, framework: &FrameworkId, task: &TaskId) -> Option<&Over> {
        self.by_task.get(&(framework.clone(), task.clone()))
    }

    pub fn to_record(
        &self,
        framework: &FrameworkId,
        task: &TaskId,
    ) -> Option<checkpoint::Finished> {
        let over = self.get(framework, task)?;
        Some(checkpoint::Finished {
            framework_id: framework.to_string(),
            task_id: task.to_string(),
            launch_index: over.launch_index,
            status: over.status.clone(),
            sequence: over.sequence,
        })
    }

    /// Returns the keys of all records.
    pub fn keys(&self) -> impl Iterator<Item = Key> {
        let tasks = self.by_task.keys();
        tasks.map(|(framework, task)| Key::Finished(framework.clone(), task.clone()))
    }

    pub fn restore(&mut self, record: checkpoint::Finished) {
        let key = (record.framework_id.into(), record.task_id.into());
        self.insert(
            key,
            Over {
                launch_index: record.launch_index,
                status: record.status,
                sequence: record.sequence,
            },
        );
    }

    fn insert(&mut self, key: (FrameworkId, TaskId), over: Over) {
        self.by_sequence.insert(over.sequence, key.clone());
        if let Some(old) = self.by_task.insert(key, over) {
            self.by_sequence.remove(&old.sequence);
        }
    }

    fn next_sequence(&self) -> u64 {
        self.by_sequence
            .last_key_value()
            .map_or(1, |(last, _)| last + 1)
    }

    /// Records a launch's index when the leader resends the launch.
    pub fn learn_index(&mut self, framework: &FrameworkId, task: &TaskId, launch_index: u64) {
        let key = (framework.clone(), task.clone());
        if let Some(over) = self.by_task.get_mut(&key) {
            over.launch_index = launch_index;
        }
    }

    pub fn remove(&mut self, framework: &FrameworkId, task: &TaskId) {
        if let Some(over) = self.by_task.remove(&(framework.clone(), task.clone())) {
            self.by_sequence.remove(&over.sequence);
        }
    }

    /// Returns the tasks of lists that have not started, with their statuses.
    pub fn returns_mut(
        &mut self,
    ) -> impl Iterator<Item = (&(FrameworkId, TaskId), &mut TaskStatus)> {
        let all = self.by_task.iter_mut();
        all.filter_map(|(key, over)| Some((key, over.status.as_mut()?)))
            .filter(|(_, status)| list::is_return(status))
    }

    /// Removes the oldest launch, unless one of these lists needs it.
    fn pop_oldest(&mut self, lists: &Lists) -> Option<(FrameworkId, TaskId)> {
        let oldest = self.by_sequence.first_entry()?;
        let list = self.by_task.get(oldest.get()).and_then(Over::list);
        if list.is_some_and(|first| lists.may_return(oldest.get(), first)) {
            return None;
        }
        let key = oldest.remove();
        self.by_task.remove(&key);
        Some(key)
    }
}

impl Agent {
    /// Records a finished launch and its outcome.
    pub(crate) fn remember_finished(
        &mut self,
        framework: &FrameworkId,
        task: &TaskId,
        launch_index: u64,
        status: Option<TaskStatus>,
    ) {
        let sequence = self.finished.next_sequence();
        let status = status.map(|mut status| {
            status.data = None;
            status
        });
        let over = Over {
            launch_index,
            status,
            sequence,
        };
        self.finished
            .insert((framework.clone(), task.clone()), over);
        self.mark(Key::Finished(framework.clone(), task.clone()));
        while self.finished.by_task.len() > self.config.max_finished_launches {
            let Some((framework, task)) = self.finished.pop_oldest(&self.lists) else {
                break;
            };
            self.mark(Key::Finished(framework, task));
        }
    }

    /// Resends a finished task's terminal update, with the usual retries. Returns false if its
    /// outcome is unknown.
    pub(crate) fn resend_terminal_update(
        &mut self,
        framework: &FrameworkId,
        task: &TaskId,
    ) -> bool {
        if self.return_task(framework, task) || self.has_pending_terminal_update(framework, task) {
            return true;
        }
        let Some(status) = self
            .finished
            .get(framework, task)
            .and_then(|over| over.status.clone())
        else {
            return false;
        };
        let executor = match &status.executor_id {
            Some(id) => ExecutorId::from(id),
            None => ExecutorId::from(task.as_str()),
        };
        marks::reach("finished_task_is_reported_again");
        self.enqueue_update(framework, &executor, status);
        true
    }
}

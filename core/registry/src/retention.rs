//! The history of completed tasks and frameworks: what is kept of them, and what is evicted. The
//! limits come from the log, so all members keep the same history whatever their own flags are.

use std::sync::Arc;

use caprock_model::FrameworkId;
use caprock_model::sizes::{SHORT_TEXT_BYTES, shorten_status, without_input};
use caprock_proto::caprock::registry::HistoryLimits;

use crate::ledger::Measured;
use crate::{Framework, Limits, PackedStatus, PackedTaskInfo, Registry, Task};

/// A task up to this size is kept as it is, because encoding it again would save almost nothing.
const SMALL_INFO_BYTES: usize = 512;

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Reduces a completed task to what the APIs show. Members of different versions must get the same
/// result, so a change to this function needs a new revision.
fn compact(task: &mut Arc<Task>) {
    if task.info.size() > SMALL_INFO_BYTES {
        let info = PackedTaskInfo::new(without_input(task.info.whole()));
        Arc::make_mut(task).info = info;
    }
    if task.statuses.iter().any(|it| it.size() > SHORT_TEXT_BYTES) {
        for packed in &mut Arc::make_mut(task).statuses {
            let mut status = packed.whole();
            shorten_status(&mut status, SHORT_TEXT_BYTES);
            *packed = PackedStatus::new(&status);
        }
    }
}

impl Framework {
    pub(crate) fn push_completed(&mut self, task: Arc<Task>) {
        self.completed_bytes += task.size();
        self.completed_tasks.push(task, usize::MAX);
    }

    /// Evicts the oldest completed tasks until both limits hold. Returns the bytes that were freed.
    fn evict_completed(&mut self, count: usize, bytes: usize) -> usize {
        let before = self.completed_bytes;
        while self.completed_tasks.len() > count || self.completed_bytes > bytes {
            let Some(size) = self.completed_tasks.iter().next().map(|it| it.size()) else {
                break;
            };
            self.completed_bytes -= size;
            self.completed_tasks.drop_oldest();
        }
        before - self.completed_bytes
    }
}

impl Registry {
    /// Returns the limits that are in effect.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Returns the limits of the history, once a leader has written them to the log.
    pub fn history_limits(&self) -> Option<HistoryLimits> {
        self.history_limits
    }

    /// Adds a removed task to its framework's history.
    pub(crate) fn add_completed_task(&mut self, mut task: Arc<Task>) {
        if self.history_limits.is_some() {
            compact(&mut task);
        }
        let (max, size) = (self.limits.completed_tasks_per_framework, task.size());
        if let Some(framework) = self.framework_mut(&task.framework_id) {
            framework.push_completed(task);
            let freed = framework.evict_completed(max, usize::MAX);
            self.ledger.history = self.ledger.history + size - freed;
        }
    }

    /// Sets the limits, and applies them to the existing history.
    pub(crate) fn change_history_limits(&mut self, new: HistoryLimits) {
        let before = self.history_limits.replace(new);
        if before == Some(new) {
            return;
        }
        let max = to_usize(new.completed_tasks_per_framework);
        self.limits.completed_tasks_per_framework = max;
        self.limits.completed_frameworks = to_usize(new.completed_frameworks);
        self.limits.unreachable_tasks_per_framework = to_usize(new.unreachable_tasks_per_framework);
        let mut history = 0;
        self.edit_histories(|framework| {
            let framework = Arc::make_mut(framework);
            framework.evict_completed(max, usize::MAX);
            if before.is_none() {
                framework.completed_tasks.edit_all(compact);
                let tasks = framework.completed_tasks.iter();
                framework.completed_bytes = tasks.map(|task| task.size()).sum();
            }
            history += framework.completed_bytes;
        });
        self.ledger.history = history;
        let ids: Vec<FrameworkId> = self.frameworks.keys().cloned().collect();
        for id in &ids {
            self.evict_unreachable_tasks(id);
        }
        self.evict_completed_frameworks();
        self.fit_history();
    }

    /// Evicts the oldest completed frameworks that exceed the limits.
    pub(crate) fn evict_completed_frameworks(&mut self) {
        let max_bytes = self.history_bytes_max();
        let mut bytes: usize = self.completed_frameworks().map(|it| it.size()).sum();
        while self.completed_frameworks.len() > self.limits.completed_frameworks
            || bytes > max_bytes
        {
            let Some(oldest) = self.completed_frameworks().next().cloned() else {
                break;
            };
            bytes -= oldest.size();
            self.ledger.history -= oldest.completed_bytes;
            self.completed_frameworks.drop_oldest();
        }
    }

    /// Evicts completed tasks if they exceed their total size. The frameworks with the largest
    /// histories lose their oldest tasks, so one framework cannot displace the others. An eighth
    /// of the space is freed, so that this pass over all frameworks is rare.
    pub(crate) fn fit_history(&mut self) {
        let max = self.history_bytes_max();
        if self.ledger.history <= max {
            return;
        }
        let frameworks = self.frameworks().chain(self.completed_frameworks());
        let share = fair_share(frameworks.map(|it| it.completed_bytes), max - max / 8);
        let mut freed = 0;
        self.edit_histories(|framework| {
            if framework.completed_bytes > share {
                freed += Arc::make_mut(framework).evict_completed(usize::MAX, share);
            }
        });
        self.ledger.history -= freed;
    }

    fn history_bytes_max(&self) -> usize {
        let limits = self.history_limits;
        limits.map_or(usize::MAX, |limits| to_usize(limits.bytes))
    }

    /// Visits all frameworks. The journal is not updated, because its readers ignore the history.
    pub(crate) fn edit_histories(&mut self, mut edit: impl FnMut(&mut Arc<Framework>)) {
        let ids: Vec<FrameworkId> = self.frameworks.keys().cloned().collect();
        for id in &ids {
            if let Some(framework) = self.frameworks.get_mut(id) {
                edit(framework);
            }
        }
        self.completed_frameworks.edit_all(edit);
    }
}

/// Returns the highest cap on each size with which their sum is at most `total`.
fn fair_share(sizes: impl Iterator<Item = usize>, mut total: usize) -> usize {
    let mut sizes: Vec<usize> = sizes.collect();
    sizes.sort_unstable();
    for (place, size) in sizes.iter().enumerate() {
        let share = total / (sizes.len() - place);
        if *size > share {
            return share;
        }
        total -= size;
    }
    usize::MAX
}

#[cfg(test)]
mod tests;

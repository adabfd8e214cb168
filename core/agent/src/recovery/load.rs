//! Decodes the checkpoint records into the agent's data structures.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caprock_model::task::is_terminal;
use caprock_model::{ContainerId, ExecutorId, FrameworkId, TaskId};
use caprock_proto::caprock::checkpoint;
use caprock_proto::caprock::checkpoint::record::Record;
use caprock_proto::mesos::v1::TaskStatus;

use super::StoredContainer;
use crate::checkpoint::{DecodeError, Key, decode};
use crate::executor::Executor;
use crate::fence::Fence;
use crate::finished::Over;
use crate::framework::Framework;
use crate::operations::PendingOperation;
use crate::task::Task;
use crate::view::{ExecutorKind, ExecutorState};

/// All records, grouped by kind.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    pub identity: Option<checkpoint::Identity>,
    pub fence: Fence,
    pub frameworks: BTreeMap<FrameworkId, Framework>,
    /// The updates, ordered by stream and sequence number.
    pub updates: Vec<checkpoint::Update>,
    pub finished: Vec<checkpoint::Finished>,
    pub orphans: Vec<checkpoint::Orphan>,
    pub operations: Vec<PendingOperation>,
    pub converted: Option<checkpoint::Converted>,
    pub drain: Option<checkpoint::Drain>,
    /// Descriptions of the records that are corrupt or have no owner.
    pub damaged: Vec<String>,
    /// The keys of those records.
    pub useless: Vec<Key>,
    /// The launches that are known only from those records.
    pub lost_launches: Vec<LostLaunch>,
}

/// A launch that is known to have happened, although its record is otherwise unusable.
#[derive(Debug)]
pub(crate) struct LostLaunch {
    pub framework: FrameworkId,
    pub task: TaskId,
    pub launch_index: u64,
    /// The terminal status, if there is one.
    pub status: Option<TaskStatus>,
}

impl Loaded {
    /// Loads the records. This fails only on a record in a newer format, which must not be
    /// overwritten.
    pub fn from_records(records: &[(Bytes, Bytes)]) -> Result<Self, DecodeError> {
        let mut loaded = Self::default();
        let mut runs = Vec::new();
        let mut tasks = Vec::new();
        for (key, value) in records {
            match decode(value) {
                Ok(Record::Run(run)) => runs.push((key, run)),
                Ok(Record::Task(task)) => tasks.push((key, task)),
                Ok(record) => loaded.take(key, record),
                Err(error @ DecodeError::Newer { .. }) => return Err(error),
                Err(error) => loaded.discard(key, error.to_string()),
            }
        }
        for (key, run) in runs {
            loaded.take_run(key, run);
        }
        for (key, task) in tasks {
            loaded.take_task(key, task);
        }
        loaded.sort_queues();
        loaded.updates.sort_by_key(|update| update.sequence);
        Ok(loaded)
    }

    /// Discards an unusable record. If it describes a launch, its key still proves that the launch
    /// happened.
    fn discard(&mut self, key: &[u8], text: String) {
        self.damaged.push(text);
        let key = Key::decode(key);
        if let Some(Key::Task(framework, task) | Key::Finished(framework, task)) = &key {
            self.lost_launches.push(LostLaunch {
                framework: framework.clone(),
                task: task.clone(),
                launch_index: Over::UNKNOWN_INDEX,
                status: None,
            });
        }
        // The fence is rewritten when the agent next accepts a leader. Until then, a fence lower
        // than the lost one must not be stored.
        self.useless.extend(key.filter(|key| *key != Key::Fence));
    }

    fn take(&mut self, key: &[u8], record: Record) {
        match record {
            Record::Identity(identity) => self.identity = Some(identity),
            Record::Fence(fence) => self.fence = Fence::from_record(&fence),
            Record::Framework(checkpoint::Framework {
                info: Some(info),
                terminating,
            }) => {
                let Some(id) = info.id.as_ref().map(FrameworkId::from) else {
                    return self.discard(key, "a framework without id".to_string());
                };
                let mut framework = Framework::new(id.clone(), info);
                framework.terminating = terminating;
                self.frameworks.insert(id, framework);
            }
            Record::Framework(_) => self.discard(key, "a framework without info".to_string()),
            Record::Update(update) => self.updates.push(update),
            Record::Finished(finished) => self.finished.push(finished),
            Record::Orphan(orphan) => self.orphans.push(orphan),
            Record::Operation(operation) => match PendingOperation::from_record(operation) {
                Some(operation) => self.operations.push(operation),
                None => self.discard(key, "an operation without info or status".to_string()),
            },
            Record::Converted(converted) => self.converted = Some(converted),
            Record::Drain(drain) => self.drain = Some(drain),
            // These are attached to their frameworks above.
            Record::Run(_) | Record::Task(_) => {}
        }
    }

    fn take_run(&mut self, key: &[u8], run: checkpoint::Run) {
        let framework = FrameworkId::from(run.framework_id.as_str());
        let executor = Executor::from_record(run);
        match (self.frameworks.get_mut(&framework), executor) {
            (Some(found), Some(executor)) => {
                found.executors.insert(executor.id.clone(), executor);
            }
            _ => self.discard(key, format!("an executor of framework {framework}")),
        }
    }

    fn take_task(&mut self, key: &[u8], record: checkpoint::Task) {
        let framework = FrameworkId::from(record.framework_id.as_str());
        let executor = ExecutorId::from(record.executor_id.as_str());
        let owner = self.frameworks.get(&framework);
        let Some(task) = Task::from_record(record).and_then(|it| Some(owner?.decode(it))) else {
            return self.discard(key, format!("a task of framework {framework}"));
        };
        let id = TaskId::from(&task.info.task_id);
        let home = self.frameworks.get_mut(&framework);
        let home = home.and_then(|found| {
            let executor = found.executors.get_mut(&executor)?;
            Some((&mut found.placed, executor))
        });
        let Some((placed, home)) = home else {
            let text = format!("a task of executor {executor} of {framework}");
            self.damaged.push(text);
            self.useless.push(Key::Task(framework.clone(), id.clone()));
            let last = task.statuses.last();
            return self.lost_launches.push(LostLaunch {
                framework,
                task: id,
                launch_index: task.launch_index,
                status: last.filter(|last| is_terminal(last.state())).cloned(),
            });
        };
        if !task.delivered && !task.is_terminal() {
            home.queue.push(id.clone());
        }
        home.tasks.insert(id.clone(), task);
        placed.insert(id, executor);
    }

    /// Sorts queued tasks into launch order.
    fn sort_queues(&mut self) {
        let executors = self
            .frameworks
            .values_mut()
            .flat_map(|f| f.executors.values_mut());
        for executor in executors {
            let tasks = &executor.tasks;
            executor
                .queue
                .sort_by_key(|id| tasks.get(id).map_or(0, |task| task.launch_index));
        }
    }

    /// Returns the containers that may have a process.
    pub fn containers(&self) -> Vec<StoredContainer> {
        let mut found = Vec::new();
        for framework in self.frameworks.values() {
            for executor in framework.executors.values() {
                if executor.state != ExecutorState::Terminated {
                    containers_of(framework, executor, &mut found);
                }
            }
        }
        let known: BTreeSet<ContainerId> = found.iter().map(|c| c.container.clone()).collect();
        let orphans = self
            .orphans
            .iter()
            .filter(|o| !known.contains(o.container_id.as_str()));
        found.extend(orphans.map(|orphan| {
            StoredContainer {
                container: orphan.container_id.as_str().into(),
                parent: (!orphan.parent_container_id.is_empty())
                    .then(|| orphan.parent_container_id.as_str().into()),
                agent_id: orphan.agent_id.clone(),
                framework_id: orphan.framework_id.as_str().into(),
                executor_id: orphan.executor_id.as_str().into(),
                task_id: None,
                pid: Some(orphan.pid).filter(|pid| *pid != 0),
            }
        }));
        found
    }
}

fn containers_of(framework: &Framework, executor: &Executor, to: &mut Vec<StoredContainer>) {
    let stored = |container: &ContainerId, parent, task_id, pid| StoredContainer {
        container: container.clone(),
        parent,
        agent_id: executor.agent_id.clone(),
        framework_id: framework.id.clone(),
        executor_id: executor.id.clone(),
        task_id,
        pid,
    };
    match executor.kind {
        ExecutorKind::Custom => to.push(stored(&executor.container, None, None, executor.pid)),
        ExecutorKind::Command => {
            let task = Some(TaskId::from(executor.id.as_str()));
            to.push(stored(&executor.container, None, task, executor.pid));
        }
        ExecutorKind::Pods => {
            for (id, task) in executor
                .tasks
                .iter()
                .filter(|(_, task)| !task.is_terminal())
            {
                if let Some(process) = &task.process {
                    let parent = Some(executor.container.clone());
                    to.push(stored(
                        &process.container,
                        parent,
                        Some(id.clone()),
                        process.pid,
                    ));
                }
            }
        }
    }
}

/// Returns the containers of an executor, as orphans.
pub(super) fn orphans_of(framework: &Framework, executor: &Executor) -> Vec<checkpoint::Orphan> {
    let mut containers = Vec::new();
    containers_of(framework, executor, &mut containers);
    let orphans = containers.into_iter().map(|stored| checkpoint::Orphan {
        container_id: stored.container.to_string(),
        parent_container_id: stored.parent.map(|id| id.to_string()).unwrap_or_default(),
        framework_id: stored.framework_id.to_string(),
        executor_id: stored.executor_id.to_string(),
        agent_id: stored.agent_id,
        pid: stored.pid.unwrap_or_default(),
    });
    orphans.collect()
}

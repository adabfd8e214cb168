//! A framework that has executors on this agent or pending updates from it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use caprock_model::job_task::{JobTask, Transfers};
use caprock_model::{Capabilities, ExecutorId, FrameworkId, TaskId, job_runner};
use caprock_proto::mesos::v1::FrameworkInfo;

use crate::executor::Executor;
use crate::task::Task;
use crate::view::ExecutorView;

#[derive(Debug, Clone)]
pub(crate) struct Framework {
    pub id: FrameworkId,
    pub info: Arc<FrameworkInfo>,
    pub capabilities: Capabilities,
    /// Whether it is the job runner. No ACL limits the labels of other frameworks' tasks, so they
    /// have no effect.
    is_job_runner: bool,
    /// Whether the framework was removed. Its executors are then shut down and its updates dropped.
    pub terminating: bool,
    /// Whether a launch or a question about a task has been ignored since then. A restart can
    /// interrupt a retirement, and the leader still has the frameworks that this has shut down.
    pub has_missed_order: bool,
    pub executors: BTreeMap<ExecutorId, Executor>,
    /// The executor of each task in `executors`.
    pub placed: BTreeMap<TaskId, ExecutorId>,
    pub completed: VecDeque<ExecutorView>,
}

impl Framework {
    pub fn new(id: FrameworkId, info: FrameworkInfo) -> Self {
        Self {
            id,
            capabilities: Capabilities::from(&info),
            is_job_runner: job_runner::describes(&info),
            info: Arc::new(info),
            terminating: false,
            has_missed_order: false,
            executors: BTreeMap::new(),
            placed: BTreeMap::new(),
            completed: VecDeque::new(),
        }
    }

    /// Replaces the info and what is derived from it.
    pub fn describe(&mut self, info: &FrameworkInfo) {
        self.capabilities = info.into();
        self.is_job_runner = job_runner::describes(info);
        self.info = Arc::new(info.clone());
    }

    /// Completes a task that enters the agent, through a launch or from a checkpoint.
    pub fn decode(&self, mut task: Task) -> Task {
        let decode = || Box::new(JobTask::decode(task.info.labels.as_ref()));
        task.job = self.is_job_runner.then(decode);
        if self.is_job_runner {
            let environment = task.info.command.iter().flat_map(|it| &it.environment);
            let mut variables = environment.flat_map(|it| &it.variables);
            task.transfers = variables.find_map(Transfers::decode).map(Box::new);
        }
        task
    }

    /// Returns whether its executors survive a restart of the agent.
    pub fn checkpoints(&self) -> bool {
        self.info.checkpoint()
    }

    pub fn task(&self, task: &TaskId) -> Option<&Task> {
        self.executors.get(self.placed.get(task)?)?.tasks.get(task)
    }

    pub fn task_mut(&mut self, task: &TaskId) -> Option<&mut Task> {
        self.executors
            .get_mut(self.placed.get(task)?)?
            .tasks
            .get_mut(task)
    }
}

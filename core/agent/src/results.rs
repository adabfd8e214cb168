//! Holds the terminal status of a job's task back until its results are stored.
//!
//! The status is decided when the process exits, and is checkpointed, so a restart resumes the
//! saving and a later kill does not change the outcome. Until then the task keeps its state, and
//! its executor keeps the sandbox from garbage collection.
//!
//! A task waits for a full store without a limit, unless it is asked to stop: by its user, the job
//! runner, a drain or an eviction. It then gives its results up after [`STOPPED_WAIT`] without
//! progress, or at the first obstacle after [`STOPPED_WAIT_MAX`].
//! Time without a leader does not count, because nobody could receive the status.

use caprock_model::exit::ExitReport;
use caprock_model::job_task::{Saving, Unsaved};
use caprock_model::log_line::LogLine;
use caprock_model::{ContainerId, DurationMs, ExecutorId, FrameworkId, Millis, TaskId};
use caprock_proto::caprock::checkpoint;
use caprock_proto::mesos::v1::container_info::Type;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{ContainerInfo, TaskState, TaskStatus};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::effect::Effect;
use crate::executor::Executor;
use crate::faults::{self, Fault};
use crate::task::Task;

/// How long a task that was asked to stop waits for the store. It outlasts a failover.
const STOPPED_WAIT: DurationMs = DurationMs::from_secs(30);
/// This ends a saving that keeps beginning again. It is enough to upload the largest tree.
const STOPPED_WAIT_MAX: DurationMs = DurationMs::from_secs(60 * 60);
/// The least time between two reports of an obstacle, each of which is an entry in the log.
const REPORT_INTERVAL: DurationMs = DurationMs::from_secs(60);

/// Everything that the shell needs to store the results of a task, also after a reboot.
#[derive(Debug, Clone, PartialEq)]
pub struct SaveSpec {
    pub container: ContainerId,
    /// The container of its pod, if it has one.
    pub parent: Option<ContainerId>,
    pub agent_id: String,
    pub framework_id: String,
    pub executor_id: String,
    pub task_id: String,
    pub user: String,
    pub container_info: Option<ContainerInfo>,
    /// The results, relative to the sandbox.
    pub paths: Vec<String>,
    /// Whether the command has succeeded. Otherwise empty directories are no result, because they
    /// would replace the checkpoint of an earlier attempt.
    pub has_succeeded: bool,
}

impl SaveSpec {
    /// Returns whether the task ran as its image's user instead of [`Self::user`].
    pub fn has_image_user(&self) -> bool {
        let mut info = self.container_info.iter();
        info.any(|it| it.r#type() == Type::Docker)
    }
}

/// How the saving of a task's results has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SaveOutcome {
    /// The logs are stored, and all results but these, which do not exist.
    Stored { missing: Vec<String> },
    /// Another attempt would not help: the results cannot be read, or the masters refuse them.
    Failed(String),
}

/// What is checkpointed about the results of a task.
#[derive(Debug, Clone, Default)]
pub(crate) struct Results {
    is_stopped: bool,
    /// The terminal status, from the exit of the process until the results are stored.
    pub held: Option<Box<TaskStatus>>,
}

impl Results {
    pub fn to_record(&self) -> checkpoint::Results {
        checkpoint::Results {
            is_stopped: self.is_stopped,
            held_status: self.held.as_deref().cloned(),
        }
    }

    pub fn from_record(record: checkpoint::Results) -> Self {
        Self {
            is_stopped: record.is_stopped,
            held: record.held_status.map(Box::new),
        }
    }
}

/// A saving in progress.
#[derive(Debug)]
pub(crate) struct Progress {
    owner: (FrameworkId, ExecutorId, TaskId),
    /// Since when every attempt has failed although the agent has a leader.
    blocked_since: Option<Millis>,
    /// Since when the agent has had a leader without interruption.
    attached_since: Millis,
    /// The message of the last status about the saving.
    reported: Option<String>,
    /// No further obstacle is reported before this time.
    quiet_until: Millis,
}

impl Task {
    pub fn has_results(&self) -> bool {
        self.transfers.iter().any(|it| !it.results.is_empty())
    }

    /// Returns whether its process has exited, and its results are not stored yet.
    pub fn is_saving(&self) -> bool {
        self.results.held.is_some()
    }

    /// Returns whether its process runs, or has yet to start.
    pub fn may_run(&self) -> bool {
        !self.is_terminal() && !self.is_saving()
    }
}

impl Executor {
    /// Returns whether all its processes have exited, and only results remain to be stored.
    pub(crate) fn only_saves(&self) -> bool {
        // A custom executor can have thousands of tasks, and none of them has results.
        !self.is_custom()
            && self.tasks.values().any(Task::is_saving)
            && !self.tasks.values().any(Task::may_run)
    }
}

impl Agent {
    /// Reports the terminal status of a task whose process has exited, once its results are stored.
    pub(crate) fn conclude(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        mut status: TaskStatus,
    ) {
        self.mark_causes(framework, executor, &mut status);
        let id = TaskId::from(&status.task_id);
        // A command can exit while the agent is down, before its start was recorded.
        let has_exit = ExitReport::read(&status).code.is_some();
        let has_run = |task: &Task| task.process.iter().any(|it| it.started_at.is_some());
        let found = self.executor(framework, executor);
        let is_destroyed = found.is_some_and(|it| it.termination.is_some());
        let task = self.task_mut(framework, &id);
        let task = task.filter(|_| !faults::is(Fault::SucceedUnsaved));
        let Some(task) = task.filter(|it| it.has_results() && (has_exit || has_run(it))) else {
            return self.record_status(framework, executor, status);
        };
        // Neither a shortage of the machine nor the kernel asks before it stops a task.
        task.results.is_stopped |= is_destroyed || status.reason() == Reason::ContainerPreempted;
        task.results.held = Some(Box::new(status));
        self.mark(Key::Task(framework.clone(), id.clone()));
        self.save_results(framework, executor, &id);
    }

    /// Asks the shell to store the results of a task. Returns false if it holds no status back.
    pub(crate) fn save_results(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
    ) -> bool {
        let Some(spec) = self.save_spec(framework, executor, id) else {
            return false;
        };
        let progress = Progress {
            owner: (framework.clone(), executor.clone(), id.clone()),
            blocked_since: None,
            attached_since: self.now,
            reported: None,
            quiet_until: self.now,
        };
        self.savings.insert(spec.container.clone(), progress);
        self.emit(Effect::SaveResults(Box::new(spec)));
        true
    }

    fn save_spec(
        &self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
    ) -> Option<SaveSpec> {
        let owner = self.frameworks.get(framework)?;
        let found = owner.executors.get(executor)?;
        let task = found.tasks.get(id).filter(|it| it.is_saving())?;
        let process = task.process.as_ref()?;
        let user = task.info.command.as_ref().and_then(|it| it.user.as_ref());
        Some(SaveSpec {
            container: process.container.clone(),
            parent: process.parent.clone(),
            agent_id: found.agent_id.clone(),
            framework_id: framework.to_string(),
            executor_id: executor.to_string(),
            task_id: id.to_string(),
            user: user.unwrap_or(&owner.info.user).clone(),
            container_info: task.info.container.clone(),
            paths: task.transfers.as_ref()?.results.clone(),
            has_succeeded: task.results.held.as_ref()?.state() == TaskState::TaskFinished,
        })
    }

    /// Records that the tasks of an executor were asked to stop, which bounds their wait.
    pub(crate) fn limit_saving(&mut self, framework: &FrameworkId, executor: &ExecutorId) {
        let found = self.executor_mut(framework, executor);
        let tasks = found.filter(|it| !it.is_custom()).map(|it| &mut it.tasks);
        let mut stopped = Vec::new();
        for (id, task) in tasks.into_iter().flatten() {
            if task.has_results() && !task.results.is_stopped {
                task.results.is_stopped = true;
                stopped.push(id.clone());
            }
        }
        for id in stopped {
            self.mark(Key::Task(framework.clone(), id));
        }
    }

    /// Says in the task's status why its results wait, or gives them up.
    pub(crate) fn saving_delayed(&mut self, container: &ContainerId, obstacle: Option<&str>) {
        let (now, is_attached) = (self.now, self.is_attached());
        let Some(progress) = self.savings.get_mut(container) else {
            return;
        };
        let since = progress.blocked_since.unwrap_or(now);
        progress.blocked_since = (is_attached && obstacle.is_some()).then_some(since);
        if !is_attached {
            progress.attached_since = now;
        }
        let has_waited = now.since(since) >= STOPPED_WAIT
            || now.since(progress.attached_since) >= STOPPED_WAIT_MAX;
        let is_due = obstacle.is_none() || (is_attached && progress.quiet_until <= now);
        let message = Some(Saving { obstacle }.to_string());
        let is_news = is_due && progress.reported != message;
        if is_news {
            progress.reported.clone_from(&message);
            if obstacle.is_some() {
                progress.quiet_until = now + REPORT_INTERVAL;
            }
        }
        let (framework, executor, id) = progress.owner.clone();
        let Some(task) = self.frameworks.get(&framework).and_then(|it| it.task(&id)) else {
            return;
        };
        let is_over = task.results.is_stopped && is_attached && has_waited;
        // No task may report STAGING, and one that has exited has been running.
        let state = match task.state {
            TaskState::TaskKilling => TaskState::TaskKilling,
            _ => TaskState::TaskRunning,
        };
        match obstacle {
            Some(obstacle) if is_over => {
                self.emit(Effect::StopSaving(container.clone()));
                let problem = Unsaved::Stopped(obstacle).to_string();
                self.release_status(container, Some((TaskState::TaskKilled, problem)));
            }
            _ if is_news => {
                let mut status = self.process_status(&framework, &executor, &id, state);
                status.message = message;
                self.record_status(&framework, &executor, status);
            }
            _ => {}
        }
    }

    pub(crate) fn saved(&mut self, container: &ContainerId, outcome: SaveOutcome) {
        let problem = match outcome {
            SaveOutcome::Stored { missing }
                if missing.is_empty() || !self.owes_results(container) =>
            {
                return self.release_status(container, None);
            }
            SaveOutcome::Stored { missing } => {
                let paths = missing.join("', '");
                format!("it has left no result at '{paths}' in its sandbox")
            }
            SaveOutcome::Failed(cause) => Unsaved::Refused(&cause).to_string(),
        };
        self.release_status(container, Some((TaskState::TaskFailed, problem)));
    }

    /// Returns whether a missing result fails the task. A command that has failed is not expected
    /// to leave its results, and neither are most ranks of a gang.
    fn owes_results(&self, container: &ContainerId) -> bool {
        let task = self.savings.get(container).and_then(|progress| {
            let (framework, _, id) = &progress.owner;
            self.frameworks.get(framework)?.task(id)
        });
        task.is_some_and(|task| {
            let state = task.results.held.as_ref().map(|it| it.state());
            state == Some(TaskState::TaskFinished)
                && task.transfers.iter().any(|it| !it.are_results_optional)
        })
    }

    /// Reports the status that was held back. A problem comes with the state that replaces success.
    fn release_status(&mut self, container: &ContainerId, problem: Option<(TaskState, String)>) {
        let Some(progress) = self.savings.remove(container) else {
            return;
        };
        let (framework, executor, id) = &progress.owner;
        let task = self.task_mut(framework, id);
        let Some(mut status) = task.and_then(|it| it.results.held.take()) else {
            return;
        };
        if let Some((state, problem)) = problem {
            let line = LogLine::warn("a task ends without all of its results");
            self.log(line.framework(framework).task(id).detail(&problem));
            let has_succeeded = status.state() == TaskState::TaskFinished;
            if has_succeeded {
                status.set_state(state);
            }
            // A drain or an eviction then repeats the task without using a retry.
            if has_succeeded && state == TaskState::TaskKilled {
                self.mark_causes(framework, executor, &mut status);
            }
            let link = if has_succeeded { ", but" } else { ";" };
            status.message = Some(format!("{}{link} {problem}", status.message()));
        }
        self.record_status(framework, executor, *status);
        self.after_process_exit(framework, executor, id, None);
        self.continue_retiring();
    }
}

//! Restarts the sidecar of a job in a new container, so that its crash does not cost the main
//! container its work.
//!
//! Its task keeps running for the masters, and is unhealthy in between, which withdraws the
//! instance of a service. Only a sidecar that keeps failing terminates, and so fails its pod.

use caprock_model::log_line::LogLine;
use caprock_model::{DurationMs, ExecutorId, FrameworkId, Millis, TaskId};
use caprock_proto::caprock::checkpoint;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use crate::agent::Agent;
use crate::executor::{Executor, Termination};
use crate::exit_status;
use crate::task::{KillCause, Process, Task};

/// This many failures within [`WINDOW`] are final.
const FAILURES_MAX: usize = 3;
const WINDOW: DurationMs = DurationMs::from_secs(10 * 60);
/// The pauses after one failure and after more. Without them, an outage of a second at whatever the
/// sidecar connects to would use up all its restarts.
const PAUSES: [DurationMs; 2] = [DurationMs::from_secs(1), DurationMs::from_secs(10)];

/// The history of a sidecar that has failed.
#[derive(Debug, Clone)]
pub(crate) struct Restarts {
    /// When its first process started. The time limit of the pod may run from then.
    pub first_started_at: Millis,
    /// The failures within the window before the last one.
    failed_at: Vec<Millis>,
}

impl Restarts {
    /// Returns the pause before the next start.
    pub fn pause(&self) -> DurationMs {
        PAUSES[usize::from(self.failed_at.len() > 1)]
    }

    /// Explains why the sidecar is not restarted again, if it has failed too often.
    pub fn exhaustion(&self) -> Option<String> {
        (self.failed_at.len() >= FAILURES_MAX)
            .then(|| format!("it has failed {FAILURES_MAX} times within {WINDOW}"))
    }

    pub fn to_record(&self, paused: DurationMs) -> checkpoint::Restarts {
        checkpoint::Restarts {
            first_started_at_ms: (self.first_started_at + paused).0,
            failed_at_ms: self.failed_at.iter().map(|at| (*at + paused).0).collect(),
        }
    }

    pub fn from_record(record: checkpoint::Restarts) -> Self {
        Self {
            first_started_at: Millis(record.first_started_at_ms),
            failed_at: record.failed_at_ms.into_iter().map(Millis).collect(),
        }
    }
}

impl Executor {
    /// Returns whether this is a sidecar that would be restarted after a first failure.
    pub(crate) fn may_restart(&self, task: &Task) -> bool {
        let cause = |it: &Task| Some(it.process.as_ref()?.kill?.cause);
        let main = self.start_order().pop().and_then(|it| self.tasks.get(&it));
        let is_needed = main.is_some_and(|main| {
            main.info.task_id != task.info.task_id && main.may_run() && cause(main).is_none()
        });
        is_needed
            && self.is_live()
            && self.termination.is_none()
            && task.job.as_ref().is_some_and(|it| !it.is_init)
            && !task.is_terminal()
            && cause(task).is_none_or(|it| it == KillCause::Unhealthy)
    }
}

impl Agent {
    /// Restarts a task whose container has exited or failed to launch, if it is a sidecar that has
    /// not failed too often. Returns false if the task has to terminate.
    pub(crate) fn restart_sidecar(
        &mut self,
        (framework, executor, id): (&FrameworkId, &ExecutorId, &TaskId),
        wait_status: Option<i32>,
        termination: Option<&Termination>,
    ) -> bool {
        let now = self.now;
        let Some(found) = self.executor_mut(framework, executor) else {
            return false;
        };
        if !found.tasks.get(id).is_some_and(|it| found.may_restart(it)) {
            return false;
        }
        let parent = found.container.clone();
        let Some(task) = found.tasks.get_mut(id) else {
            return false;
        };
        let process = task.process.as_ref();
        let started_at = process.and_then(|it| it.started_at);
        let is_unhealthy = process.is_some_and(|it| it.kill.is_some());
        // A first launch that fails, as for a missing image, is handled like that of any task.
        let has_run = task.restarts.is_some() || started_at.is_some() || wait_status.is_some();
        let is_interrupted = termination == Some(&Termination::restarted_before_start());
        let is_failure = termination.is_none_or(|it| it.state == TaskState::TaskFailed);
        if !has_run || !(is_failure || is_interrupted) {
            return false;
        }
        let cause = match (termination, wait_status) {
            (Some(termination), _) => termination.message.clone(),
            (None, Some(status)) if !is_unhealthy => {
                format!("Command {}", exit_status::describe(status))
            }
            (None, _) => task.failed_check().unwrap_or("it was unhealthy").to_owned(),
        };
        let restarts = task.restarts.get_or_insert_with(|| Restarts {
            first_started_at: started_at.unwrap_or(now),
            failed_at: Vec::new(),
        });
        restarts.failed_at.retain(|at| now.since(*at) < WINDOW);
        restarts.failed_at.extend(is_failure.then_some(now));
        if restarts.exhaustion().is_some() {
            return false;
        }
        let line = LogLine::warn("restarting a sidecar").framework(framework);
        self.log(line.task(id).detail(&cause));
        let mut status = self.process_status(framework, executor, id, TaskState::TaskRunning);
        status.healthy = Some(false);
        status.message = Some(format!("it is restarting: {cause}"));
        self.apply_status(framework, executor, status);
        let container = self.ids.uuid_text().into();
        if let Some(task) = self.task_mut(framework, id) {
            task.process = Some(Process::new(container, Some(parent)));
        }
        self.launch_process(framework, executor, id);
        true
    }

    /// Keeps a restarted sidecar unhealthy until it passes its check, if it has one.
    pub(crate) fn mark_as_restarted(&self, framework: &FrameworkId, status: &mut TaskStatus) {
        let id = TaskId::from(&status.task_id);
        let task = self.frameworks.get(framework).and_then(|it| it.task(&id));
        if status.state() == TaskState::TaskRunning
            && task.is_some_and(|it| it.restarts.is_some() && it.info.health_check.is_some())
        {
            status.healthy = Some(false);
            status.message = Some("it has not passed since its restart".to_owned());
        }
    }
}

//! Pods whose executor names a start order, as those of jobs with sidecars do.
//!
//! Each task starts when the one before it runs and has passed its health check, or has finished if
//! it is an init task. The last task is the main one. The others are killed when it terminates, and
//! it fails when one of them does, which in a job happens only after restarts. The tasks that
//! wait stay in the executor's queue.
//!
//! Whatever stops the pod, its tasks stop in the reverse order, each when the later ones have
//! exited.

use caprock_model::exit::Intervention;
use caprock_model::job_task::{JobTaskId, StartOrder};
use caprock_model::{DurationMs, ExecutorId, FrameworkId, Millis, TaskId};
use caprock_proto::mesos::v1::{KillPolicy, TaskState, TaskStatus};

use crate::agent::Agent;
use crate::executor::Executor;
use crate::sidecar_restarts::Restarts;
use crate::task::{KillCause, Task};
use crate::view::ExecutorKind;

impl Executor {
    /// Returns the tasks in the order in which they start, or nothing if they start together.
    pub(crate) fn start_order(&self) -> Vec<TaskId> {
        match self.kind {
            ExecutorKind::Pods => StartOrder::decode(&self.info).0,
            ExecutorKind::Command | ExecutorKind::Custom => Vec::new(),
        }
    }

    /// Returns whether a task of an ordered pod is being killed, which ends all of them.
    pub(crate) fn is_stopping_in_order(&self) -> bool {
        let ends_pod = |task: &Task| is_stopping(task) && !self.may_restart(task);
        !self.start_order().is_empty() && self.tasks.values().any(ends_pod)
    }

    /// Returns the task whose time limit applies to one that started at `started_at`, and when the
    /// clock started. An init task has its own limit. That of the main task runs from the start of
    /// the first other sidecar, and applies to these sidecars until the main task starts.
    pub(crate) fn time_limit_of<'a>(
        &'a self,
        task: &'a Task,
        started_at: Millis,
    ) -> Option<(&'a Task, Millis)> {
        let main = self.start_order().pop().filter(|_| !is_init(task));
        let Some(main) = main else {
            return Some((task, started_at));
        };
        let lasting = self.tasks.values().filter(|it| !is_init(it));
        let first_start = |it: &Task| match &it.restarts {
            Some(restarts) => Some(restarts.first_started_at),
            None => it.process.as_ref()?.started_at,
        };
        let since = lasting.filter_map(first_start).min()?;
        let main = self.tasks.get(&main)?;
        let has_started = main
            .process
            .as_ref()
            .is_some_and(|it| it.started_at.is_some());
        (!has_started || main.info.task_id == task.info.task_id).then_some((main, since))
    }

    /// Removes the tasks that may start now from the queue.
    pub(crate) fn take_startable(&mut self) -> Vec<TaskId> {
        let order = self.start_order();
        if order.is_empty() {
            return std::mem::take(&mut self.queue);
        }
        let mut started = self
            .tasks
            .values()
            .filter(|it| it.delivered && !it.is_terminal());
        if !self.is_live() || !started.all(is_ready) {
            return Vec::new();
        }
        let rank = |at: &usize| order.iter().position(|id| *id == self.queue[*at]);
        let next = (0..self.queue.len()).min_by_key(rank);
        next.map(|at| self.queue.remove(at)).into_iter().collect()
    }
}

fn is_init(task: &Task) -> bool {
    StartOrder::is_init(&task.info)
}

fn is_stopping(task: &Task) -> bool {
    !task.is_terminal() && task.process.as_ref().is_some_and(|it| it.kill.is_some())
}

fn is_ready(task: &Task) -> bool {
    let healthy = task.statuses.last().and_then(|status| status.healthy);
    task.state == TaskState::TaskRunning
        && (task.process.as_ref()).is_some_and(|it| it.started_at.is_some() && it.kill.is_none())
        && !is_init(task)
        && (task.info.health_check.is_none() || healthy == Some(true))
}

impl Agent {
    /// Starts the next task of an ordered pod if it is due.
    pub(crate) fn continue_start_order(&mut self, framework: &FrameworkId, executor: &ExecutorId) {
        let found = self.executor(framework, executor);
        if found.is_some_and(|it| !it.queue.is_empty() && !it.start_order().is_empty()) {
            self.start_pod_tasks(framework, executor);
        }
    }

    /// Continues or ends an ordered pod after one of its tasks has terminated.
    pub(crate) fn ordered_task_terminated(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
    ) {
        let Some(found) = self.executor_mut(framework, executor) else {
            return;
        };
        let over = found.tasks.get(id);
        let is_done = over.is_some_and(|it| is_init(it) && it.state == TaskState::TaskFinished);
        if is_done && found.is_live() && !found.queue.is_empty() {
            return self.start_pod_tasks(framework, executor);
        }
        let main = found.start_order().pop().filter(|main| {
            let task = found.tasks.get(main).filter(|task| task.may_run());
            task.is_some()
        });
        if main
            .as_ref()
            .and_then(|it| found.tasks.get(it))
            .is_some_and(|it| !is_stopping(it))
        {
            found.sidecar_failure = over.and_then(|task| Some((id.clone(), failure_of(id, task)?)));
        }
        self.stop_in_order(framework, executor, None);
    }

    /// Drops the tasks of an ordered pod that have not started, and kills the last one that has.
    /// `policy` applies only to the main task. This is idempotent.
    pub(crate) fn stop_in_order(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        policy: Option<&KillPolicy>,
    ) {
        let queue = self
            .executor(framework, executor)
            .map(|it| it.queue.clone());
        for waiting in queue.unwrap_or_default() {
            self.killed_during_launch(framework, executor, &waiting);
        }
        let Some(found) = self.executor(framework, executor) else {
            return;
        };
        let order = found.start_order();
        let rank = |id: &TaskId| order.iter().position(|it| it == id);
        let running = found.tasks.iter().filter(|(_, task)| task.may_run());
        let Some(id) = running.map(|(id, _)| id.clone()).max_by_key(rank) else {
            return self.executor_gone(framework, executor, Some(0));
        };
        let policy = policy.filter(|_| order.last() == Some(&id));
        let grace = found.tasks.get(&id).map(|it| self.kill_grace(it, policy));
        let mut grace = grace.unwrap_or_default();
        // The longest grace periods of a drain and of a preemptible job are for all tasks together.
        let of_drain = self.drain.and_then(|drain| drain.config.max_grace_period);
        let of_job = found.eviction_priority();
        let of_job = of_job.map(|_| self.config.max_eviction_grace_period);
        let longest = of_drain.iter().map(DurationMs::from).chain(of_job).min();
        let now = self.now;
        if let (Some(longest), Some(found)) = (longest, self.executor_mut(framework, executor)) {
            let deadline = *found.stop_by.get_or_insert(now + longest);
            grace = grace.min(deadline - now).max(DurationMs::ZERO);
        }
        self.kill_process(framework, &id, grace, KillCause::Requested);
    }

    /// Reports the kill of a main task as a failure if a sidecar has caused it.
    pub(crate) fn mark_sidecar_failure(
        &self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        status: &mut TaskStatus,
    ) {
        if let Some(found) = self.executor(framework, executor)
            && let Some((sidecar, failure)) = &found.sidecar_failure
            && status.state() == TaskState::TaskKilled
            && found.start_order().pop() == Some(TaskId::from(&status.task_id))
        {
            status.state = TaskState::TaskFailed as i32;
            (status.message, status.reason) = (Some(failure.clone()), None);
            let name = JobTaskId::parse(sidecar).and_then(|it| it.sidecar);
            Intervention::Sidecar(name.map(str::to_owned)).write(status);
        }
    }
}

/// Describes how a sidecar failed, or returns `None` if it was killed on request or lost.
fn failure_of(id: &TaskId, task: &Task) -> Option<String> {
    let cause = task
        .process
        .as_ref()
        .and_then(|it| it.kill)
        .map(|kill| kill.cause);
    let message = match (task.state, cause) {
        (TaskState::TaskFailed, Some(KillCause::CompletionTime)) => "it exceeded the time limit",
        (TaskState::TaskFailed | TaskState::TaskFinished, _) => task.statuses.last()?.message(),
        (TaskState::TaskKilled, Some(KillCause::Unhealthy)) => "it was unhealthy",
        _ => return None,
    };
    let check = task.failed_check();
    let check = check.filter(|_| task.info.health_check.is_some());
    let parts = [
        Some(format!("Sidecar {id} ended: {message}")),
        check.map(|check| format!("its last check: {check}")),
        task.restarts.as_ref().and_then(Restarts::exhaustion),
    ];
    Some(Vec::from_iter(parts.into_iter().flatten()).join("; "))
}

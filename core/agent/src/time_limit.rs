//! Ends a command task at its `max_completion_time`.
//!
//! Mesos kills such a task without a signal that it could handle, and frameworks rely on that. The
//! task of a job gets its grace period, and a warning beforehand if it has asked for one.

use caprock_model::{ContainerId, DurationMs, FrameworkId, Millis, TaskId};
use caprock_proto::caprock::session::ExtendTimeLimit;

use crate::agent::{Agent, ContainerOwner};
use crate::checkpoint::Key;
use crate::effect::{Effect, Signal};
use crate::input::TimerKey;
use crate::task::KillCause;

impl Agent {
    /// Sets the timers of a process that has started, or that was found after a restart.
    pub(crate) fn watch_time_limit(&mut self, container: &ContainerId) {
        if let Some(at) = self.completion_deadline(container) {
            self.wake(at, TimerKey::MaxCompletion(container.clone()));
        }
        if let Some(at) = self.warning_time(container) {
            self.wake(at, TimerKey::Warning(container.clone()));
        }
    }

    /// Gives a task more time. One that has been warned is warned again before its new limit.
    pub(crate) fn extend_time_limit(&mut self, order: ExtendTimeLimit) {
        let framework = FrameworkId::from(order.framework_id);
        let (id, limit) = (TaskId::from(order.task_id), DurationMs(order.limit_ms));
        let task = self.task_mut(&framework, &id);
        let Some(task) = task.filter(|it| it.time_limit().is_some_and(|own| own < limit)) else {
            return;
        };
        task.extended_limit = limit;
        if let Some(process) = &mut task.process {
            process.is_warned = false;
            let container = process.container.clone();
            self.watch_time_limit(&container);
        }
        self.mark(Key::Task(framework, id));
    }

    pub(crate) fn completion_timeout(&mut self, container: &ContainerId) {
        let deadline = self.completion_deadline(container);
        if self.is_due(deadline, TimerKey::MaxCompletion(container.clone()))
            && let Some(owner) = self.owners.get(container).cloned()
            && let Some(id) = &owner.task
        {
            let task = self.task_in(container);
            let of_job = task.filter(|it| it.job.is_some());
            let grace = of_job.map_or(DurationMs::ZERO, |task| self.kill_grace(task, None));
            self.kill_process(&owner.framework, id, grace, KillCause::CompletionTime);
        }
    }

    pub(crate) fn warn_if_due(&mut self, container: &ContainerId) {
        let at = self.warning_time(container);
        if !self.is_due(at, TimerKey::Warning(container.clone())) {
            return;
        }
        let Some(ContainerOwner {
            framework,
            task: Some(id),
            ..
        }) = self.owners.get(container).cloned()
        else {
            return;
        };
        let owner = self.frameworks.get_mut(&framework);
        if let Some(process) = owner.and_then(|it| it.task_mut(&id)?.process.as_mut()) {
            process.is_warned = true;
        }
        self.mark(Key::Task(framework, id));
        self.emit(Effect::Signal {
            container: container.clone(),
            signal: Signal::Warn,
        });
    }

    /// Returns the completion deadline of a running process, or `None` if it has none or is being
    /// killed.
    fn completion_deadline(&self, container: &ContainerId) -> Option<Millis> {
        let (owner, task) = (self.owners.get(container)?, self.task_in(container)?);
        let process = task.process.as_ref().filter(|it| it.kill.is_none())?;
        let executor = self.executor(&owner.framework, &owner.executor)?;
        let (limited, since) = executor.time_limit_of(task, process.started_at?)?;
        Some(since + limited.time_limit()?)
    }

    /// Returns when a process has to be warned, unless that has been done.
    fn warning_time(&self, container: &ContainerId) -> Option<Millis> {
        let task = self.task_in(container)?;
        let is_open = !task.is_terminal() && !task.process.as_ref()?.is_warned;
        let before = task.job.as_ref()?.warn_before?;
        let deadline = self.completion_deadline(container)?;
        is_open.then(|| deadline - before)
    }
}

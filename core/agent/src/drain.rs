//! Draining. All tasks are killed and none are launched until the leader reactivates the agent
//! (Mesos: Slave::drain and Slave::statusUpdate in src/slave/slave.cpp).
//!
//! The instances of `every_agent` services are spared while other tasks run. The job runner then
//! kills them, so that they leave service discovery first.

use caprock_model::log_line::LogLine;
use caprock_model::{DurationMs, FrameworkId, Millis};
use caprock_proto::caprock::{checkpoint, session};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{DrainConfig, KillPolicy, TaskState, TaskStatus};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::input::TimerKey;
use crate::sent_kills::KillSource;
use crate::task::Task;
use crate::view::ExecutorKind;

/// The job runner's time to kill the tasks that drain last. It exceeds the longest stop delay.
const LAST_TASKS_TIMEOUT: DurationMs = DurationMs::from_secs(150);
const LAST_TASKS_INTERVAL: DurationMs = DurationMs::from_secs(5);

/// A drain, which lasts until the agent is reactivated.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Drain {
    pub config: DrainConfig,
    /// When the leader received the drain request.
    pub started_at: Millis,
}

impl Drain {
    fn of_order(order: &session::Drain) -> Self {
        Self {
            config: order.config.unwrap_or_default(),
            started_at: Millis(order.started_ms),
        }
    }

    pub(crate) fn to_record(self) -> checkpoint::Drain {
        checkpoint::Drain {
            config: Some(self.config),
            started_ms: self.started_at.0,
        }
    }

    pub(crate) fn from_record(record: &checkpoint::Drain) -> Self {
        Self {
            config: record.config.unwrap_or_default(),
            started_at: Millis(record.started_ms),
        }
    }
}

impl Agent {
    /// Applies the drain state that the leader sends on attachment and on every change.
    pub(crate) fn drain_order(&mut self, order: Option<&session::Drain>) {
        let drain = order.map(Drain::of_order);
        if drain != self.drain {
            let text = match drain {
                Some(_) => "draining; killing all tasks",
                None => "no longer draining",
            };
            self.log(LogLine::info(text));
            (self.drain, self.drain_last_at) = (drain, None);
            self.mark(Key::Drain);
        }
        if let Some(drain) = drain {
            self.kill_all(&drain, false);
            self.check_last_tasks();
        }
    }

    /// Kills the tasks that drain last if the drain has no grace period, or if the job runner has
    /// not killed them in time.
    pub(crate) fn check_last_tasks(&mut self) {
        let Some(drain) = self.drain else { return };
        let (mut has_last, mut has_others) = (false, false);
        for found in self.frameworks.values() {
            let tasks = found.executors.values().flat_map(|it| it.tasks.values());
            for task in tasks.filter(|task| !task.is_terminal()) {
                let is_last = task.drains_last();
                (has_last, has_others) = (has_last || is_last, has_others || !is_last);
            }
        }
        if has_others || self.drain_last_at.is_none() {
            self.drain_last_at = Some(self.now + LAST_TASKS_TIMEOUT);
        }
        let grace = drain.config.max_grace_period.as_ref().map(DurationMs::from);
        if grace == Some(DurationMs::ZERO) || self.drain_last_at <= Some(self.now) {
            self.kill_all(&drain, true);
        } else if has_last {
            self.wake(self.now + LAST_TASKS_INTERVAL, TimerKey::DrainLast);
        }
    }

    /// Kills the tasks that drain last, or all others, with at most the drain's grace period. This
    /// is idempotent.
    fn kill_all(&mut self, drain: &Drain, last: bool) {
        let max = drain.config.max_grace_period.as_ref();
        let max = max.map(DurationMs::from);
        let mut kills = Vec::new();
        for (framework, found) in &self.frameworks {
            for executor in found.executors.values() {
                for (id, task) in executor
                    .tasks
                    .iter()
                    .filter(|(_, task)| !task.is_terminal())
                    .filter(|(_, task)| task.drains_last() == last)
                {
                    let policy = max.map(|max| self.bounded_policy(executor.kind, task, max));
                    kills.push((framework.clone(), id.clone(), policy));
                }
            }
        }
        let started_ms = drain.started_at.0;
        for (framework, id, kill_policy) in kills {
            let order = session::Kill {
                framework_id: framework.to_string(),
                task_id: id.to_string(),
                kill_policy,
                request_index: None,
            };
            self.kill_task(order, KillSource::Drain { started_ms });
        }
    }

    /// Returns the task's own grace period, or `max` if that is shorter.
    fn bounded_policy(&self, kind: ExecutorKind, task: &Task, max: DurationMs) -> KillPolicy {
        let own = task.info.kill_policy.as_ref();
        let own = own.and_then(|policy| policy.grace_period.as_ref());
        // Custom executors have their own default, which the agent does not know.
        let default = match kind {
            ExecutorKind::Command | ExecutorKind::Pods => Some(self.config.kill_grace_period),
            ExecutorKind::Custom => None,
        };
        let own = own.map(DurationMs::from).or(default);
        let grace = own.map_or(max, |own| own.min(max));
        KillPolicy {
            grace_period: Some(grace.to_proto()),
        }
    }

    /// Marks a terminal status as caused by the drain, overriding the executor's reason.
    pub(crate) fn mark_as_drained(&self, framework: &FrameworkId, status: &mut TaskStatus) {
        let Some(drain) = &self.drain else { return };
        let state = status.state();
        if !matches!(state, TaskState::TaskKilling | TaskState::TaskKilled) {
            return;
        }
        status.reason = Some(Reason::AgentDraining as i32);
        let aware = self
            .frameworks
            .get(framework)
            .is_some_and(|found| found.capabilities.partition_aware);
        if state == TaskState::TaskKilled && drain.config.mark_gone() && aware {
            status.state = TaskState::TaskGoneByOperator as i32;
        }
    }
}

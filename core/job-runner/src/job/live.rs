//! A task of a run, from its launch until it is terminal.

use std::collections::BTreeMap;

use caprock_jobs::Index;
use caprock_jobs::timeline::{Agent, Cause};
use caprock_model::job_task::{JobTaskId, Saving};
use caprock_model::sizes::{SHORT_TEXT_BYTES, truncated};
use caprock_model::{DurationMs, Millis, Resource, Resources};
use caprock_proto::mesos::v1::TaskState;
use caprock_registry::readiness::{Check, Facts, Unready};

/// Why a task is being killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Killed {
    Cancelled,
    Replaced,
}

/// What the stop of an instance waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopWait {
    /// Too few other instances of its service are ready.
    Minimum,
    /// Its successor could not start.
    Place,
    /// It cannot leave its draining agent, so the instances that can go first.
    OtherInstances,
}

/// A task that is not known to be terminal.
#[derive(Clone, Debug, PartialEq)]
pub struct Live {
    pub number: u32,
    pub task: String,
    pub agent: Agent,
    /// All resources of the task and its sidecars, in allocated form.
    pub resources: Resources,
    /// The task's ports, in the order of `$PORT0`, `$PORT1`.
    pub ports: Vec<u64>,
    pub named_ports: BTreeMap<String, u64>,
    pub has_volumes: bool,
    pub has_sidecars: bool,
    pub state: TaskState,
    pub launched_at: Millis,
    pub running_since: Option<Millis>,
    /// The limit that its agent enforces. See also [`super::Job::time_limit_of`].
    pub time_limit: Option<DurationMs>,
    /// Whether the task has a health check.
    pub checked: bool,
    /// The last result of that check.
    pub healthy: Option<bool>,
    /// Why that check fails; empty if it passes or the cause is unknown.
    pub check_cause: String,
    /// The sidecars whose checks fail, by name, each with its last result and the cause.
    pub failing_sidecars: BTreeMap<String, (Option<bool>, String)>,
    /// The message of its latest status, if that says that it is [`Saving`].
    pub saving: Option<Box<str>>,
    /// Its agent has not answered for a few seconds, so service discovery omits it.
    pub is_withdrawn: bool,
    pub healthy_since: Option<Millis>,
    /// Since when its checks had passed according to the log, if an earlier leader launched it. It
    /// counts once, when this leader first finds the task healthy.
    pub passed_checks_at: Option<Millis>,
    /// Whether the task has been healthy for the service's `min_healthy_time`.
    pub stable: bool,
    /// The running time at which the task became unreachable.
    pub unreachable_since: Option<Millis>,
    /// The running time at which its agent fell silent, which precedes `unreachable_since`.
    pub silent_since: Option<Millis>,
    /// Contact with its agent has been lost for `lost_after`.
    pub overdue: bool,
    /// Its agent is being drained.
    pub draining: bool,
    /// A drain stops it after the agent's other tasks.
    pub drains_last: bool,
    /// It is being moved to restore the spread.
    pub misplaced: bool,
    /// Its `$CAPROCK_JOB_INDEX`. Only a task of an earlier release may have that of another run.
    pub index: Index,
    pub killed: Option<Killed>,
    /// Why it is being stopped, if this leader knows that before the task is terminal.
    pub stop: Option<Box<Cause>>,
    /// The version of the service that it runs.
    pub version: u32,
    /// The user that it is charged to, if it is a service's instance.
    pub payer: Option<Box<str>>,
    /// The versions of the secrets that it has started with, if it is a service's instance.
    pub secrets: Box<[String]>,
    /// Whether this leader launched the task, in which case its whole duration was measured with
    /// one clock.
    pub seen_whole: bool,
    /// The ID of the first task of its list, unless it was launched alone.
    pub list: Option<Box<str>>,
    /// Whether an earlier task of its list still holds the resources.
    pub is_waiting: bool,
}

impl Live {
    /// Returns how long the task has been running.
    pub fn ran_for(&self, now: Millis) -> DurationMs {
        let since = self.running_since;
        since.map_or(DurationMs::ZERO, |since| now.since(since))
    }

    /// Returns whether its command has exited, and its agent has not stored the results yet.
    pub fn saving(&self) -> Option<Saving<'_>> {
        Saving::parse(self.saving.as_deref()?)
    }

    /// Returns the value of `saving` after a status with this message.
    pub(crate) fn saving_of(message: &str) -> Option<Box<str>> {
        Saving::parse(message).map(|_| message.into())
    }

    /// Returns whether it was launched behind another task of a list.
    pub fn is_follower(&self) -> bool {
        self.list.as_deref().is_some_and(|first| first != self.task)
    }

    /// Returns whether the task uses revocable resources.
    pub fn borrows(&self) -> bool {
        self.resources.iter().any(Resource::is_revocable)
    }

    /// Returns when contact with the task was lost.
    pub fn lost_since(&self) -> Option<Millis> {
        let times = self.silent_since.into_iter().chain(self.unreachable_since);
        times.min()
    }

    /// Returns whether the task's agent answers the leader.
    pub fn has_contact(&self) -> bool {
        self.lost_since().is_none() && !self.is_withdrawn
    }

    /// Returns whether the task has been killed, and its exit is still worth waiting for.
    pub fn is_exiting(&self) -> bool {
        self.killed.is_some() && !self.overdue
    }

    /// Returns whether the task is ready.
    pub fn is_healthy(&self) -> bool {
        self.unready().is_none()
    }

    /// Returns why the task is not ready, or `None` if it is.
    pub fn unready(&self) -> Option<Unready<'_>> {
        let sidecar = self.failing_sidecars.first_key_value();
        let facts = Facts {
            state: self.state,
            is_killed: self.killed.is_some(),
            has_contact: self.has_contact(),
            check: self.checked.then_some(Check {
                healthy: self.healthy,
                cause: &self.check_cause,
            }),
            sidecar: sidecar.map(|(name, (healthy, cause))| {
                let healthy = *healthy;
                (name.as_str(), Check { healthy, cause })
            }),
        };
        facts.unready()
    }

    /// Makes the task prove itself again for the service's `min_healthy_time`.
    pub(crate) fn forget_health(&mut self) {
        self.healthy_since = None;
        self.passed_checks_at = None;
        self.stable = false;
    }

    /// Records the result in a `TASK_RUNNING` status of the task, or of one of its sidecars.
    pub(crate) fn note_check(&mut self, task: &str, healthy: Option<bool>, message: &str) {
        let cause = &*truncated(message, SHORT_TEXT_BYTES);
        let fails = Check { healthy, cause }.fails();
        match JobTaskId::parse(task).and_then(|it| it.sidecar) {
            Some(name) if fails => {
                let result = (healthy, cause.to_owned());
                self.failing_sidecars.insert(name.to_owned(), result);
            }
            Some(name) => drop(self.failing_sidecars.remove(name)),
            None if fails => cause.clone_into(&mut self.check_cause),
            None => self.check_cause.clear(),
        }
    }
}

//! Why an attempt has ended: the closed set of reasons, and what a terminal status says about it.

use caprock_model::exit::{ExitReport, Intervention};
use caprock_model::job_task::Unsaved;
use caprock_model::sizes::{SHORT_TEXT_BYTES, truncated};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{TaskState, TaskStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::JobId;

/// How the end of a task at its time limit is described.
pub const EXCEEDED: &str = "it exceeded its time limit";
/// A longer name is shortened, so that the size of an attempt is bounded.
const NAME_BYTES_MAX: usize = 256;

/// Why an attempt has ended.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum EndReason {
    /// The command exited with status 0.
    Completed,
    /// The command exited with another status, which is in `exit_code`.
    Exit,
    /// A signal that Caprock has not sent terminated the command. Its number is in `signal`.
    Signal,
    /// It reached its time limit.
    TimeLimit,
    /// It was OOM-killed.
    Memory,
    /// It exceeded its disk limit, or its share of a full disk.
    Disk,
    /// It failed after reaching its limit on processes, or exceeded its share of them.
    ProcessLimit,
    /// Its health check kept failing.
    FailedCheck,
    /// One of its sidecars failed.
    Sidecar,
    /// The command could not be started, for example because its image is missing.
    LaunchFailure,
    /// Another job, a role or the agent needed its resources.
    Eviction,
    /// It was stopped, or has failed, because another task of its gang had ended.
    Gang,
    /// Its agent was drained.
    Drain,
    /// A new version of the service replaced it.
    Update,
    /// The service was restarted.
    Restart,
    /// The service returned to an earlier version.
    Rollback,
    /// The service was scaled down.
    Scale,
    /// The service replaced it for another reason, such as its `spread`.
    Replacement,
    /// The job, or this task, was cancelled.
    Cancel,
    /// An operator killed it.
    Kill,
    /// Its agent was unreachable, rebooted or removed.
    LostAgent,
    /// The reason was not reported.
    #[default]
    #[serde(other)]
    Unknown,
}

impl EndReason {
    /// Returns the name of the reason as it appears in JSON.
    pub fn name(self) -> String {
        let name = serde_json::json!(self);
        name.as_str().unwrap_or_default().to_owned()
    }

    /// Returns what follows from the state and the exit of a task alone.
    pub fn implied(state: TaskState, exit: &ExitReport) -> Self {
        match state {
            TaskState::TaskFinished => Self::Completed,
            TaskState::TaskFailed if exit.signal.is_some() => Self::Signal,
            TaskState::TaskFailed => Self::Exit,
            TaskState::TaskError | TaskState::TaskDropped => Self::LaunchFailure,
            TaskState::TaskLost
            | TaskState::TaskGone
            | TaskState::TaskGoneByOperator
            | TaskState::TaskUnreachable
            | TaskState::TaskUnknown => Self::LostAgent,
            TaskState::TaskKilled
            | TaskState::TaskStaging
            | TaskState::TaskStarting
            | TaskState::TaskRunning
            | TaskState::TaskKilling => Self::Unknown,
        }
    }

    /// Describes a deliberate stop. The other reasons have messages of their own.
    pub(crate) fn stop_words(self) -> Option<&'static str> {
        Some(match self {
            Self::Drain => "stopped by a drain of its agent",
            Self::Update => "replaced by an update",
            Self::Restart => "replaced by a restart",
            Self::Rollback => "stopped by a rollback",
            Self::Scale => "stopped by scaling down",
            Self::Replacement => "replaced by another instance",
            Self::Cancel => "cancelled",
            Self::Kill => "killed",
            _ => return None,
        })
    }
}

/// A reason, with who or what is behind it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cause {
    pub reason: EndReason,
    /// The principal who asked for the stop.
    pub by: Option<String>,
    /// The job and the role for which the task was evicted. They may be hidden from a reader.
    pub for_job: Option<JobId>,
    pub for_role: Option<String>,
    /// The name of the sidecar that has failed.
    pub sidecar: Option<String>,
}

impl From<EndReason> for Cause {
    fn from(reason: EndReason) -> Self {
        Self::requested(reason, None)
    }
}

impl Cause {
    /// Creates the cause of a request. Without authentication, the principal is absent or empty.
    pub fn requested(reason: EndReason, principal: Option<&str>) -> Self {
        let principal = principal.filter(|it| !it.is_empty());
        Self {
            reason,
            by: principal.map(|it| truncated(it, NAME_BYTES_MAX).into_owned()),
            for_job: None,
            for_role: None,
            sidecar: None,
        }
    }

    /// Returns what a terminal status says. An agent does not know why it was told to kill a task.
    pub fn reported(status: &TaskStatus) -> Self {
        let state = status.state();
        let reason = match (
            Intervention::read(status),
            status.reason.map(|_| status.reason()),
        ) {
            (Some(Intervention::Signal(by)), _) => {
                return Self::requested(EndReason::Kill, Some(&by));
            }
            (Some(Intervention::Sidecar(name)), _) => {
                return Self {
                    sidecar: name.map(|it| truncated(&it, NAME_BYTES_MAX).into_owned()),
                    ..EndReason::Sidecar.into()
                };
            }
            _ if state == TaskState::TaskFinished => EndReason::Completed,
            (_, Some(Reason::MaxCompletionTimeReached)) => EndReason::TimeLimit,
            (_, Some(Reason::ContainerLimitationMemory)) => EndReason::Memory,
            (_, Some(Reason::ContainerLimitationDisk)) => EndReason::Disk,
            (_, Some(Reason::ContainerLimitation)) => EndReason::ProcessLimit,
            (_, Some(Reason::ContainerPreempted)) => EndReason::Eviction,
            (_, Some(Reason::ContainerLaunchFailed)) => EndReason::LaunchFailure,
            (_, Some(Reason::AgentDraining)) => EndReason::Drain,
            (
                _,
                Some(Reason::AgentDisconnected | Reason::AgentRemoved | Reason::AgentRestarted),
            ) => EndReason::LostAgent,
            _ if state == TaskState::TaskKilled && status.healthy == Some(false) => {
                EndReason::FailedCheck
            }
            (_, Some(Reason::ExecutorTerminated)) => EndReason::Unknown,
            _ => EndReason::implied(state, &ExitReport::read(status)),
        };
        reason.into()
    }

    /// Describes a deliberate stop, or returns `None` for another cause.
    pub fn describe_stop(&self) -> Option<String> {
        let words = self.reason.stop_words()?;
        Some(match (self.reason, &self.by) {
            (EndReason::Kill | EndReason::Cancel, Some(by)) => format!("{words} by {by}"),
            (EndReason::Kill, None) => format!("{words} by an operator"),
            (_, Some(by)) => format!("{words}, requested by {by}"),
            (_, None) => words.to_owned(),
        })
    }
}

/// Describes a terminal status, without the statistics that agents append as a second paragraph.
pub fn describe(status: &TaskStatus) -> String {
    let text = status.message().split("\n\n").next().unwrap_or_default();
    let text = truncated(text, SHORT_TEXT_BYTES).into_owned();
    let text = match status.reason.map(|_| status.reason()) {
        Some(Reason::MaxCompletionTimeReached) => EXCEEDED.to_owned(),
        _ if status.healthy == Some(false) => format!("it was unhealthy: {text}"),
        Some(reason) if text.is_empty() => reason.as_str_name().to_owned(),
        _ => text,
    };
    match Unsaved::find(status.message()).filter(|_| Unsaved::find(&text).is_none()) {
        Some(unsaved) => {
            let unsaved = unsaved.to_string();
            format!("{text}; {}", truncated(&unsaved, SHORT_TEXT_BYTES))
        }
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(state: TaskState, reason: Option<Reason>, wait_status: i32) -> TaskStatus {
        let mut status = TaskStatus {
            state: state.into(),
            reason: reason.map(Into::into),
            ..TaskStatus::default()
        };
        ExitReport::of_wait_status(wait_status).write(&mut status);
        status
    }

    #[test]
    fn statuses_with_the_same_signal_have_different_reasons() {
        use TaskState::{TaskDropped, TaskFailed, TaskGone, TaskKilled};
        for (state, reason, name) in [
            (TaskFailed, None, "signal"),
            (
                TaskFailed,
                Some(Reason::MaxCompletionTimeReached),
                "time_limit",
            ),
            (
                TaskFailed,
                Some(Reason::ContainerLimitationMemory),
                "memory",
            ),
            (TaskFailed, Some(Reason::ContainerLimitationDisk), "disk"),
            (
                TaskFailed,
                Some(Reason::ContainerLimitation),
                "process_limit",
            ),
            (
                TaskFailed,
                Some(Reason::ContainerLaunchFailed),
                "launch_failure",
            ),
            (TaskGone, Some(Reason::ContainerPreempted), "eviction"),
            (TaskKilled, Some(Reason::AgentDraining), "drain"),
            (TaskDropped, Some(Reason::AgentRestarted), "lost_agent"),
            (TaskKilled, None, "unknown"),
        ] {
            let cause = Cause::reported(&status(state, reason, 9));
            assert_eq!(cause.reason.name(), name);
        }
    }

    #[test]
    fn agent_reports_checks_sidecars_and_the_sender_of_a_signal() {
        let mut unhealthy = status(TaskState::TaskKilled, None, 15);
        unhealthy.healthy = Some(false);
        assert_eq!(Cause::reported(&unhealthy).reason, EndReason::FailedCheck);
        let after = |intervention: Intervention| {
            let mut status = status(TaskState::TaskFailed, None, 9);
            intervention.write(&mut status);
            Cause::reported(&status)
        };
        for name in [None, Some("proxy".to_owned())] {
            let cause = after(Intervention::Sidecar(name.clone()));
            assert_eq!((cause.reason, cause.sidecar), (EndReason::Sidecar, name));
        }
        let killed = after(Intervention::Signal("ann".to_owned()));
        assert_eq!(killed.describe_stop().unwrap(), "killed by ann");
    }

    #[test]
    fn message_omits_the_counters_of_a_cgroup() {
        let mut status = status(TaskState::TaskFailed, None, 9);
        status.message = Some("Memory limit exceeded\n\nMEMORY STATISTICS: \nrss 1".to_owned());
        assert_eq!(describe(&status), "Memory limit exceeded");
    }

    #[test]
    fn reason_of_a_later_release_is_unknown() {
        let read: EndReason = serde_json::from_str(r#""meteor""#).unwrap();
        assert_eq!(read, EndReason::Unknown);
    }
}

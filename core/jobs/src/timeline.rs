//! The timeline of a job: its finished attempts, each with its cause.
//!
//! An attempt is stored in the record of its run, in the write that handles its end. So it costs no
//! log entry of its own, and the size of that write does not depend on the size of the job. When a
//! service is scaled down, the attempts of the removed runs move into the record of the job.
//!
//! An agent reports why a task has failed ([`Cause::reported`]), and the registry knows the kills
//! of operators. The runner's own kills follow from the job and its stored requests
//! (`Job::why_stopped`), so a new leader explains them in the same way.

mod cause;

use caprock_model::Millis;
use caprock_model::exit::ExitReport;
use caprock_proto::mesos::v1::TaskState;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use cause::{Cause, EXCEEDED, EndReason, describe};

/// The number of attempts that a service keeps of the instances that it no longer has.
const REMOVED_MAX: usize = 50;
/// The number of attempts that a run keeps even in a job with many runs.
pub const PER_RUN_MIN: usize = 6;

/// A finished attempt.
#[derive(Clone, Debug, PartialEq)]
pub struct Ended {
    pub task: String,
    pub agent: Agent,
    /// The version of the service, or 0.
    pub version: u32,
    pub started_at: Option<Millis>,
    pub ended_at: Millis,
    pub state: TaskState,
    pub cause: Cause,
    pub message: String,
    pub exit: ExitReport,
    pub has_sidecars: bool,
}

impl Ended {
    /// Returns whether the task is known to have been stopped on purpose.
    pub fn is_deliberate_stop(&self) -> bool {
        let implied = Cause::from(EndReason::implied(self.state, &self.exit));
        self.cause.reason.stop_words().is_some() && self.cause != implied
    }

    /// Returns whether the task ended by itself. For a service, that is a failure.
    pub fn is_crash(&self) -> bool {
        match self.cause.reason {
            EndReason::FailedCheck => true,
            EndReason::Kill => false,
            _ => matches!(
                self.state,
                TaskState::TaskFinished | TaskState::TaskFailed | TaskState::TaskError
            ),
        }
    }

    /// Returns the message, or the state if there is none.
    pub fn text(&self) -> &str {
        match self.message.is_empty() {
            true => self.state.as_str_name(),
            false => &self.message,
        }
    }
}

/// A restart, a rollback or a move of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redeployment {
    /// The job's `Job::version_numbers` after the request. Any later deployment changes them.
    pub versions: (u32, u32),
    pub cause: Cause,
}

/// The part of a timeline that belongs to no run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Timeline {
    /// The attempts of runs that were removed, oldest first.
    pub removed: Vec<Ended>,
    pub cancelled_by: Option<String>,
    /// Who last changed the number of instances.
    pub scaled_by: Option<String>,
    pub redeployment: Option<Redeployment>,
}

impl Timeline {
    /// Takes over the attempts of a run that is removed. Returns whether it had any.
    pub fn keep(&mut self, attempts: &[Ended]) -> bool {
        let has_any = !attempts.is_empty();
        self.removed.extend_from_slice(attempts);
        self.removed.sort_by_key(|it| it.ended_at);
        let excess = self.removed.len().saturating_sub(REMOVED_MAX);
        self.removed.drain(..excess);
        has_any
    }
}

/// The agent of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TaskAgent")]
pub struct Agent {
    pub id: String,
    /// The agent's address as `host:port`.
    pub address: String,
}

//! The drain state of an agent (Mesos: DRAIN_AGENT, `DrainInfo`).

use caprock_model::{DurationMs, Millis};
use caprock_proto::caprock::registry::DrainRecord;
use caprock_proto::mesos::v1::{DrainConfig, DrainInfo, DrainState};

/// A drain in progress or finished. It is kept until the agent is reactivated.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Drain {
    pub config: DrainConfig,
    pub started_at: Millis,
    /// Whether the agent has no tasks left.
    pub finished: bool,
    /// Without a deadline, the drain waits for jobs for as long as they need.
    pub deadline: Option<DrainDeadline>,
}

/// When a drain stops waiting for jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainDeadline {
    /// The duration that the operator has asked for.
    pub after: DurationMs,
    /// Unlike a timeout, this time does not restart at an election: it may end a maintenance
    /// window.
    pub at: Millis,
}

impl Drain {
    /// Returns the maximum time from SIGTERM to SIGKILL, if there is one.
    pub fn max_grace_period(&self) -> Option<DurationMs> {
        self.config.max_grace_period.as_ref().map(DurationMs::from)
    }

    /// Returns whether the agent is marked gone once it is drained.
    pub fn marks_gone(&self) -> bool {
        self.config.mark_gone()
    }

    /// Returns whether the operator's deadline has passed.
    pub fn is_forced(&self, now: Millis) -> bool {
        self.deadline.is_some_and(|deadline| deadline.at <= now)
    }

    /// Converts the drain to its operator API form.
    pub fn to_info(&self) -> DrainInfo {
        let state = match self.finished {
            true => DrainState::Drained,
            false => DrainState::Draining,
        };
        DrainInfo {
            state: state as i32,
            config: self.config,
        }
    }

    pub(crate) fn to_record(self) -> DrainRecord {
        DrainRecord {
            config: Some(self.config),
            started_ms: self.started_at.0,
            finished: self.finished,
            force_after_ms: self.deadline.map(|it| it.after.0),
            force_at_ms: self.deadline.map_or(0, |it| it.at.0),
        }
    }

    pub(crate) fn from_record(record: &DrainRecord) -> Self {
        Self {
            config: record.config.unwrap_or_default(),
            started_at: Millis(record.started_ms),
            finished: record.finished,
            deadline: record.force_after_ms.map(|after| DrainDeadline {
                after: DurationMs(after),
                at: Millis(record.force_at_ms),
            }),
        }
    }
}

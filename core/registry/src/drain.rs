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
        }
    }

    pub(crate) fn from_record(record: &DrainRecord) -> Self {
        Self {
            config: record.config.unwrap_or_default(),
            started_at: Millis(record.started_ms),
            finished: record.finished,
        }
    }
}

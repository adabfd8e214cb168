//! How long a job waits for an agent without contact before it replaces the agent's tasks.

use caprock_model::DurationMs;

use super::Spec;

const BATCH_DEFAULT: DurationMs = DurationMs::from_secs(10 * 60);
const SERVICE_DEFAULT: DurationMs = DurationMs::from_secs(60);

impl Spec {
    /// Returns whether a task must have exited before its successor starts.
    pub fn is_single_writer(&self) -> bool {
        match &self.service {
            Some(service) => service.stop_first,
            None => self.is_batch() && self.overlap == Some(false),
        }
    }

    /// Returns `lost_after`, or else its default for jobs that may run twice.
    pub fn agent_timeout(&self) -> DurationMs {
        match (self.lost_after, &self.service) {
            (Some(timeout), _) => timeout.0,
            (None, Some(_)) => SERVICE_DEFAULT,
            (None, None) => BATCH_DEFAULT,
        }
    }

    /// Returns whether no timeout replaces a task. A silent agent may only be stopped or cut off,
    /// so just its report, or its removal by an operator, shows that a single writer has exited.
    pub fn waits_for_agents(&self) -> bool {
        self.is_single_writer() && self.lost_after.is_none()
    }
}

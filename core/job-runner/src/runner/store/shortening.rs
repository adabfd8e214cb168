//! What a shorter retention would delete before the date that its owners have been shown.

use caprock_model::{DurationMs, Millis};

use crate::runner::Jobs;

/// The finished jobs whose results would expire early. Workspaces do not count, because they are
/// copies of files that their users have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlyExpiry {
    pub jobs: usize,
    /// Those of them that would lose their results immediately.
    pub jobs_now: usize,
}

impl Jobs {
    /// Returns the effect of another retention on the stored results, unless it shortens nothing.
    pub fn early_expiry(&self, now: Millis, retention: DurationMs) -> Option<EarlyExpiry> {
        let idle = &self.store.idle;
        let overdue = idle
            .iter()
            .take_while(|(since, _)| *since + retention <= now);
        (retention < self.store.retention() && !idle.is_empty()).then(|| EarlyExpiry {
            jobs: idle.size(),
            jobs_now: overdue.count(),
        })
    }
}

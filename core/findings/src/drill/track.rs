//! The gaps of one probe, or the absences of one framework.

use std::collections::BTreeMap;

use serde::Serialize;

/// A time in which a probe has waited for a success, or a framework was disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Gap {
    pub begin_ms: u64,
    pub end_ms: u64,
}

impl Gap {
    pub fn length_ms(self) -> u64 {
        self.end_ms - self.begin_ms
    }
}

/// The history of one probe or framework.
#[derive(Debug, Clone, Default)]
pub struct Track {
    pub(super) gaps: Vec<Gap>,
    pub(super) waiting_since_ms: Option<u64>,
    pub(super) longest_closed_ms: u64,
    /// When the latest wait began that has ended, in a success or because the probe cannot run.
    pub(super) settled_ms: Option<u64>,
    /// Why the probe could not run, the last time that this happened.
    pub(super) obstacle: Option<String>,
    /// The latest error of the current wait.
    pub(super) error: Option<String>,
    /// The last error of each gap that had one, by the gap's beginning.
    pub(super) past_errors: BTreeMap<u64, String>,
}

impl Track {
    /// Starts an attempt. After a failed one, the wait continues.
    pub fn begin(&mut self, now_ms: u64) {
        self.waiting_since_ms.get_or_insert(now_ms);
    }

    pub fn fail(&mut self, error: String) {
        self.error = Some(error);
    }

    pub fn succeed(&mut self, end_ms: u64) {
        if let Some(begin_ms) = self.waiting_since_ms.take() {
            self.gaps.push(Gap { begin_ms, end_ms });
            self.longest_closed_ms = self.longest_closed_ms.max(end_ms - begin_ms);
            self.settled_ms = Some(begin_ms);
            self.past_errors
                .extend(self.error.take().map(|it| (begin_ms, it)));
        }
    }

    /// Ends a wait that proves nothing, because the probe cannot run.
    pub fn skip(&mut self, obstacle: String) {
        self.settled_ms = self.waiting_since_ms.take();
        (self.obstacle, self.error) = (Some(obstacle), None);
    }

    /// Returns whether an attempt has ever succeeded.
    pub fn has_succeeded(&self) -> bool {
        !self.gaps.is_empty()
    }

    pub(super) fn waiting_ms(&self, now_ms: u64) -> u64 {
        self.waiting_since_ms.map_or(0, |since| now_ms - since)
    }

    pub(super) fn longest_ms(&self, now_ms: u64) -> u64 {
        self.longest_closed_ms.max(self.waiting_ms(now_ms))
    }

    /// Returns the length from which a gap stands out from the usual latency. The longest does.
    pub(super) fn notable_ms(&self, now_ms: u64) -> u64 {
        let mut lengths = Vec::from_iter(self.gaps.iter().map(|it| it.length_ms()));
        lengths.sort_unstable();
        let median = lengths.get(lengths.len() / 2).copied().unwrap_or(0);
        (100 + 3 * median).min(self.longest_ms(now_ms))
    }

    /// Returns all gaps, including one that has not ended.
    pub(super) fn gaps_until(&self, end_ms: u64) -> impl Iterator<Item = Gap> {
        let open = self
            .waiting_since_ms
            .map(|begin_ms| Gap { begin_ms, end_ms });
        self.gaps.iter().copied().chain(open)
    }
}

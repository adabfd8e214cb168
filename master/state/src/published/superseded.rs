//! Whether the other masters continue without this one. A master that is cut off cannot ask them,
//! but its agents have sessions with all masters.

use std::sync::atomic::{AtomicI64, Ordering};

use caprock_model::Millis;

/// A leader may still reach agents for this long after it has lost its followers.
const LEASE_MARGIN_MS: u64 = 2_000;
/// For how long the report of one agent counts.
const REPORT_LIFETIME_MS: i64 = 5_000;

/// The latest report of another leader.
#[derive(Debug, Default)]
pub struct Superseded {
    until_ms: AtomicI64,
}

impl Superseded {
    /// Records that an agent heard from another leader `silence_ms` ago, while this master's state
    /// is `age_ms` old. Agents keep waiting for a dead leader, so only later messages count.
    pub fn note_leader(&self, now: Millis, silence_ms: u32, age_ms: u64) {
        if u64::from(silence_ms) + LEASE_MARGIN_MS < age_ms {
            self.until_ms
                .store(now.0 + REPORT_LIFETIME_MS, Ordering::Relaxed);
        }
    }

    pub fn holds_at(&self, now: Millis) -> bool {
        now.0 < self.until_ms.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_that_outlived_the_state_supersedes_it_and_only_for_a_while() {
        let (superseded, now) = (Superseded::default(), Millis(100_000));
        superseded.note_leader(now, 7_000, 8_000);
        assert!(!superseded.holds_at(now));
        superseded.note_leader(now, 500, 8_000);
        assert!(superseded.holds_at(now));
        assert!(!superseded.holds_at(Millis(now.0 + REPORT_LIFETIME_MS)));
    }
}

//! Derives an election timeout from the delays that a leader has measured. Time is an input.
//!
//! A sample is the age of the newest message that a majority has acknowledged. It includes the
//! heartbeat interval, the round trip, jitter, the followers' syncs, and stalls of any process
//! involved. The timeout is a multiple of the largest recent sample and not of an average, because
//! only outliers cause elections.

use std::collections::VecDeque;
use std::time::Duration;

/// The shortest timeout, which is at least three heartbeat intervals.
const MIN: Duration = Duration::from_millis(180);
/// The longest timeout.
pub(super) const MAX: Duration = Duration::from_secs(1);
/// The shortest timeout while a leader has too few samples.
pub(super) const INITIAL: Duration = Duration::from_millis(400);
/// The time after an election during which a leader is considered to have too few samples.
const WARM_UP: Duration = Duration::from_millis(1_500);
/// The ratio of the timeout to the largest sample.
const FACTOR: u32 = 3;
/// The longest time for which a sample counts.
const MEMORY: Duration = Duration::from_secs(60);

/// The samples of one leadership.
#[derive(Debug, Default)]
pub(super) struct Estimate {
    /// The time and value of each sample that is larger than all later ones, oldest first.
    peaks: VecDeque<(Duration, Duration)>,
}

impl Estimate {
    /// Adds a sample, taken after `tenure` as the leader, and returns the timeout.
    pub(super) fn observe(&mut self, tenure: Duration, sample: Duration) -> Duration {
        while self.peaks.back().is_some_and(|(_, peak)| *peak <= sample) {
            self.peaks.pop_back();
        }
        self.peaks.push_back((tenure, sample));
        // If this member has led only for a short time, the first half of that time is ignored,
        // because a new leader is unusually busy.
        let oldest = tenure - MEMORY.min(tenure / 2);
        while self.peaks.front().is_some_and(|(at, _)| *at < oldest) {
            self.peaks.pop_front();
        }
        let peak = self.peaks.front().map_or(sample, |(_, peak)| *peak);
        let min = if tenure < WARM_UP { INITIAL } else { MIN };
        peak.saturating_mul(FACTOR).clamp(min, MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader that takes a sample every 20 ms.
    #[derive(Default)]
    struct Leader {
        estimate: Estimate,
        tenure_ms: u64,
    }

    impl Leader {
        /// Takes equal samples for this long, and returns the last timeout in milliseconds.
        fn measures(&mut self, sample_ms: u64, for_ms: u64) -> u128 {
            let timeouts = (0..for_ms / 20).map(|_| {
                self.tenure_ms += 20;
                let tenure = Duration::from_millis(self.tenure_ms);
                self.estimate
                    .observe(tenure, Duration::from_millis(sample_ms))
            });
            timeouts.fold(0, |_, timeout| timeout.as_millis())
        }
    }

    #[test]
    fn timeout_shrinks_only_after_the_warm_up() {
        let mut leader = Leader::default();
        assert_eq!(leader.measures(1, 1_480), 400);
        assert_eq!(leader.measures(1, 20), 180);
    }

    #[test]
    fn one_outlier_raises_the_timeout_immediately_and_for_a_minute() {
        let mut leader = Leader::default();
        assert_eq!(leader.measures(55, 600_000), 180);
        assert_eq!(leader.measures(150, 20), 450);
        assert_eq!(leader.measures(55, 30_000), 450);
        assert_eq!(leader.measures(100, 20), 450);
        assert_eq!(leader.measures(55, 29_980), 450);
        assert_eq!(leader.measures(55, 20), 300, "the smaller outlier remains");
        assert_eq!(leader.measures(55, 30_020), 180);
        assert_eq!(leader.estimate.peaks.len(), 1);
    }

    #[test]
    fn busy_takeover_is_forgotten_early() {
        let mut leader = Leader::default();
        assert_eq!(leader.measures(200, 1_500), 600);
        assert_eq!(leader.measures(55, 1_500), 600);
        assert_eq!(leader.measures(55, 20), 180);
    }

    #[test]
    fn slow_network_keeps_a_long_timeout() {
        assert_eq!(Leader::default().measures(170, 600_000), 510);
    }

    #[test]
    fn timeout_is_bounded() {
        assert_eq!(Leader::default().measures(3_600_000, 20), 1_000);
    }
}

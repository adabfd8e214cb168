//! Detects a system suspend. Leases are measured with CLOCK_MONOTONIC, which stops during a
//! suspend, while the other members may elect another leader. CLOCK_BOOTTIME keeps running, so the
//! difference between the two clocks grows with each suspend.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// How long the machine has been suspended since it was booted.
#[derive(Debug)]
pub(crate) struct Sleep {
    /// The lowest upper bound of the suspended time that was measured since the last suspend.
    most: Duration,
}

/// A lower and an upper bound of the time for which the machine has been suspended. The two clocks
/// cannot be read at the same moment, so the exact time is unknown.
#[derive(Debug, Clone, Copy)]
struct Reading {
    least: Duration,
    most: Duration,
}

impl Reading {
    fn take() -> Self {
        let before = read(ClockId::Monotonic);
        let with_sleep = read(ClockId::Boottime);
        let after = read(ClockId::Monotonic);
        Self {
            least: with_sleep.saturating_sub(after),
            most: with_sleep.saturating_sub(before),
        }
    }
}

fn read(clock: ClockId) -> Duration {
    // Neither clock is ever negative.
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

impl Default for Sleep {
    fn default() -> Self {
        Self {
            most: Reading::take().most,
        }
    }
}

impl Sleep {
    /// Returns whether the machine was suspended since the last call.
    pub(crate) fn was_suspended(&mut self) -> bool {
        self.notice(Reading::take())
    }

    fn notice(&mut self, reading: Reading) -> bool {
        let was_suspended = reading.least > self.most;
        self.most = match was_suspended {
            true => reading.most,
            false => self.most.min(reading.most),
        };
        was_suspended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_suspend_is_detected_once() {
        let reading = |least, most| Reading {
            least: Duration::from_millis(least),
            most: Duration::from_millis(most),
        };
        let mut sleep = Sleep {
            most: Duration::from_millis(1_000),
        };
        assert!(!sleep.notice(reading(999, 1_001)));
        assert!(
            !sleep.notice(reading(900, 1_200)),
            "the process was held up between two clocks"
        );
        assert!(sleep.notice(reading(1_300, 1_301)));
        assert!(!sleep.notice(reading(1_300, 1_301)));
        assert!(sleep.notice(reading(61_300, 61_301)));
    }

    #[test]
    fn running_machine_is_not_reported_as_suspended() {
        let mut sleep = Sleep::default();
        assert!(!(0..10_000).any(|_| sleep.was_suspended()));
    }
}

//! The two clocks of a process. [`now`] ignores steps of the system clock: timers would otherwise
//! stall or all fire at once. Schedules, certificates and audit records use [`wall`], which follows
//! such steps. Timeouts for other parties use [`now`] without the [pauses](crate::pauses).

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use caprock_model::{DurationMs, Millis};
use rustix::time::{ClockId, clock_gettime};

/// Reads the steady clock: the system time when the process started, plus the time elapsed since.
pub fn now() -> Millis {
    static START: OnceLock<(Millis, Instant)> = OnceLock::new();
    let (started, since) = START.get_or_init(|| (wall(), Instant::now()));
    after(*started, *since)
}

/// Reads the system clock. It can jump in both directions, so it must not be used for timeouts.
pub fn wall() -> Millis {
    millis(SystemTime::now())
}

/// Returns the CPU time that all threads of this process have used.
pub fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// Converts a system time to milliseconds since 1970.
pub fn millis(at: SystemTime) -> Millis {
    let since_epoch = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
}

fn after(started: Millis, since: Instant) -> Millis {
    let passed = i64::try_from(since.elapsed().as_millis()).unwrap_or(i64::MAX);
    started + DurationMs(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers a regression: after the system clock was set back by 223 s, no timer fired for that
    /// long.
    #[test]
    fn steady_clock_advances_after_the_system_clock_is_set_back() {
        let (ahead, since) = (wall() + DurationMs(3_600_000), Instant::now());
        let first = after(ahead, since);
        let deadline = Instant::now() + std::time::Duration::from_secs(10);
        while after(ahead, since) == first {
            assert!(Instant::now() < deadline, "the clock stands still");
            std::thread::yield_now();
        }
        assert!(after(ahead, since) > first);
        assert!(now() <= now());
    }
}

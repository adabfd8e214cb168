//! The time, as everything that decides is told it: the system's when the process started, and
//! what has passed since. It runs evenly when the system's clock is set back or forward; timers
//! would stand still otherwise, or all fire.

use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use caprock_model::{DurationMs, Millis};

/// The time now.
pub fn now() -> Millis {
    static START: OnceLock<(Millis, Instant)> = OnceLock::new();
    let (started, since) = START.get_or_init(|| (system_time(), Instant::now()));
    after(*started, *since)
}

fn after(started: Millis, since: Instant) -> Millis {
    let passed = i64::try_from(since.elapsed().as_millis()).unwrap_or(i64::MAX);
    started + DurationMs(passed)
}

fn system_time() -> Millis {
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Millis(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found with the system's clock set back by 223 s: no timer fired for so long.
    #[test]
    fn time_passes_although_the_system_has_been_ahead() {
        let (ahead, since) = (system_time() + DurationMs(3_600_000), Instant::now());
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

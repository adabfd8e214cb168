//! A timer for HTTP/2 keepalives that rounds deadlines up. A master pings thousands of idle
//! connections, and waking up for each one costs more than the ping itself.

use std::pin::Pin;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;

const STEP: Duration = Duration::from_millis(100);

/// The common reference time from which the deadlines of all connections are rounded up.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

#[derive(Debug, Default)]
pub struct CoarseTimer(TokioTimer);

impl Timer for CoarseTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        self.0.sleep_until(round_up(deadline))
    }

    fn reset(&self, sleep: &mut Pin<Box<dyn Sleep>>, deadline: Instant) {
        self.0.reset(sleep, round_up(deadline));
    }

    fn now(&self) -> Instant {
        self.0.now()
    }
}

fn round_up(deadline: Instant) -> Instant {
    let beyond_ns = deadline.saturating_duration_since(*ORIGIN).as_nanos() % STEP.as_nanos();
    deadline + (STEP - Duration::from_nanos(beyond_ns as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearby_deadlines_are_merged_and_never_early() {
        let at = |ms| *ORIGIN + Duration::from_millis(ms);
        let rounded = [5_001, 5_099, 5_101].map(|ms| round_up(at(ms)));
        assert_eq!(rounded, [at(5_100), at(5_100), at(5_200)]);
    }
}

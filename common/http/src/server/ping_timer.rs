//! The timer for HTTP/2 keepalive pings. A master has thousands of idle connections, so the timer
//! rounds deadlines up to share wakeups, and skips the pings that its service does not need.

use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};

use super::PING_TIMEOUT;

const STEP: Duration = Duration::from_millis(100);

/// The common reference time from which the deadlines of all connections are rounded up.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns whether a connection must be pinged at the moment.
type IsNeeded = Arc<dyn Fn() -> bool + Send + Sync>;

/// A timer that expires only while pings are needed. hyper cannot otherwise switch them off and on
/// for an open connection.
pub struct PingTimer(pub IsNeeded);

impl Timer for PingTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(PingSleep {
            sleep: Box::pin(tokio::time::sleep_until(round_up(deadline).into())),
            is_needed: Arc::clone(&self.0),
        })
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into()
    }
}

struct PingSleep {
    sleep: Pin<Box<tokio::time::Sleep>>,
    is_needed: IsNeeded,
}

impl Future for PingSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.sleep.as_mut().poll(context));
            if (self.is_needed)() {
                return Poll::Ready(());
            }
            let next = self.sleep.deadline() + PING_TIMEOUT;
            self.sleep.as_mut().reset(next);
        }
    }
}

impl Sleep for PingSleep {}

fn round_up(deadline: Instant) -> Instant {
    let beyond_ns = deadline.saturating_duration_since(*ORIGIN).as_nanos() % STEP.as_nanos();
    deadline + (STEP - Duration::from_nanos(beyond_ns as u64))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::time::timeout;

    use super::*;

    #[test]
    fn nearby_deadlines_are_merged_and_never_early() {
        let at = |ms| *ORIGIN + Duration::from_millis(ms);
        let rounded = [5_001, 5_099, 5_101].map(|ms| round_up(at(ms)));
        assert_eq!(rounded, [at(5_100), at(5_100), at(5_200)]);
    }

    #[tokio::test(start_paused = true)]
    async fn pings_resume_within_one_interval_once_they_are_needed() {
        static IS_NEEDED: AtomicBool = AtomicBool::new(false);
        let timer = PingTimer(Arc::new(|| IS_NEEDED.load(Ordering::Relaxed)));
        let mut ping = timer.sleep(PING_TIMEOUT);
        assert!(timeout(PING_TIMEOUT * 100, &mut ping).await.is_err());
        IS_NEEDED.store(true, Ordering::Relaxed);
        assert!(timeout(PING_TIMEOUT + STEP, &mut ping).await.is_ok());
    }
}

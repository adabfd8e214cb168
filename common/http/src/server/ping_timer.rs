//! The timer for HTTP/2 keepalive pings, which detect peers that disappear without closing their
//! connections. A connection is pinged after it has been silent for `PING_TIMEOUT`, and closed
//! after twice that time.
//!
//! A master has thousands of idle connections. The timer therefore rounds deadlines up to share
//! wakeups, and counts the peer's own pings as a sign of life, which hyper does not.

use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use caprock_process::pauses;
use hyper::rt::{Sleep, Timer};
use parking_lot::Mutex;

use super::PING_TIMEOUT;

const STEP: Duration = Duration::from_millis(100);
/// A healthy peer answers a ping within this time.
const USUAL_DELAY: Duration = Duration::from_millis(500);

/// The common reference time from which the deadlines of all connections are rounded up.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A request extension that tracks when its connection last received anything.
#[derive(Debug, Clone)]
pub struct LastRead(Arc<Mutex<Instant>>);

impl Default for LastRead {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(now())))
    }
}

impl LastRead {
    pub(super) fn note(&self) {
        *self.0.lock() = now();
    }

    fn ping_due_at(&self) -> Instant {
        *self.0.lock() + PING_TIMEOUT
    }

    /// Returns whether the peer of an HTTP/2 connection is late in answering a ping. Another server
    /// may already have closed its connection to that peer.
    pub fn is_overdue(&self, now: Instant) -> bool {
        now > self.ping_due_at() + USUAL_DELAY
    }
}

/// A timer that expires only while its connection is silent.
pub struct PingTimer(pub LastRead);

impl Timer for PingTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        Box::pin(PingSleep {
            sleep: pauses::sleep_until(round_up(deadline).into()),
            last_read: self.0.clone(),
        })
    }

    fn now(&self) -> Instant {
        now()
    }
}

struct PingSleep {
    sleep: pauses::Sleep,
    last_read: LastRead,
}

impl Future for PingSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(Pin::new(&mut self.sleep).poll(context));
            let due = self.last_read.ping_due_at();
            if due <= now() {
                return Poll::Ready(());
            }
            self.sleep = pauses::sleep_until(round_up(due).into());
        }
    }
}

impl Sleep for PingSleep {}

fn now() -> Instant {
    tokio::time::Instant::now().into()
}

fn round_up(deadline: Instant) -> Instant {
    let beyond_ns = deadline.saturating_duration_since(*ORIGIN).as_nanos() % STEP.as_nanos();
    deadline + (STEP - Duration::from_nanos(beyond_ns as u64))
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn nearby_deadlines_are_merged_and_never_early() {
        let at = |ms| *ORIGIN + Duration::from_millis(ms);
        let rounded = [5_001, 5_099, 5_101].map(|ms| round_up(at(ms)));
        assert_eq!(rounded, [at(5_100), at(5_100), at(5_200)]);
    }

    #[tokio::test(start_paused = true)]
    async fn peer_is_pinged_only_after_it_has_been_silent() {
        let last_read = LastRead::default();
        let mut ping = PingTimer(last_read.clone()).sleep(PING_TIMEOUT);
        for _ in 0..10 {
            assert!(timeout(PING_TIMEOUT - STEP, &mut ping).await.is_err());
            last_read.note();
        }
        assert!(timeout(PING_TIMEOUT + STEP * 2, &mut ping).await.is_ok());
        assert!(!last_read.is_overdue(now()));
        assert!(last_read.is_overdue(now() + USUAL_DELAY + STEP));
    }
}

//! Time without the pauses of this process, for every timeout by which it judges another party.
//!
//! A process that was stopped, swapped out or migrated has not read its sockets, so it cannot tell
//! whether its peers were silent. A task on the runtime ticks regularly, and a longer gap between
//! two ticks counts as a pause. That includes a blocked runtime, which reads no sockets either.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use std::{fmt, io};

use caprock_model::outage::LONG_PAUSE;
use caprock_model::{DurationMs, Millis};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::clock;

const TICK: Duration = Duration::from_millis(250);
/// The part of a gap between two ticks that still counts as running time.
const GAP_MAX: DurationMs = DurationMs(500);
/// Shorter pauses are not logged.
const LOGGED_FROM: DurationMs = DurationMs::from_secs(2);

static PAUSES: Mutex<Pauses> = Mutex::new(Pauses::NONE);

#[derive(Debug)]
struct Pauses {
    /// The time of the last tick, or `None` if nothing ticks.
    ticked_at: Option<Millis>,
    /// The sum of the pauses before that tick.
    earlier: DurationMs,
    /// The start and the end of the last long pause before that tick.
    long: Option<(Millis, Millis)>,
}

impl Pauses {
    const NONE: Self = Self {
        ticked_at: None,
        earlier: DurationMs::ZERO,
        long: None,
    };

    /// Returns the pause since the last tick. After a pause, timers may run before the next tick.
    fn current(&self, now: Millis) -> DurationMs {
        let ticked_at = self.ticked_at.unwrap_or(now);
        now.since(ticked_at + GAP_MAX)
    }

    fn total(&self, now: Millis) -> DurationMs {
        self.earlier + self.current(now)
    }

    fn last_long(&self, now: Millis) -> Option<(Millis, Millis)> {
        let current = self.ticked_at.filter(|_| self.current(now) >= LONG_PAUSE);
        current.map(|start| (start, now)).or(self.long)
    }

    /// Records a tick, and returns the pause before it.
    fn tick(&mut self, now: Millis) -> DurationMs {
        let pause = self.current(now);
        self.long = self.last_long(now);
        (self.ticked_at, self.earlier) = (Some(now), self.earlier + pause);
        pause
    }
}

/// Detects pauses until it is dropped.
pub(crate) async fn detect() {
    struct Ticker;
    impl Drop for Ticker {
        fn drop(&mut self) {
            let mut pauses = PAUSES.lock();
            pauses.tick(clock::now());
            pauses.ticked_at = None;
        }
    }
    let _ticker = Ticker;
    loop {
        let pause = PAUSES.lock().tick(clock::now());
        if pause >= LOGGED_FROM {
            tracing::warn!(
                paused_ms = (pause + GAP_MAX).0,
                "this process did not run; extending its timeouts"
            );
        }
        tokio::time::sleep(TICK).await;
    }
}

/// A reading of the steady clock, with the pauses that it includes.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    /// The time of [`clock::now`].
    pub steady: Millis,
    /// The sum of all pauses of this process.
    pub paused: DurationMs,
}

impl Reading {
    /// Returns the running time: the steady time without the pauses. It never goes back.
    pub fn running(self) -> Millis {
        self.steady - self.paused
    }
}

/// Reads the steady clock and the sum of the pauses at the same moment.
pub fn read() -> Reading {
    let pauses = PAUSES.lock();
    let steady = clock::now();
    let paused = pauses.total(steady);
    Reading { steady, paused }
}

/// Returns the current [running time](Reading::running).
pub fn running() -> Millis {
    read().running()
}

/// Returns the steady time at which a long pause began, if it ended at most `within` ago. Whatever
/// this process reads from its sockets now may have been sent at any time since then.
pub fn recent_long_pause(within: DurationMs) -> Option<Millis> {
    let pauses = PAUSES.lock();
    let now = clock::now();
    let (start, end) = pauses.last_long(now)?;
    (now.since(end) <= within).then_some(start)
}

fn total() -> Duration {
    Duration::from_millis(read().paused.0.unsigned_abs())
}

/// Measures the time for which this process has run since its start.
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch {
    started_at: Instant,
    paused: Duration,
}

impl Stopwatch {
    pub fn start() -> Self {
        Self {
            paused: total(),
            started_at: Instant::now(),
        }
    }

    pub fn elapsed(&self) -> Duration {
        let elapsed = self.started_at.elapsed();
        elapsed.saturating_sub(total().saturating_sub(self.paused))
    }
}

/// A sleep that each pause of this process extends.
#[derive(Debug)]
pub struct Sleep {
    sleep: Pin<Box<tokio::time::Sleep>>,
    /// The pauses that the deadline already allows for.
    paused: Duration,
}

impl Sleep {
    fn new(sleep: tokio::time::Sleep) -> Self {
        Self {
            sleep: Box::pin(sleep),
            paused: total(),
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.sleep.as_mut().poll(context));
            let paused = total();
            let deadline = self.sleep.deadline() + paused.saturating_sub(self.paused);
            if deadline <= Instant::now() {
                return Poll::Ready(());
            }
            self.paused = paused;
            self.sleep.as_mut().reset(deadline);
        }
    }
}

/// Waits until this process has run for `duration`.
pub fn sleep(duration: Duration) -> Sleep {
    Sleep::new(tokio::time::sleep(duration))
}

/// Waits until `deadline`, plus the pauses from now on.
pub fn sleep_until(deadline: Instant) -> Sleep {
    Sleep::new(tokio::time::sleep_until(deadline))
}

/// The error of [`timeout`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimedOut;

impl fmt::Display for TimedOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("timed out")
    }
}

impl std::error::Error for TimedOut {}

impl From<TimedOut> for io::Error {
    fn from(_: TimedOut) -> Self {
        io::ErrorKind::TimedOut.into()
    }
}

/// Awaits a future until this process has run for `limit`. A future that is ready needs no timer.
///
/// # Errors
/// Fails if the future has not completed by then.
pub async fn timeout<F: Future>(limit: Duration, future: F) -> Result<F::Output, TimedOut> {
    tokio::select! {
        biased;
        output = future => Ok(output),
        () = async { sleep(limit).await } => Err(TimedOut),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_excess_of_a_gap_between_ticks_is_a_pause() {
        let mut pauses = Pauses::NONE;
        assert_eq!(pauses.total(Millis(9_000)).0, 0, "nothing ticks");
        for now in [10_000, 10_250, 10_750] {
            assert_eq!(pauses.tick(Millis(now)).0, 0);
        }
        assert_eq!(pauses.total(Millis(20_750)).0, 9_500, "before the tick");
        assert_eq!(pauses.tick(Millis(20_750)).0, 9_500);
        assert_eq!(pauses.total(Millis(21_000)).0, 9_500);
        assert_eq!(pauses.total(Millis(22_250)).0, 10_500);
    }

    #[test]
    fn long_pause_is_known_before_and_after_the_next_tick() {
        let mut pauses = Pauses::NONE;
        pauses.tick(Millis(1_000));
        pauses.tick(Millis(4_000));
        assert_eq!(pauses.last_long(Millis(4_100)), None);
        let long = Some((Millis(4_000), Millis(9_000)));
        assert_eq!(pauses.last_long(Millis(9_000)), long);
        pauses.tick(Millis(9_000));
        pauses.tick(Millis(11_000));
        assert_eq!(pauses.last_long(Millis(11_100)), long);
    }

    #[tokio::test]
    async fn timeouts_do_not_count_the_time_in_which_the_runtime_was_blocked() {
        const LIMIT: Duration = Duration::from_secs(2);
        tokio::spawn(detect());
        tokio::task::yield_now().await;
        let (stopwatch, before) = (Stopwatch::start(), read());
        let limited = tokio::spawn(timeout(LIMIT, std::future::pending::<()>()));
        tokio::task::yield_now().await;
        std::thread::sleep(LIMIT + TICK);
        assert!(stopwatch.elapsed() < LIMIT / 2);
        let resumed_at = Instant::now();
        assert_eq!(limited.await.unwrap(), Err(TimedOut));
        assert!(resumed_at.elapsed() > LIMIT / 2);
        assert!((read().paused - before.paused).0 >= 1_500);
    }
}

//! Records what a follower has received from its leader, and when.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::LogIndex;
use crate::election::departure::Departures;

/// Counts the messages from the leader, and records when the last one arrived.
#[derive(Debug)]
pub(crate) struct Contact {
    messages: AtomicU64,
    latest: Mutex<Instant>,
    /// Whether the leader reports that this member has not stored its entries in time.
    is_behind: AtomicBool,
    /// The last term whose leader has resigned.
    resigned: watch::Sender<u64>,
    pub(crate) catch_up: CatchUp,
    pub(crate) departures: Departures,
}

impl Default for Contact {
    fn default() -> Self {
        Self {
            messages: AtomicU64::new(0),
            latest: Mutex::new(Instant::now()),
            is_behind: AtomicBool::new(false),
            resigned: watch::Sender::default(),
            catch_up: CatchUp::default(),
            departures: Departures::default(),
        }
    }
}

impl Contact {
    pub(crate) fn heard(&self) {
        self.messages.fetch_add(1, Ordering::Relaxed);
        *self.latest.lock() = Instant::now();
    }

    pub(crate) fn set_behind(&self, is_behind: bool) {
        self.is_behind.store(is_behind, Ordering::Relaxed);
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    pub(crate) fn resigned(&self, term: u64) {
        self.resigned.send_replace(term);
    }

    pub(crate) fn resignations(&self) -> watch::Receiver<u64> {
        self.resigned.subscribe()
    }

    pub(crate) fn silence(&self) -> Duration {
        let latest = *self.latest.lock();
        latest.elapsed()
    }

    pub(crate) fn count(&self) -> u64 {
        self.messages.load(Ordering::Relaxed)
    }

    /// Waits until no message has arrived for the duration `silence`.
    pub(crate) async fn lost_for(&self, silence: Duration) {
        loop {
            let latest = *self.latest.lock();
            let end = latest + silence;
            if end <= Instant::now() {
                return;
            }
            tokio::time::sleep_until(end).await;
        }
    }
}

/// Tracks how far a follower's state is behind the leader's.
#[derive(Debug, Default)]
pub(crate) struct CatchUp(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    /// The newest commit index from a leader, and when it was received.
    newest: Option<(u64, Instant)>,
    /// An earlier value of `newest` that has not been applied yet.
    goal: Option<(u64, Instant)>,
    /// Everything that was committed at this time has been applied.
    current_as_of: Option<Instant>,
    applied: LogIndex,
}

impl Progress {
    fn advance(&mut self) {
        for (index, at) in [self.goal, self.newest].into_iter().flatten() {
            if self.applied.0 >= index {
                self.current_as_of = Some(at);
                self.goal = None;
            } else {
                self.goal.get_or_insert((index, at));
            }
        }
    }
}

impl CatchUp {
    /// Records the commit index in a message from the leader.
    pub(crate) fn note_committed(&self, index: u64, now: Instant) {
        let mut progress = self.0.lock();
        let highest = progress.newest.map_or(index, |(known, _)| known.max(index));
        progress.newest = Some((highest, now));
        progress.advance();
    }

    /// Records how far this member has applied the log.
    pub(crate) fn note_applied(&self, applied: LogIndex) {
        let mut progress = self.0.lock();
        progress.applied = applied;
        progress.advance();
    }

    /// Returns the latest time whose committed entries have all been applied.
    pub(crate) fn current_as_of(&self) -> Option<Instant> {
        self.0.lock().current_as_of
    }

    pub(crate) fn is_current(&self, now: Instant, staleness_max: Duration) -> bool {
        let as_of = self.current_as_of();
        as_of.is_some_and(|at| now.duration_since(at) <= staleness_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALENESS_MAX: Duration = Duration::from_secs(2);

    #[test]
    fn busy_follower_is_current_and_stuck_follower_is_not() {
        let (catch_up, start) = (CatchUp::default(), Instant::now());
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        assert!(!catch_up.is_current(at(0), STALENESS_MAX));
        for second in 1..=10 {
            catch_up.note_committed(second * 100, at(second));
            catch_up.note_applied(LogIndex(second * 100 - 5));
        }
        assert!(catch_up.is_current(at(10), STALENESS_MAX));
        for second in 11..=13 {
            catch_up.note_committed(1_000, at(second));
            catch_up.note_applied(LogIndex(995));
        }
        assert!(!catch_up.is_current(at(13), STALENESS_MAX));
        catch_up.note_applied(LogIndex(1_000));
        assert!(catch_up.is_current(at(13), STALENESS_MAX));
    }

    #[test]
    fn heartbeats_keep_an_idle_follower_current() {
        let (catch_up, start) = (CatchUp::default(), Instant::now());
        catch_up.note_applied(LogIndex(7));
        let later = start + 2 * STALENESS_MAX;
        catch_up.note_committed(7, later);
        assert_eq!(catch_up.current_as_of(), Some(later));
        catch_up.note_committed(8, later + STALENESS_MAX);
        assert_eq!(catch_up.current_as_of(), Some(later));
    }
}

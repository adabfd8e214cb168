//! Latencies of the last ten seconds. The caller passes the time in, so that tests can choose it.

use std::collections::VecDeque;
use std::time::Duration;

/// The age at which a sample is dropped.
const SPAN: Duration = Duration::from_secs(10);
/// The maximum number of samples; the oldest are dropped first.
const SAMPLES_MAX: usize = 4_096;
/// The number of slowest samples that are always ignored, because an isolated delay does not prove
/// that a member is slow.
const OUTLIERS: usize = 2;

/// The latencies of the last ten seconds. Points in time are durations since any fixed moment.
#[derive(Clone, Debug, Default)]
pub struct Latencies {
    /// When each operation ended, and how long it took.
    samples: VecDeque<(Duration, Duration)>,
    /// The start time of the operation in flight.
    begun: Option<Duration>,
}

impl Latencies {
    /// Records the start of an operation.
    pub fn begin(&mut self, now: Duration) {
        self.begun = Some(now);
    }

    /// Records the end of the operation.
    pub fn end(&mut self, now: Duration) {
        if let Some(begun) = self.begun.take() {
            self.expire(now);
            self.samples.push_back((now, now.saturating_sub(begun)));
            if self.samples.len() > SAMPLES_MAX {
                self.samples.pop_front();
            }
        }
    }

    /// Discards the operation in flight.
    pub fn discard(&mut self) {
        self.begun = None;
    }

    /// Returns the 99th percentile, or the third-longest latency if there are few samples. If the
    /// operation in flight has already taken longer, returns its elapsed time, so that a hung
    /// operation is visible.
    pub fn p99(&mut self, now: Duration) -> Duration {
        self.expire(now);
        let mut took: Vec<Duration> = self.samples.iter().map(|(_, took)| *took).collect();
        took.sort_unstable_by(|a, b| b.cmp(a));
        let rank = OUTLIERS.max(took.len() / 100);
        let ended = took.get(rank).copied().unwrap_or_default();
        ended.max(self.in_flight(now).unwrap_or_default())
    }

    /// Returns the elapsed time of the operation in flight.
    pub fn in_flight(&self, now: Duration) -> Option<Duration> {
        self.begun.map(|begun| now.saturating_sub(begun))
    }

    fn expire(&mut self, now: Duration) {
        let is_old = |(ended, _): &(Duration, Duration)| *ended + SPAN < now;
        while self.samples.front().is_some_and(is_old) {
            self.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn one(latencies: &mut Latencies, at: u64, took: u64) {
        latencies.begin(ms(at));
        latencies.end(ms(at + took));
    }

    #[test]
    fn two_slow_samples_are_ignored_but_three_are_not() {
        let mut latencies = Latencies::default();
        for at in 0..10 {
            one(&mut latencies, at * 10, 1);
        }
        one(&mut latencies, 100, 800);
        one(&mut latencies, 1_000, 700);
        assert_eq!(latencies.p99(ms(2_000)), ms(1));
        one(&mut latencies, 2_000, 600);
        assert_eq!(latencies.p99(ms(3_000)), ms(600));
        // Ten seconds later, the sample has expired.
        assert_eq!(latencies.p99(ms(13_000)), Duration::ZERO);
    }

    #[test]
    fn many_samples_give_the_99th_percentile() {
        let mut latencies = Latencies::default();
        for at in 0..1_000 {
            one(&mut latencies, at, if at % 50 == 0 { 90 } else { 2 });
        }
        assert_eq!(latencies.p99(ms(1_000)), ms(90));
        let mut rare = Latencies::default();
        for at in 0..1_000 {
            one(&mut rare, at, if at % 200 == 0 { 90 } else { 2 });
        }
        assert_eq!(rare.p99(ms(1_000)), ms(2));
    }

    #[test]
    fn hung_operation_counts_with_its_elapsed_time() {
        let mut latencies = Latencies::default();
        latencies.begin(ms(100));
        assert_eq!(latencies.p99(ms(5_100)), ms(5_000));
        latencies.discard();
        assert_eq!(latencies.p99(ms(5_100)), Duration::ZERO);
    }
}

//! Paces the data on one stream, and detects when it makes no progress. Time is an input.
//!
//! TCP alone fills the queue of the slowest link, and heartbeats then wait in that queue even
//! though they have a connection of their own. The sender therefore cuts large messages into
//! pieces, and keeps only as many bytes unconfirmed as the path delivers in one round trip plus
//! `QUEUE_DELAY`.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use caprock_proto::caprock::raft as pb;
use tokio::time::Instant;

use crate::faults::{self, Fault};

/// The time that bulk data may spend in queues. It is well below the shortest election timeout.
const QUEUE_DELAY: Duration = Duration::from_millis(50);
/// How long a piece may remain unconfirmed. It allows for several retransmissions by TCP, because
/// an entry that is interrupted must be sent again from its start.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(5);
/// Larger messages count as bulk data.
pub(super) const SMALL_BYTES_MAX: usize = 32 << 10;
/// The window while the speed of the path is unknown. The streams to all followers start together
/// and may share one link, whose queue must stay shorter than the lease.
const WINDOW_MIN: usize = 16 << 10;
const WINDOW_MAX: usize = 4 << 20;
const PIECE_BYTES_MAX: usize = 256 << 10;
/// Measurements are discarded after this time without a new one.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(1);
/// The window shrinks only after every piece has been late for this long. A single late
/// confirmation usually means that a CPU or a disk was busy, not that the link is full.
const DELAY_PERIOD: Duration = Duration::from_millis(300);
/// The lowest speed that is assumed for a member that confirms only whole messages.
const WHOLE_BYTES_PER_SECOND_MIN: f64 = 64_000.0;

/// The sender's state of one stream.
#[derive(Debug)]
pub(super) struct Flow {
    unconfirmed: VecDeque<Sent>,
    confirmed_messages: u64,
    in_flight: usize,
    window: usize,
    shortest_round_trip: Duration,
    measured_at: Instant,
    delay: Option<Delay>,
    /// When a message was last confirmed, or the oldest unconfirmed one was sent.
    progress_at: Instant,
}

/// A period in which all pieces were confirmed late, with its best measurements.
#[derive(Clone, Copy, Debug)]
struct Delay {
    since: Instant,
    shortest_round_trip: Duration,
    fitting_window: usize,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    bytes: usize,
    is_piece: bool,
    at: Instant,
    /// The unconfirmed bytes at that time, including these.
    in_flight: usize,
}

/// What a response has confirmed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Confirmed {
    pub(super) bytes: usize,
    pub(super) is_bulk: bool,
}

impl Flow {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            unconfirmed: VecDeque::new(),
            confirmed_messages: 0,
            in_flight: 0,
            window: WINDOW_MIN,
            shortest_round_trip: Duration::MAX,
            measured_at: now,
            delay: None,
            progress_at: now,
        }
    }

    /// Returns whether another message may be sent.
    pub(super) fn has_room(&self) -> bool {
        self.in_flight < self.window || faults::is(Fault::BulkUnpaced)
    }

    /// Returns whether another message may be sent to a member that takes no pieces.
    pub(super) fn has_room_for_whole(&self) -> bool {
        self.in_flight < WINDOW_MAX
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    /// Returns the size above which a message is cut into pieces.
    pub(super) fn piece_bytes(&mut self, now: Instant) -> usize {
        let is_outdated = now > self.measured_at + MEASUREMENT_LIFETIME;
        if is_outdated && !self.unconfirmed.iter().any(|sent| sent.is_piece) {
            (self.window, self.shortest_round_trip) = (WINDOW_MIN, Duration::MAX);
            self.delay = None;
        }
        (self.window / 4).min(PIECE_BYTES_MAX)
    }

    /// Cuts the next piece from an encoded message, and records that it is being sent.
    pub(super) fn next_piece(&mut self, rest: &mut Bytes, now: Instant) -> pb::Piece {
        let bytes = rest.split_to(self.piece_bytes(now).min(rest.len()));
        self.push(bytes.len(), true, now);
        let is_last = rest.is_empty();
        pb::Piece { bytes, is_last }
    }

    /// Records that a whole message is being sent.
    pub(super) fn note_whole(&mut self, bytes: usize, now: Instant) {
        self.push(bytes, false, now);
    }

    fn push(&mut self, bytes: usize, is_piece: bool, now: Instant) {
        if self.is_idle() {
            self.progress_at = now;
        }
        self.in_flight += bytes;
        self.unconfirmed.push_back(Sent {
            bytes,
            is_piece,
            at: now,
            in_flight: self.in_flight,
        });
    }

    /// Records that the first `messages` of the stream have arrived.
    pub(super) fn confirm(&mut self, messages: u64, now: Instant) -> Confirmed {
        let (mut confirmed, mut newest) = (Confirmed::default(), None);
        while self.confirmed_messages < messages
            && let Some(sent) = self.unconfirmed.pop_front()
        {
            self.confirmed_messages += 1;
            self.in_flight -= sent.bytes;
            self.progress_at = now;
            confirmed.bytes += sent.bytes;
            confirmed.is_bulk |= sent.is_piece || sent.bytes > SMALL_BYTES_MAX;
            newest = Some(sent);
        }
        // Only pieces are confirmed immediately. Other confirmations wait for the member's disk.
        if let Some(sent) = newest.filter(|sent| sent.is_piece) {
            self.measure(sent, now);
        }
        confirmed
    }

    fn measure(&mut self, sent: Sent, now: Instant) {
        let round_trip = (now - sent.at).max(Duration::from_micros(100));
        self.shortest_round_trip = self.shortest_round_trip.min(round_trip);
        self.measured_at = now;
        let target = self.shortest_round_trip + QUEUE_DELAY;
        let fitting = (sent.in_flight as f64 * target.div_duration_f64(round_trip)) as usize;
        if round_trip < target {
            // Without a queue, a small result only shows that there was little to send.
            self.window = fitting.clamp(self.window, WINDOW_MAX.min(self.window * 2));
            self.delay = None;
            return;
        }
        let delay = self.delay.get_or_insert(Delay {
            since: now,
            shortest_round_trip: round_trip,
            fitting_window: fitting,
        });
        delay.shortest_round_trip = delay.shortest_round_trip.min(round_trip);
        delay.fitting_window = delay.fitting_window.max(fitting);
        let Some(delay) = self.delay.take_if(|it| now >= it.since + DELAY_PERIOD) else {
            return;
        };
        if self.window == WINDOW_MIN && delay.shortest_round_trip > target {
            // This stream sends too little to cause the delay, so the path itself became longer.
            self.shortest_round_trip = delay.shortest_round_trip - QUEUE_DELAY / 2;
        }
        self.window = delay.fitting_window.clamp(WINDOW_MIN, self.window);
    }

    /// Returns when the stream counts as stalled, and after how long without progress that is.
    /// `timeout` applies to small messages.
    pub(super) fn deadline(&self, timeout: Duration) -> Option<(Instant, Duration)> {
        let oldest = self.unconfirmed.front()?;
        let limit = match oldest.is_piece {
            true => timeout.max(BULK_TIMEOUT),
            false => {
                timeout + Duration::from_secs_f64(oldest.bytes as f64 / WHOLE_BYTES_PER_SECOND_MIN)
            }
        };
        Some((self.progress_at + limit, limit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends what a link carries in 20 s through its unbounded queue. Returns the duration and the
    /// longest time that a piece spent in the queue.
    fn transfer(bytes_per_second: u32, round_trip: Duration) -> (Duration, Duration) {
        transfer_with(bytes_per_second, |arrival| arrival + round_trip)
    }

    /// `confirmed` maps the time at which a piece has crossed the link to that of its receipt.
    fn transfer_with(
        bytes_per_second: u32,
        confirmed: impl Fn(Duration) -> Duration,
    ) -> (Duration, Duration) {
        let start = Instant::now();
        let (mut now, mut link_free, mut longest_wait) = (start, start, Duration::ZERO);
        let mut rest = Bytes::from(vec![0; bytes_per_second as usize * 20]);
        let (mut flow, mut receipts, mut received) = (Flow::new(now), VecDeque::new(), 0);
        loop {
            while flow.has_room() && !rest.is_empty() {
                let bytes = flow.next_piece(&mut rest, now).bytes.len();
                longest_wait = longest_wait.max(link_free.duration_since(now));
                link_free =
                    link_free.max(now) + Duration::from_secs(bytes as u64) / bytes_per_second;
                receipts.push_back(start + confirmed(link_free - start));
            }
            let Some(at) = receipts.pop_front() else {
                return (now - start, longest_wait);
            };
            assert!(at < flow.deadline(Duration::from_millis(900)).unwrap().0);
            (now, received) = (at, received + 1);
            flow.confirm(received, now);
        }
    }

    #[test]
    fn transfer_fills_the_link_and_keeps_its_queue_short() {
        for (mbit, round_trip_ms) in [(2, 1), (2, 80), (20, 1), (20, 40), (20, 150), (100, 40)] {
            let (took, wait) = transfer(mbit * 125_000, Duration::from_millis(round_trip_ms));
            let case = format!("{mbit} Mbit/s, {round_trip_ms} ms: {took:?}, {wait:?}");
            assert!(took < Duration::from_secs(22), "{case}");
            assert!(wait < Duration::from_millis(120), "{case}");
        }
    }

    #[test]
    fn four_streams_that_start_together_keep_a_shared_queue_short() {
        let (now, bytes_per_second) = (Instant::now(), 500_000);
        let first_burst = |_| {
            let (mut flow, mut rest) = (Flow::new(now), Bytes::from(vec![0; 1 << 20]));
            while flow.has_room() {
                flow.next_piece(&mut rest, now);
            }
            flow.in_flight as u64
        };
        let wait = Duration::from_secs((0..4).map(first_burst).sum()) / bytes_per_second;
        assert!(wait < Duration::from_millis(150), "{wait:?}");
    }

    #[test]
    fn receiver_that_pauses_briefly_does_not_slow_the_transfer_much() {
        // The receiver confirms nothing during the first 120 ms of every 200 ms.
        let (took, _) = transfer_with(2_500_000, |arrival| {
            let phase = Duration::from_millis(arrival.as_millis() as u64 % 200);
            arrival + Duration::from_millis(40) + Duration::from_millis(120).saturating_sub(phase)
        });
        assert!(took < Duration::from_secs(32), "{took:?}");
    }

    #[test]
    fn transfer_recovers_when_the_path_becomes_longer() {
        let (took, _) = transfer_with(2_500_000, |arrival| {
            let is_congested = arrival > Duration::from_secs(2);
            arrival + Duration::from_millis(if is_congested { 200 } else { 40 })
        });
        assert!(took < Duration::from_secs(40), "{took:?}");
    }

    #[test]
    fn very_slow_link_does_not_time_out() {
        let (took, _) = transfer(8_000, Duration::from_millis(300));
        assert!(took < Duration::from_secs(22), "{took:?}");
    }

    #[test]
    fn only_new_confirmations_postpone_the_deadline() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let (mut flow, mut rest) = (Flow::new(start), Bytes::from(vec![0; 1 << 20]));
        assert_eq!(flow.deadline(second), None);
        flow.next_piece(&mut rest, start);
        flow.next_piece(&mut rest, start);
        flow.confirm(1, start + second);
        flow.confirm(1, start + second * 3);
        let expected = (start + second + BULK_TIMEOUT, BULK_TIMEOUT);
        assert_eq!(flow.deadline(second), Some(expected));
    }
}

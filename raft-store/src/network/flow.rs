//! Paces the data on one stream, and detects when it makes no progress. Time is an input.
//!
//! TCP alone fills the queue of the slowest link, and heartbeats then wait in that queue even
//! though they have a connection of their own. The sender therefore cuts large messages into
//! pieces, and keeps only as many bytes unconfirmed as the path delivers in one round trip plus
//! `QUEUE_DELAY`. A stream must not take the queue of the member's other streams for the length of
//! its path, or each would add its own `QUEUE_DELAY` to it.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use caprock_proto::caprock::raft as pb;
use tokio::time::Instant;

use super::uplink::{Share, Uplink};
use crate::faults::{self, Fault};

/// The time that bulk data may spend in queues. It is well below the shortest election timeout.
const QUEUE_DELAY: Duration = Duration::from_millis(50);
/// How long a piece may remain unconfirmed. It allows for several retransmissions by TCP, because
/// an entry that is interrupted must be sent again from its start.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(5);
/// Larger messages count as bulk data.
pub(super) const SMALL_BYTES_MAX: usize = 32 << 10;
const WINDOW_MAX: usize = 4 << 20;
const PIECE_BYTES_MAX: usize = 256 << 10;
/// Measurements are discarded after this time without a new one.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(1);
/// The window shrinks only after every piece has been late for this long. A single late
/// confirmation usually means that a CPU or a disk was busy, not that the link is full.
const DELAY_PERIOD: Duration = Duration::from_millis(300);
/// The lowest speed that is assumed for a message that is not cut into pieces.
const WHOLE_BYTES_PER_SECOND_MIN: f64 = 64_000.0;

/// The sender's state of one stream.
#[derive(Debug)]
pub(super) struct Flow {
    unconfirmed: VecDeque<Sent>,
    confirmed_messages: u64,
    in_flight: usize,
    share: Share,
    /// The window according to the measurements, or 0 without any. See [`Self::window`].
    measured_window: usize,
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
    pub(super) fn new(uplink: &Uplink, now: Instant) -> Self {
        Self {
            unconfirmed: VecDeque::new(),
            confirmed_messages: 0,
            in_flight: 0,
            share: uplink.share(),
            measured_window: 0,
            shortest_round_trip: Duration::MAX,
            measured_at: now,
            delay: None,
            progress_at: now,
        }
    }

    /// Returns how many bytes may be unconfirmed.
    fn window(&self) -> usize {
        self.measured_window.max(self.share.smallest_window())
    }

    /// Returns whether another message may be sent.
    pub(super) fn has_room(&self) -> bool {
        self.in_flight < self.window() || faults::is(Fault::BulkUnpaced)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    /// Returns the size above which a message is cut into pieces.
    pub(super) fn piece_bytes(&mut self, now: Instant) -> usize {
        let is_outdated = now > self.measured_at + MEASUREMENT_LIFETIME;
        if is_outdated && !self.unconfirmed.iter().any(|sent| sent.is_piece) {
            (self.measured_window, self.shortest_round_trip) = (0, Duration::MAX);
            self.delay = None;
        }
        (self.window() / 4).min(PIECE_BYTES_MAX)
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
        let known_queue = self.share.known_queue(now);
        self.shortest_round_trip = match self.shortest_round_trip {
            Duration::MAX => round_trip.saturating_sub(known_queue),
            shortest => shortest.min(round_trip),
        };
        self.measured_at = now;
        let window = self.window();
        // A stream with the smallest window cannot tell a queue from a longer path.
        let is_smallest = window == self.share.smallest_window();
        if !is_smallest {
            let queue = round_trip - self.shortest_round_trip;
            self.share.report_queue(queue, now);
        }
        let target = self.shortest_round_trip + QUEUE_DELAY;
        let fitting = (sent.in_flight as f64 * target.div_duration_f64(round_trip)) as usize;
        if round_trip < target {
            // Without a queue, a small result only shows that there was little to send.
            self.measured_window = fitting.clamp(window, WINDOW_MAX.min(window * 2));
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
        let unexplained = delay.shortest_round_trip.saturating_sub(known_queue);
        if is_smallest && unexplained > target {
            // No stream sends enough to cause the delay, so the path itself became longer.
            self.shortest_round_trip = unexplained - QUEUE_DELAY / 2;
        }
        self.measured_window = delay.fitting_window.min(window);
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

//! What the streams of one member know together. They may share its link, so the delay that one of
//! them measures includes the data of the others.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The sum of the smallest windows. On a slow link, their queue must stay shorter than the lease.
const FLOOR_BYTES: usize = 32 << 10;
/// How long a reported queue counts as present.
const REPORT_LIFETIME: Duration = Duration::from_millis(300);

/// The state that all streams of a member share.
#[derive(Clone, Debug, Default)]
pub(crate) struct Uplink(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    streams: usize,
    /// The newest report, and its time.
    queue: Option<(Duration, Instant)>,
}

/// One stream's part of the link. The stream counts until this is dropped.
#[derive(Debug)]
pub(super) struct Share(Uplink);

impl Uplink {
    pub(super) fn share(&self) -> Share {
        self.0.lock().streams += 1;
        Share(self.clone())
    }
}

impl Share {
    /// Returns the window of a stream that does not know the speed of its path, in whole KiB.
    pub(super) fn smallest_window(&self) -> usize {
        (FLOOR_BYTES / self.0.0.lock().streams.clamp(2, 16)) & !1_023
    }

    /// Records how long this stream's data has waited in queues.
    pub(super) fn report_queue(&self, delay: Duration, now: Instant) {
        self.0.0.lock().queue = Some((delay, now));
    }

    /// Returns the part of a round trip that may be due to this member's own data.
    pub(super) fn known_queue(&self, now: Instant) -> Duration {
        let report = self.0.0.lock().queue;
        let report = report.filter(|(_, at)| now < *at + REPORT_LIFETIME);
        report.map_or(Duration::ZERO, |(delay, _)| delay)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.0.0.lock().streams -= 1;
    }
}

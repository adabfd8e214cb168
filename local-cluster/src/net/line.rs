//! One direction of a long-distance line, whose bandwidth all connections on it share.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How much of a timer's lateness the following chunks make up for. Without it, the resolution of
/// timers would reduce the bandwidth.
const SLACK: Duration = Duration::from_millis(20);

/// A line with a fixed delay and bandwidth. Clones are the same line.
#[derive(Debug, Clone)]
pub struct Line {
    delay: Duration,
    bytes_per_second: u32,
    /// When the chunks that were accepted so far will have passed.
    free_at: Arc<Mutex<Instant>>,
}

impl Line {
    /// Creates a line with this one-way delay and bandwidth.
    pub fn new(delay: Duration, bytes_per_second: u32) -> Self {
        Self {
            delay,
            bytes_per_second: bytes_per_second.max(1),
            free_at: Arc::new(Mutex::new(Instant::now())),
        }
    }

    pub(super) fn delay(&self) -> Duration {
        self.delay
    }

    /// Waits until a chunk that has been ready since `due` has passed.
    pub(super) async fn carry(&self, due: Instant, bytes: usize) {
        let now = Instant::now();
        let start = due.max(now.checked_sub(SLACK).unwrap_or(now));
        let length = Duration::from_secs_f64(bytes as f64 / f64::from(self.bytes_per_second));
        let passed = {
            let mut free_at = self.free_at.lock();
            *free_at = start.max(*free_at) + length;
            *free_at
        };
        if passed > now {
            tokio::time::sleep_until(passed).await;
        }
    }
}

impl PartialEq for Line {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.free_at, &other.free_at)
    }
}

impl Eq for Line {}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connections_share_the_exact_bandwidth() {
        let (line, start) = (Line::new(Duration::ZERO, 1_000_000), Instant::now());
        let send = async || {
            for _ in 0..2_000 {
                line.carry(start, 250).await;
            }
        };
        tokio::join!(send(), send());
        let took = start.elapsed().as_millis();
        assert!((1_000..=1_002).contains(&took), "{took} ms");
    }
}

//! Slows down the writing of a snapshot, which competes with commits for the CPUs and the disk.

use std::time::{Duration, Instant};

use crate::simulation::determinism;

/// The pause after a chunk, as a multiple of the time that the chunk took.
const PAUSE_FACTOR: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// A snapshot that has taken this long continues without pauses, because the log grows meanwhile.
const PACED_MAX: Duration = Duration::from_secs(30);

pub(crate) struct Pace {
    started: Instant,
    resumed: Instant,
}

impl Pace {
    pub(crate) fn start() -> Self {
        let now = Instant::now();
        Self {
            started: now,
            resumed: now,
        }
    }

    /// Blocks the thread after a chunk.
    pub(crate) fn pause(&mut self) {
        if self.started.elapsed() < PACED_MAX && !determinism::is_simulated() {
            std::thread::sleep((self.resumed.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX));
            self.resumed = Instant::now();
        }
    }
}

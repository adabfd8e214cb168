//! Schedules follow the wall clock, while all timeouts of jobs use the steady clock.

use caprock_model::{DurationMs, Millis};

use super::Jobs;

/// Smaller changes of the clock offset are ignored as measurement noise.
const NOISE: DurationMs = DurationMs::from_secs(1);
/// If the clock steps back by less than this, schedules wait for it to catch up and repeat no run.
const SMALL_STEP: DurationMs = DurationMs::from_secs(60);
/// The maximum clock skew between masters. A run that is further in the future was started under a
/// wrong clock.
const MAX_SKEW: DurationMs = DurationMs::from_secs(24 * 60 * 60);

impl Jobs {
    /// Sets the wall-clock time that corresponds to `now`. After a step forward, one catch-up run
    /// starts for the missed times. After a step back, schedules continue from the corrected time.
    pub fn set_wall_clock(&mut self, now: Millis, wall: Millis) {
        let offset = wall - now;
        let tolerance = match self.wall_offset {
            None => MAX_SKEW,
            Some(before) if (offset - before).0.abs() < NOISE.0 => return,
            Some(before) if before - offset > SMALL_STEP => SMALL_STEP,
            Some(_) => MAX_SKEW,
        };
        self.wall_offset = Some(offset);
        (self.schedules).rewind((wall, tolerance), &mut self.jobs, &mut self.changed);
    }

    /// Converts a time of the steady clock to the wall clock.
    pub(super) fn wall_time(&self, steady: Millis) -> Millis {
        steady + self.wall_offset.unwrap_or_default()
    }

    /// Converts a time of the wall clock to the steady clock.
    pub(super) fn steady_time(&self, wall: Millis) -> Millis {
        wall - self.wall_offset.unwrap_or_default()
    }
}

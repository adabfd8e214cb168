//! The runner's three clocks.
//!
//! Its times are those of the *steady clock*, because most of them are stored and shown. Schedules
//! follow the *wall clock*. The timeouts by which it gives up a task or an update start at a
//! *running time*, which stands still while the leader is paused.

use caprock_model::{DurationMs, Millis};

use super::Jobs;

/// Smaller changes of the clock offset are ignored as measurement noise.
const NOISE: DurationMs = DurationMs::from_secs(1);
/// After a smaller backward step of the clock, schedules wait for it and do not repeat a run.
const SMALL_STEP: DurationMs = DurationMs::from_secs(60);
/// The maximum clock skew between masters. A run that is further in the future was started under a
/// wrong clock.
const MAX_SKEW: DurationMs = DurationMs::from_secs(24 * 60 * 60);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    now: Millis,
    /// The wall-clock time minus the steady-clock time.
    wall_offset: Option<DurationMs>,
    paused: DurationMs,
}

impl Clock {
    /// Returns the time of the last tick, for the views.
    pub fn now(&self) -> Millis {
        self.now
    }

    pub(crate) fn tick(&mut self, now: Millis) {
        self.now = now;
    }

    /// Returns the sum of the leader's pauses.
    pub fn paused(&self) -> DurationMs {
        self.paused
    }

    /// Converts the current time of the steady clock to the running time.
    pub fn running_time(&self, now: Millis) -> Millis {
        now - self.paused
    }

    /// Converts a time of the steady clock to the wall clock.
    pub fn wall_time(&self, steady: Millis) -> Millis {
        steady + self.wall_offset.unwrap_or_default()
    }

    /// Converts a time of the wall clock to the steady clock.
    pub fn steady_time(&self, wall: Millis) -> Millis {
        wall - self.wall_offset.unwrap_or_default()
    }

    /// Follows a step of the wall clock, and returns how far schedules may then be ahead of it.
    fn follow(&mut self, offset: DurationMs) -> Option<DurationMs> {
        let tolerance = match self.wall_offset {
            None => MAX_SKEW,
            Some(before) if (offset - before).0.abs() < NOISE.0 => return None,
            Some(before) if before - offset > SMALL_STEP => SMALL_STEP,
            Some(_) => MAX_SKEW,
        };
        self.wall_offset = Some(offset);
        Some(tolerance)
    }
}

impl Jobs {
    /// Sets the wall-clock time that corresponds to `now`. After a step forward, one catch-up run
    /// starts for the missed times. After a step back, schedules continue from the corrected time.
    pub fn set_wall_clock(&mut self, now: Millis, wall: Millis) {
        if let Some(tolerance) = self.clock.follow(wall - now) {
            (self.schedules).rewind((wall, tolerance), &mut self.jobs, &mut self.changed);
        }
    }

    /// Sets the sum of the leader's pauses up to the next `now`.
    pub fn set_leader_pauses(&mut self, paused: DurationMs) {
        self.clock.paused = paused;
    }
}

//! The cost of a round, in steps of about a microsecond of an optimized build.
//!
//! The budget bounds the work of one step. Without it, a forecast costs four times the CPU time.
//! `round` describes the measurement.

use std::cell::Cell;
use std::rc::Rc;

/// The steps that a round may spend on bookings.
pub(super) const BUDGET: usize = 60_000;

/// A counter that the parts of a round share.
#[derive(Clone, Debug, Default)]
pub(super) struct Effort(Rc<Cell<u64>>);

impl Effort {
    pub fn add(&self, steps: usize) {
        self.add_each(steps, 1);
    }

    /// Counts items of which `per_step` take one step.
    pub fn add_each(&self, items: usize, per_step: u64) {
        self.0.set(self.0.get() + items as u64 * 1_000 / per_step);
    }

    pub fn steps(&self) -> usize {
        (self.0.get() / 1_000) as usize
    }
}

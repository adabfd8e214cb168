//! Marks: names for the states in which a simulator has once found a bug.
//!
//! A seed produces a different run when the code or a random draw changes. The regression files of
//! the simulators therefore name a mark, and their test checks that a run still reaches it. Only
//! builds that have deliberate faults record marks.

use std::cell::RefCell;
use std::collections::BTreeSet;

use crate::faults::ARE_BUILT;

thread_local! {
    static REACHED: RefCell<BTreeSet<&'static str>> = const { RefCell::new(BTreeSet::new()) };
}

/// Records that this thread has reached the state with this name.
#[inline]
pub fn reach(name: &'static str) {
    if ARE_BUILT {
        REACHED.with_borrow_mut(|reached| reached.insert(name));
    }
}

/// Records the state if the condition holds.
#[inline]
pub fn reach_if(name: &'static str, condition: bool) {
    if condition {
        reach(name);
    }
}

/// Returns the marks that this thread has reached since the last call.
pub fn take() -> BTreeSet<&'static str> {
    REACHED.take()
}

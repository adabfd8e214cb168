//! Selects the active fault. A thread's setting overrides the process's.

use std::cell::Cell;

thread_local! {
    static OF_THREAD: Cell<Option<&'static str>> = const { Cell::new(None) };
    static COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Enables the fault with this name in this thread, and disables the others.
pub fn set(name: Option<&'static str>) {
    OF_THREAD.set(name);
    COUNT.set(0);
}

pub(super) fn is(name: &str) -> bool {
    OF_THREAD.get().or_else(of_process) == Some(name)
}

/// Counts a call, and returns the number of calls since `set`.
pub(super) fn count() -> u64 {
    COUNT.set(COUNT.get() + 1);
    COUNT.get()
}

#[cfg(feature = "fault-injection")]
#[expect(clippy::disallowed_methods, reason = "no normal build has it")]
fn of_process() -> Option<&'static str> {
    static NAME: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    NAME.get_or_init(|| std::env::var("CAPROCK_FAULT").ok())
        .as_deref()
}

#[cfg(not(feature = "fault-injection"))]
fn of_process() -> Option<&'static str> {
    None
}

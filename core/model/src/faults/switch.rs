//! Selects the active fault. A thread's setting overrides the process's.

use std::cell::Cell;
use std::sync::LazyLock;

use super::Fault;

/// The environment variable that names the process-wide fault. An empty value means none.
const VARIABLE: &str = "CAPROCK_FAULT";

#[expect(
    clippy::disallowed_methods,
    reason = "compiled only with the feature `fault-injection`"
)]
static OF_PROCESS: LazyLock<Option<Fault>> = LazyLock::new(|| {
    let name = std::env::var(VARIABLE).unwrap_or_default();
    let fault = Fault::named(&name);
    assert!(
        fault.is_some() || name.is_empty(),
        "{VARIABLE}: there is no fault '{name}'"
    );
    fault
});

thread_local! {
    static OF_THREAD: Cell<Option<Fault>> = const { Cell::new(None) };
    static COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Enables one fault in this thread, and disables the others.
pub fn set(which: Option<Fault>) {
    OF_THREAD.set(which);
    COUNT.set(0);
}

/// Returns whether this fault is enabled in this thread, or in the whole process.
pub fn is(which: Fault) -> bool {
    OF_THREAD.get().or(*OF_PROCESS) == Some(which)
}

/// Returns true on every `times`-th call while this fault is enabled.
pub fn every(times: u64, which: Fault) -> bool {
    COUNT.set(COUNT.get() + 1);
    is(which) && COUNT.get().is_multiple_of(times)
}

//! Keeps ignored and blocked signals from reaching commands. An agent inherits them from `nohup`, a
//! shell's `&` or a supervisor, and a command could then neither trap them nor be stopped by them.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use nix::sys::signal::SigSet;
use signal_hook::consts::{FORBIDDEN, SIGPIPE, SIGSYS};

/// The real-time signals, without the two that glibc keeps for its threads.
const REAL_TIME: RangeInclusive<i32> = 34..=64;

/// Catches the signals that this process ignores, and unblocks all. Unlike an ignored signal, a
/// caught one gets its default action back when a command is executed.
pub(super) fn reset() -> io::Result<()> {
    let status = procfs::process::Process::myself().and_then(|process| process.status());
    let ignored = status.map_err(io::Error::other)?.sigign;
    // Rust's runtime ignores SIGPIPE, and restores it for commands.
    let standard = (1..=SIGSYS).filter(|it| *it != SIGPIPE && !FORBIDDEN.contains(it));
    let catchable = standard.chain(REAL_TIME);
    for signal in catchable.filter(|signal| crate::processes::is_in_mask(ignored, *signal)) {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    Ok(SigSet::empty().thread_set_mask()?)
}

//! Keeps ignored signals from reaching commands. An agent inherits them from `nohup` or from a
//! shell's `&`, and a command could then neither trap them nor be stopped by them.

use std::io;
use std::sync::Arc;

use signal_hook::consts::{FORBIDDEN, SIGPIPE, SIGSYS};

/// Catches the standard signals that this process ignores. Unlike an ignored signal, a caught one
/// gets its default action back when a command is executed.
pub(super) fn catch_ignored() -> io::Result<()> {
    let status = procfs::process::Process::myself().and_then(|process| process.status());
    let ignored = status.map_err(io::Error::other)?.sigign;
    // Rust's runtime ignores SIGPIPE, and restores it for commands.
    let catchable = (1..=SIGSYS).filter(|it| *it != SIGPIPE && !FORBIDDEN.contains(it));
    for signal in catchable.filter(|signal| crate::processes::is_in_mask(ignored, *signal)) {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    Ok(())
}

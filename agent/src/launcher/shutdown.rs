//! A shutdown of the machine, at which `caprock agent --stop-tasks` or init sends SIGTERM to the
//! launchers. A launcher must outlive its container then too: without a reader for its output, a
//! task dies of SIGPIPE as soon as it logs that it is stopping.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustix::process::Signal;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::children::signal_descendants;
use crate::container::run_dir::{Grace, RunDir};

/// How long systemd waits before it kills the remaining processes. The launcher needs a limit of
/// its own, because the signal may also have come from `pkill caprock`.
const GRACE_PERIOD: Duration = Duration::from_secs(90);

static IS_SIGNALLED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Catches the signals that ask a process to exit. Forked launchers inherit the handlers, and
/// commands get the default actions back.
pub(super) fn survive() -> io::Result<()> {
    signal_hook::flag::register(SIGTERM, Arc::clone(&IS_SIGNALLED))?;
    for signal in [SIGHUP, SIGINT] {
        signal_hook::flag::register(signal, Arc::default())?;
    }
    Ok(())
}

/// Returns whether this process has received SIGTERM.
pub(super) fn is_signalled() -> bool {
    IS_SIGNALLED.load(Ordering::SeqCst)
}

/// Makes a new launcher forget a signal that only the fork server has received.
pub(super) fn forget_signal() {
    IS_SIGNALLED.store(false, Ordering::SeqCst);
}

/// The end of a grace period that the launcher has started. Dropping it cancels the kill.
#[derive(Debug)]
pub(super) struct Deadline {
    _cancel: mpsc::Sender<()>,
}

/// Starts a grace period after SIGTERM, unless the agent has. A shell exits immediately, while the
/// server that it has started is still saving its data.
pub(super) fn spare_leftovers(run: &RunDir) -> io::Result<Option<Deadline>> {
    if !is_signalled() || run.grace().is_some() {
        return Ok(None);
    }
    let (cancel, cancelled) = mpsc::channel();
    let own = run.clone();
    let expire = move || {
        if cancelled.recv_timeout(GRACE_PERIOD) == Err(RecvTimeoutError::Timeout) {
            if let Err(error) = own.end_grace() {
                eprintln!("caprock launch: cannot end the grace period: {error}");
            }
            signal_descendants(Signal::KILL);
        }
    };
    let thread = std::thread::Builder::new().name("grace".into());
    thread.spawn(expire)?;
    run.begin_grace(Grace::Signalled)?;
    Ok(Some(Deadline { _cancel: cancel }))
}

//! SIGHUP, which asks a server to reload its files. A closed terminal sends it too, and must still
//! stop a server that was started in the foreground.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use procfs::process::Process;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::{doubtful_files, source};

/// The interval at which a process with a terminal checks that it still has it.
const TERMINAL_INTERVAL: Duration = Duration::from_secs(1);
/// After this many checks without a terminal, the process has outlived it, as with `disown`.
const DETACHED_AFTER: u8 = 3;
/// When a session leader exits, the kernel sends the signal just before it removes the terminal.
const TERMINAL_DELAY: Duration = Duration::from_millis(50);

/// The meaning of one SIGHUP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hangup {
    Reload,
    TerminalClosed,
}

/// Receives SIGHUP.
#[derive(Debug)]
pub struct Hangups {
    signals: Signal,
    /// The checks that may still find no terminal, before a signal no longer comes from it.
    checks_left: u8,
}

impl Hangups {
    /// Installs the handler. It must be the first one for this signal, or `nohup` is not detected.
    ///
    /// # Errors
    /// Fails if the handler cannot be installed.
    pub fn listen() -> io::Result<Self> {
        let is_attached = has_terminal() && !is_ignored();
        Ok(Self {
            signals: signal(SignalKind::hangup())?,
            checks_left: if is_attached { DETACHED_AFTER } else { 0 },
        })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> Hangup {
        while self.checks_left > 0 {
            let received = tokio::time::timeout(TERMINAL_INTERVAL, self.signals.recv());
            if received.await.is_err() {
                self.checks_left -= u8::from(!has_terminal());
                continue;
            }
            tokio::time::sleep(TERMINAL_DELAY).await;
            return match has_terminal() {
                true => Hangup::Reload,
                false => Hangup::TerminalClosed,
            };
        }
        self.signals.recv().await;
        Hangup::Reload
    }
}

fn has_terminal() -> bool {
    let stat = Process::myself().and_then(|process| process.stat());
    stat.is_ok_and(|stat| stat.tty_nr != 0)
}

/// Returns whether this process ignores SIGHUP, as it does under `nohup`.
pub fn is_ignored() -> bool {
    let status = Process::myself().and_then(|process| process.status());
    let bit = 1 << (SignalKind::hangup().as_raw_value() - 1);
    status.is_ok_and(|status| status.sigign & bit != 0)
}

/// Calls `apply` if the value of a flag names a file that can be read again, and logs the outcome.
/// If `apply` fails, it must have changed nothing. It must [refuse](doubtful_files::refuse) a file
/// with mistakes. This blocks.
///
/// Returns the flag if its file was refused, for the health verdict. The reason stays in the log,
/// because it can quote the file.
pub fn reload<E: Display>(
    flag: &str,
    value: Option<&str>,
    apply: impl FnOnce() -> Result<(), E>,
) -> Option<String> {
    let value = value?;
    if !source::can_read_again(value) {
        tracing::info!(flag, "not a regular file; changing it needs a restart");
        return None;
    }
    let Err(error) = apply() else {
        doubtful_files::tolerate(flag, &[]);
        tracing::info!(flag, file = value, "reloaded a file");
        return None;
    };
    tracing::error!(
        flag,
        file = value,
        error = format!("{error:#}"),
        "cannot reload a file; keeping its previous content"
    );
    Some(flag.to_owned())
}

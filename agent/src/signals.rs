//! The signals that an operator sends to an agent.

use anyhow::Context;
use caprock_process::hangup::{Hangup, Hangups};
use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

/// The action that a signal requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// SIGTERM, SIGINT or a closed terminal: exit and leave the executors running.
    Stop,
    /// SIGUSR1: kill the executors, unregister, stop.
    Retire,
    /// SIGHUP: read the ACLs and the credentials again.
    Reload,
}

/// The signals that have arrived.
#[derive(Debug)]
pub struct Signals {
    terminate: Stream,
    interrupt: Stream,
    retire: Stream,
    hangups: Hangups,
}

impl Signals {
    /// Installs the handlers. After this call, the signals no longer terminate the process
    /// directly.
    pub fn listen() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot install signal handlers");
        let signals = Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            retire: listen(SignalKind::user_defined1())?,
            hangups: Hangups::listen().context("cannot install signal handlers")?,
        };
        // A supervisor may have started the agent with blocked signals.
        let unblocked = nix::sys::signal::SigSet::empty().thread_set_mask();
        unblocked.context("cannot unblock signals")?;
        Ok(signals)
    }

    /// Waits for [`Signal::Stop`], before the agent has read the files that it can reload. SIGUSR1
    /// stays pending for `next`.
    pub async fn stop_requested(&mut self) {
        let terminal_closed = async { while self.hangups.next().await == Hangup::Reload {} };
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            () = terminal_closed => {}
        }
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::Stop,
            _ = self.interrupt.recv() => Signal::Stop,
            _ = self.retire.recv() => Signal::Retire,
            hangup = self.hangups.next() => match hangup {
                Hangup::Reload => Signal::Reload,
                Hangup::TerminalClosed => Signal::Stop,
            },
        }
    }
}

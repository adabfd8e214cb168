//! The signals that an operator sends to an agent.

use anyhow::Context;
use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

/// The action that a signal requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// SIGTERM or SIGINT: exit and leave the executors running.
    Stop,
    /// SIGUSR1: kill the executors, unregister, stop.
    Retire,
}

/// The signals that have arrived.
#[derive(Debug)]
pub struct Signals {
    terminate: Stream,
    interrupt: Stream,
    retire: Stream,
}

impl Signals {
    /// Installs the handlers. After this call, the signals no longer terminate the process
    /// directly.
    pub fn listen() -> anyhow::Result<Self> {
        let listen = |kind| signal(kind).context("cannot install signal handlers");
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            retire: listen(SignalKind::user_defined1())?,
        })
    }

    /// Waits for SIGTERM or SIGINT. SIGUSR1 stays pending for `next`.
    pub async fn stop_requested(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::Stop,
            _ = self.interrupt.recv() => Signal::Stop,
            _ = self.retire.recv() => Signal::Retire,
        }
    }
}

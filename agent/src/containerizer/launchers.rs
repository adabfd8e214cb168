//! The agent's handles to its launchers, and the pool of idle ones. Loading the binary costs more
//! than everything else in the launch of a short command, so launchers are reused.

use std::io;
use std::num::NonZero;
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::Child;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::container::order::{IDLE, Order};

/// An idle launcher exits after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of idle launchers.
const IDLE_MAX: usize = 32;
/// A buffer size that fits a typical reply from a launcher. It is small because every running
/// container has such a buffer.
const ANSWER_BYTES: usize = 64;

/// A launcher that this agent has started.
#[derive(Debug)]
pub(super) struct Launcher {
    pub child: Child,
    /// The socket is the launcher's standard input, because its stdout and stderr belong to the
    /// container.
    socket: BufReader<UnixStream>,
    is_reusable: bool,
}

impl Launcher {
    /// Starts a launcher for the one container that the command names.
    pub fn start(mut command: Command) -> io::Result<Self> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let socket = BufReader::with_capacity(ANSWER_BYTES, UnixStream::from_std(ours)?);
        command.stdin(OwnedFd::from(theirs));
        Ok(Self {
            child: tokio::process::Command::from(command).spawn()?,
            socket,
            is_reusable: false,
        })
    }

    /// Reads the launcher's next line, which is empty if it has exited.
    pub async fn answer(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.socket.read_line(&mut line).await?;
        Ok(line.trim_end().to_string())
    }

    /// Waits until the container has terminated. Returns the launcher if it can run another one.
    pub async fn finished(mut self) -> Option<Self> {
        if self.is_reusable && self.answer().await.is_ok_and(|line| line == IDLE) {
            return Some(self);
        }
        self.close().await;
        None
    }

    /// Waits for the launcher to exit, which it does once it has no container.
    pub async fn close(mut self) {
        drop(self.socket);
        if let Err(error) = self.child.wait().await {
            tracing::warn!(%error, "cannot wait for a launcher");
        }
    }
}

/// The idle launchers.
#[derive(Debug)]
pub(super) struct Pool {
    /// Ordered by the time at which each one expires.
    idle: Mutex<Vec<(Instant, Launcher)>>,
    /// Limits concurrent launcher starts, which are CPU-bound. In a burst of short commands, later
    /// commands then reuse the launchers of earlier ones.
    starting: Semaphore,
}

impl Default for Pool {
    fn default() -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self {
            idle: Mutex::default(),
            starting: Semaphore::new(cpus.div_ceil(2)),
        }
    }
}

impl Pool {
    /// Sends the order to an idle launcher, or else to a new one that `command` starts.
    pub async fn order(
        &self,
        order: Order,
        command: impl FnOnce() -> Command,
    ) -> io::Result<Launcher> {
        if let Some(launcher) = self.order_idle(&order) {
            return Ok(launcher);
        }
        let _permit = self.starting.acquire().await.map_err(io::Error::other)?;
        if let Some(launcher) = self.order_idle(&order) {
            return Ok(launcher);
        }
        let mut command = command();
        command.stdout(Stdio::null());
        let mut launcher = Launcher::start(command)?;
        launcher.is_reusable = true;
        if launcher.answer().await? != IDLE {
            launcher.close().await;
            return Err(io::Error::other("it exited immediately"));
        }
        order.send(launcher.socket.get_ref())?;
        Ok(launcher)
    }

    /// Sends the order to an idle launcher. The most recent one is preferred, so that surplus ones
    /// expire.
    fn order_idle(&self, order: &Order) -> Option<Launcher> {
        loop {
            let (_, launcher) = self.idle().pop()?;
            match order.send(launcher.socket.get_ref()) {
                Ok(()) => return Some(launcher),
                Err(error) => {
                    tracing::warn!(%error, "cannot reuse an idle launcher");
                    tokio::spawn(launcher.close());
                }
            }
        }
    }

    /// Keeps a launcher for later containers. No signal for its last container may be in flight,
    /// because signals go to all descendants of the launcher.
    pub fn keep(self: &Arc<Self>, launcher: Launcher) {
        let mut idle = self.idle();
        if idle.len() >= IDLE_MAX {
            tokio::spawn(launcher.close());
            return;
        }
        let expiry = Instant::now() + IDLE_TIMEOUT;
        idle.push((expiry, launcher));
        let pool = Arc::clone(self);
        tokio::spawn(async move {
            tokio::time::sleep_until(expiry).await;
            for (_, expired) in pool.idle().extract_if(.., |(at, _)| *at <= expiry) {
                tokio::spawn(expired.close());
            }
        });
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Instant, Launcher)>> {
        // Poisoning is harmless, because each change to the list is a single call.
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

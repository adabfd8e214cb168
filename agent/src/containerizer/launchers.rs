//! The agent's handles to its launchers, and to the fork server that creates them.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use rustix::io::Errno;
use rustix::net::RecvFlags;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Interest};
use tokio::net::UnixStream;
use tokio::sync::Mutex;

use super::error::Error;
use crate::container::order::Order;
use crate::container::run_dir::Processes;

/// A buffer size that fits a typical reply from a launcher. It is small because every running
/// container has such a buffer.
const ANSWER_BYTES: usize = 64;

/// A launcher that this agent has ordered. Its socket closes when it exits.
#[derive(Debug)]
pub(super) struct Launcher(BufReader<UnixStream>);

impl Launcher {
    /// Waits until the command has started. If it has not, the launcher has exited when this
    /// returns, so that its files can be removed.
    pub async fn started(&mut self) -> Result<Processes, Error> {
        let mut line = String::new();
        let read = self.0.read_line(&mut line).await;
        if let Some(processes) = line.strip_prefix("started ").and_then(Processes::parse) {
            return Ok(processes);
        }
        self.exited().await;
        read.map_err(|error| Error::io("start the launcher", error))?;
        Err(match line.strip_prefix("error ") {
            Some(cause) => Error::Reported(cause.trim_end().to_owned()),
            None => Error::LauncherSilent,
        })
    }

    /// Waits for the launcher to exit, which it does when its container has terminated.
    pub async fn exited(&mut self) {
        if let Err(error) = self.0.read_to_end(&mut Vec::new()).await {
            tracing::warn!(%error, "cannot wait for a launcher");
        }
    }

    pub fn has_exited(&self) -> io::Result<bool> {
        match rustix::net::recv(self.0.get_ref(), &mut [0], RecvFlags::PEEK) {
            Err(Errno::AGAIN) => Ok(false),
            received => Ok(received?.0 == 0),
        }
    }
}

/// The socket of the fork server. The server starts with the first container, and again if it has
/// been idle or was killed. Its death does not affect the running launchers.
#[derive(Debug, Default)]
pub(super) struct ForkServer(Mutex<Option<UnixStream>>);

impl ForkServer {
    /// Orders a launcher for a container. `command` starts the server if necessary.
    pub async fn order(
        &self,
        spec_path: PathBuf,
        (stdout, stderr): (File, File),
        command: impl FnOnce() -> Command,
    ) -> io::Result<Launcher> {
        let mut server = self.0.lock().await;
        let (ours, theirs) = net::UnixStream::pair()?;
        let launcher = Launcher(BufReader::with_capacity(ANSWER_BYTES, register(ours)?));
        let order = Order {
            spec_path,
            reply: theirs.into(),
            stdout: stdout.into(),
            stderr: stderr.into(),
        };
        if let Some(socket) = &*server {
            match send(&order, socket).await {
                Err(error) if is_closed(&error) => {
                    tracing::debug!("the fork server has exited; starting another one");
                }
                sent => return sent.map(|()| launcher),
            }
        }
        send(&order, server.insert(start(command())?)).await?;
        Ok(launcher)
    }
}

fn start(mut command: Command) -> io::Result<UnixStream> {
    let (ours, theirs) = Order::channel()?;
    command.stdin(theirs).stdout(Stdio::null());
    // Tokio reaps the process if it exits before the agent.
    tokio::process::Command::from(command).spawn()?;
    register(ours)
}

fn register(socket: impl Into<OwnedFd>) -> io::Result<UnixStream> {
    let socket = net::UnixStream::from(socket.into());
    socket.set_nonblocking(true)?;
    UnixStream::from_std(socket)
}

async fn send(order: &Order, socket: &UnixStream) -> io::Result<()> {
    let sent = socket.async_io(Interest::WRITABLE, || order.send(socket));
    sent.await
}

fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
    )
}

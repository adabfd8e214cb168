//! Sessions with a terminal. Tokio cannot poll a terminal without unsafe code, so each one uses two
//! threads. There are few such sessions.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use bytes::Bytes;
use caprock_runtime::{WindowSize, console};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::UnixListener;
use tokio::process::{Child, ChildStderr, Command};
use tokio::sync::mpsc;

use super::io::Ended;
use crate::containerizer::streams::{Output, SessionInput};
use crate::processes::Identity;

/// The character that signals end of input on a terminal (Ctrl-D).
const END_OF_INPUT: u8 = 4;

const PIECE_BYTES: usize = 4096;
/// More than a terminal can buffer. Later output is not from the session's command.
const BUFFERED_BYTES_MAX: usize = 1 << 20;
/// How often an idle reader checks whether the command has exited.
const IDLE_CHECK: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 200_000_000,
};

/// The agent's side of a terminal.
#[derive(Debug)]
pub struct Terminal {
    controller: File,
    /// The standard error of the runtime that starts the command.
    errors: Option<ChildStderr>,
}

/// Starts a command with a new terminal.
pub fn spawn(command: &mut Command, size: WindowSize) -> io::Result<(Child, Terminal)> {
    let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
    grantpt(&controller)?;
    unlockpt(&controller)?;
    let name = ptsname(&controller, Vec::new())?;
    let flags = rustix::fs::OFlags::RDWR | rustix::fs::OFlags::NOCTTY | rustix::fs::OFlags::CLOEXEC;
    let user: OwnedFd = rustix::fs::open(name.as_c_str(), flags, rustix::fs::Mode::empty())?;
    console::resize(&controller, size)?;
    command
        .stdin(user.try_clone()?)
        .stdout(user.try_clone()?)
        .stderr(user);
    let child = command.spawn()?;
    // Close our copies of the terminal, or reading would never reach its end.
    command.stdin(Stdio::null());
    command.stdout(Stdio::null());
    command.stderr(Stdio::null());
    Ok((
        child,
        Terminal {
            controller: controller.into(),
            errors: None,
        },
    ))
}

/// Starts a command whose terminal the runtime creates and sends to a socket in a directory.
/// Also identifies the child, which is no longer possible if it has already exited.
pub async fn spawn_inside(
    command: &mut Command,
    dir: &Path,
) -> io::Result<(Child, Identity, Terminal)> {
    let connected = console::listen(dir)?;
    connected.set_nonblocking(true)?;
    let listener = UnixListener::from_std(connected.try_clone()?)?;
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let leader = Identity::of_child(&child)?;
    let stream = tokio::select! {
        accepted = listener.accept() => accepted?.0.into_std()?,
        // A short command may have connected and exited already.
        _ = child.wait() => match connected.accept() {
            Ok((stream, _)) => stream,
            Err(_) => return Err(cause_of(&mut child).await),
        },
    };
    stream.set_nonblocking(false)?;
    let controller = take(stream).await?;
    let errors = child.stderr.take();
    Ok((child, leader, Terminal { controller, errors }))
}

/// Forwards what the runtime prints. runc fails after it has created the terminal if the program
/// is missing, and does not report that there.
async fn forward_errors(from: ChildStderr, to: mpsc::Sender<Output>) {
    let mut lines = BufReader::new(from).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let piece = Output::Stdout(format!("{line}\r\n").into());
        if to.send(piece).await.is_err() {
            return;
        }
    }
}

/// Reads the error of a command that failed to start.
async fn cause_of(child: &mut Child) -> io::Error {
    let mut text = String::new();
    if let Some(mut stderr) = child.stderr.take()
        && let Err(error) = stderr.read_to_string(&mut text).await
    {
        return error;
    }
    let text = text.trim();
    io::Error::other(
        text.strip_prefix("caprock launch: ")
            .unwrap_or(text)
            .to_string(),
    )
}

/// Receives a terminal's file descriptor on a blocking thread, because that may block briefly.
async fn take(stream: UnixStream) -> io::Result<File> {
    let taken = tokio::task::spawn_blocking(move || console::receive(&stream)).await;
    Ok(taken.map_err(io::Error::other)??.into())
}

impl Terminal {
    /// Gets a container's terminal from its launcher.
    pub async fn of_container(dir: PathBuf) -> io::Result<Self> {
        let stream = console::connect(&dir)?;
        let controller = take(stream).await?;
        Ok(Self {
            controller,
            errors: None,
        })
    }

    /// Forwards input until the channel closes. The launcher reads the terminal's output.
    pub fn take_input(self, inputs: mpsc::Receiver<SessionInput>) {
        tokio::task::spawn_blocking(move || write(self.controller, inputs));
    }

    /// Copies the streams until the command exits or the client disconnects.
    pub fn start(
        self,
        inputs: mpsc::Receiver<SessionInput>,
        output: mpsc::Sender<Output>,
        ended: Ended,
    ) {
        let reader = match self.controller.try_clone() {
            Ok(reader) => reader,
            Err(error) => {
                tracing::warn!(%error, "cannot read from a terminal");
                return;
            }
        };
        if let Some(errors) = self.errors {
            tokio::spawn(forward_errors(errors, output.clone()));
        }
        tokio::task::spawn_blocking(move || read(reader, &output, &ended));
        tokio::task::spawn_blocking(move || write(self.controller, inputs));
    }
}

/// Forwards the terminal's output until its last process has exited, or until the command has and
/// its output has been read. A background process may keep the terminal open.
fn read(mut from: File, to: &mpsc::Sender<Output>, ended: &Ended) {
    let mut buffer = vec![0; PIECE_BYTES];
    let mut read_since_exit = 0;
    while read_since_exit < BUFFERED_BYTES_MAX {
        let has_exited = ended.borrow().is_some() || ended.has_changed().is_err();
        match poll(&mut [PollFd::new(&from, PollFlags::IN)], Some(&IDLE_CHECK)) {
            Ok(0) if has_exited => return,
            Ok(0) | Err(rustix::io::Errno::INTR) => continue,
            Ok(_) => {}
            Err(_) => return,
        }
        let Ok(length @ 1..) = from.read(&mut buffer) else {
            return;
        };
        if has_exited {
            read_since_exit += length;
        }
        let piece = Output::Stdout(Bytes::copy_from_slice(&buffer[..length]));
        if to.blocking_send(piece).is_err() {
            return;
        }
    }
}

fn write(mut to: File, mut inputs: mpsc::Receiver<SessionInput>) {
    while let Some(input) = inputs.blocking_recv() {
        let written = match input {
            SessionInput::Data(data) if data.is_empty() => to.write_all(&[END_OF_INPUT]),
            SessionInput::Data(data) => to.write_all(&data),
            SessionInput::WindowSize { rows, columns } => {
                console::resize(&to, WindowSize { rows, columns })
            }
        };
        if written.is_err() {
            return;
        }
    }
}

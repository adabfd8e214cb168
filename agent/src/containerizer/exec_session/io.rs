//! The standard streams of a session, as channels.

use std::io;
use std::os::fd::AsFd;
use std::process::Stdio;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::{mpsc, watch};

use super::terminal::Terminal;
use crate::containerizer::exits::Exit;
use crate::containerizer::streams::{Output, SessionInput};

/// The size of an output chunk, and the number of chunks that wait for the client.
const PIECE_BYTES: usize = 16 * 1024;
const OUTPUT_CAPACITY: usize = 16;

/// Has a value once the session's command has exited.
pub type Ended = watch::Receiver<Option<Exit>>;

/// The agent's ends of the streams.
#[derive(Debug)]
pub enum Ends {
    Pipes {
        stdin: Option<ChildStdin>,
        stdout: Option<ChildStdout>,
        stderr: Option<ChildStderr>,
    },
    Terminal(Terminal),
}

/// Starts a command with three pipes.
pub fn spawn_with_pipes(command: &mut Command) -> io::Result<(Child, Ends)> {
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    Ok((
        child,
        Ends::Pipes {
            stdin,
            stdout,
            stderr,
        },
    ))
}

impl Ends {
    /// Copies the streams until the command exits or the client disconnects.
    pub fn start(
        self,
        inputs: mpsc::Receiver<SessionInput>,
        ended: &Ended,
    ) -> mpsc::Receiver<Output> {
        let (sender, output) = mpsc::channel(OUTPUT_CAPACITY);
        match self {
            Ends::Pipes {
                stdin,
                stdout,
                stderr,
            } => {
                if let Some(stdin) = stdin {
                    tokio::spawn(write(stdin, inputs));
                }
                if let Some(stdout) = stdout {
                    tokio::spawn(read(stdout, sender.clone(), Output::Stdout, ended.clone()));
                }
                if let Some(stderr) = stderr {
                    tokio::spawn(read(stderr, sender, Output::Stderr, ended.clone()));
                }
            }
            Ends::Terminal(terminal) => terminal.start(inputs, sender, ended.clone()),
        }
        output
    }
}

/// Forwards a stream until the command has exited and what it wrote has been read. The end of the
/// stream may never come, because background processes keep it open.
async fn read(
    from: impl AsyncRead + AsFd + Unpin,
    to: mpsc::Sender<Output>,
    wrap: impl Fn(Bytes) -> Output,
    mut ended: Ended,
) {
    let mut buffer = vec![0; PIECE_BYTES];
    let mut from = from.take(u64::MAX);
    let mut is_running = true;
    loop {
        let has_exited = async { drop(ended.wait_for(Option::is_some).await) };
        let read = tokio::select! {
            biased;
            () = has_exited, if is_running => None,
            read = from.read(&mut buffer) => Some(read),
        };
        match read {
            None => {
                is_running = false;
                from.set_limit(rustix::io::ioctl_fionread(from.get_ref()).unwrap_or_default());
            }
            Some(Ok(length @ 1..)) => {
                let piece = wrap(Bytes::copy_from_slice(&buffer[..length]));
                if to.send(piece).await.is_err() {
                    return;
                }
            }
            // An error is treated as the end of the stream.
            Some(_) => return,
        }
    }
}

async fn write(mut to: ChildStdin, mut inputs: mpsc::Receiver<SessionInput>) {
    while let Some(input) = inputs.recv().await {
        match input {
            SessionInput::Data(data) if data.is_empty() => return,
            SessionInput::Data(data) => {
                if to.write_all(&data).await.is_err() {
                    return;
                }
            }
            // There is no terminal.
            SessionInput::WindowSize { .. } => {}
        }
    }
}

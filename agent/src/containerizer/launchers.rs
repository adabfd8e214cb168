//! The agent's handles to its launchers, and to the fork server that creates them.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net;
use std::pin::pin;
use std::process::{Command, Stdio};
use std::time::Duration;

use caprock_process::pauses;
use rustix::io::Errno;
use rustix::net::RecvFlags;
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Interest};
use tokio::net::UnixStream;
use tokio::sync::{Mutex, mpsc, watch};

use super::error::Error;
use crate::container::ledger::{Ledger, ShortExit};
use crate::container::order::{Order, ShortTask, Work, send_with};
use crate::container::run_dir::{Found, Processes, RunDir};

/// A buffer size that fits a typical reply from a launcher. It is small because every running
/// container has such a buffer.
const ANSWER_BYTES: usize = 192;

/// A fork server that takes longer to fork a launcher is replaced. The time doubles with each
/// attempt, so that launches also succeed on a machine that is merely slow.
const FORK_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a container is ordered before its launch fails.
const ATTEMPTS: u32 = 5;

/// The answer of a reused launcher to a task.
#[derive(Debug)]
pub(super) enum Answer {
    /// The command has exited. After its last task, the launcher exits too.
    Exited { exit: ShortExit, is_last: bool },
    /// The container has a run directory, and the launcher exits with it.
    Started(Processes),
}

impl Answer {
    fn parse(line: &str) -> Option<Self> {
        match line.split_once(' ')? {
            ("started", pids) => Processes::parse(pids).map(Self::Started),
            (word @ ("exited" | "last"), exit) => Some(Self::Exited {
                exit: serde_json::from_str(exit).ok()?,
                is_last: word == "last",
            }),
            _ => None,
        }
    }
}

/// A launcher that this agent has ordered. Its socket closes when it exits.
#[derive(Debug)]
pub(super) struct Launcher(BufReader<UnixStream>);

impl Launcher {
    /// Waits until the command has started.
    async fn started(&mut self) -> Result<Processes, Error> {
        self.answer(|line| line.strip_prefix("started ").and_then(Processes::parse))
            .await
    }

    /// Gives a task and its `stdout` and `stderr` to an idle launcher, and waits for the answer.
    pub async fn run(&mut self, task: &ShortTask, logs: [File; 2]) -> Result<Answer, Error> {
        if let Err(error) = self.send_task(task, &logs).await {
            return Err(if is_closed(&error) {
                not_received()
            } else {
                Error::io("start the command", error)
            });
        }
        drop(logs);
        self.answer(Answer::parse).await
    }

    async fn send_task(&mut self, task: &ShortTask, logs: &[File; 2]) -> io::Result<()> {
        let (line, files) = (task.encode()?, [logs[0].as_fd(), logs[1].as_fd()]);
        let socket = self.0.get_ref();
        let first = socket.async_io(Interest::WRITABLE, || send_with(socket, &line, &files));
        let sent = first.await?;
        self.0.get_mut().write_all(&line[sent..]).await
    }

    /// Waits for the next line. After an error, the launcher has exited when this returns, so that
    /// its files can be removed.
    async fn answer<T: Send>(&mut self, parse: fn(&str) -> Option<T>) -> Result<T, Error> {
        let mut line = String::new();
        let read = self.0.read_line(&mut line).await;
        if let Some(answer) = parse(&line) {
            return Ok(answer);
        }
        self.exited().await;
        // The kernel reports a reset only if the launcher has not read all of a task.
        if read.as_ref().is_err_and(is_closed) {
            return Err(not_received());
        }
        read.map_err(|error| Error::Aborted(format!("Failed to start the launcher: {error}")))?;
        Err(match line.trim_end().split_once(' ') {
            Some(("error", cause)) => Error::Reported(cause.to_owned()),
            Some(("lacks", cause)) => Error::LauncherLacks(cause.to_owned()),
            Some(("aborted", cause)) => Error::Aborted(cause.to_owned()),
            _ => Error::LauncherSilent,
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

/// The fork server. It starts with the first container, and again if it has been idle, was killed
/// or hangs. Its death does not affect the running launchers.
#[derive(Debug, Default)]
pub(super) struct ForkServer(Mutex<Option<Server>>);

/// What a launcher needs to run a container.
#[derive(Debug)]
pub(super) struct Request {
    pub run: RunDir,
    pub stdout: File,
    pub stderr: File,
}

impl Request {
    fn work(&self) -> io::Result<Work> {
        Ok(Work::Container {
            spec_path: self.run.spec_path(),
            stdout: self.stdout.try_clone()?.into(),
            stderr: self.stderr.try_clone()?.into(),
        })
    }
}

impl ForkServer {
    /// Starts a container, unless it is signalled before a launcher has taken it. `command` starts
    /// the server if necessary.
    pub async fn launch(
        &self,
        request: &Request,
        mut signals: watch::Receiver<Option<Signal>>,
        command: impl Fn() -> Command,
    ) -> Result<(Launcher, Processes), Error> {
        for number in 0..ATTEMPTS {
            let timeout = FORK_TIMEOUT * (1 << number);
            let mut attempt = pin!(self.attempt(request, timeout, &command));
            let signalled = async { drop(signals.wait_for(Option::is_some).await) };
            let outcome = tokio::select! {
                biased;
                () = signalled => match withdraw(&request.run) {
                    true => Err(Error::Killed),
                    false => attempt.await,
                },
                outcome = &mut attempt => outcome,
            };
            match outcome {
                // All copies of the order are closed, so it cannot start the container later.
                Err(Error::LauncherSilent) if !request.run.has_begun() => {
                    tracing::warn!("the fork server exited before it had started a container");
                }
                outcome => return outcome,
            }
        }
        Err(Error::LauncherSilent)
    }

    /// Starts a launcher for short tasks. It runs nothing until it receives one, so this can be
    /// repeated or cancelled at any point.
    pub async fn fork_reusable(
        &self,
        ledger: &Ledger,
        command: impl Fn() -> Command,
    ) -> Result<Launcher, Error> {
        let failed = |error: io::Error| Error::io("start the launcher", error);
        for number in 0..ATTEMPTS {
            let timeout = FORK_TIMEOUT * (1 << number);
            let ledger = ledger.share().map_err(failed)?;
            let ordered = self.order(Work::Series { ledger }, timeout, &command).await;
            let (mut launcher, server) = match ordered {
                Err(error) if is_closed(&error) => continue,
                ordered => ordered.map_err(failed)?,
            };
            let ready = launcher.answer(|line| (line == "ready\n").then_some(()));
            let answered = pauses::timeout(timeout, ready).await;
            match answered {
                Ok(Err(Error::LauncherSilent)) => {
                    tracing::warn!("the fork server exited before it had started a launcher");
                }
                Ok(ready) => return ready.map(|()| launcher),
                Err(_) => server.kill(),
            }
        }
        Err(Error::Aborted(
            "the fork server does not respond".to_owned(),
        ))
    }

    /// Lets the server exit once it has taken the orders that it has received.
    pub async fn stop(&self) {
        *self.0.lock().await = None;
    }

    async fn attempt(
        &self,
        request: &Request,
        timeout: Duration,
        command: &impl Fn() -> Command,
    ) -> Result<(Launcher, Processes), Error> {
        let work = request.work();
        let work = work.map_err(|error| Error::io("start the launcher", error))?;
        let ordered = self.order(work, timeout, command).await;
        let (mut launcher, server) = ordered.map_err(|error| match is_closed(&error) {
            true => Error::LauncherSilent,
            false => Error::io("start the launcher", error),
        })?;
        let processes = {
            let mut started = pin!(launcher.started());
            match pauses::timeout(timeout, started.as_mut()).await {
                Ok(started) => started?,
                Err(_) => {
                    if !request.run.has_begun() {
                        server.kill();
                    }
                    started.await?
                }
            }
        };
        Ok((launcher, processes))
    }

    /// Sends an order. Returns the future launcher, and the server that has the order.
    async fn order(
        &self,
        work: Work,
        timeout: Duration,
        command: &impl Fn() -> Command,
    ) -> io::Result<(Launcher, ServerProcess)> {
        let mut current = self.0.lock().await;
        let (ours, theirs) = net::UnixStream::pair()?;
        let launcher = Launcher(BufReader::with_capacity(ANSWER_BYTES, register(ours)?));
        let order = Order {
            reply: theirs.into(),
            work,
        };
        if let Some(server) = current.as_ref().filter(|it| !it.process.has_ended()) {
            match pauses::timeout(timeout, send(&order, &server.socket)).await {
                Err(_) => server.process.kill(),
                Ok(Err(error)) if is_closed(&error) => {
                    tracing::debug!("the fork server has exited; starting another one");
                }
                Ok(sent) => return sent.map(|()| (launcher, server.process.clone())),
            }
        }
        let server = current.insert(Server::start(command())?);
        send(&order, &server.socket).await?;
        Ok((launcher, server.process.clone()))
    }
}

/// Returns the error for a task whose launcher was killed while it was idle. As after a shortage,
/// the command has certainly not run, and the launch is repeated.
fn not_received() -> Error {
    Error::LauncherLacks("the launcher exited before it had received the task".to_owned())
}

/// Keeps any launcher from starting a container. Returns false if one has already taken it.
fn withdraw(run: &RunDir) -> bool {
    !run.has_begun() && run.probe() == Found::Unknown
}

#[derive(Debug)]
struct Server {
    socket: UnixStream,
    process: ServerProcess,
}

impl Server {
    fn start(mut command: Command) -> io::Result<Self> {
        let (ours, theirs) = Order::channel()?;
        command.stdin(theirs).stdout(Stdio::null());
        let mut child = tokio::process::Command::from(command).spawn()?;
        let (kill, mut killed) = mpsc::channel(1);
        tokio::spawn(async move {
            tokio::select! {
                _ = child.wait() => {}
                Some(()) = killed.recv() => {
                    drop(killed);
                    tracing::warn!(pid = child.id(), "the fork server hangs; replacing it");
                    if let Err(error) = child.kill().await {
                        tracing::warn!(%error, "cannot kill the fork server");
                    }
                }
            }
        });
        Ok(Self {
            socket: register(ours)?,
            process: ServerProcess(kill),
        })
    }
}

/// A handle to the task that reaps a fork server.
#[derive(Debug, Clone)]
struct ServerProcess(mpsc::Sender<()>);

impl ServerProcess {
    /// Kills the server, which closes the orders in its queue.
    fn kill(&self) {
        // This fails only if the server has exited or is being killed.
        let _ = self.0.try_send(());
    }

    fn has_ended(&self) -> bool {
        self.0.is_closed()
    }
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

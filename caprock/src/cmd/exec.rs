//! `caprock task exec`: a command in the container of a task.

use std::io::{ErrorKind, IsTerminal, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use anyhow::{Context, bail};
use bytes::Bytes;
use caprock_client::Agent;
use caprock_client::session::Input;
use caprock_proto::mesos::v1::agent::process_io::data;
use caprock_proto::mesos::v1::tty_info::WindowSize;
use caprock_proto::mesos::v1::{CommandInfo, ContainerId, Task, TaskState, TtyInfo};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::lookup::{self, Intent, State};
use crate::block_on;
use crate::cli::ExecFlags;
use crate::teams::Selection;

/// The offset that shells add to a signal number in an exit status.
const SIGNALLED: i32 = 128;
const PIECE_BYTES: usize = 16 * 1024;

pub fn run(flags: &ExecFlags) -> anyhow::Result<ExitCode> {
    if flags.tty && !std::io::stdin().is_terminal() {
        bail!("--tty requires standard input to be a terminal");
    }
    let status = block_on(exec(flags))??;
    Ok(ExitCode::from(status))
}

async fn exec(flags: &ExecFlags) -> anyhow::Result<u8> {
    let (mut agent, container) = find(flags).await?;
    let size = flags.tty.then(terminal_size).transpose()?;
    let command = CommandInfo {
        shell: Some(false),
        value: flags.command.first().cloned(),
        arguments: flags.command.clone(),
        ..CommandInfo::default()
    };
    let mut session = agent.exec(container, command, size).await?;
    let input = session.input();
    let raw = flags.tty.then(Raw::begin).transpose()?;
    if flags.interactive || flags.tty {
        tokio::spawn(forward(input, flags.tty));
    } else {
        input.write(Bytes::new()).await;
        // A proxy may pass the request on only when it has ended.
        drop(input);
    }
    while let Some(piece) = session.next().await? {
        let bytes = piece.data.clone().unwrap_or_default();
        let written = if piece.r#type() == data::Type::Stderr {
            std::io::stderr().write_all(&bytes)
        } else {
            let mut output = std::io::stdout().lock();
            output.write_all(&bytes).and_then(|()| output.flush())
        };
        match written {
            // A local command would be killed by SIGPIPE. Disconnecting kills this one.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                return Ok(u8::try_from(SIGNALLED + SignalKind::pipe().as_raw_value())?);
            }
            written => written?,
        }
    }
    drop(raw);
    let status = session.status().await?;
    let status = status.context("the exit status is unknown because the agent was stopped")?;
    let status = ExitStatus::from_raw(status);
    let signal = status.signal().unwrap_or_default();
    Ok(u8::try_from(status.code().unwrap_or(SIGNALLED + signal))?)
}

/// Finds the task's agent and container.
async fn find(flags: &ExecFlags) -> anyhow::Result<(Agent, ContainerId)> {
    let operator = lookup::operator(&flags.target);
    let selection = Selection::fetch(&operator).await?;
    let state = State::fetch(&operator).await?;
    let is_running = |task: &Task| task.state() == TaskState::TaskRunning;
    let framework = flags.framework.as_deref();
    let known = (&state, &selection);
    let word = super::job::task_names::resolve(&operator, known, &flags.task, framework).await?;
    let task = state.task(
        Intent::Change,
        &selection,
        "running task",
        &word,
        framework,
        is_running,
    )?;
    let container = lookup::container_of(task);
    let container = container.context("the task has not reported its container yet; try again")?;
    Ok((state.agent_of(task, &flags.target), container.clone()))
}

/// Forwards the user's input and every change of the window size.
async fn forward(input: Input, is_terminal: bool) {
    let mut typed = keyboard();
    let mut resized = signal(SignalKind::window_change())
        .ok()
        .filter(|_| is_terminal);
    loop {
        let next_size = async {
            match &mut resized {
                Some(resized) => resized.recv().await,
                None => std::future::pending().await,
            }
        };
        let continues = tokio::select! {
            piece = typed.recv() => {
                let piece = piece.unwrap_or_default();
                // An empty piece closes the standard input of the command.
                let is_end = piece.is_empty();
                input.write(piece).await && !is_end
            }
            _ = next_size => match terminal_size() {
                Ok(size) => input.resize(size).await,
                Err(_) => true,
            },
        };
        if !continues {
            return;
        }
    }
}

/// Reads standard input, and sends an empty piece at its end. It uses a plain thread, because the
/// runtime would wait for the next key before shutting down.
fn keyboard() -> mpsc::Receiver<Bytes> {
    let (sender, typed) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lock();
        let mut piece = vec![0; PIECE_BYTES];
        while let Ok(length @ 1..) = input.read(&mut piece) {
            let sent = sender.blocking_send(Bytes::copy_from_slice(&piece[..length]));
            if sent.is_err() {
                return;
            }
        }
    });
    typed
}

fn terminal_size() -> std::io::Result<TtyInfo> {
    let size = tcgetwinsize(std::io::stdin())?;
    Ok(TtyInfo {
        window_size: Some(WindowSize {
            rows: size.ws_row.into(),
            columns: size.ws_col.into(),
        }),
    })
}

/// Keeps the terminal in raw mode, so that every key reaches the command, Ctrl-C included.
struct Raw(Termios);

impl Raw {
    fn begin() -> std::io::Result<Self> {
        let before = tcgetattr(std::io::stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        tcsetattr(std::io::stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        if let Err(error) = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.0) {
            eprintln!("cannot restore the terminal; run 'reset': {error}");
        }
    }
}

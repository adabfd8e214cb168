//! Commands that run beside a container for as long as somebody is connected: what
//! `mesos task exec` uses. They share the container's sandbox, environment and user, or run inside
//! of it, if a runtime runs it. They do not survive the agent (Mesos:
//! src/slave/containerizer/mesos/io/switchboard.cpp).

mod io;
mod terminal;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitStatus;
use std::sync::{Mutex, MutexGuard, PoisonError};

use caprock_model::ContainerId;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo};
use caprock_runtime::WindowSize;
use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};

use super::exec::Inside;
use super::nested::is_below;
use super::run_dir::{LaunchInfo, RunDir};
use super::{ContainerPath, Containerizer, Exit, environment, launch, signal, supported};
use crate::launcher::SESSION;
pub use io::{Ends, Output, SessionInput};
use terminal::Terminal;

/// Pieces of input that wait for the command to read them.
const INPUT_CAPACITY: usize = 64;

/// The sessions that are open.
#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<BTreeMap<ContainerPath, Session>>);

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ContainerPath, Session>> {
        // A panic elsewhere leaves the map whole: every change of it is one call.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What others may do with an open session.
#[derive(Debug, Clone)]
pub struct Session {
    pid: u32,
    is_inside: bool,
    pub input: mpsc::Sender<SessionInput>,
    /// How it ended, once it has.
    pub ended: watch::Receiver<Option<Exit>>,
}

impl Session {
    /// Signals its processes.
    pub fn signal(&self, signal: Signal) {
        let pid = self.pid;
        // The first two walk /proc.
        if signal == Signal::KILL {
            tokio::task::spawn_blocking(move || signal::kill_session(pid));
        } else if self.is_inside {
            tokio::task::spawn_blocking(move || signal::signal_inside(pid, signal));
        } else {
            signal::signal_group(pid, signal);
        }
    }
}

/// A session for the one who has opened it. It ends when this is dropped.
#[derive(Debug)]
pub struct OpenSession {
    output: mpsc::Receiver<Output>,
    guard: Guard,
}

impl OpenSession {
    /// What the command writes; none when it has ended and all of its output is read. It may have
    /// closed its output long before.
    pub async fn next(&mut self) -> Option<Output> {
        if let Some(output) = self.output.recv().await {
            return Some(output);
        }
        // The sender goes without a word only when the runtime does.
        let _ = self.guard.ended.wait_for(Option::is_some).await;
        None
    }
}

#[derive(Debug)]
struct Guard {
    pid: u32,
    ended: watch::Receiver<Option<Exit>>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        if self.ended.borrow().is_some() {
            return;
        }
        let pid = self.pid;
        // Walks /proc. Without a runtime the process ends, and its pipes with it.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || signal::kill_session(pid));
        }
    }
}

impl Containerizer {
    /// Starts a command beside the container that is the last but one of the ids.
    pub async fn open_session(
        &self,
        id: ContainerPath,
        command: &CommandInfo,
        container: Option<&ContainerInfo>,
    ) -> Result<OpenSession, String> {
        if let Some(info) = container {
            supported::session(info)?;
        }
        supported::command(command)?;
        let terminal = container.and_then(|info| info.tty_info.as_ref());
        let terminal = terminal.map(WindowSize::from);
        let [above @ .., own] = id.as_slice() else {
            return Err("Expecting 'container_id' to be present".into());
        };
        if above.is_empty() {
            return Err("Expecting 'container_id.parent' to be present".into());
        }
        let Some((parent, spec)) = self.find_running(above) else {
            return Err(format!("Container {} cannot be found", above.join(".")));
        };
        let run = parent.below(own);
        if run.read_spec().is_ok() || self.shared.sessions.lock().contains_key(&id) {
            return Err(format!("Container {own} has already been started"));
        }
        let spec = session_spec(&parent, spec, command, terminal)?;
        let failed = |error: std::io::Error| format!("Failed to launch container: {error}");
        let spec_path = run.create(&spec).map_err(failed)?;
        let started = self.start_session(&spec, &spec_path, terminal).await;
        let started = started.map_err(failed);
        let (child, ends) = match started {
            Ok(started) => started,
            Err(error) => {
                remove(&run);
                return Err(error);
            }
        };
        let pid = child.id().unwrap_or_default();
        // For the next agent, which ends it if this one is killed.
        let recorded = run.record_processes(pid, pid);
        let open = self.follow(id, run, child, ends, spec.inside.is_some());
        recorded.map_err(failed)?;
        Ok(open)
    }

    /// Where the input of a session goes, or of a container that has a terminal.
    pub async fn input_of(&self, id: &ContainerPath) -> Option<mpsc::Sender<SessionInput>> {
        if let Some(session) = self.session(id) {
            return Some(session.input);
        }
        let (run, _) = self.find_running(id)?;
        let bundle = run.bundle().ok()??.bundle;
        bundle.container.terminal?;
        let terminal = Terminal::of_container(bundle.path).await;
        if let Err(error) = &terminal {
            tracing::warn!("cannot use the terminal of {}: {error}", id.join("."));
        }
        let (input, inputs) = mpsc::channel(INPUT_CAPACITY);
        terminal.ok()?.take_input(inputs);
        Some(input)
    }

    /// An open session.
    pub fn session(&self, id: &ContainerPath) -> Option<Session> {
        self.shared.sessions.lock().get(id).cloned()
    }

    /// The sessions that are open, each with the first of its processes.
    pub fn open_sessions(&self) -> Vec<(ContainerPath, u32)> {
        let sessions = self.shared.sessions.lock();
        let found = sessions
            .iter()
            .map(|(id, session)| (id.clone(), session.pid));
        found.collect()
    }

    /// Whether a session is open below a container of the core.
    pub(super) fn has_session_below(&self, container: &ContainerId) -> bool {
        let sessions = self.shared.sessions.lock();
        sessions.keys().any(|id| is_below(id, container))
    }

    /// A container of the core is over: so are the sessions below it.
    pub(super) fn kill_sessions_below(&self, container: &ContainerId) {
        let sessions = self.shared.sessions.lock();
        let doomed = sessions.iter().filter(|(id, _)| is_below(id, container));
        for (_, session) in doomed {
            session.signal(Signal::KILL);
        }
    }

    async fn start_session(
        &self,
        spec: &LaunchInfo,
        spec_path: &Path,
        terminal: Option<WindowSize>,
    ) -> std::io::Result<(Child, Ends)> {
        let command = self.launcher_command([SESSION.into(), spec_path.into()]);
        let mut command = Command::from(command);
        if spec.inside.is_some() {
            // By this the next agent knows the session, if this one is killed.
            command.env("MESOS_SANDBOX", &spec.directory);
        }
        match (terminal, spec_path.parent()) {
            (None, _) => io::spawn_with_pipes(&mut command),
            (Some(_), Some(folder)) if spec.inside.is_some() => {
                terminal::spawn_inside(&mut command, folder).await
            }
            (Some(size), _) => terminal::spawn(&mut command, size),
        }
    }

    fn follow(
        &self,
        id: ContainerPath,
        run: RunDir,
        mut child: Child,
        ends: Ends,
        is_inside: bool,
    ) -> OpenSession {
        let pid = child.id().unwrap_or_default();
        let (input, inputs) = mpsc::channel(INPUT_CAPACITY);
        let (ended, watched) = watch::channel(None);
        let guard = Guard {
            pid,
            ended: watched.clone(),
        };
        let session = Session {
            pid,
            is_inside,
            input,
            ended: watched,
        };
        self.shared.sessions.lock().insert(id.clone(), session);
        let output = ends.start(inputs);
        let this = self.clone();
        tokio::spawn(async move {
            let status = child.wait().await;
            // What it left behind keeps the id of the session from being used again.
            let _ = tokio::task::spawn_blocking(move || signal::kill_session(pid)).await;
            let exit = status.ok().map(raw);
            this.shared.exits.remember(id.clone(), exit);
            this.shared.sessions.lock().remove(&id);
            remove(&run);
            ended.send_replace(Some(exit));
        });
        OpenSession { output, guard }
    }
}

/// In the place of the container above, with its environment.
fn session_spec(
    parent: &RunDir,
    mut spec: LaunchInfo,
    command: &CommandInfo,
    terminal: Option<WindowSize>,
) -> Result<LaunchInfo, String> {
    let mut inside = Inside::of(parent, &spec, command)?;
    if let Some(inside) = &mut inside {
        inside.request.terminal = terminal;
    }
    spec.inside = inside.map(Box::new);
    (spec.program, spec.arguments) = launch::program_of(command)?;
    spec.environment.extend(environment::values_of(command));
    Ok(spec)
}

fn raw(status: ExitStatus) -> i32 {
    std::os::unix::process::ExitStatusExt::into_raw(status)
}

fn remove(run: &RunDir) {
    if let Err(error) = run.remove() {
        tracing::warn!("cannot remove the files of a session: {error}");
    }
}

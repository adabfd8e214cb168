//! Sessions: commands that run with a container while a client is connected, as for `mesos task
//! exec`. They run inside an OCI container, or share a plain container's sandbox, environment and
//! user. They do not survive an agent restart (Mesos:
//! src/slave/containerizer/mesos/io/switchboard.cpp).

mod io;
mod terminal;

use std::path::Path;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use caprock_model::ContainerId;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo};
use caprock_runtime::WindowSize;
use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};

use super::error::Error;
use super::exits::{ContainerPath, Exit};
use super::state::Containerizer;
use super::state::{Session, is_below};
use super::streams::{Output, SessionInput};
use super::{environment, supported};
use crate::container::command_tree::CommandTree;
use crate::container::run_dir::{ExecSpec, LaunchInfo, RunDir};
use crate::launcher::SESSION;
use crate::processes::pid_of;
use io::Ends;
use terminal::Terminal;

/// Maximum number of input chunks that wait for the command.
const INPUT_CAPACITY: usize = 64;

/// The client's end of a session. Dropping it kills the session.
#[derive(Debug)]
pub struct OpenSession {
    output: mpsc::Receiver<Output>,
    guard: Guard,
}

impl OpenSession {
    /// Returns the next output, or `None` once the command has exited and all output is read. The
    /// command may close its output long before it exits.
    pub async fn next(&mut self) -> Option<Output> {
        if let Some(output) = self.output.recv().await {
            return Some(output);
        }
        // The sender is dropped without a value only during shutdown.
        let _ = self.guard.ended.wait_for(Option::is_some).await;
        None
    }
}

#[derive(Debug)]
struct Guard {
    pid: u32,
    is_inside: bool,
    is_killed: Arc<AtomicBool>,
    ended: watch::Receiver<Option<Exit>>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        if self.ended.borrow().is_some() {
            return;
        }
        self.is_killed.store(true, Ordering::Relaxed);
        let tree = CommandTree::of_session(self.pid);
        let kill = match self.is_inside {
            true => CommandTree::kill_inside,
            false => CommandTree::kill,
        };
        // This scans /proc. Without a Tokio runtime the agent is exiting, which closes the pipes.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || kill(tree));
        }
    }
}

impl Containerizer {
    /// Starts a session in the parent of the container `id`.
    pub async fn open_session(
        &self,
        id: ContainerPath,
        command: &CommandInfo,
        container: Option<&ContainerInfo>,
    ) -> Result<OpenSession, Error> {
        if let Some(info) = container {
            supported::session(info)?;
        }
        supported::command(command)?;
        let terminal = container.and_then(|info| info.tty_info.as_ref());
        let terminal = terminal.map(WindowSize::from);
        let [above @ .., own] = id.as_slice() else {
            return Err(Error::MissingField("container_id"));
        };
        if above.is_empty() {
            return Err(Error::MissingField("container_id.parent"));
        }
        let Some((parent, spec)) = self.find_running(above) else {
            return Err(Error::NotFound(above.join(".")));
        };
        let run = parent.below(own);
        if run.read_spec().is_ok() || self.shared.sessions.lock().contains_key(&id) {
            return Err(Error::AlreadyStarted(own.clone()));
        }
        let spec = session_spec(&parent, spec, command, terminal)?;
        let failed = |error| Error::io("launch container", error);
        let spec_path = run.create(&spec).map_err(failed)?;
        let started = self.start_session(&spec, &spec_path, terminal).await;
        let started = started.map_err(failed);
        let (child, pid, ends) = match started {
            Ok(started) => started,
            Err(error) => {
                remove(&run);
                return Err(error);
            }
        };
        // If this agent is killed, the next one uses the record to kill the session.
        let recorded = run.record_processes(pid, pid);
        let open = self.follow(id, run, child, pid, ends, spec.inside.is_some());
        recorded.map_err(failed)?;
        Ok(open)
    }

    /// Returns the input channel of a session, or of a container that has a terminal.
    pub async fn input_of(&self, id: &ContainerPath) -> Option<mpsc::Sender<SessionInput>> {
        if let Some(session) = self.session(id) {
            return Some(session.input);
        }
        let (run, _) = self.find_running(id)?;
        let bundle = run.bundle().ok()??.bundle;
        bundle.container.terminal?;
        let terminal = Terminal::of_container(bundle.path).await;
        if let Err(error) = &terminal {
            tracing::warn!(container = %id.join("."), %error, "cannot attach to a terminal");
        }
        let (input, inputs) = mpsc::channel(INPUT_CAPACITY);
        terminal.ok()?.take_input(inputs);
        Some(input)
    }

    /// Looks up an open session.
    pub fn session(&self, id: &ContainerPath) -> Option<Session> {
        self.shared.sessions.lock().get(id).cloned()
    }

    /// Returns the open sessions, each with the PID of its command.
    pub fn open_sessions(&self) -> Vec<(ContainerPath, u32)> {
        let sessions = self.shared.sessions.lock();
        let found = sessions
            .iter()
            .map(|(id, session)| (id.clone(), session.pid));
        found.collect()
    }

    /// Returns whether a container has an open session.
    pub(super) fn has_session_below(&self, container: &ContainerId) -> bool {
        let sessions = self.shared.sessions.lock();
        sessions.keys().any(|id| is_below(id, container))
    }

    /// Kills the sessions of a terminated container.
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
    ) -> std::io::Result<(Child, u32, Ends)> {
        let command = self.launcher_command([SESSION.into(), spec_path.into()]);
        let mut command = Command::from(command);
        if spec.inside.is_some() {
            // A restarted agent recognizes the session's processes by this variable.
            command.env("MESOS_SANDBOX", &spec.directory);
        }
        let (child, ends) = match (terminal, spec_path.parent()) {
            (None, _) => io::spawn_with_pipes(&mut command)?,
            (Some(_), Some(dir)) if spec.inside.is_some() => {
                let (child, pid, terminal) = terminal::spawn_inside(&mut command, dir).await?;
                return Ok((child, pid, Ends::Terminal(terminal)));
            }
            (Some(size), _) => {
                let (child, terminal) = terminal::spawn(&mut command, size)?;
                (child, Ends::Terminal(terminal))
            }
        };
        let pid = pid_of(&child)?;
        Ok((child, pid, ends))
    }

    fn follow(
        &self,
        id: ContainerPath,
        run: RunDir,
        mut child: Child,
        pid: u32,
        ends: Ends,
        is_inside: bool,
    ) -> OpenSession {
        let (input, inputs) = mpsc::channel(INPUT_CAPACITY);
        let (ended, watched) = watch::channel(None);
        let output = ends.start(inputs, &watched);
        let is_killed = Arc::new(AtomicBool::new(false));
        let guard = Guard {
            pid,
            is_inside,
            is_killed: Arc::clone(&is_killed),
            ended: watched.clone(),
        };
        let session = Session {
            pid,
            is_inside,
            is_killed: Arc::clone(&is_killed),
            input,
            ended: watched,
        };
        self.shared.sessions.lock().insert(id.clone(), session);
        let this = self.clone();
        tokio::spawn(async move {
            let status = child.wait().await;
            let is_killed = is_inside && is_killed.load(Ordering::Relaxed);
            // This is safe, because a session ID is not reused while any process remains in the
            // session.
            let _ = tokio::task::spawn_blocking(move || CommandTree::of_session(pid).kill()).await;
            let exit = match is_killed {
                true => Some(Signal::KILL.as_raw()),
                false => status.ok().map(raw),
            };
            this.shared.exits.remember(id.clone(), exit);
            this.shared.sessions.lock().remove(&id);
            remove(&run);
            ended.send_replace(Some(exit));
        });
        OpenSession { output, guard }
    }
}

/// Derives a session's launch information from that of its parent.
fn session_spec(
    parent: &RunDir,
    mut spec: LaunchInfo,
    command: &CommandInfo,
    terminal: Option<WindowSize>,
) -> Result<LaunchInfo, Error> {
    let mut inside = ExecSpec::of(parent, &spec, command)?;
    if let Some(inside) = &mut inside {
        inside.request.terminal = terminal;
    }
    spec.inside = inside.map(Box::new);
    (spec.program, spec.arguments) = supported::program_of(command)?;
    spec.environment.extend(environment::values_of(command));
    Ok(spec)
}

fn raw(status: ExitStatus) -> i32 {
    std::os::unix::process::ExitStatusExt::into_raw(status)
}

fn remove(run: &RunDir) {
    if let Err(error) = run.remove() {
        tracing::warn!(%error, "cannot remove the files of a session");
    }
}

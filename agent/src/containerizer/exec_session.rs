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

use super::enclosures::Enclosure;
use super::error::Error;
use super::exec::{self, remove_files};
use super::exits::{ContainerPath, Exit};
use super::state::Containerizer;
use super::state::{Session, is_below};
use super::streams::{Output, SessionInput};
use super::supported;
use crate::container::command_tree::{CommandTree, Reach};
use crate::container::run_dir::{LaunchInfo, RunDir};
use crate::launcher::SESSION;
use crate::processes::Identity;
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
    tree: CommandTree,
    is_killed: Arc<AtomicBool>,
    ended: watch::Receiver<Option<Exit>>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        if self.ended.borrow().is_some() {
            return;
        }
        self.is_killed.store(true, Ordering::Relaxed);
        let tree = self.tree.clone();
        // This scans /proc. Without a Tokio runtime the agent is exiting, which closes the pipes.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || tree.kill_recorded());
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
        let (run, command) = (parent.below(own), command.clone());
        let derived = tokio::task::spawn_blocking(move || exec::beside(&parent, spec, &command));
        let mut spec = derived.await??;
        if run.read_spec().is_ok() || self.shared.sessions.lock().contains_key(&id) {
            return Err(Error::AlreadyStarted(own.clone()));
        }
        // As in a container with a terminal, and in `docker exec`.
        let has_term = spec.environment.iter().any(|(name, _)| name == "TERM");
        let term = (terminal.is_some() && !has_term).then(|| ("TERM".into(), "xterm".into()));
        spec.environment.extend(term.clone());
        if let Some(inside) = &mut spec.inside {
            inside.request.environment.extend(term);
            inside.request.terminal = terminal;
        }
        let failed = |error| Error::io("launch container", error);
        let enclosure = self.shared.enclosures.enclose(&mut spec).map_err(failed)?;
        let spec_path = run.create(&spec).map_err(failed)?;
        let started = self.start_session(&spec, &spec_path, terminal).await;
        let (child, leader, ends) = started.map_err(|error| {
            remove_files(&run);
            failed(error)
        })?;
        let mut tree = CommandTree::new(leader, Reach::Attached);
        tree.is_inside = spec.runs_apart();
        tree.cgroup = enclosure.as_ref().map(|it| it.path.clone());
        Ok(self.follow(id, run, child, (tree, enclosure), ends).await)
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
            .map(|(id, session)| (id.clone(), session.tree.leader.pid));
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
    ) -> std::io::Result<(Child, Identity, Ends)> {
        let command = self.launcher_command([SESSION.into(), spec_path.into()]);
        let mut command = Command::from(command);
        let (child, ends) = match (terminal, spec_path.parent()) {
            (None, _) => io::spawn_with_pipes(&mut command)?,
            (Some(_), Some(dir)) if spec.inside.is_some() => {
                let (child, leader, terminal) = terminal::spawn_inside(&mut command, dir).await?;
                return Ok((child, leader, Ends::Terminal(terminal)));
            }
            (Some(size), _) => {
                let (child, terminal) = terminal::spawn(&mut command, size)?;
                (child, Ends::Terminal(terminal))
            }
        };
        let leader = Identity::of_child(&child)?;
        Ok((child, leader, ends))
    }

    async fn follow(
        &self,
        id: ContainerPath,
        run: RunDir,
        mut child: Child,
        (tree, enclosure): (CommandTree, Option<Enclosure>),
        ends: Ends,
    ) -> OpenSession {
        let (record, written) = self.settings().tools.helpers.record(tree.clone());
        let (input, inputs) = mpsc::channel(INPUT_CAPACITY);
        let (ended, watched) = watch::channel(None);
        let output = ends.start(inputs, &watched);
        let is_killed = Arc::new(AtomicBool::new(false));
        let guard = Guard {
            tree: tree.clone(),
            is_killed: Arc::clone(&is_killed),
            ended: watched.clone(),
        };
        let session = Session {
            tree: tree.clone(),
            is_killed: Arc::clone(&is_killed),
            input,
            ended: watched,
        };
        self.shared.sessions.lock().insert(id.clone(), session);
        let this = self.clone();
        tokio::spawn(async move {
            let status = child.wait().await;
            let exit = match tree.is_inside && is_killed.load(Ordering::Relaxed) {
                true => Some(Signal::KILL.as_raw()),
                false => status.ok().map(raw),
            };
            // Awaiting the task fails only during shutdown.
            let _ = tokio::task::spawn_blocking(move || {
                tree.kill_rest();
                record.remove();
                drop(enclosure);
                remove_files(&run);
            })
            .await;
            this.shared.exits.remember(id.clone(), exit);
            this.shared.sessions.lock().remove(&id);
            ended.send_replace(Some(exit));
        });
        written.await;
        OpenSession { output, guard }
    }
}

fn raw(status: ExitStatus) -> i32 {
    std::os::unix::process::ExitStatusExt::into_raw(status)
}

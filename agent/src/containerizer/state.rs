//! The state that all parts of the containerizer share, and the lookups and signals that need
//! nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::iter;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use caprock_agent_core::Input;
use caprock_model::{ContainerId, disk_usage};
use caprock_process::open_files;
use parking_lot::{Mutex, MutexGuard};
use rustix::process::Signal;
use tokio::sync::{mpsc, watch as channel};
use tokio::task::AbortHandle;

use super::cgroups::Groups;
use super::collector::Collector;
use super::counts::Counts;
use super::descriptors::Descriptors;
use super::enclosures::Enclosures;
use super::exits::{ContainerPath, Exit, Exits};
use super::launchers::ForkServer;
use super::reusable::Idle;
use super::settings::Settings;
use super::streams::SessionInput;
use crate::container::command_tree::CommandTree;
use crate::container::run_dir::{LaunchInfo, Processes, RunDir};
use crate::container::signal;
use crate::inbox::Inbox;
use crate::launcher::{FORK_SERVER, OPEN_FILES};
use crate::processes::Identity;
use crate::store::Store;

/// A cheaply cloneable handle to all containers of the agent.
#[derive(Debug, Clone)]
pub struct Containerizer {
    pub(super) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub settings: Settings,
    pub inbox: Inbox,
    /// The containers of executors and tasks that are launching or running.
    pub live: Mutex<BTreeMap<ContainerId, Live>>,
    pub sessions: Sessions,
    pub enclosures: Enclosures,
    /// The subjects of the canaries that have not returned.
    pub canaries: Mutex<BTreeSet<String>>,
    pub nested: Mutex<BTreeMap<ContainerPath, Nested>>,
    /// Held while a pod's container is created.
    pub making_pod: Mutex<()>,
    /// Held while a pod joins its networks.
    pub joining_pod: tokio::sync::Mutex<()>,
    pub disk_usage: Mutex<BTreeMap<ContainerId, DiskUsage>>,
    pub disk_report: Arc<tokio::sync::Mutex<Option<DiskReport>>>,
    pub exits: Exits,
    pub collector: Collector,
    pub fork_server: ForkServer,
    pub idle: Idle,
    /// The sandboxes that only a ledger records, until the state machine releases them.
    pub short_sandboxes: Mutex<BTreeMap<ContainerId, PathBuf>>,
    pub descriptors: Descriptors,
    pub counts: Arc<Counts>,
    pub store: Store,
    /// The background tasks that store the results of exited containers.
    pub savings: Mutex<BTreeMap<ContainerId, AbortHandle>>,
}

/// The last measurement of the whole disk, and until when it is reused.
type DiskReport = (Arc<disk_usage::DiskUsage>, Instant);

/// A container's state from the launch request until its launcher exits.
#[derive(Debug)]
pub(super) struct Live {
    pub processes: Option<Processes>,
    /// The most severe signal so far. A signal that arrives before the process exists is delivered
    /// once the process has started.
    pub pending: channel::Sender<Option<Signal>>,
    pub exit: channel::Sender<Option<Exit>>,
}

/// The result of the last measurement of a container's disk usage.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskUsage {
    pub used_bytes: u64,
    pub limit_bytes: u64,
    /// Whether all files could be read.
    pub is_complete: bool,
}

/// A container that was launched through the operator API.
#[derive(Debug)]
pub(super) struct Nested {
    pub run: RunDir,
    /// `None` while it is launching and after it has exited.
    pub processes: Option<Processes>,
    /// A signal that arrived before the container had a process.
    pub pending: channel::Sender<Option<Signal>>,
    pub exit: channel::Sender<Option<Exit>>,
    /// Becomes true when everything but the sandbox is cleaned up.
    pub is_cleared: channel::Sender<bool>,
}

impl Nested {
    pub fn new(run: RunDir) -> Self {
        Self {
            run,
            processes: None,
            pending: channel::Sender::new(None),
            exit: channel::Sender::new(None),
            is_cleared: channel::Sender::new(false),
        }
    }

    pub fn has_ended(&self) -> bool {
        self.exit.borrow().is_some()
    }
}

/// Returns whether a container descends from an executor's or a task's container, whose ID is
/// unique.
pub(super) fn is_below(id: &[String], container: &ContainerId) -> bool {
    let above = &id[..id.len().saturating_sub(1)];
    above.iter().any(|name| name == container.as_str())
}

impl Containerizer {
    /// Signals a container. If the container is still launching, either the launch is aborted or
    /// the signal is delivered as soon as the container has a process.
    pub fn signal(&self, container: &ContainerId, signal: Signal) {
        let live = self.live();
        let Some(entry) = live.get(container) else {
            return;
        };
        entry.pending.send_modify(|pending| {
            if *pending != Some(Signal::KILL) {
                *pending = Some(signal);
            }
        });
        // Hold the lock, so that a pending signal cannot be delivered after this one.
        if let Some(processes) = entry.processes {
            self.send_signal(&self.run_dir(container), processes, signal);
        }
    }

    /// Announces the time limit to a running container. This starts no grace period.
    pub fn warn(&self, container: &ContainerId) {
        let processes = self.live().get(container).and_then(|entry| entry.processes);
        let Some(processes) = processes else { return };
        let Ok(launcher) = Identity::of(processes.launcher) else {
            return;
        };
        let run = self.run_dir(container);
        // This scans /proc, which blocks.
        tokio::task::spawn_blocking(move || {
            if launcher.exists() {
                let in_engine = run.engine().and_then(|it| it.processes());
                signal::send_warning(&run, in_engine.unwrap_or(processes));
            }
        });
    }

    /// Signals a container's processes. SIGTERM starts the grace period of the container, and
    /// SIGKILL ends it.
    pub(super) fn send_signal(&self, run: &RunDir, processes: Processes, signal: Signal) {
        // Reading the container's files can take long, and the launcher may exit meanwhile.
        let Ok(launcher) = Identity::of(processes.launcher) else {
            return;
        };
        signal::change_grace(run, signal);
        let (counts, run) = (Arc::clone(&self.shared.counts), run.clone());
        // This reads /proc, which blocks.
        tokio::task::spawn_blocking(move || {
            if launcher.exists()
                && !signal::deliver(&run, processes, signal)
                && signal == Signal::KILL
            {
                counts.destroy_errors.add_one();
            }
        });
    }

    /// Returns the containerizer's settings.
    pub fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    pub(super) fn run_dir(&self, container: &ContainerId) -> RunDir {
        RunDir::new(&self.shared.settings.containers_dir(), container)
    }

    pub(super) fn live(&self) -> MutexGuard<'_, BTreeMap<ContainerId, Live>> {
        self.shared.live.lock()
    }

    pub(super) async fn notify(&self, input: Input) {
        self.shared.inbox.input(input).await;
    }

    /// Builds a command that runs the launcher with these arguments.
    pub(super) fn launcher_command(
        &self,
        arguments: impl IntoIterator<Item = OsString>,
    ) -> std::process::Command {
        let mut command = std::process::Command::new(&self.shared.settings.launcher_program);
        command
            .args(&self.shared.settings.launcher_arguments)
            .args([OPEN_FILES, &open_files::inherited().to_string()])
            .args(arguments)
            // With this variable, an OCI runtime waits until the container reports to systemd.
            .env_remove("NOTIFY_SOCKET");
        command
    }

    /// Builds the command that starts the fork server.
    pub(super) fn fork_server_command(&self) -> std::process::Command {
        let groups = self.settings().tools.groups.as_ref().ok();
        let cgroup = groups.map(|groups| groups.launchers().into());
        let mut command = self.launcher_command(iter::once(FORK_SERVER.into()).chain(cgroup));
        // The C library would map a heap for each thread of each launcher, which hardly uses it.
        command.env("MALLOC_ARENA_MAX", "1");
        command
    }

    /// Applies a container's latest resources to its cgroup, if they have changed.
    pub(super) fn apply_limits(&self, groups: &Arc<Groups>, container: &ContainerId) {
        let (groups, run) = (Arc::clone(groups), self.run_dir(container));
        let container = container.clone();
        // Lowering the limit can block while memory is reclaimed.
        tokio::task::spawn_blocking(move || {
            if let Err(error) = groups.apply(&container, &run) {
                tracing::warn!(%container, %error, "cannot update container limits");
            }
        });
    }

    /// Returns the run directory and launch information of a running container.
    pub(super) fn find_running(&self, id: &[String]) -> Option<(RunDir, LaunchInfo)> {
        self.find(id).filter(|(run, _)| run.status().is_none())
    }

    /// Works like [`Self::find_running`], but also finds a container whose command has exited.
    pub(super) fn find(&self, id: &[String]) -> Option<(RunDir, LaunchInfo)> {
        let of_api = self.nested().get(id).map(|found| found.run.clone());
        let of_core = |own: &String| self.run_dir(&ContainerId::from(own.as_str()));
        let run = match (of_api, id) {
            (Some(run), _) => run,
            (None, [own]) => of_core(own),
            (None, [pod, own]) => {
                let run = of_core(own);
                let pod_sandbox = of_core(pod).sandbox()?;
                let inside = run.read_spec().ok()?.directory.starts_with(pod_sandbox);
                inside.then_some(run)?
            }
            (None, _) => return None,
        };
        let spec = run.read_spec().ok()?;
        Some((run, spec))
    }

    pub(super) fn nested(&self) -> MutexGuard<'_, BTreeMap<ContainerPath, Nested>> {
        self.shared.nested.lock()
    }
}

/// The open sessions.
#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<BTreeMap<ContainerPath, Session>>);

impl Sessions {
    pub fn lock(&self) -> MutexGuard<'_, BTreeMap<ContainerPath, Session>> {
        self.0.lock()
    }
}

/// A handle to an open session.
#[derive(Debug, Clone)]
pub struct Session {
    pub(super) tree: CommandTree,
    /// Set once the session is killed. Its command may then exit by a gentler signal.
    pub(super) is_killed: Arc<AtomicBool>,
    pub input: mpsc::Sender<SessionInput>,
    /// The exit status, once the command has exited.
    pub ended: channel::Receiver<Option<Exit>>,
}

impl Session {
    /// Signals the session's processes.
    pub fn signal(&self, signal: Signal) {
        let tree = self.tree.clone();
        if signal == Signal::KILL {
            self.is_killed.store(true, Ordering::Relaxed);
        }
        // This scans /proc, which blocks.
        tokio::task::spawn_blocking(move || match signal {
            Signal::KILL => tree.kill_recorded(),
            _ if !tree.leader.exists() => {}
            _ if tree.is_inside => signal::signal_inside(tree.leader.pid, signal),
            _ => signal::signal_group(tree.leader.pid, signal),
        });
    }
}

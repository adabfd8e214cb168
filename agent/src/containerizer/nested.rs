//! Nested and standalone containers, which clients launch through the operator API. The state
//! machine does not track them, and they use no offered resources. They survive an agent restart,
//! terminate with their parent, and are remembered until they are removed (Mesos:
//! `Http::_launchContainer` in src/slave/http.cpp).

use std::fs;
use std::path::PathBuf;

use caprock_agent_core::ContainerResources;
use caprock_model::{Confinement, ContainerId};
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo};
use rustix::process::Signal;
use tokio::sync::watch as channel;

use super::container_config::ContainerConfig;
use super::error::Error;
use super::exits::{ContainerPath, Exit};
use super::launchers::Launcher;
use super::namespaces::Sharing;
use super::state::Containerizer;
use super::state::{Nested, is_below};
use super::supported::{has_image, plain};
use super::templates::Templates;
use super::{cgroups, confinement, environment, supported};
use crate::container::run_dir::{ExecSpec, Found, GroupRecord, LaunchInfo, Processes, RunDir};
use crate::container::sandbox::Sandbox;
use crate::container::watch::Watch;

/// The maximum length of the part of a cgroup's name that a client chooses.
const NAME_CHARS_MAX: usize = 48;

/// A container to launch.
#[derive(Debug, Clone)]
pub struct NestedSpec {
    /// The IDs of its ancestors and its own. A standalone container has only one.
    pub id: ContainerPath,
    pub command: CommandInfo,
    pub container: Option<ContainerInfo>,
}

/// The outcome of a launch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Launched {
    Now,
    /// An earlier call launched the container.
    Before,
}

impl Containerizer {
    /// Launches a container, and returns once its command is running.
    pub async fn launch_nested(&self, spec: NestedSpec) -> Result<Launched, Error> {
        let this = self.clone();
        // A separate task completes the launch even if the client disconnects.
        let launched = tokio::spawn(async move { Box::pin(this.launch_now(spec)).await });
        launched.await?
    }

    async fn launch_now(&self, spec: NestedSpec) -> Result<Launched, Error> {
        let id = spec.id.clone();
        let run = self.run_dir_for(&id)?;
        let signals = {
            let mut nested = self.nested();
            match nested.get(&id).map(Nested::has_ended) {
                Some(false) => return Ok(Launched::Before),
                Some(true) => return Err(Error::AlreadyTerminated(id.join("."))),
                None => {}
            }
            let launching = Nested::new(run.clone());
            let signals = launching.pending.subscribe();
            // Register before checking the parent, so that a parent that exits now finds this
            // child.
            nested.insert(id.clone(), launching);
            signals
        };
        let files = run.clone();
        let team = self.team_of(&id).await;
        let describe = move |this: &Self| this.config_of_nested(spec, files, team);
        let start = self.start(describe, signals);
        match Box::pin(start).await {
            Ok(started) => {
                self.follow_nested(id, run, started.launcher, started.processes);
                Ok(Launched::Now)
            }
            Err(error) => {
                self.nested().remove(&id);
                if let Err(error) = run.remove() {
                    tracing::warn!(%error, "cannot remove the files of a container");
                }
                Err(error)
            }
        }
    }

    /// Returns the team of the executor that a container is nested in.
    async fn team_of(&self, id: &ContainerPath) -> Option<String> {
        let (view, top) = (self.shared.inbox.view().await?, id.first()?);
        view.executor_of(&top.as_str().into())?.owner.clone()?.team
    }

    fn run_dir_for(&self, id: &ContainerPath) -> Result<RunDir, Error> {
        let Some((own, above)) = id.split_last() else {
            return Err(Error::MissingField("container_id"));
        };
        if above.is_empty() {
            let run = self.run_dir(&ContainerId::from(own.as_str()));
            let taken = run.read_spec().is_ok() && !run.is_standalone();
            return match taken {
                true => Err(Error::OwnedByExecutor(own.clone())),
                false => Ok(run),
            };
        }
        let (parent, _) = self.find_running(above).ok_or_else(|| cannot_find(above))?;
        Ok(parent.below(own))
    }

    /// Returns the sandbox of a running container.
    pub fn sandbox_of(&self, id: &ContainerPath) -> Option<PathBuf> {
        Some(self.find_running(id)?.1.directory)
    }

    fn config_of_nested(
        &self,
        spec: NestedSpec,
        run: RunDir,
        team: Option<String>,
    ) -> Result<ContainerConfig, Error> {
        let (own, above) = spec
            .id
            .split_last()
            .ok_or(Error::MissingField("container_id"))?;
        let parent = match above {
            [] => None,
            above => Some(self.find_running(above).ok_or_else(|| cannot_find(above))?),
        };
        let info = spec.container.unwrap_or_else(plain);
        let inside = match &parent {
            Some((run, parent)) if !has_image(&info) => ExecSpec::of(run, parent, &spec.command)?,
            _ => None,
        };
        let parent_pid = parent.as_ref().and_then(|(run, _)| in_namespaces_of(run));
        let parent = parent.map(|(_, info)| info);
        let dir = self.nested_sandboxes_dir(parent.as_ref())?;
        let account = match &spec.command.user {
            Some(user) if self.settings().switch_user => {
                self.account_in(Some(&info), Some(user))?
            }
            _ => parent.as_ref().and_then(|parent| parent.account.clone()),
        };
        match &parent {
            Some(parent) => confinement::check_nested(parent, &info, account.as_ref())?,
            None => run.mark_standalone().map_err(Error::Sandbox)?,
        }
        let sandbox = Sandbox::at(dir.join(own));
        if sandbox.path.is_symlink() {
            return Err(Error::Symlink(sandbox.path));
        }
        run.record_sandbox(&sandbox.path).map_err(Error::Sandbox)?;
        let group = self.group_of_nested(own, parent.as_ref());
        let wanted = parent
            .as_ref()
            .map_or(Confinement::NONE, |it| it.confinement);
        let inherited = confinement::inherited_from(parent.as_ref());
        let (parent_sandbox, read_only) = match parent {
            Some(parent) => (Some(parent.directory), parent.read_only),
            None => (None, Vec::new()),
        };
        let mut needs_root = supported::needs_root(&info, &sandbox.path)?;
        if inside.is_some()
            && let Some(field) = needs_root.take()
        {
            return Err(Error::NeedsImage(field));
        }
        if inside.is_none() {
            let provided = self.settings().tools.protections.of(wanted);
            needs_root = needs_root.or(Sharing::of(&info).needs_root(provided));
        }
        let inside = inside.map(|inside| Box::new(inside.in_sandbox(&sandbox.path)));
        Ok(ContainerConfig {
            id: spec.id.join("."),
            team,
            needs_root,
            confinement: wanted,
            inherited,
            is_executor: false,
            is_measured: false,
            batch_job: None,
            trees: None,
            inside,
            // The top-level container or pod is the one that is attached to networks.
            network_of: above.first().cloned(),
            pod: None,
            resources: ContainerResources::default(),
            run,
            environment: environment::of_nested(&spec.command, &sandbox.path),
            sandbox,
            command: spec.command,
            info,
            group,
            account,
            persistent_volumes: Vec::new(),
            read_only,
            parent_sandbox,
            templates: Templates::default(),
            parent_pid,
        })
    }

    /// Returns the directory for the sandboxes of a parent's children, or of standalone containers.
    fn nested_sandboxes_dir(&self, parent: Option<&LaunchInfo>) -> Result<PathBuf, Error> {
        let dir = match parent {
            Some(parent) => parent.directory.join("containers"),
            None => self.settings().work_dir.join("standalone"),
        };
        // The parent's task could have replaced the directory with a link.
        if fs::symlink_metadata(&dir).is_ok_and(|found| found.is_symlink()) {
            return Err(Error::Symlink(dir));
        }
        Ok(dir)
    }

    /// Returns the cgroup to create for a nested container. It is created inside the parent's
    /// cgroup, so the parent's limits apply to it.
    fn group_of_nested(&self, own: &str, parent: Option<&LaunchInfo>) -> Option<cgroups::Request> {
        let groups = self.settings().tools.groups.as_ref().ok()?;
        let container = ContainerId::from(own);
        // A client chooses the ID, which must not name the cgroup of other processes.
        let prefix: String = own.chars().take(NAME_CHARS_MAX).collect();
        let name = format!("{prefix}-{:016x}", rand::random::<u64>());
        let path = match parent {
            Some(parent) => parent.group.as_ref()?.container.join(name),
            None => groups.path_of(&name.into()),
        };
        Some(cgroups::Request {
            container,
            record: GroupRecord {
                path,
                is_always_limited: false,
                is_confined: false,
            },
            resources: None,
        })
    }

    fn follow_nested(
        &self,
        id: ContainerPath,
        run: RunDir,
        mut launcher: Launcher,
        processes: Processes,
    ) {
        if let Some(known) = self.nested().get_mut(&id) {
            known.processes = Some(processes);
            if known.pending.borrow().is_some() {
                self.signal_nested(known, Signal::KILL);
            }
        }
        let this = self.clone();
        tokio::spawn(async move {
            launcher.exited().await;
            this.nested_ended(&id, &run).await;
        });
    }

    fn signal_nested(&self, known: &Nested, signal: Signal) {
        match known.processes {
            Some(processes) => self.send_signal(&known.run, processes, signal),
            // Any signal aborts the launch.
            None => drop(known.pending.send_replace(Some(Signal::KILL))),
        }
    }

    async fn nested_ended(&self, id: &ContainerPath, run: &RunDir) {
        // The launcher's PID may be reused during the cleanup.
        if let Some(known) = self.nested().get_mut(id) {
            known.processes = None;
        }
        let is_below = |other: &[String]| other.len() > id.len() && other.starts_with(id);
        let is_last = !self.nested().keys().any(|other| is_below(other));
        if is_last && self.can_defer_cleanup(run, &id.join(".")) {
            self.publish_exit(id, run.status());
        }
        self.clean_up(run).await;
        self.destroy_where(is_below).await;
        self.publish_exit(id, run.status());
        if let Some(known) = self.nested().get(id) {
            known.is_cleared.send_replace(true);
        }
    }

    fn publish_exit(&self, id: &ContainerPath, exit: Exit) {
        if let Some(known) = self.nested().get_mut(id) {
            known.exit.send_replace(Some(exit));
        }
    }

    /// Returns whether a container has nested containers or sessions.
    pub(super) fn has_nested(&self, container: &ContainerId) -> bool {
        let below = self.nested().keys().any(|id| is_below(id, container));
        below || self.has_session_below(container)
    }

    /// Kills and forgets the nested containers and sessions of a container.
    pub(super) async fn destroy_below(&self, container: &ContainerId) {
        self.kill_sessions_below(container);
        self.destroy_where(|id| is_below(id, container)).await;
    }

    async fn destroy_where(&self, is_doomed: impl Fn(&[String]) -> bool) {
        let doomed: Vec<_> = self
            .nested()
            .iter()
            .filter(|(id, _)| is_doomed(id))
            .map(|(id, known)| {
                if !known.has_ended() {
                    self.signal_nested(known, Signal::KILL);
                }
                (id.clone(), known.is_cleared.subscribe())
            })
            .collect();
        for (id, mut is_cleared) in doomed {
            // The sender is dropped if the launch fails.
            let _ = is_cleared.wait_for(|is_cleared| *is_cleared).await;
            self.nested().remove(&id);
        }
    }

    /// Waits for a container to exit. Returns `None` if there is no such container.
    pub async fn wait_for_end(&self, id: &ContainerPath) -> Option<Exit> {
        if let Some(mut exit) = self.watch_exit(id) {
            let ended = exit.wait_for(Option::is_some).await.ok()?;
            return *ended;
        }
        let own = id.last()?;
        let of_core = || self.shared.exits.of(std::slice::from_ref(own));
        if let Some(exit) = self.shared.exits.of(id).or_else(of_core) {
            return Some(exit);
        }
        // A pod has no process, so it terminates when the state machine releases it.
        let mut given_up = self.shared.exits.watch_releases();
        self.find_running(id)?;
        while self.find_running(id).is_some() {
            given_up.changed().await.ok()?;
        }
        Some(Some(0))
    }

    fn watch_exit(&self, id: &ContainerPath) -> Option<channel::Receiver<Option<Exit>>> {
        if let Some(session) = self.session(id) {
            return Some(session.ended);
        }
        if let Some(known) = self.nested().get(id) {
            return Some(known.exit.subscribe());
        }
        self.find(id)?;
        let live = self.live();
        Some(live.get(id.last()?.as_str())?.exit.subscribe())
    }

    /// Signals a container. Returns false if it is not running.
    pub fn signal_any(&self, id: &ContainerPath, signal: Signal) -> bool {
        if let Some(session) = self.session(id) {
            session.signal(signal);
            return true;
        }
        if let Some(known) = self.nested().get(id) {
            let runs = !known.has_ended();
            if runs {
                self.signal_nested(known, signal);
            }
            return runs;
        }
        let own = ContainerId::from(id.last().map_or("", String::as_str));
        let live = self.live().get(&own).map(|live| live.processes.is_some());
        if live == Some(false) {
            // The container is still launching, and any signal aborts that.
            self.signal(&own, Signal::KILL);
            return true;
        }
        let Some((_, pod)) = self.find(id) else {
            return false;
        };
        if live.is_some() {
            self.signal(&own, signal);
            return true;
        }
        // A pod is signalled through its tasks.
        for task in self.containers_in(&pod) {
            self.signal(&task, signal);
        }
        true
    }

    fn containers_in(&self, pod: &LaunchInfo) -> Vec<ContainerId> {
        let live = self.live();
        let inside = |container: &&ContainerId| {
            let info = self.run_dir(container).read_spec();
            info.is_ok_and(|info| info.directory.starts_with(&pod.directory))
        };
        live.keys().filter(inside).cloned().collect()
    }

    /// Forgets a terminated container and deletes its sandbox. Returns false if neither the
    /// container nor its parent exists, and fails if the container is still running.
    pub async fn remove_nested(&self, id: &ContainerPath) -> Result<bool, Error> {
        let known = match self.nested().get(id) {
            Some(known) if !known.has_ended() => return Err(Error::StillRunning),
            known => known.map(|known| (known.run.clone(), known.is_cleared.subscribe())),
        };
        let Some((run, mut is_cleared)) = known else {
            if self.session(id).is_some() || self.find_running(id).is_some() {
                return Err(Error::StillRunning);
            }
            let above = &id[..id.len().saturating_sub(1)];
            return Ok(self.shared.exits.forget(id) || self.find_running(above).is_some());
        };
        // The sender is dropped if another call removes the container.
        let _ = is_cleared.wait_for(|is_cleared| *is_cleared).await;
        let work_dir = self.settings().work_dir.clone();
        let removed = tokio::task::spawn_blocking(move || {
            if let Some(sandbox) = run.sandbox() {
                crate::container::removal::remove_tree(&sandbox, &work_dir)?;
            }
            run.remove()
        });
        removed
            .await?
            .map_err(|error| Error::io("remove the container", error))?;
        self.nested().remove(id);
        Ok(true)
    }

    /// Returns the running nested and standalone containers and sessions, with their processes.
    pub fn nested_containers(&self) -> Vec<(ContainerPath, Processes)> {
        let nested = self.nested();
        let running = nested
            .iter()
            .filter_map(|(id, known)| Some((id.clone(), known.processes?)));
        // A session has no launcher, so its command is the root of its process tree.
        let sessions = self.open_sessions().into_iter().map(|(id, pid)| {
            let (launcher, command) = (pid, pid);
            (id, Processes { launcher, command })
        });
        running.chain(sessions).collect()
    }

    /// Adopts the nested containers of a container after an agent restart.
    pub(super) async fn recover_below(&self, id: ContainerPath, run: RunDir) {
        let mut open = vec![(id, run)];
        while let Some((above, run)) = open.pop() {
            for name in run.names_below() {
                let found = run.below(&name);
                let id = [&above[..], &[name]].concat();
                self.adopt(id.clone(), &found).await;
                open.push((id, found));
            }
        }
    }

    /// Adopts one container after an agent restart.
    pub(super) async fn adopt(&self, id: ContainerPath, run: &RunDir) {
        let mut known = Nested::new(run.clone());
        match Watch::open(run).await {
            Ok(watch) => {
                known.processes = Some(watch.processes);
                self.nested().insert(id.clone(), known);
                let (this, run) = (self.clone(), run.clone());
                tokio::spawn(async move {
                    if let Err(error) = watch.ended().await {
                        let container = id.join(".");
                        tracing::error!(%container, %error, "cannot watch the launcher");
                    }
                    this.nested_ended(&id, &run).await;
                });
                return;
            }
            Err(Found::Exited(status)) => {
                self.clean_up(run).await;
                known.exit.send_replace(Some(Some(status)));
                known.is_cleared.send_replace(true);
            }
            Err(_) if run.processes().is_some() && run.sandbox().is_some() => {
                self.clean_up(run).await;
                known.exit.send_replace(Some(None));
                known.is_cleared.send_replace(true);
            }
            Err(_) => {
                // The container was a session or a check, or its launch was interrupted.
                self.clean_up(run).await;
                if let Err(error) = run.remove() {
                    tracing::warn!(%error, "cannot remove the files of a container");
                }
                return;
            }
        }
        self.nested().insert(id, known);
    }
}

/// Returns a process in the namespaces of a container, if it has its own.
fn in_namespaces_of(run: &RunDir) -> Option<u32> {
    match run.bundle().ok()? {
        Some(_) => Some(run.processes()?.command),
        None => Some(run.holder()?.pid),
    }
}

fn cannot_find(id: &[String]) -> Error {
    Error::NotFound(id.join("."))
}

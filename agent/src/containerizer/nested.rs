//! Containers that users of the agent's API have launched: nested ones, below a container that
//! runs, and standalone ones. The core does not know them. They use nothing of an offer, end
//! with the container above them, survive the agent, and are known until they are removed
//! (Mesos: `Http::_launchContainer` and its likes in src/slave/http.cpp).

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::{MutexGuard, PoisonError};

use caprock_agent_core::ContainerResources;
use caprock_model::ContainerId;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo};
use rustix::process::Signal;
use tokio::process::Child;
use tokio::sync::watch as channel;

use super::container_config::{ContainerConfig, no_sandbox, plain};
use super::exec::Inside;
use super::run_dir::{Found, GroupRecord, LaunchInfo, Processes, RunDir};
use super::sandbox::Sandbox;
use super::watch::Watch;
use super::{ContainerPath, Containerizer, Exit, cgroups, environment, signal, supported};

const STILL_RUNS: &str = "The container has not terminated yet";

/// What is to be launched.
#[derive(Debug, Clone)]
pub struct NestedSpec {
    /// With the containers above it; alone if it is standalone.
    pub id: ContainerPath,
    pub command: CommandInfo,
    pub container: Option<ContainerInfo>,
}

/// What a launch has come to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Launched {
    Now,
    /// By an earlier call.
    Before,
}

/// A container of the API.
#[derive(Debug)]
pub(super) struct Nested {
    run: RunDir,
    /// None while it is being launched, and after its end.
    processes: Option<Processes>,
    /// A signal that came before there was a process.
    pending: channel::Sender<Option<Signal>>,
    exit: channel::Sender<Option<Exit>>,
    /// Nothing but its sandbox is left.
    is_cleared: channel::Sender<bool>,
}

impl Nested {
    fn new(run: RunDir) -> Self {
        Self {
            run,
            processes: None,
            pending: channel::Sender::new(None),
            exit: channel::Sender::new(None),
            is_cleared: channel::Sender::new(false),
        }
    }

    fn has_ended(&self) -> bool {
        self.exit.borrow().is_some()
    }
}

impl Containerizer {
    /// Launches a container; returns when its command runs.
    ///
    /// # Errors
    /// Why there is no such container now.
    pub async fn launch_nested(&self, spec: NestedSpec) -> Result<Launched, String> {
        let this = self.clone();
        // In a task of its own: a client that goes away must not leave half a container.
        let launched = tokio::spawn(async move { Box::pin(this.launch_now(spec)).await });
        launched.await.map_err(|error| error.to_string())?
    }

    async fn launch_now(&self, spec: NestedSpec) -> Result<Launched, String> {
        let id = spec.id.clone();
        let run = self.run_dir_for(&id)?;
        let signals = {
            let mut nested = self.nested();
            match nested.get(&id).map(Nested::has_ended) {
                Some(false) => return Ok(Launched::Before),
                Some(true) => {
                    let text = "has terminated already: it has to be removed first";
                    return Err(format!("Container {} {text}", id.join(".")));
                }
                None => {}
            }
            let launching = Nested::new(run.clone());
            let signals = launching.pending.subscribe();
            // Before the container above is looked at: when that ends, it finds this one.
            nested.insert(id.clone(), launching);
            signals
        };
        let files = run.clone();
        match self
            .start(move |this| this.config_of_nested(spec, files), signals)
            .await
        {
            Ok(started) => {
                self.follow_nested(id, run, started.child, started.processes);
                Ok(Launched::Now)
            }
            Err(message) => {
                self.nested().remove(&id);
                if let Err(error) = run.remove() {
                    tracing::warn!("cannot remove the files of a container: {error}");
                }
                Err(message)
            }
        }
    }

    fn run_dir_for(&self, id: &ContainerPath) -> Result<RunDir, String> {
        let Some((own, above)) = id.split_last() else {
            return Err("Expecting 'container_id' to be present".into());
        };
        if above.is_empty() {
            let run = self.run_dir(&ContainerId::from(own.as_str()));
            let taken = run.read_spec().is_ok() && !run.is_standalone();
            return match taken {
                true => Err(format!("Container {own} belongs to an executor")),
                false => Ok(run),
            };
        }
        let (parent, _) = self.find_running(above).ok_or_else(|| cannot_find(above))?;
        Ok(parent.below(own))
    }

    /// The files of a container that runs, and what its command was started with.
    pub(super) fn find_running(&self, id: &[String]) -> Option<(RunDir, LaunchInfo)> {
        self.find(id).filter(|(run, _)| run.status().is_none())
    }

    /// The same for one whose command may have ended, while others still clean up.
    fn find(&self, id: &[String]) -> Option<(RunDir, LaunchInfo)> {
        let of_api = self.nested().get(id).map(|found| found.run.clone());
        let of_brain = |own: &String| self.run_dir(&ContainerId::from(own.as_str()));
        let run = match (of_api, id) {
            (Some(run), _) => run,
            (None, [own]) => of_brain(own),
            (None, [pod, own]) => {
                let run = of_brain(own);
                let pod_sandbox = of_brain(pod).sandbox()?;
                let inside = run.read_spec().ok()?.directory.starts_with(pod_sandbox);
                inside.then_some(run)?
            }
            (None, _) => return None,
        };
        let spec = run.read_spec().ok()?;
        Some((run, spec))
    }

    /// The sandbox of a container that runs.
    pub fn sandbox_of(&self, id: &ContainerPath) -> Option<PathBuf> {
        Some(self.find_running(id)?.1.directory)
    }

    fn config_of_nested(&self, spec: NestedSpec, run: RunDir) -> Result<ContainerConfig, String> {
        let (own, above) = spec.id.split_last().ok_or("the container has no id")?;
        let parent = match above {
            [] => None,
            above => Some(self.find_running(above).ok_or_else(|| cannot_find(above))?),
        };
        let info = spec.container.unwrap_or_else(plain);
        let inside = match &parent {
            Some((run, parent)) if !has_image(&info) => Inside::of(run, parent, &spec.command)?,
            _ => None,
        };
        let parent_pid = parent.as_ref().and_then(|(run, _)| {
            run.bundle().ok()??;
            Some(run.processes()?.command)
        });
        let parent = parent.map(|(_, info)| info);
        let folder = match &parent {
            Some(parent) => parent.directory.join("containers"),
            None => self.settings().work_dir.join("standalone"),
        };
        // The parent's sandbox belongs to a task, which may have put a link there.
        if fs::symlink_metadata(&folder).is_ok_and(|found| found.is_symlink()) {
            return Err(format!("{} is a link", folder.display()));
        }
        let account = match &spec.command.user {
            Some(user) if self.settings().switch_user => {
                self.account_in(Some(&info), Some(user))?
            }
            _ => parent.as_ref().and_then(|parent| parent.account.clone()),
        };
        if parent.is_none() {
            run.mark_standalone().map_err(no_sandbox)?;
        }
        let sandbox = Sandbox::at(folder.join(own));
        run.record_sandbox(&sandbox.path).map_err(no_sandbox)?;
        let group = self.group_of_nested(own, parent.as_ref());
        let (parent_sandbox, read_only) = match parent {
            Some(parent) => (Some(parent.directory), parent.read_only),
            None => (None, Vec::new()),
        };
        let mut needs_root = supported::needs_root(&info, &sandbox.path)?;
        if inside.is_some()
            && let Some(field) = needs_root.take()
        {
            return Err(format!(
                "'{field}' needs an image: without one, a container has what the one above it has"
            ));
        }
        let inside = inside.map(|inside| Box::new(inside.in_sandbox(&sandbox.path)));
        Ok(ContainerConfig {
            id: spec.id.join("."),
            needs_root,
            is_executor: false,
            inside,
            // It was brought into its networks under this name, alone or for its pod.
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
            parent_pid,
        })
    }

    /// In the group of the container above, which has the limits.
    fn group_of_nested(&self, own: &str, parent: Option<&LaunchInfo>) -> Option<cgroups::Wanted> {
        let groups = self.settings().tools.groups.as_ref().ok()?;
        let container = ContainerId::from(own);
        let path = match parent {
            Some(parent) => parent.group.as_ref()?.container.join(own),
            None => groups.path_of(&container),
        };
        Some(cgroups::Wanted {
            container,
            record: GroupRecord {
                path,
                is_always_limited: false,
            },
            resources: None,
        })
    }

    fn follow_nested(
        &self,
        id: ContainerPath,
        run: RunDir,
        mut child: Child,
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
            if let Err(error) = child.wait().await {
                tracing::warn!("cannot wait for the launcher of {}: {error}", id.join("."));
            }
            this.nested_ended(&id, &run).await;
        });
    }

    fn signal_nested(&self, known: &Nested, signal: Signal) {
        match known.processes {
            Some(processes) => self.send_signal(&known.run, processes, signal),
            // Whatever the signal, it is not started any more.
            None => drop(known.pending.send_replace(Some(Signal::KILL))),
        }
    }

    async fn nested_ended(&self, id: &ContainerPath, run: &RunDir) {
        let is_below = |other: &[String]| other.len() > id.len() && other.starts_with(id);
        let is_last = !self.nested().keys().any(|other| is_below(other));
        if is_last && self.is_out_of_the_way(run, &id.join(".")) {
            self.tell_exit(id, run.status());
        }
        self.clear_remains(run, run.sandbox()).await;
        self.destroy_where(is_below).await;
        self.tell_exit(id, run.status());
        if let Some(known) = self.nested().get(id) {
            known.is_cleared.send_replace(true);
        }
    }

    fn tell_exit(&self, id: &ContainerPath, exit: Exit) {
        if let Some(known) = self.nested().get_mut(id) {
            known.processes = None;
            known.exit.send_replace(Some(exit));
        }
    }

    /// Whether anything was launched below a container of the core.
    pub(super) fn has_nested(&self, container: &ContainerId) -> bool {
        let below = self.nested().keys().any(|id| is_below(id, container));
        below || self.has_session_below(container)
    }

    /// Ends and forgets what was launched below a container of the core.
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
            // The sender goes when the launch fails.
            let _ = is_cleared.wait_for(|is_cleared| *is_cleared).await;
            self.nested().remove(&id);
        }
    }

    /// Returns when a container has ended; none if there is no such container.
    pub async fn wait_for_end(&self, id: &ContainerPath) -> Option<Exit> {
        if let Some(mut exit) = self.watch_exit(id) {
            let ended = exit.wait_for(Option::is_some).await.ok()?;
            return *ended;
        }
        let own = id.last()?;
        let of_brain = || self.shared.exits.of(std::slice::from_ref(own));
        if let Some(exit) = self.shared.exits.of(id).or_else(of_brain) {
            return Some(exit);
        }
        // The container of a pod has no process: it ends when the core gives it up.
        let mut given_up = self.shared.exits.watch_given_up();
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

    /// Signals a container; false if there is none that runs.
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
            // Still being launched: whatever the signal, it is not started any more.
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
        // Its tasks have the processes.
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

    /// Forgets a container that has ended, and deletes its sandbox; false if there is no such
    /// container, and none above it.
    ///
    /// # Errors
    /// The container runs, or its files cannot be deleted.
    pub async fn remove_nested(&self, id: &ContainerPath) -> Result<bool, String> {
        let known = match self.nested().get(id) {
            Some(known) if !known.has_ended() => return Err(STILL_RUNS.into()),
            known => known.map(|known| (known.run.clone(), known.is_cleared.subscribe())),
        };
        let Some((run, mut is_cleared)) = known else {
            if self.session(id).is_some() || self.find_running(id).is_some() {
                return Err(STILL_RUNS.into());
            }
            let above = &id[..id.len().saturating_sub(1)];
            return Ok(self.shared.exits.forget(id) || self.find_running(above).is_some());
        };
        // The sender goes if somebody else removes it.
        let _ = is_cleared.wait_for(|is_cleared| *is_cleared).await;
        let removed = tokio::task::spawn_blocking(move || {
            if let Some(sandbox) = run.sandbox()
                && sandbox.exists()
            {
                fs::remove_dir_all(sandbox)?;
            }
            run.remove()
        });
        let removed = removed.await.map_err(|error| error.to_string())?;
        removed.map_err(|error| format!("Failed to remove the container: {error}"))?;
        self.nested().remove(id);
        Ok(true)
    }

    /// The containers of the API that run, with their processes.
    pub fn nested_containers(&self) -> Vec<(ContainerPath, Processes)> {
        let nested = self.nested();
        let running = nested
            .iter()
            .filter_map(|(id, known)| Some((id.clone(), known.processes?)));
        // A session has no launcher: its command is what everything else descends from.
        let sessions = self.open_sessions().into_iter().map(|(id, pid)| {
            let (launcher, command) = (pid, pid);
            (id, Processes { launcher, command })
        });
        running.chain(sessions).collect()
    }

    /// Takes up what was launched below a container in an earlier life of the agent.
    pub(super) async fn recover_below(&self, id: ContainerPath, run: RunDir) {
        let mut open = vec![(id, run)];
        while let Some((above, run)) = open.pop() {
            for name in run.names_below() {
                let found = run.below(&name);
                let id = [&above[..], &[name]].concat();
                self.take_up(id.clone(), &found).await;
                open.push((id, found));
            }
        }
    }

    /// Takes up one container of an earlier life.
    pub(super) async fn take_up(&self, id: ContainerPath, run: &RunDir) {
        // Read first: what is found dead loses its spec.
        let directory = run.directory();
        let mut known = Nested::new(run.clone());
        match Watch::open(run).await {
            Ok(watch) => {
                known.processes = Some(watch.processes);
                self.nested().insert(id.clone(), known);
                let (this, run) = (self.clone(), run.clone());
                tokio::spawn(async move {
                    if let Err(error) = watch.ended().await {
                        tracing::error!("cannot watch the launcher of {}: {error}", id.join("."));
                    }
                    this.nested_ended(&id, &run).await;
                });
                return;
            }
            Err(Found::Exited(status)) => {
                self.clear_remains(run, run.sandbox()).await;
                known.exit.send_replace(Some(Some(status)));
                known.is_cleared.send_replace(true);
            }
            Err(_) if run.processes().is_some() && run.sandbox().is_some() => {
                self.clear_remains(run, run.sandbox()).await;
                known.exit.send_replace(Some(None));
                known.is_cleared.send_replace(true);
            }
            Err(_) => {
                // A session, or a launch that came to nothing.
                if let (Some(session), Some(directory)) = (run.processes(), directory) {
                    // Walks /proc. Joining fails only if the runtime is going down.
                    let _ = tokio::task::spawn_blocking(move || {
                        signal::kill_abandoned_session(session.command, &directory);
                    })
                    .await;
                }
                if let Err(error) = run.remove() {
                    tracing::warn!("cannot remove the files of a container: {error}");
                }
                return;
            }
        }
        self.nested().insert(id, known);
    }

    fn nested(&self) -> MutexGuard<'_, BTreeMap<ContainerPath, Nested>> {
        // A panic elsewhere leaves the map whole: every change of it is one call.
        self.shared
            .nested
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a container lies below one of the core, whose ids are never used twice.
pub(super) fn is_below(id: &[String], container: &ContainerId) -> bool {
    let above = &id[..id.len().saturating_sub(1)];
    above.iter().any(|name| name == container.as_str())
}

pub(super) fn has_image(info: &ContainerInfo) -> bool {
    let mesos = info.mesos.as_ref();
    info.docker.is_some() || mesos.is_some_and(|mesos| mesos.image.is_some())
}

fn cannot_find(id: &[String]) -> String {
    format!("Container {} cannot be found", id.join("."))
}

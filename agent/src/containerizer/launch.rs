//! Launches a container and waits for it to exit. All kinds of containers use this path.

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use caprock_agent_core::launch_subject::Subject;
use caprock_agent_core::{Input, LaunchSpec, Limitation};
use caprock_model::ContainerId;
use caprock_model::exit::{ExitReport, PrologueFailure};
use caprock_process::pauses;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{NetworkInfo, Resource, value};
use rustix::process::Signal;
use tokio::sync::watch;

use super::container_config::ContainerConfig;
use super::error::Error;
use super::launchers::{Launcher, Request};
use super::prepare::Prepared;
use super::rootfs::Provided;
use super::short::Outcome;
use super::state::Containerizer;
use super::subject;
use super::templates::Templates;
use crate::container::ledger::ShortExit;
use crate::container::run_dir::{Processes, RunDir};
use crate::container::sandbox::Owner;
use crate::container::signal;

/// Pulls that finish faster than this are not reported to the state machine.
const QUICK_PULL: Duration = Duration::from_secs(1);

/// A launcher that takes longer to start its command may hang because of the machine.
pub(super) const SLOW_START: Duration = Duration::from_secs(30);

/// A container whose command is running.
#[derive(Debug)]
pub(super) struct Started {
    pub launcher: Launcher,
    pub processes: Processes,
    /// The container's networks and addresses; empty in the host network.
    pub networks: Vec<NetworkInfo>,
}

/// The result of a successful launch.
#[derive(Debug)]
enum Launched {
    Started(Started),
    /// A short task has already exited.
    Exited(ShortExit),
    /// The launcher of a short task was killed.
    Lost,
}

/// The most severe signal that the container was sent.
pub(super) type Signals = watch::Receiver<Option<Signal>>;

impl Containerizer {
    /// Launches the container of an executor or a task, and waits for it to exit.
    pub(super) async fn run(self, spec: LaunchSpec, signals: Signals) {
        let container = spec.container.clone();
        let needed = subject::of_launch(&spec, self.settings().tools.engine.is_some());
        // The launch is boxed, because its future is much larger than that of the wait.
        match Box::pin(self.start_when_able(spec, &needed, signals)).await {
            Ok(Launched::Exited(exit)) => self.ended_short(container, exit).await,
            Ok(Launched::Lost) => self.ended(&container).await,
            Ok(Launched::Started(Started {
                mut launcher,
                processes,
                networks,
            })) => {
                // Store the PIDs first, so that the container can be signalled as soon as it is
                // reported.
                self.deliver_pending(&container, processes);
                self.notify(Input::ContainerStarted {
                    container: container.clone(),
                    pid: processes.command,
                    networks,
                })
                .await;
                launcher.exited().await;
                self.ended(&container).await;
            }
            Err(error) => {
                self.live().remove(&container);
                self.settings().tools.gpus.release(&container);
                tracing::warn!(%container, %error, "cannot launch container");
                if let Some(subject) = subject::suspected(needed, &error) {
                    self.notify(Input::LaunchSuspect(subject)).await;
                }
                let message = error.to_string();
                self.notify(Input::ContainerFailed { container, message })
                    .await;
            }
        }
    }

    /// Starts the container of an executor or a task, as soon as the agent lacks nothing for it.
    async fn start_when_able(
        &self,
        spec: LaunchSpec,
        needed: &Subject,
        signals: Signals,
    ) -> Result<Launched, Error> {
        if let Some(pause) = spec.pause {
            let mut signals = signals.clone();
            tokio::select! {
                () = tokio::time::sleep(Duration::from_secs_f64(pause.seconds_f64())) => {}
                _ = signals.wait_for(Option::is_some) => return Err(Error::Killed),
            }
        }
        let mut waits = self.waits_of(&spec, signals.clone());
        loop {
            let permit = self.admit(&mut waits).await?;
            let attempt = async {
                let (spec, templates) = self.with_secrets(spec.clone(), signals.clone()).await?;
                self.start_once(spec, templates, signals.clone()).await
            };
            let error = match permit.during(Box::pin(attempt)).await {
                Ok(started) => return Ok(started),
                Err(error) => error,
            };
            // No gauge shows a limit such as `ulimit -u`, but a canary fails under it too.
            if error.is_lack() {
                self.notify(Input::LaunchSuspect(needed.clone())).await;
            }
            self.outwait(&spec, error, &mut waits).await?;
        }
    }

    /// Makes one attempt, on a reused launcher if the task is short.
    async fn start_once(
        &self,
        spec: LaunchSpec,
        templates: Templates,
        signals: Signals,
    ) -> Result<Launched, Error> {
        let Some(groups) = self.groups_for_short(&spec) else {
            let describe = |this: &Self| this.config_of(spec, templates, true);
            let started = Box::pin(self.start(describe, signals)).await;
            return started.map(Launched::Started);
        };
        let start = Box::pin(self.start_short(spec, templates, groups, signals));
        Ok(
            match self.suspect_if_slow(Subject::Commands, start).await? {
                Outcome::Exited(exit) => Launched::Exited(exit),
                Outcome::Lost => Launched::Lost,
                Outcome::Started(launcher, processes) => Launched::Started(Started {
                    launcher,
                    processes,
                    networks: Vec::new(),
                }),
            },
        )
    }

    /// Delivers tokens, replaces references to secrets with values, and separates the templates.
    async fn with_secrets(
        &self,
        mut spec: LaunchSpec,
        mut signals: Signals,
    ) -> Result<(LaunchSpec, Templates), Error> {
        let mut templates = Templates::take(&mut spec);
        let resolver = &self.settings().secrets;
        let resolve = async {
            self.deliver_identity(&mut spec).await?;
            Ok::<_, Error>(resolver.resolve(Owner::of(&spec), &mut spec).await?)
        };
        tokio::select! {
            biased;
            resolved = resolve => resolved?,
            _ = signals.wait_for(Option::is_some) => return Err(Error::Killed),
        }
        templates.take_secrets(&mut spec);
        Ok((spec, templates))
    }

    /// Starts a container. `describe` runs on a blocking thread, because it does file I/O.
    pub(super) async fn start(
        &self,
        describe: impl FnOnce(&Self) -> Result<ContainerConfig, Error> + Send + 'static,
        signals: Signals,
    ) -> Result<Started, Error> {
        let this = self.clone();
        let prepared = tokio::task::spawn_blocking(move || this.prepare(describe(&this)?));
        let prepared = prepared.await??;
        let run = prepared.run.clone();
        let network = prepared.root.as_ref().map(|root| root.id.clone());
        let mut started = Box::pin(self.provide_and_spawn(prepared, signals.clone())).await;
        if let (Ok(launched), Some(_)) = (&mut started, run.engine())
            && let Err(error) = self.started_by_engine(&run, launched, signals).await
        {
            started = Err(error);
        }
        if started.is_err() {
            self.clean_up(&run).await;
            if let (Some(id), Ok(networks)) = (network, &self.settings().tools.networks) {
                networks.detach(&id).await;
            }
            forget(run).await;
        }
        started
    }

    /// Waits until the Docker engine has started the container, or kills its client.
    async fn started_by_engine(
        &self,
        run: &RunDir,
        launched: &mut Started,
        mut signals: Signals,
    ) -> Result<(), Error> {
        let begun = tokio::select! {
            begun = self.wait_for_engine(run, &launched.launcher) => begun,
            _ = signals.wait_for(Option::is_some) => Err(Error::Killed),
        };
        match begun {
            Ok(networks) => launched.networks = networks,
            Err(error) => {
                let (run, processes) = (run.clone(), launched.processes);
                let killed = move || signal::send(&run, processes, Signal::KILL);
                // Awaiting the task fails only during shutdown.
                let _ = tokio::task::spawn_blocking(killed).await;
                launched.launcher.exited().await;
                return Err(error);
            }
        }
        Ok(())
    }

    async fn provide_and_spawn(
        &self,
        mut prepared: Prepared,
        mut signals: Signals,
    ) -> Result<Started, Error> {
        let (fetched, is_fetched) = watch::channel(false);
        let fetch = async {
            let patterns = match &prepared.trees {
                Some(trees) => Box::pin(self.unpack_trees(trees)).await?,
                None => Vec::new(),
            };
            self.fetch(&prepared).await?;
            fetched.send_replace(true);
            Ok::<_, Error>(patterns)
        };
        let provide = async {
            match &prepared.root {
                // The future is large, and most containers do not need it.
                Some(root) => Box::pin(self.provide(root, &prepared.stderr, is_fetched))
                    .await
                    .map(Some),
                None => Ok(None),
            }
        };
        let provided = Box::pin(async {
            tokio::select! {
                provided = async { tokio::try_join!(fetch, provide) } => provided,
                _ = signals.wait_for(Option::is_some) => Err(Error::Killed),
            }
        });
        // Only a stall ends a job's download, as it does the pull of an image.
        let of_job = prepared.trees.is_some() || prepared.items.iter().any(|it| it.is_of_job);
        let provided = if prepared.root.is_some() || of_job {
            self.report_if_slow(&prepared.id, provided).await
        } else {
            provided.await
        };
        if !prepared.items.is_empty() {
            self.shared.counts.fetched(provided.is_ok());
        }
        let (patterns, provided) = provided?;
        let environment = match &mut prepared.root {
            Some(root) => &mut root.environment,
            None => &mut prepared.launch_info.environment,
        };
        super::sandbox_ignore::complete(environment, &patterns);
        if signals.borrow().is_some() {
            return Err(Error::Killed);
        }
        Box::pin(self.spawn(prepared, provided, signals)).await
    }

    /// Reports a slow pull or download to the state machine, which pauses the registration timeout.
    async fn report_if_slow<T>(&self, id: &str, provided: impl Future<Output = T>) -> T {
        let mut provided = pin!(provided);
        if let Ok(provided) = tokio::time::timeout(QUICK_PULL, provided.as_mut()).await {
            return provided;
        }
        self.notify(Input::PullBegan(id.into())).await;
        let provided = provided.await;
        self.notify(Input::PullEnded(id.into())).await;
        provided
    }

    async fn spawn(
        &self,
        prepared: Prepared,
        provided: Option<Provided>,
        signals: Signals,
    ) -> Result<Started, Error> {
        let networks = provided.as_ref().map(Provided::networks);
        let subject = provided
            .as_ref()
            .map_or(Subject::Commands, |_| Subject::Containers);
        let this = self.clone();
        let create = move || {
            let (files, private) = &prepared.files;
            files.place(&prepared.run, private)?;
            // `provided` holds the images until the bundle record names their layers.
            let root = prepared.root.zip(provided.as_ref());
            this.create(&prepared.run, prepared.launch_info, prepared.group, root)
        };
        let created = tokio::task::spawn_blocking(create).await;
        let request = Request {
            run: RunDir::of_spec(&created??),
            stdout: prepared.stdout,
            stderr: prepared.stderr,
        };
        let start = async {
            let server = &self.shared.fork_server;
            let launched = server.launch(&request, signals, || self.fork_server_command());
            let (launcher, processes) = launched.await?;
            Ok(Started {
                processes,
                launcher,
                networks: networks.unwrap_or_default(),
            })
        };
        self.suspect_if_slow(subject, start).await
    }

    async fn suspect_if_slow<T>(&self, subject: Subject, start: impl Future<Output = T>) -> T {
        let mut start = pin!(start);
        loop {
            match pauses::timeout(SLOW_START, start.as_mut()).await {
                Ok(started) => return started,
                Err(_) => self.notify(Input::LaunchSuspect(subject.clone())).await,
            }
        }
    }

    fn deliver_pending(&self, container: &ContainerId, processes: Processes) {
        let mut live = self.live();
        if let Some(entry) = live.get_mut(container) {
            entry.processes = Some(processes);
            let pending = *entry.pending.borrow();
            if let Some(signal) = pending {
                self.send_signal(&self.run_dir(container), processes, signal);
            }
        }
    }

    /// Reports the start and the exit of a short task, which has left nothing to clean up.
    async fn ended_short(&self, container: ContainerId, exit: ShortExit) {
        let wait_status = Some(exit.status);
        self.release(&container, wait_status);
        let sandbox = || self.shared.short_sandboxes.lock().get(&container).cloned();
        let prologue_failed = has_prologue_failed(sandbox, wait_status);
        self.notify(Input::ContainerStarted {
            container: container.clone(),
            pid: exit.pid,
            networks: Vec::new(),
        })
        .await;
        self.notify(Input::ContainerExited {
            container,
            wait_status,
            limitation: None,
            used: exit.used,
            prologue_failed,
        })
        .await;
    }

    /// Frees the GPUs of a container that has exited, and notifies those who wait for it.
    fn release(&self, container: &ContainerId, wait_status: Option<i32>) {
        self.settings().tools.gpus.release(container);
        self.shared
            .exits
            .remember(vec![container.to_string()], wait_status);
        if let Some(live) = self.live().remove(container) {
            live.exit.send_replace(Some(wait_status));
        }
    }

    /// Reports the exit of a container whose launcher has exited.
    pub(super) async fn ended(&self, container: &ContainerId) {
        let run = self.run_dir(container);
        // The launcher's PID may be reused during the cleanup.
        if let Some(live) = self.live().get_mut(container) {
            live.processes = None;
        }
        // A container with its own sandbox is cleaned up later, when the state machine releases it.
        if run.sandbox().is_none() || !self.can_defer_cleanup(&run, container.as_str()) {
            self.clean_up(&run).await;
        }
        let wait_status = run.status();
        self.release(container, wait_status);
        if wait_status.is_none() {
            tracing::warn!(%container, "the launcher was killed");
        }
        let container = container.clone();
        self.notify(Input::ContainerExited {
            container,
            wait_status,
            limitation: limitation_of(&run),
            used: run.consumption(),
            prologue_failed: has_prologue_failed(|| run.directory(), wait_status),
        })
        .await;
    }
}

/// Returns whether a container has exited with the code and the mark of a job's failed prologue.
/// The task controls that file, so it is neither opened nor followed.
pub(super) fn has_prologue_failed(
    sandbox: impl FnOnce() -> Option<PathBuf>,
    wait_status: Option<i32>,
) -> bool {
    let failure = wait_status.and_then(|it| ExitReport::of_wait_status(it).as_prologue_failure());
    let Some(sandbox) = failure.and_then(|_| sandbox()) else {
        return false;
    };
    match sandbox.join(PrologueFailure::MARK).symlink_metadata() {
        Ok(_) => true,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
        Err(error) => {
            tracing::warn!(?sandbox, %error, "cannot determine whether a command has started");
            false
        }
    }
}

/// Returns the limit that a container was killed for exceeding, if any.
pub(super) fn limitation_of(run: &RunDir) -> Option<Limitation> {
    let exceeded = run.limitation()?;
    if exceeded.is_processes {
        return Some(Limitation {
            reason: Reason::ContainerLimitation,
            message: exceeded.message,
            resources: Vec::new(),
        });
    }
    let value = exceeded.used_bytes as f64 / 1_048_576.0;
    let (name, reason) = match exceeded.is_disk {
        true => ("disk", Reason::ContainerLimitationDisk),
        false => ("mem", Reason::ContainerLimitationMemory),
    };
    let used = Resource {
        name: name.into(),
        r#type: value::Type::Scalar.into(),
        scalar: Some(value::Scalar { value }),
        ..Resource::default()
    };
    Some(Limitation {
        reason,
        message: exceeded.message,
        resources: vec![used],
    })
}

async fn forget(run: RunDir) {
    // Awaiting the task fails only during shutdown.
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || run.clear()).await {
        tracing::warn!(%error, "cannot clear a run directory");
    }
}

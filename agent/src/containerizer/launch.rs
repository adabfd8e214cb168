//! The one way to launch a container, from its description to its end.

use std::io;
use std::pin::pin;
use std::time::Duration;

use caprock_agent_core::{Input, LaunchSpec, Limitation};
use caprock_model::ContainerId;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{CommandInfo, NetworkInfo, Resource, value};
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;
use tokio::process::Child;
use tokio::sync::watch;

use super::Containerizer;
use super::container_config::ContainerConfig;
use super::prepare::Prepared;
use super::rootfs::Provided;
use super::run_dir::{Processes, RunDir};
use super::signal;

/// What is there within this time is not worth a word.
const QUICK_PULL: Duration = Duration::from_secs(1);
const KILLED: &str = "Container destroyed while it was being launched";

/// A container whose command runs.
#[derive(Debug)]
pub(super) struct Started {
    pub child: Child,
    pub processes: Processes,
    /// With the addresses of the container; none if it has only the host's.
    pub networks: Vec<NetworkInfo>,
}

/// The worst signal that came before there was a process.
pub(super) type Signals = watch::Receiver<Option<Signal>>;

impl Containerizer {
    /// Runs the container of an executor or a task to its end.
    pub(super) async fn run(self, spec: LaunchSpec, signals: Signals) {
        let container = spec.container.clone();
        // A launch needs much more memory than the wait for the end.
        let started = Box::pin(self.start(|this| this.config_of(spec), signals)).await;
        match started {
            Ok(Started {
                child,
                processes,
                networks,
            }) => {
                // Before it is told: who hears of it can signal and measure it at once.
                self.deliver_pending(&container, processes);
                self.tell(Input::ContainerStarted {
                    container: container.clone(),
                    pid: processes.command,
                    networks,
                })
                .await;
                self.wait(child, &container).await;
            }
            Err(message) => {
                self.live().remove(&container);
                self.settings().tools.gpus.release(&container);
                tracing::warn!(%container, "cannot launch the container: {message}");
                self.tell(Input::ContainerFailed { container, message })
                    .await;
            }
        }
    }

    /// Starts a container. It is described when its turn comes, as that takes files.
    pub(super) async fn start(
        &self,
        describe: impl FnOnce(&Self) -> Result<ContainerConfig, String> + Send + 'static,
        signals: Signals,
    ) -> Result<Started, String> {
        let this = self.clone();
        let prepared = tokio::task::spawn_blocking(move || this.prepare(describe(&this)?));
        let prepared = prepared.await.map_err(|error| error.to_string())??;
        let run = prepared.run.clone();
        let network = prepared.root.as_ref().map(|root| root.id.clone());
        let mut started = self.provide_and_spawn(prepared, signals.clone()).await;
        if let (Ok(launched), Some(_)) = (&mut started, run.engine())
            && let Err(message) = self.started_by_engine(&run, launched, signals).await
        {
            started = Err(message);
        }
        if started.is_err() {
            self.clear_remains(&run, None).await;
            if let (Some(id), Ok(networks)) = (network, &self.settings().tools.networks) {
                networks.detach(&id).await;
            }
            forget(run);
        }
        started
    }

    /// Returns when the Docker engine runs what its client was told to run.
    async fn started_by_engine(
        &self,
        run: &RunDir,
        launched: &mut Started,
        mut signals: Signals,
    ) -> Result<(), String> {
        let begun = tokio::select! {
            begun = self.wait_for_engine(run, &mut launched.child) => begun,
            _ = signals.wait_for(Option::is_some) => Err(KILLED.into()),
        };
        match begun {
            Ok(networks) => launched.networks = networks,
            Err(message) => {
                let processes = launched.processes;
                let killed = move || signal::send(processes, Signal::KILL);
                // Joining fails only if the runtime is going down.
                let _ = tokio::task::spawn_blocking(killed).await;
                let ended = launched.child.wait().await;
                ended.map_err(|error| format!("{message}; its client does not end: {error}"))?;
                return Err(message);
            }
        }
        Ok(())
    }

    async fn provide_and_spawn(
        &self,
        prepared: Prepared,
        mut signals: Signals,
    ) -> Result<Started, String> {
        let (fetched, is_fetched) = watch::channel(false);
        let fetch = async {
            self.fetch(&prepared).await?;
            fetched.send_replace(true);
            Ok::<_, String>(())
        };
        let provide = async {
            match &prepared.root {
                // Large, and most containers do without.
                Some(root) => Box::pin(self.provide(root, &prepared.stderr, is_fetched))
                    .await
                    .map(Some),
                None => Ok(None),
            }
        };
        let provided = Box::pin(async {
            tokio::select! {
                provided = async { tokio::try_join!(fetch, provide) } => provided,
                _ = signals.wait_for(Option::is_some) => Err(KILLED.into()),
            }
        });
        let provided = match &prepared.root {
            Some(root) => self.without_hurry(&root.id, provided).await,
            None => provided.await,
        };
        if !prepared.items.is_empty() {
            self.shared.counts.fetched(provided.is_ok());
        }
        let ((), provided) = provided?;
        if signals.borrow().is_some() {
            return Err(KILLED.into());
        }
        self.spawn(prepared, provided).await
    }

    /// Tells the core of images that take their time.
    async fn without_hurry<T>(&self, id: &str, provided: impl Future<Output = T>) -> T {
        let mut provided = pin!(provided);
        if let Ok(provided) = tokio::time::timeout(QUICK_PULL, provided.as_mut()).await {
            return provided;
        }
        self.tell(Input::PullBegan(id.into())).await;
        let provided = provided.await;
        self.tell(Input::PullEnded(id.into())).await;
        provided
    }

    async fn spawn(
        &self,
        prepared: Prepared,
        provided: Option<Provided>,
    ) -> Result<Started, String> {
        let failed = |error: io::Error| format!("Failed to start the launcher: {error}");
        let networks = provided.as_ref().map(Provided::networks);
        let this = self.clone();
        let create = move || {
            // Its images stay until the files name their layers.
            let root = prepared.root.zip(provided.as_ref());
            this.create(&prepared.run, prepared.launch_info, prepared.group, root)
        };
        let created = tokio::task::spawn_blocking(create).await;
        let spec_path = created.map_err(|error| error.to_string())??;
        let (reader, writer) = io::pipe().map_err(failed)?;
        let mut child = {
            let mut command =
                tokio::process::Command::from(self.launcher_command([spec_path.into()]));
            // The launcher answers on its standard input: the other two are the container's.
            command
                .stdin(writer)
                .stdout(prepared.stdout)
                .stderr(prepared.stderr);
            command.spawn().map_err(failed)?
        };
        let answer = read_answer(reader.into()).await.map_err(failed)?;
        let Some(command) = answer
            .strip_prefix("started ")
            .and_then(|pid| pid.parse().ok())
        else {
            // It ends by itself; it must not be there when the files go.
            let _ = child.wait().await;
            return Err(match answer.strip_prefix("error ") {
                Some(cause) => cause.to_string(),
                None => "the launcher ended without an answer".into(),
            });
        };
        let launcher = child.id().unwrap_or_default();
        Ok(Started {
            child,
            processes: Processes { launcher, command },
            networks: networks.unwrap_or_default(),
        })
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

    async fn wait(&self, mut child: Child, container: &ContainerId) {
        if let Err(error) = child.wait().await {
            tracing::warn!(%container, "cannot wait for the launcher: {error}");
        }
        self.ended(container).await;
    }

    /// The launcher has ended: tells what is known about the command.
    pub(super) async fn ended(&self, container: &ContainerId) {
        let run = self.run_dir(container);
        // A container with a sandbox of its own is given up by the core as soon as that hears of
        // the end, and then all of it is cleared away.
        if run.sandbox().is_none() || !self.is_out_of_the_way(&run, container.as_str()) {
            self.clear_remains(&run, run.directory()).await;
        }
        self.settings().tools.gpus.release(container);
        let wait_status = run.status();
        self.shared
            .exits
            .remember(vec![container.to_string()], wait_status);
        if let Some(live) = self.live().remove(container) {
            live.exit.send_replace(Some(wait_status));
        }
        if wait_status.is_none() {
            tracing::warn!(%container, "the launcher was killed");
        }
        let container = container.clone();
        self.tell(Input::ContainerExited {
            container,
            wait_status,
            limitation: limitation_of(&run),
        })
        .await;
    }
}

/// Why the system ended a container, if it did.
pub(super) fn limitation_of(run: &RunDir) -> Option<Limitation> {
    let exceeded = run.limitation()?;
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

/// The program of a command, and its arguments with its name first.
pub(super) fn program_of(command: &CommandInfo) -> Result<(String, Vec<String>), String> {
    let value = command.value.clone().unwrap_or_default();
    let (program, arguments) = if command.shell() {
        (
            "/bin/sh".to_string(),
            vec!["sh".to_string(), "-c".to_string(), value],
        )
    } else if command.arguments.is_empty() {
        (value.clone(), vec![value])
    } else {
        (value, command.arguments.clone())
    };
    if program.is_empty() {
        return Err("the command has no value".into());
    }
    Ok((program, arguments))
}

async fn read_answer(reader: std::os::fd::OwnedFd) -> io::Result<String> {
    let mut line = String::new();
    let receiver = pipe::Receiver::from_owned_fd(reader)?;
    BufReader::new(receiver).read_line(&mut line).await?;
    Ok(line.trim_end().to_string())
}

fn forget(run: RunDir) {
    tokio::task::spawn_blocking(move || {
        if let Err(error) = run.clear() {
            tracing::warn!("cannot remove a run dir: {error}");
        }
    });
}

//! Starts, signals and forgets containers, and tells the driver what became of them. A
//! container is all that descends from the command of a launcher; it survives the agent.
//!
//! ```text
//!  executors, tasks ─► container_config ─┐          ┌─► fetcher
//!  users of the API ─► nested ───────────┴─► launch ┴─► launcher ─► command
//!                                              │  run_dir ▲
//!                          signal, recover ────┴──────────┘
//! ```
//!
//! Reading order: `container_config` is what is to be launched, with `sandbox`, `environment`,
//! `supported` and `rlimit`; `launch` does it; `run_dir`, `signal` and `recover` are its life; then
//! come `nested` and `session`, which users of the agent's API launch.

pub mod account;
pub mod cgroups;
mod cleanup;
pub mod collector;
mod container_config;
mod counts;
mod disk;
pub mod engine;
pub mod environment;
pub mod exec;
mod exits;
mod fetch;
mod gpus;
mod home;
mod image_collector;
pub mod isolation;
mod launch;
pub mod limits;
mod namespaces;
pub mod nested;
mod pod;
mod prepare;
mod recover;
mod registry_login;
mod rlimit;
mod rootfs;
pub mod run_dir;
pub mod sandbox;
pub mod session;
mod signal;
pub mod statistics;
mod supported;
#[cfg(test)]
pub(crate) mod test_support;
pub mod tools;
mod watch;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use caprock_agent_core::{ContainerResources, Input, LaunchSpec, Volume, VolumeMount};
use caprock_images::Images;
use caprock_model::{ContainerId, DurationMs};
use caprock_process::open_files;
use caprock_runtime::Root;
use rustix::process::Signal;
use tokio::sync::watch as channel;

use crate::config::ImageGc;
use crate::disk_reserve;
use crate::inbox::Inbox;
use crate::launcher::OPEN_FILES;
use crate::volumes;
use collector::Collector;
pub use collector::Policy as CollectionPolicy;
use counts::Counts;
pub use exits::Exit;
use exits::Exits;
use nested::Nested;
pub use recover::Survivors;
use run_dir::{Grace, LaunchInfo, Processes, RunDir};
use session::Sessions;
pub use signal::kill_session;
use tools::Tools;

/// What is the same for all containers.
#[derive(Debug, Clone)]
pub struct Settings {
    pub work_dir: PathBuf,
    pub environment: environment::Settings,
    /// `--switch_user`
    pub switch_user: bool,
    /// `--frameworks_home`
    pub frameworks_home: Option<PathBuf>,
    /// `--fetcher_stall_timeout`
    pub fetcher_stall_timeout: DurationMs,
    /// The program that is the launcher, and the arguments before the launcher's own.
    pub launcher_program: PathBuf,
    pub launcher_arguments: Vec<String>,
    pub collection: CollectionPolicy,
    /// `--image_gc_delay`
    pub image_gc_delay: DurationMs,
    /// `--image_gc_config`
    pub image_gc: Option<ImageGc>,
    pub tools: Tools,
}

impl Settings {
    /// The folder of the run dirs.
    pub fn containers_dir(&self) -> PathBuf {
        self.work_dir.join("containers")
    }
}

/// A handle; cheap to clone.
#[derive(Debug, Clone)]
pub struct Containerizer {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    settings: Settings,
    inbox: Inbox,
    /// The containers that have a process, or will have one.
    live: Mutex<BTreeMap<ContainerId, Live>>,
    sessions: Sessions,
    nested: Mutex<BTreeMap<ContainerPath, Nested>>,
    /// Held while the container of a pod is made.
    making_pod: Mutex<()>,
    /// Held while a pod is brought into its networks.
    joining_pod: tokio::sync::Mutex<()>,
    disk_usage: Mutex<BTreeMap<ContainerId, disk::Usage>>,
    exits: Exits,
    collector: Collector,
    counts: Arc<Counts>,
}

/// A container by its ids from the outermost: that of a pod comes before that of its task.
pub type ContainerPath = Vec<String>;

/// A container between the order to launch it and the end of its launcher.
#[derive(Debug)]
struct Live {
    processes: Option<Processes>,
    /// The worst signal that came before there was a process; the launch looks at it.
    pending: channel::Sender<Option<Signal>>,
    /// How it ended.
    exit: channel::Sender<Option<Exit>>,
}

impl Containerizer {
    /// Nothing is started by this; the folders are made.
    pub fn new(settings: Settings, inbox: Inbox) -> std::io::Result<Self> {
        std::fs::create_dir_all(settings.containers_dir())?;
        volumes::clear_leftovers(&settings.work_dir);
        let counts = Arc::new(Counts::default());
        image_collector::start(&settings);
        let collector = Collector::start(&settings, Arc::clone(&counts));
        let live = Mutex::new(BTreeMap::new());
        Ok(Self {
            shared: Arc::new(Shared {
                settings,
                inbox,
                live,
                sessions: Sessions::default(),
                nested: Mutex::default(),
                making_pod: Mutex::default(),
                joining_pod: tokio::sync::Mutex::default(),
                disk_usage: Mutex::default(),
                exits: Exits::default(),
                collector,
                counts,
            }),
        })
    }

    /// Starts a container. The inbox gets either ContainerStarted and later ContainerExited,
    /// or ContainerFailed.
    pub fn launch(&self, spec: LaunchSpec) {
        let (pending, signals) = channel::channel(None);
        let container = spec.container.clone();
        self.live().insert(
            container,
            Live {
                processes: None,
                pending,
                exit: channel::Sender::new(None),
            },
        );
        let this = self.clone();
        tokio::spawn(async move { this.run(spec, signals).await });
    }

    /// Signals all processes of a container; one that is still being launched is not
    /// started, or gets the signal as soon as it is.
    pub fn signal(&self, container: &ContainerId, signal: Signal) {
        let live = self.live();
        let Some(entry) = live.get(container) else {
            return;
        };
        match entry.processes {
            // With the lock: a signal that waited for the process must not come after this one.
            Some(processes) => self.send_signal(&self.run_dir(container), processes, signal),
            None => entry.pending.send_modify(|pending| {
                if *pending != Some(Signal::KILL) {
                    *pending = Some(signal);
                }
            }),
        }
    }

    /// SIGTERM starts the grace period of the container, and SIGKILL ends it.
    fn send_signal(&self, run: &RunDir, processes: Processes, signal: Signal) {
        let noted = match signal {
            Signal::TERM => run.begin_grace(Grace::Signalled),
            Signal::KILL => run.end_grace(),
            _ => Ok(()),
        };
        if let Err(error) = noted {
            tracing::warn!(%error, "cannot change the grace period of a container");
        }
        let (counts, run) = (Arc::clone(&self.shared.counts), run.clone());
        // Walks /proc.
        tokio::task::spawn_blocking(move || {
            let bundle = run.bundle().ok().flatten().map(|record| record.bundle);
            match bundle.filter(|bundle| bundle.root != Root::Host) {
                Some(bundle) if signal != Signal::KILL => {
                    signal::send_to_main(&bundle, processes, signal);
                }
                _ => {
                    if !signal::send(processes, signal) && signal == Signal::KILL {
                        counts.destroy_errors.add_one();
                    }
                }
            }
        });
    }

    /// The executor in a container has been told to shut down. What it leaves behind gets SIGTERM
    /// then, and may go on until it is killed.
    pub fn give_grace(&self, container: &ContainerId) {
        if !self.live().contains_key(container) {
            return;
        }
        if let Err(error) = self.run_dir(container).begin_grace(Grace::WhenCommandEnds) {
            tracing::warn!(%container, "cannot begin the grace period: {error}");
        }
    }

    /// What a container may use has changed. One that is still being launched gets the limits
    /// before its first process.
    pub fn update(&self, container: &ContainerId, resources: ContainerResources) {
        self.update_disk_limit(container, &resources);
        self.settings().tools.gpus.resize(container, &resources);
        if let Some(handed) = self.run_dir(container).engine() {
            let container = container.clone();
            tokio::spawn(async move {
                if let Err(error) = handed.update(&resources).await {
                    tracing::warn!(%container, "cannot change what a container may use: {error}");
                }
            });
            return;
        }
        let Ok(groups) = &self.settings().tools.groups else {
            return;
        };
        groups.note(container, resources);
        let (groups, run) = (Arc::clone(groups), self.run_dir(container));
        let container = container.clone();
        // Less memory may have to be freed first.
        tokio::task::spawn_blocking(move || {
            if let Err(error) = groups.apply(&container, &run) {
                tracing::warn!(%container, "cannot change what a container may use: {error}");
            }
        });
    }

    /// Sets the limit of a container's memory, until its tasks change.
    pub async fn limit_memory(
        &self,
        container: &ContainerId,
        megabytes: f64,
    ) -> Result<(), String> {
        let run = self.run_dir(container);
        if let Some(handed) = run.engine() {
            return handed.limit_memory(megabytes).await;
        }
        let (Ok(groups), Some(record)) = (&self.settings().tools.groups, run.group()) else {
            return Err("the container has no control group".to_owned());
        };
        let groups = Arc::clone(groups);
        let limited = tokio::task::spawn_blocking(move || groups.limit_memory(&record, megabytes));
        limited
            .await
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| error.to_string())
    }

    /// The container is over: what was launched below it ends, too, and the sandbox may go
    /// after the collection delay.
    pub fn collect(&self, container: &ContainerId) {
        let run = self.run_dir(container);
        // From here on nothing more can be launched below it.
        if let Err(error) = run.give_up() {
            tracing::warn!(%container, "cannot give up a container: {error}");
        }
        self.shared.exits.given_up();
        self.settings().tools.gpus.release(container);
        if let Ok(groups) = &self.settings().tools.groups {
            groups.forget(container);
        }
        let (this, container) = (self.clone(), container.clone());
        if !this.has_nested(&container) && run.group().is_none() {
            return this.shared.collector.collect(container, run);
        }
        tokio::spawn(async move {
            this.destroy_below(&container).await;
            // That of a pod, which has no process whose end could be noticed.
            this.clear_remains(&run, None).await;
            if let Ok(networks) = &this.settings().tools.networks {
                networks.detach(container.as_str()).await;
            }
            this.shared.collector.collect(container, run);
        });
    }

    /// Makes the folders of volumes, unless they are there.
    pub fn make_volumes(&self, all: &[Volume]) -> Result<(), String> {
        let work_dir = &self.settings().work_dir;
        let made = match volumes::make(work_dir, all) {
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                disk_reserve::make_room(work_dir);
                volumes::make(work_dir, all)
            }
            other => other,
        };
        made.map_err(|error| format!("cannot make persistent volumes: {error}"))
    }

    /// Deletes volumes with all that is in them.
    pub fn delete_volumes(&self, all: &[Volume]) -> Result<(), String> {
        volumes::delete(&self.settings().work_dir, all)
            .map_err(|error| format!("cannot delete persistent volumes: {error}"))
    }

    /// Shows volumes to a container that runs. It is too late to make them read-only then.
    pub fn link_volumes(&self, container: &ContainerId, mounts: &[VolumeMount]) {
        let run = self.run_dir(container);
        let Some(sandbox) = run.sandbox() else {
            return;
        };
        if run.bundle().is_ok_and(|found| found.is_some()) {
            tracing::warn!(%container, "cannot see volumes of its tasks: it has a root of its own");
            return;
        }
        for mount in mounts.iter().filter(|mount| mount.read_only) {
            let id = &mount.volume.id;
            tracing::warn!(%container, "can write to volume '{id}', which it asked to read only");
        }
        let account = run.read_spec().ok().and_then(|spec| spec.account);
        let work_dir = &self.settings().work_dir;
        if let Err(error) = volumes::link(work_dir, &sandbox, mounts, account.as_ref()) {
            tracing::warn!(%container, "{error}");
        }
    }

    /// What the container is, for its checks: they run in the same environment.
    pub fn spec(&self, container: &ContainerId) -> std::io::Result<LaunchInfo> {
        self.run_dir(container).read_spec()
    }

    /// Metrics by name: what was done since the process started, and what is now.
    pub fn metrics(&self) -> impl Iterator<Item = (&'static str, f64)> {
        let settings = self.settings();
        let age_limit = settings.collection.age_limit(&settings.work_dir);
        let age_limit = (
            "slave/executor_directory_max_allowed_age_secs",
            age_limit.seconds_f64(),
        );
        let images = settings.tools.images.as_ref().map(Images::metrics);
        let images = images.unwrap_or_default();
        let of_images = [
            ("containerizer/images/pulls", images.pulls as f64),
            ("containerizer/images/pulls_failed", images.failures as f64),
            ("containerizer/images/pulled_bytes", images.bytes as f64),
            ("containerizer/images/pull_secs", images.seconds),
            ("containerizer/images/kept", images.images as f64),
            (
                "containerizer/images/kept_bytes",
                images.bytes_on_disk as f64,
            ),
        ];
        let counts = self.shared.counts.values().into_iter();
        counts.chain([age_limit]).chain(of_images)
    }

    /// Settings of this containerizer.
    pub fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    fn run_dir(&self, container: &ContainerId) -> RunDir {
        RunDir::new(&self.shared.settings.containers_dir(), container)
    }

    fn live(&self) -> MutexGuard<'_, BTreeMap<ContainerId, Live>> {
        // A panic elsewhere leaves the map whole: every change of it is one call.
        self.shared
            .live
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    async fn tell(&self, input: Input) {
        self.shared.inbox.input(input).await;
    }

    /// The command line of another process of this program.
    fn launcher_command(
        &self,
        arguments: impl IntoIterator<Item = OsString>,
    ) -> std::process::Command {
        let mut command = std::process::Command::new(&self.shared.settings.launcher_program);
        command
            .args(&self.shared.settings.launcher_arguments)
            .args([OPEN_FILES, &open_files::inherited().to_string()])
            .args(arguments);
        command
    }
}

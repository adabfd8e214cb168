//! The operations that the driver performs on the containers of executors and tasks.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use caprock_agent_core::{ContainerResources, Input, LaunchSpec, VolumeMount, VolumeWork};
use caprock_images::Images;
use caprock_model::{ContainerId, Protection};
use caprock_process::clock;
use parking_lot::Mutex;
use tokio::sync::watch as channel;

use super::collector::Collector;
use super::confinement;
use super::counts::Counts;
use super::deletions::Deletion;
use super::descriptors::Descriptors;
use super::enclosures::Enclosures;
use super::engine::arguments;
use super::error::Error;
use super::exits::Exits;
use super::image_collector;
use super::launchers::ForkServer;
use super::resizes::{Due, SHRINK_DELAY};
use super::reusable::Idle;
use super::settings::Settings;
use super::state::{Containerizer, Live, Sessions, Shared};
use crate::container::run_dir::{Grace, LaunchInfo, RunDir};
use crate::inbox::Inbox;
use crate::store::{Masters, Store};
use crate::volumes;

impl Containerizer {
    /// Creates the directories and starts garbage collection.
    pub fn new(settings: Settings, inbox: Inbox) -> std::io::Result<Self> {
        std::fs::create_dir_all(settings.containers_dir())?;
        volumes::clear_leftovers(&settings.work_dir);
        let counts = Arc::new(Counts::default());
        image_collector::start(&settings);
        let collector = Collector::start(&settings, Arc::clone(&counts));
        let live = Mutex::new(BTreeMap::new());
        let store = Store::new(
            settings.secrets.masters().clone(),
            settings.secrets.connector().clone(),
            settings.tools.fetcher_cache.clone(),
            Duration::from_secs_f64(settings.fetcher_stall_timeout.seconds_f64()),
        );
        Ok(Self {
            shared: Arc::new(Shared {
                settings,
                inbox,
                live,
                sessions: Sessions::default(),
                enclosures: Enclosures::default(),
                canaries: Mutex::default(),
                nested: Mutex::default(),
                making_pod: Mutex::default(),
                joining_pod: tokio::sync::Mutex::default(),
                disk_usage: Mutex::default(),
                disk_report: Arc::default(),
                exits: Exits::default(),
                collector,
                fork_server: ForkServer::default(),
                idle: Idle::default(),
                short_sandboxes: Mutex::default(),
                descriptors: Descriptors::default(),
                counts,
                store,
                savings: Mutex::default(),
            }),
        })
    }

    /// Returns the connections over which workspaces and results travel.
    pub(crate) fn store_masters(&self) -> Arc<Masters> {
        Arc::clone(&self.shared.store.masters)
    }

    /// Starts a container. The inbox receives either `ContainerStarted` and later
    /// `ContainerExited`, or `ContainerFailed`.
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

    /// Starts the grace period of an executor that was told to shut down. When it exits, its
    /// remaining processes get SIGTERM and may run until they are killed.
    pub fn give_grace(&self, container: &ContainerId) {
        if !self.live().contains_key(container) {
            return;
        }
        if let Err(error) = self.run_dir(container).begin_grace(Grace::WhenCommandEnds) {
            tracing::warn!(%container, %error, "cannot start the grace period");
        }
    }

    /// Changes a container's limits. If the container is still launching, the limits are applied
    /// before it starts.
    pub fn update(&self, container: &ContainerId, resources: ContainerResources) {
        self.update_disk_limit(container, &resources);
        self.settings().tools.gpus.resize(container, &resources);
        if let Some(delegated) = self.run_dir(container).engine() {
            let container = container.clone();
            tokio::spawn(async move {
                if let Err(error) = delegated.update(&arguments::resources(&resources)).await {
                    tracing::warn!(%container, %error, "cannot update container limits");
                }
            });
            return;
        }
        let Ok(groups) = &self.settings().tools.groups else {
            return;
        };
        match groups.note(container, resources) {
            Due::Now => self.apply_limits(groups, container),
            Due::AfterDelay => {
                let (this, groups) = (self.clone(), Arc::clone(groups));
                let container = container.clone();
                tokio::spawn(async move {
                    tokio::time::sleep(SHRINK_DELAY).await;
                    this.apply_limits(&groups, &container);
                });
            }
            Due::Never => {}
        }
    }

    /// Sets a container's memory limit until its tasks change.
    pub async fn limit_memory(&self, container: &ContainerId, megabytes: f64) -> Result<(), Error> {
        let run = self.run_dir(container);
        if let Some(delegated) = run.engine() {
            return Ok(delegated.update(&arguments::memory(megabytes)).await?);
        }
        let (Ok(groups), Some(record)) = (&self.settings().tools.groups, run.group()) else {
            return Err(Error::NoCgroup);
        };
        let (groups, container) = (Arc::clone(groups), container.clone());
        tokio::task::spawn_blocking(move || groups.limit_memory(&container, &record, megabytes))
            .await?
            .map_err(|error| Error::io("set the memory limit", error))
    }

    /// Destroys a terminated container and its nested containers, and schedules its sandbox for
    /// garbage collection.
    pub fn collect(&self, container: &ContainerId) {
        let (run, ended) = (self.run_dir(container), clock::now());
        let short = self.shared.short_sandboxes.lock().remove(container);
        // This prevents further nested launches.
        if short.is_none()
            && let Err(error) = run.abandon()
        {
            tracing::warn!(%container, %error, "cannot mark a container as terminated");
        }
        self.shared.exits.given_up();
        self.settings().tools.gpus.release(container);
        if let Ok(groups) = &self.settings().tools.groups {
            groups.forget(container);
        }
        let (this, container) = (self.clone(), container.clone());
        if let Some(sandbox) = short {
            return this
                .shared
                .collector
                .collect_short(container, sandbox, ended);
        }
        if !this.has_nested(&container) && run.group().is_none() && run.engine().is_none() {
            return this.shared.collector.collect(container, run, ended);
        }
        let announced = self.shared.collector.announce();
        tokio::spawn(async move {
            let _announced = announced;
            this.destroy_below(&container).await;
            // A pod has no process whose exit would trigger this cleanup.
            this.clean_up(&run).await;
            if let Ok(networks) = &this.settings().tools.networks {
                networks.detach(container.as_str()).await;
            }
            this.shared.collector.collect(container, run, ended);
        });
    }

    /// Returns the recent deletion of a sandbox, whose last component may be `latest`.
    pub fn deletion_of(&self, sandbox: &Path) -> Option<Deletion> {
        self.shared.collector.deletions.find(sandbox)
    }

    /// Performs a step for a persistent volume. The inbox receives `VolumeTended`.
    pub fn tend_volume(&self, work: VolumeWork) {
        let this = self.clone();
        tokio::spawn(async move {
            let work_dir = this.settings().work_dir.clone();
            let tend = move || (volumes::marker::tend(&work_dir, &work), work);
            // Awaiting the task fails only during shutdown.
            if let Ok((outcome, work)) = tokio::task::spawn_blocking(tend).await {
                this.notify(Input::VolumeTended(work, outcome)).await;
            }
        });
    }

    /// Links volumes into the sandbox of a running container. They can no longer be made read-only.
    pub fn link_volumes(&self, container: &ContainerId, mounts: &[VolumeMount]) {
        let run = self.run_dir(container);
        let Some(sandbox) = run.sandbox() else {
            return;
        };
        if run.bundle().is_ok_and(|found| found.is_some()) {
            tracing::warn!(%container,
                            "cannot add volumes to a running executor that has a root filesystem"
            );
            return;
        }
        for mount in mounts.iter().filter(|mount| mount.read_only) {
            let volume = &mount.volume.id;
            tracing::warn!(%container, %volume, "cannot make a late volume read-only");
        }
        if let Err(error) = self.add_volumes(&run, &sandbox, mounts) {
            tracing::warn!(%container, %error, "cannot add volumes to a running executor");
        }
    }

    fn add_volumes(
        &self,
        run: &RunDir,
        sandbox: &Path,
        mounts: &[VolumeMount],
    ) -> Result<(), Error> {
        let work_dir = &self.settings().work_dir;
        let info = run.read_spec().map_err(Error::Volumes)?;
        let account = info.account.as_ref();
        volumes::link(work_dir, sandbox, mounts, account)?;
        if info.confinement.has(Protection::Files) {
            volumes::close(work_dir, mounts.iter(), account).map_err(Error::Volumes)?;
        }
        let show = |mount: &VolumeMount| {
            confinement::show_late(run, &info, &volumes::path_of(work_dir, &mount.volume)?)
        };
        mounts.iter().try_for_each(show).map_err(Error::Volumes)
    }

    /// Returns a container's launch information, so that its checks run in the same environment.
    pub fn spec(&self, container: &ContainerId) -> std::io::Result<LaunchInfo> {
        self.run_dir(container).read_spec()
    }

    /// Returns the current metrics, by name.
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
        let downloaded = self.shared.store.downloads.downloaded_bytes();
        let downloaded = ("containerizer/store/downloaded_bytes", downloaded as f64);
        counts.chain([age_limit, downloaded]).chain(of_images)
    }
}

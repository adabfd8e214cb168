//! Container images: resolves names, pulls and unpacks each layer once, and deletes unused images.
//!
//! The result is one directory per layer, plus the image's configuration. This crate mounts and
//! runs nothing.
//!
//! ```text
//!   Request ─► name ──► store: is it there? ── yes ──────────────────────────► Image
//!                         │ no                                                  ▲
//!                         ▼                                                     │
//!              shared: concurrent requests join                                 │
//!                         ▼                                                     │
//!   source ──► registry, or a directory of archives ──► manifest ──► layers ──► store
//!                 (logins, tls)      (local, archive)     (compression, unpack)
//! ```
//!
//! Reading order: `request`, `name`, `source`; `shared`, `pull`, `manifest`; `latest`; `registry`
//! with `logins` and `tls`; `local` and `archive`; `unpack`, `store` with `readers`.
//!
//! [`Images::collect`] keeps every [`Image`] that is still referenced. Hold the value until the
//! container's layers are recorded on disk, where `collect` also looks.

mod archive;
mod compression;
mod digest;
mod error;
mod latest;
mod local;
mod logins;
mod manifest;
mod metrics;
mod name;
mod progress;
mod pull;
mod readers;
mod registry;
mod request;
mod shared;
mod source;
mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod tls;
mod unpack;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use caprock_model::DurationMs;
use oci_spec::image::Config;

pub use error::{
    ConfigError, Error, HelperError, NameError, PullError, RegistryError, RequestError, SourceError,
};

pub use metrics::Metrics;
pub use name::Name;
pub use request::Request;
pub use source::{DefaultRegistry, Source};
pub use store::Collected;

use metrics::Counters;
use pull::Puller;
use readers::Readers;
use registry::endpoint::Endpoint;
use shared::{Pulls, Task};
use store::{Lease, Record, Store};

#[derive(Debug, Clone)]
pub struct Settings {
    /// The image store. Only one process can use it at a time.
    pub dir: PathBuf,
    pub registry: Source,
    /// The path or the contents of a Docker configuration with registry logins.
    pub docker_config: Option<String>,
    /// PEM files with CA certificates to trust in addition to the system's.
    pub ca_files: Vec<PathBuf>,
    /// Registries (`HOST:PORT` or a CIDR range) that may use plaintext or an untrusted certificate.
    /// Those on loopback always may.
    pub insecure_registries: Vec<String>,
    /// A pull fails if it averages less than one byte per second for this long.
    pub stall_timeout: Duration,
    /// The delay before the first retry of a request. It doubles with each retry.
    pub retry_delay: Duration,
}

impl Settings {
    /// Returns the default settings: Docker Hub, without a login.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            registry: Source::default(),
            docker_config: None,
            ca_files: Vec::new(),
            insecure_registries: Vec::new(),
            stall_timeout: Duration::from_secs(60),
            retry_delay: Duration::from_millis(500),
        }
    }
}

/// An unpacked image. Its layers stay on disk while this value or a clone exists.
#[derive(Debug, Clone)]
pub struct Image {
    /// The digest of the manifest, or of the configuration if there is no manifest.
    pub digest: String,
    /// The layer directories, lowest first.
    pub layers: Vec<PathBuf>,
    /// The image's runtime configuration.
    pub config: Config,
    record: Arc<Record>,
    _leases: Arc<Vec<Lease>>,
}

impl Image {
    fn new(store: &Store, record: Record, leases: Vec<Lease>) -> Self {
        Self {
            digest: record.digest.clone(),
            layers: store.dirs(&leases),
            config: record.config.clone(),
            record: Arc::new(record),
            _leases: Arc::new(leases),
        }
    }
}

/// All images of an agent.
#[derive(Debug, Clone)]
pub struct Images {
    puller: Arc<Puller>,
    counters: Arc<Counters>,
    pulls: Pulls,
    pins: latest::Pins,
}

impl Images {
    /// Opens the image store.
    ///
    /// # Errors
    /// Fails if a setting is invalid or the store cannot be used.
    pub fn open(settings: Settings) -> io::Result<Self> {
        for file in &settings.ca_files {
            tls::read(file).map_err(io::Error::other)?;
        }
        if let Some(config) = &settings.docker_config {
            pull::read_config(config).map_err(io::Error::other)?;
        }
        if let Source::Path(path) = &settings.registry {
            let named = |error| format!("cannot take images from '{}': {error}", path.display());
            path.metadata()
                .map_err(|error| io::Error::new(error.kind(), named(error)))?;
        }
        let superuser = rustix::process::geteuid().is_root();
        let store = Store::open(&settings.dir, superuser)?;
        Ok(Self {
            puller: Arc::new(Puller::new(settings, store)),
            counters: Arc::default(),
            pulls: Pulls::default(),
            pins: latest::Pins::default(),
        })
    }

    /// Returns an image, and pulls it unless it is stored for the request's team. Concurrent
    /// requests share one pull.
    ///
    /// `progress` receives lines of text for the user.
    pub async fn provide(
        &self,
        request: &Request,
        progress: impl Fn(&str) + Send + Sync,
    ) -> Result<Image, Error> {
        let name: Name = request.name.parse().map_err(|source| Error::Name {
            name: request.name.clone(),
            source,
        })?;
        if let Some(job) = request.job_to_resolve(&name) {
            return self.provide_latest((request, job), &name, &progress).await;
        }
        let (key, team) = (self.key(&name), Readers::team(request.team.as_deref()));
        if !request.force_pull
            && let Some(image) = self.stored(&key, &team)
        {
            return Ok(image);
        }
        let image = self.pull(request, &name, key, None, &progress).await?;
        self.update_batch_copy(&image, &name)?;
        Ok(image)
    }

    fn stored(&self, key: &str, readers: &Readers) -> Option<Image> {
        let store = &self.puller.store;
        let (record, leases) = store.image(key, readers)?;
        Some(Image::new(store, record, leases))
    }

    /// Pulls an image, and stores it under `key`.
    async fn pull(
        &self,
        request: &Request,
        name: &Name,
        key: String,
        answer_timeout: Option<Duration>,
        progress: &(impl Fn(&str) + Send + Sync),
    ) -> Result<Image, Error> {
        let began = Instant::now();
        let team = Readers::team(request.team.as_deref());
        let pull_secret = request.pull_secret.clone();
        let readers = pull_secret.as_ref().map_or(Readers::Everybody, |_| team);
        let task = Task {
            key,
            pull_secret,
            readers,
            job: request.job_to_resolve(name).map(str::to_owned),
            answer_timeout,
        };
        let pull = self.pulls.join(task, name, &self.puller, &self.counters);
        let image = pull.wait(progress).await.map_err(|source| Error::Pull {
            name: name.to_string(),
            source,
        })?;
        let took = DurationMs::from(began.elapsed()).rounded();
        progress(&format!("Pulled {name} in {took}"));
        Ok(image)
    }

    /// Deletes the images that have been unused for `unused_for`, except those in `keep`. `in_use`
    /// lists the layers of containers for which this process holds no [`Image`].
    pub async fn collect(
        &self,
        in_use: impl FnOnce() -> io::Result<BTreeSet<PathBuf>> + Send + 'static,
        unused_for: Duration,
        keep: &[Name],
    ) -> io::Result<Collected> {
        let store = Arc::clone(&self.puller.store);
        let keep: Vec<String> = keep.iter().map(|name| self.key(name)).collect();
        let kept = move |name: &str| {
            let name = name.strip_suffix(latest::SUFFIX).unwrap_or(name);
            keep.iter().any(|kept| kept == name)
        };
        let work = move || {
            let collected = store.collect(in_use, unused_for, kept)?;
            // This also syncs layers that an interrupted pull has left unsynced.
            store.settle()?;
            Ok(collected)
        };
        tokio::task::spawn_blocking(work).await?
    }

    /// Returns the directory of the image store.
    pub fn dir(&self) -> &Path {
        &self.puller.settings.dir
    }

    pub fn metrics(&self) -> Metrics {
        self.counters.with(self.puller.store.usage())
    }

    /// Returns the canonical name of an image in the store. It includes the registry, because the
    /// agent's default registry may change.
    fn key(&self, name: &Name) -> String {
        let settings = &self.puller.settings;
        let reference = name.reference();
        match &settings.registry {
            Source::Registry(default) => {
                let endpoint = Endpoint::of(name, default, &settings.insecure_registries);
                format!("{}/{} {reference}", endpoint.server, endpoint.repository)
            }
            Source::Path(path) => {
                let registry = name.registry.as_deref().unwrap_or(name::DOCKER_HUB);
                let repository = name.repository_at(registry);
                format!("{} {registry}/{repository} {reference}", path.display())
            }
        }
    }
}

#[cfg(test)]
mod tests;

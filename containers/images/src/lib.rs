//! Images of containers: found by name, pulled, unpacked once for all, and collected.
//!
//! It gives folders, one for each layer, and the configuration of the image. It mounts nothing and
//! runs nothing.
//!
//! ```text
//!   Wanted ──► name ──► store: is it there? ── yes ──────────────────────────► Image
//!                         │ no                                                  ▲
//!                         ▼                                                     │
//!              shared: one pull for all who wait                                │
//!                         ▼                                                     │
//!   source ──► registry, or a folder of archives ──► manifest ──► layers ──► store
//!                 (logins, tls)      (folder, archive)     (compression, unpack)
//! ```
//!
//! Reading order: `request`, `name`, `source`; `shared`, `pull`, `manifest`; `registry` with
//! `logins` and `tls`; `folder` and `archive`; `unpack`, `store`.
//!
//! [`Images::collect`] leaves an [`Image`] alone that somebody holds. Keep it until a file says
//! which layers the container has: `collect` asks for those, too.

mod archive;
mod compression;
mod digest;
mod folder;
mod logins;
mod manifest;
mod metrics;
mod name;
mod progress;
mod pull;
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

use oci_spec::image::Config;

pub use metrics::Metrics;
pub use name::Name;
pub use request::Wanted;
pub use source::{DefaultRegistry, Source};
pub use store::Collected;

use metrics::Counters;
use pull::Puller;
use registry::endpoint::Endpoint;
use shared::{Pulls, Task};
use store::{Lease, Record, Store};

#[derive(Debug, Clone)]
pub struct Settings {
    /// Where images are kept. One process at a time has it.
    pub dir: PathBuf,
    pub registry: Source,
    /// Logins: the path of a configuration of Docker, or its text.
    pub docker_config: Option<String>,
    /// Certificates of authorities to trust beside those of this machine, in PEM.
    pub ca_files: Vec<PathBuf>,
    /// Registries (`HOST:PORT` or a CIDR range) that may use plaintext or an untrusted certificate.
    /// Those on loopback always may.
    pub insecure_registries: Vec<String>,
    /// A pull ends that brings less than a byte a second for so long.
    pub stall_timeout: Duration,
    /// Before a request that failed is sent again; it doubles each time.
    pub retry_delay: Duration,
}

impl Settings {
    /// Docker Hub, without a login.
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

/// An image whose layers are on disk, and stay there as long as this value or a clone of it lives.
#[derive(Debug, Clone)]
pub struct Image {
    /// Of the manifest, or of the configuration if the image came without one.
    pub digest: String,
    /// Folders for overlayfs, the lowest first. They have one parent, and short names.
    pub layers: Vec<PathBuf>,
    /// How to run it.
    pub config: Config,
    _leases: Arc<Vec<Lease>>,
}

impl Image {
    fn new(store: &Store, record: Record, leases: Vec<Lease>) -> Self {
        Self {
            digest: record.digest,
            layers: store.folders(&leases),
            config: record.config,
            _leases: Arc::new(leases),
        }
    }
}

/// Why there is no image.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("'{name}' is not the name of an image: {cause}")]
    Name { name: String, cause: String },
    #[error("cannot pull the image '{name}': {cause}")]
    Pull { name: String, cause: String },
}

/// All images of an agent.
#[derive(Debug, Clone)]
pub struct Images {
    puller: Arc<Puller>,
    counters: Arc<Counters>,
    pulls: Pulls,
}

impl Images {
    /// # Errors
    /// A setting is wrong, or the folder cannot be used; they say which.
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
        })
    }

    /// The image, pulled if it is not there. Two that want the same one pull it once.
    ///
    /// `progress` gets lines for people, one at a time.
    pub async fn provide(
        &self,
        wanted: &Wanted,
        progress: impl Fn(&str) + Send + Sync,
    ) -> Result<Image, Error> {
        let name: Name = wanted.name.parse().map_err(|cause| Error::Name {
            name: wanted.name.clone(),
            cause,
        })?;
        let key = self.key(&name);
        let store = &self.puller.store;
        if !wanted.force_pull
            && let Some((record, leases)) = store.image(&key)
        {
            return Ok(Image::new(store, record, leases));
        }
        let began = Instant::now();
        let pull_secret = wanted.pull_secret.clone();
        let task = Task { key, pull_secret };
        let pull = self.pulls.join(task, &name, &self.puller, &self.counters);
        let image = pull.wait(&progress).await.map_err(|cause| Error::Pull {
            name: name.to_string(),
            cause,
        })?;
        progress(&format!(
            "Pulled {name} in {:.1} s",
            began.elapsed().as_secs_f64()
        ));
        Ok(image)
    }

    /// Deletes what nobody uses and nobody has used for `unused_for`, but for images with the names
    /// of `keep`. `in_use` finds the layers of containers whose [`Image`] this process does not
    /// hold any more.
    pub async fn collect(
        &self,
        in_use: impl FnOnce() -> io::Result<BTreeSet<PathBuf>> + Send + 'static,
        unused_for: Duration,
        keep: &[Name],
    ) -> io::Result<Collected> {
        let store = Arc::clone(&self.puller.store);
        let keep: Vec<String> = keep.iter().map(|name| self.key(name)).collect();
        let kept = move |name: &str| keep.iter().any(|kept| kept == name);
        let work = move || {
            let collected = store.collect(in_use, unused_for, kept)?;
            // Also what an interrupted pull or process has left.
            store.settle()?;
            Ok(collected)
        };
        tokio::task::spawn_blocking(work).await?
    }

    /// Where they are kept.
    pub fn dir(&self) -> &Path {
        &self.puller.settings.dir
    }

    pub fn metrics(&self) -> Metrics {
        self.counters.with(self.puller.store.usage())
    }

    /// An image under one name, however it is spelled. It says where it comes from, as the agent
    /// may have another default registry the next time.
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

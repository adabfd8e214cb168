//! Pulls one image, from its name to its unpacked layers.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use caprock_process::{pauses, source};
use futures::stream::{self, StreamExt, TryStreamExt};
use oci_spec::image::{Descriptor, Digest};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::archive::Archive;
use crate::compression::unpacked;
use crate::error::{PullError, RegistryError};
use crate::local;
use crate::logins::{Login, Logins};
use crate::manifest::{self, Document};
use crate::name::{DOCKER_HUB, Name};
use crate::progress::Progress;
use crate::readers::Readers;
use crate::registry::endpoint::Endpoint;
use crate::registry::{Registry, Timeouts};
use crate::shared::Task;
use crate::source::{DefaultRegistry, Source};
use crate::store::{Lease, Record, Store};
use crate::{Settings, digest, tls};

/// The number of concurrent layer downloads, as in `docker pull`.
const CONCURRENT_LAYERS: usize = 3;
/// The number of chunks, about 1 MiB in total, buffered between download and unpacking.
const PIECES: usize = 16;
/// Maximum nesting of indexes.
const MAX_DEPTH: usize = 5;

#[derive(Debug)]
pub struct Puller {
    pub settings: Settings,
    pub store: Arc<Store>,
    /// One lock per layer, so that concurrent pulls unpack a shared layer once.
    unpacking: Mutex<HashMap<Digest, Weak<tokio::sync::Mutex<()>>>>,
}

/// An image, and where its layers come from.
struct Found {
    digest: String,
    config: Vec<u8>,
    origin: Origin,
}

/// The source of the layers, which are listed lowest first.
enum Origin {
    Registry(Box<Registry>, Vec<Descriptor>),
    /// The layers are given by file name and size.
    Archive(Arc<Archive>, Vec<(String, u64)>),
}

impl Origin {
    /// Returns the download size of each layer.
    fn sizes(&self) -> Vec<u64> {
        match self {
            Self::Registry(_, layers) => layers.iter().map(Descriptor::size).collect(),
            Self::Archive(_, layers) => layers.iter().map(|(_, size)| *size).collect(),
        }
    }
}

/// Returns whether a registry may respond like this for a repository that it does not have.
fn may_be_absent(name: &Name, error: &PullError) -> bool {
    match error {
        PullError::Registry(
            RegistryError::NotFound { .. }
            | RegistryError::NotPublic { .. }
            | RegistryError::Denied { .. }
            | RegistryError::AnonymousRefused { .. }
            | RegistryError::LoginRefused { .. },
        ) => true,
        // A temporary failure must not select another image, which a digest rules out.
        PullError::Registry(RegistryError::Status { status, .. }) => {
            *status == reqwest::StatusCode::BAD_REQUEST || name.digest.is_some()
        }
        _ => false,
    }
}

impl Puller {
    pub fn new(settings: Settings, store: Arc<Store>) -> Self {
        Self {
            settings,
            store,
            unpacking: Mutex::default(),
        }
    }

    /// Pulls an image. `begun` receives its origin and a handle to follow the progress.
    pub async fn pull(
        &self,
        task: &Task,
        name: &Name,
        begun: impl FnOnce(&str, Arc<Progress>),
    ) -> Result<(Record, Vec<Lease>), PullError> {
        let readers = &task.readers;
        let found = match &self.settings.registry {
            Source::Registry(default) => {
                let found = self.find_in_registry(name, default, task.pull_secret.as_deref());
                match task.answer_timeout {
                    Some(limit) => pauses::timeout(limit, found)
                        .await
                        .map_err(|_| RegistryError::Stalled(limit))??,
                    None => found.await?,
                }
            }
            Source::Path(root) => self.find_locally(root, name).await?,
        };
        let sizes = found.origin.sizes();
        let config = manifest::config(&found.config, sizes.len())?;
        let layers = config.rootfs.diff_ids;
        // Any image can list any digest, so another team's layer is downloaded again as a proof.
        let stored = layers
            .iter()
            .map(|digest| self.store.layer(digest, readers));
        let stored: Vec<Option<Lease>> = stored.collect();
        let new = sizes
            .iter()
            .zip(&stored)
            .filter(|(_, stored)| stored.is_none());
        let bytes = new.map(|(size, _)| size).sum();
        let progress = Arc::new(Progress::new(&name.to_string(), layers.len(), bytes));
        let from = match &found.origin {
            Origin::Registry(registry, _) => registry.address(),
            Origin::Archive(..) => "an archive",
        };
        begun(from, Arc::clone(&progress));
        let all = layers.iter().zip(stored).enumerate();
        let pulls = all.map(|(number, (digest, stored))| {
            let (origin, progress, count) = (&found.origin, &progress, layers.len());
            async move {
                let lease = match stored {
                    Some(lease) => Ok(lease),
                    None => self.layer(origin, number, digest, readers, progress).await,
                };
                progress.layer_done();
                lease.map_err(|error| PullError::Layer {
                    number: number + 1,
                    count,
                    source: Box::new(error),
                })
            }
        });
        // The compiler cannot infer the lifetimes of a lazy iterator here.
        let pulls: Vec<_> = pulls.collect();
        let leases = stream::iter(pulls)
            .buffered(CONCURRENT_LAYERS)
            .try_collect()
            .await?;
        let record = Record {
            name: task.key.clone(),
            digest: found.digest,
            layers,
            config: config.config.unwrap_or_default(),
            readers: readers.clone(),
        };
        let kept = self.store.keep(record.clone());
        kept.map_err(|error| self.store_error(error))?;
        Ok((record, leases))
    }

    /// Finds an image in a registry. The default registry may be a private one, which has `debian`
    /// under that name, or a mirror of Docker Hub, which has it in `library/`.
    async fn find_in_registry(
        &self,
        name: &Name,
        default: &DefaultRegistry,
        pull_secret: Option<&[u8]>,
    ) -> Result<Found, PullError> {
        let official = Name {
            repository: name.repository_at(DOCKER_HUB),
            ..name.clone()
        };
        let may_be_mirrored =
            name.registry.is_none() && default.host != DOCKER_HUB && official != *name;
        let first = match self.find_in_repository(name, default, pull_secret).await {
            Err(error) if may_be_mirrored && may_be_absent(name, &error) => error,
            other => return other,
        };
        match self
            .find_in_repository(&official, default, pull_secret)
            .await
        {
            Err(error) if may_be_absent(name, &error) => Err(first),
            other => other,
        }
    }

    async fn find_in_repository(
        &self,
        name: &Name,
        default: &DefaultRegistry,
        pull_secret: Option<&[u8]>,
    ) -> Result<Found, PullError> {
        let settings = &self.settings;
        let mut endpoint = Endpoint::of(name, default, &settings.insecure_registries);
        endpoint.match_resolved(&settings.insecure_registries).await;
        let tls = tls::config(&settings.ca_files, &endpoint)?;
        let login = self.login(&endpoint, pull_secret).await?;
        let timeouts = Timeouts {
            stall_timeout: settings.stall_timeout,
            retry_delay: settings.retry_delay,
        };
        let registry = Registry::connect(endpoint, tls, login, timeouts).await?;
        let mut reference = name.reference().to_owned();
        let mut known = name.digest.clone();
        for _ in 0..MAX_DEPTH {
            let bytes = registry.manifest(&reference).await?;
            if let Some(known) = &known {
                digest::check(&bytes, known)?;
            }
            let entry = match manifest::parse(&bytes)? {
                Document::Index(index) => manifest::choose(&index, &manifest::this_machine())?
                    .digest()
                    .clone(),
                Document::Image(image) => {
                    let config = registry.small_blob(image.config().digest()).await?;
                    digest::check(&config, image.config().digest())?;
                    return Ok(Found {
                        digest: known.map_or_else(|| digest::of(&bytes), |known| known.to_string()),
                        config,
                        origin: Origin::Registry(Box::new(registry), image.layers().clone()),
                    });
                }
            };
            reference = entry.to_string();
            known = Some(entry);
        }
        Err(PullError::IndexTooDeep(MAX_DEPTH))
    }

    /// Finds the login for a registry. The pull secret takes precedence over the agent's
    /// configuration. The configuration is read for every pull, because some logins expire within
    /// hours.
    async fn login(
        &self,
        endpoint: &Endpoint,
        pull_secret: Option<&[u8]>,
    ) -> Result<Option<Login>, PullError> {
        let (registry, repository) = (&endpoint.registry, &endpoint.repository);
        let timeout = self.settings.stall_timeout;
        if let Some(secret) = pull_secret {
            let text =
                std::str::from_utf8(secret).map_err(|error| PullError::PullSecret(error.into()))?;
            let logins = Logins::parse(text).map_err(PullError::PullSecret)?;
            if let Some(login) = logins.find(registry, repository, false, timeout).await? {
                return Ok(Some(login));
            }
        }
        let Some(config) = &self.settings.docker_config else {
            return Ok(None);
        };
        read_config(config)?
            .find(registry, repository, true, timeout)
            .await
    }

    /// Finds an image in a local directory or archive.
    async fn find_locally(&self, root: &Path, name: &Name) -> Result<Found, PullError> {
        let (root, name) = (root.to_owned(), name.clone());
        let scratch = self.store.path().to_owned();
        let found = blocking(move || {
            let (archive, contents) = local::find(&root, &name, &scratch)?;
            let layers = contents.layers.into_iter().map(|name| {
                let content = archive.content(&name);
                let (_, size) = content
                    .map_err(|error| PullError::read(format!("the layer '{name}'"), error))?;
                Ok((name, size))
            });
            let layers = layers.collect::<Result<_, PullError>>()?;
            Ok(Found {
                digest: contents.digest,
                config: contents.config,
                origin: Origin::Archive(Arc::new(archive), layers),
            })
        });
        found.await
    }

    /// Fetches and unpacks a layer that was missing when the pull began.
    async fn layer(
        &self,
        origin: &Origin,
        number: usize,
        digest: &Digest,
        readers: &Readers,
        progress: &Progress,
    ) -> Result<Lease, PullError> {
        let lock = self.layer_lock(digest);
        let _lock = lock.lock().await;
        if let Some(lease) = self.store.layer(digest, readers) {
            return Ok(lease);
        }
        let (store, digest) = (Arc::clone(&self.store), digest.clone());
        let readers = readers.clone();
        let added = match origin {
            Origin::Registry(registry, layers) => {
                let (pieces, mut taken) = mpsc::channel::<Bytes>(PIECES);
                // The channel also closes after a failed download, which the digest check detects.
                let taken = stream::poll_fn(move |context| taken.poll_recv(context));
                let input = SyncIoBridge::new(StreamReader::new(taken.map(io::Result::Ok)));
                let unpacking = blocking(move || {
                    let input = unpacked(input);
                    Ok(input.and_then(|input| store.add(&digest, input, readers)))
                });
                let downloading = registry.blob(&layers[number], pieces, progress);
                let (downloaded, added) = tokio::join!(downloading, unpacking);
                // A download error comes first, because it also makes unpacking fail.
                downloaded?;
                added?
            }
            Origin::Archive(archive, layers) => {
                let (archive, (name, size)) = (Arc::clone(archive), layers[number].clone());
                let added = blocking(move || {
                    let content = archive
                        .content(&name)
                        .and_then(|(content, _)| unpacked(content));
                    Ok(content.and_then(|content| store.add(&digest, content, readers)))
                });
                let added = added.await?;
                progress.received(size);
                added
            }
        };
        added.map_err(|error| self.store_error(error))
    }

    /// Returns the lock of a layer. Its holder unpacks the layer, and the waiters then find it in
    /// the store.
    fn layer_lock(&self, digest: &Digest) -> Arc<tokio::sync::Mutex<()>> {
        let mut unpacking = self.unpacking.lock();
        if let Some(lock) = unpacking.get(digest).and_then(Weak::upgrade) {
            return lock;
        }
        unpacking.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::default();
        unpacking.insert(digest.clone(), Arc::downgrade(&lock));
        lock
    }

    fn store_error(&self, source: io::Error) -> PullError {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => PullError::DiskFull {
                path: self.store.path().into(),
                source,
            },
            _ => source.into(),
        }
    }
}

/// Reads a Docker configuration from a path or from inline JSON.
pub fn read_config(config: &str) -> Result<Logins, PullError> {
    let text =
        source::read(config).map_err(|error| PullError::read("the Docker configuration", error))?;
    Logins::parse(&text).map_err(|error| PullError::Config {
        origin: source::shown(config),
        source: error,
    })
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, PullError> + Send + 'static,
) -> Result<T, PullError> {
    tokio::task::spawn_blocking(work).await?
}

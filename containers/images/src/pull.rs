//! One pull, from the name of an image to its layers on disk.

use std::collections::HashMap;
use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytes::{Buf, Bytes};
use caprock_process::source;
use futures::stream::{self, StreamExt, TryStreamExt};
use oci_spec::image::{Descriptor, Digest};
use tokio::sync::mpsc;

use crate::archive::Archive;
use crate::compression::unpacked;
use crate::folder;
use crate::logins::{Login, Logins};
use crate::manifest::{self, Document};
use crate::name::Name;
use crate::progress::Progress;
use crate::registry::endpoint::Endpoint;
use crate::registry::{Registry, Waiting};
use crate::source::{DefaultRegistry, Source};
use crate::store::{Lease, Record, Store};
use crate::{Settings, digest, tls};

/// As many layers at a time as `docker pull` takes.
const LAYERS_AT_ONCE: usize = 3;
/// Pieces of a layer between its connection and its unpacking: about 1 MiB.
const PIECES: usize = 16;
/// An index may name others.
const MAX_DEPTH: usize = 5;

#[derive(Debug)]
pub struct Puller {
    pub settings: Settings,
    pub store: Arc<Store>,
    /// Two images with a new layer in common unpack it once.
    unpacking: Mutex<HashMap<Digest, Weak<tokio::sync::Mutex<()>>>>,
}

/// An image, and where its layers come from.
struct Found {
    digest: String,
    config: Vec<u8>,
    origin: Origin,
}

/// The layers with their place, the lowest first.
enum Origin {
    Registry(Box<Registry>, Vec<Descriptor>),
    /// With the names and the sizes of files.
    Archive(Arc<Archive>, Vec<(String, u64)>),
}

impl Origin {
    /// How much there is to fetch of each layer.
    fn sizes(&self) -> Vec<u64> {
        match self {
            Self::Registry(_, layers) => layers.iter().map(Descriptor::size).collect(),
            Self::Archive(_, layers) => layers.iter().map(|(_, size)| *size).collect(),
        }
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

    /// `begun` is told how to follow the progress.
    pub async fn pull(
        &self,
        key: &str,
        name: &Name,
        pull_secret: Option<&[u8]>,
        begun: impl FnOnce(&str, Arc<Progress>),
    ) -> Result<(Record, Vec<Lease>), String> {
        let found = match &self.settings.registry {
            Source::Registry(default) => self.ask(name, default, pull_secret).await?,
            Source::Path(root) => self.look(root, name).await?,
        };
        let sizes = found.origin.sizes();
        let config = manifest::config(&found.config, sizes.len())?;
        let layers = config.rootfs.diff_ids;
        let there = layers.iter().map(|digest| self.store.layer(digest));
        let there: Vec<Option<Lease>> = there.collect();
        let new = sizes
            .iter()
            .zip(&there)
            .filter(|(_, there)| there.is_none());
        let bytes = new.map(|(size, _)| size).sum();
        let progress = Arc::new(Progress::new(&name.to_string(), layers.len(), bytes));
        let from = match &found.origin {
            Origin::Registry(registry, _) => registry.address(),
            Origin::Archive(..) => "an archive",
        };
        begun(from, Arc::clone(&progress));
        let wanted = layers.iter().zip(there).enumerate();
        let pulls = wanted.map(|(number, (digest, there))| {
            let (origin, progress, count) = (&found.origin, &progress, layers.len());
            async move {
                let lease = match there {
                    Some(lease) => Ok(lease),
                    None => self.layer(origin, number, digest, progress).await,
                };
                progress.layer_done();
                lease.map_err(|cause| format!("layer {} of {count}: {cause}", number + 1))
            }
        });
        // As a list: the compiler cannot follow the lifetimes of an iterator here.
        let pulls: Vec<_> = pulls.collect();
        let leases = stream::iter(pulls)
            .buffered(LAYERS_AT_ONCE)
            .try_collect()
            .await?;
        let record = Record {
            name: key.to_owned(),
            digest: found.digest,
            layers,
            config: config.config.unwrap_or_default(),
        };
        let kept = self.store.keep(record.clone());
        kept.map_err(|error| self.told(&error))?;
        Ok((record, leases))
    }

    /// Finds an image in a registry.
    async fn ask(
        &self,
        name: &Name,
        default: &DefaultRegistry,
        pull_secret: Option<&[u8]>,
    ) -> Result<Found, String> {
        let settings = &self.settings;
        let endpoint = Endpoint::of(name, default, &settings.insecure_registries);
        let tls = tls::config(&settings.ca_files, &endpoint)?;
        let login = self.login(&endpoint, pull_secret).await?;
        let waiting = Waiting {
            stall_timeout: settings.stall_timeout,
            retry_delay: settings.retry_delay,
        };
        let registry = Registry::connect(endpoint, tls, login, waiting).await?;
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
        Err(format!(
            "its index names others, more than {MAX_DEPTH} deep"
        ))
    }

    /// The pull secret comes first, then the configuration of this agent. That one is read anew:
    /// some logins last for hours only.
    async fn login(
        &self,
        endpoint: &Endpoint,
        pull_secret: Option<&[u8]>,
    ) -> Result<Option<Login>, String> {
        let (registry, repository) = (&endpoint.registry, &endpoint.repository);
        let patience = self.settings.stall_timeout;
        if let Some(secret) = pull_secret {
            let wrong =
                |cause| format!("the pull secret is not a configuration of Docker: {cause}");
            let text = std::str::from_utf8(secret).map_err(|error| wrong(error.to_string()))?;
            let logins = Logins::parse(text).map_err(wrong)?;
            if let Some(login) = logins.find(registry, repository, false, patience).await? {
                return Ok(Some(login));
            }
        }
        let Some(config) = &self.settings.docker_config else {
            return Ok(None);
        };
        read_config(config)?
            .find(registry, repository, true, patience)
            .await
    }

    /// Finds an image on this machine.
    async fn look(&self, root: &Path, name: &Name) -> Result<Found, String> {
        let (root, name) = (root.to_owned(), name.clone());
        let scratch = self.store.path().to_owned();
        let found = blocking(move || {
            let (archive, contents) = folder::find(&root, &name, &scratch)?;
            let layers = contents.layers.into_iter().map(|name| {
                let content = archive.content(&name);
                let (_, size) = content.map_err(|error| format!("the layer '{name}': {error}"))?;
                Ok((name, size))
            });
            let layers = layers.collect::<Result<_, String>>()?;
            Ok(Found {
                digest: contents.digest,
                config: contents.config,
                origin: Origin::Archive(Arc::new(archive), layers),
            })
        });
        found.await
    }

    /// Brings a layer that was not there when the pull began.
    async fn layer(
        &self,
        origin: &Origin,
        number: usize,
        digest: &Digest,
        progress: &Progress,
    ) -> Result<Lease, String> {
        let turn = self.turn(digest);
        let _turn = turn.lock().await;
        if let Some(lease) = self.store.layer(digest) {
            return Ok(lease);
        }
        let (store, digest) = (Arc::clone(&self.store), digest.clone());
        let added = match origin {
            Origin::Registry(registry, layers) => {
                let (pieces, taken) = mpsc::channel(PIECES);
                let piece = Bytes::new();
                let unpacking = blocking(move || {
                    let input = unpacked(Pieces { taken, piece });
                    Ok(input.and_then(|input| store.add(&digest, input)))
                });
                let downloading = registry.blob(&layers[number], pieces, progress);
                let (downloaded, added) = tokio::join!(downloading, unpacking);
                // If it failed, that is why the other did.
                downloaded?;
                added?
            }
            Origin::Archive(archive, layers) => {
                let (archive, (name, size)) = (Arc::clone(archive), layers[number].clone());
                let added = blocking(move || {
                    let content = archive
                        .content(&name)
                        .and_then(|(content, _)| unpacked(content));
                    Ok(content.and_then(|content| store.add(&digest, content)))
                });
                let added = added.await?;
                progress.received(size);
                added
            }
        };
        added.map_err(|error| self.told(&error))
    }

    /// Whoever holds it unpacks the layer, and the others find it there.
    fn turn(&self, digest: &Digest) -> Arc<tokio::sync::Mutex<()>> {
        let unpacking = self.unpacking.lock();
        let mut unpacking = unpacking.unwrap_or_else(PoisonError::into_inner);
        if let Some(turn) = unpacking.get(digest).and_then(Weak::upgrade) {
            return turn;
        }
        unpacking.retain(|_, turn| turn.strong_count() > 0);
        let turn = Arc::default();
        unpacking.insert(digest.clone(), Arc::downgrade(&turn));
        turn
    }

    fn told(&self, error: &io::Error) -> String {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => format!(
                "no room is left on the disk of '{}' ({error})",
                self.store.path().display()
            ),
            _ => error.to_string(),
        }
    }
}

/// Reads a configuration of Docker: a path, or the text itself.
pub fn read_config(config: &str) -> Result<Logins, String> {
    let text = source::read(config)
        .map_err(|error| format!("cannot read the configuration of Docker: {error}"))?;
    Logins::parse(&text).map_err(|cause| {
        let shown = source::shown(config);
        format!("the configuration of Docker in '{shown}' is wrong: {cause}")
    })
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(error.to_string()))
}

/// A layer as it comes, for the thread that unpacks it.
struct Pieces {
    taken: mpsc::Receiver<Bytes>,
    piece: Bytes,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            // At the end, and when the download was given up: the digest tells them apart.
            let Some(piece) = self.taken.blocking_recv() else {
                return Ok(0);
            };
            self.piece = piece;
        }
        let count = self.piece.len().min(buffer.len());
        self.piece.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

//! Images and layers on disk.
//!
//! ```text
//! layers/0123…       the content of a layer, unpacked
//! layers/0123….json  its metadata; a layer without this file is incomplete
//! images/4567….json  a name, with the layers and the configuration that it resolved to
//! lock               held by the process that uses the directory
//! ```
//!
//! A layer is added and removed by an atomic rename. It is kept while a [`Lease`] on it exists.
//!
//! A pull does not wait for a sync, because tasks may keep the disk busy. Until it is synced, a
//! layer is valid only in the current boot, so a power failure leaves no partial layers.

mod collect;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use caprock_process::atomic_file::{self, Survives};
use oci_spec::image::{Config, Digest};
use parking_lot::Mutex;
use rustix::fs::FlockOperation;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use crate::digest::{self, Hasher};
use crate::readers::Readers;
use crate::unpack::unpack;

pub use collect::Collected;

/// The length of the digest prefix that names a layer's directory. Overlayfs accepts 4096 bytes of
/// options, and an image has up to 127 layers.
const ID_LENGTH: usize = 28;
/// The prefix of directories that are being filled or deleted.
const HIDDEN: &str = ".";

#[derive(Debug)]
pub struct Store {
    layers: PathBuf,
    images: PathBuf,
    superuser: bool,
    state: Mutex<State>,
    /// Held during garbage collection.
    collecting: Mutex<()>,
    /// Held while layers are synced.
    settling: Mutex<()>,
    boot: String,
    /// A counter that makes temporary names unique.
    fresh: AtomicU64,
    _lock: File,
}

#[derive(Debug, Default)]
struct State {
    layers: HashMap<String, Layer>,
    images: BTreeMap<String, Kept>,
    /// The layers whose lease has ended since the current collection started.
    released: Option<HashSet<String>>,
}

#[derive(Debug)]
struct Layer {
    metadata: Metadata,
    /// False if the directory was deleted by hand.
    is_complete: bool,
    leases: usize,
}

impl Layer {
    fn new(metadata: Metadata) -> Self {
        Self {
            metadata,
            is_complete: true,
            leases: 0,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Metadata {
    /// The digest of the uncompressed layer.
    digest: String,
    bytes: u64,
    #[serde(default)]
    hides_all: bool,
    /// The boot ID at the time of writing, until the layer is synced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    boot: Option<String>,
    #[serde(default = "Readers::unrecorded")]
    readers: Readers,
}

#[derive(Debug)]
struct Kept {
    record: Record,
    used: SystemTime,
}

/// The image that a name resolved to when it was pulled.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Record {
    pub name: String,
    /// The digest of the manifest, or of the configuration if there is no manifest.
    pub digest: String,
    /// Digests of the uncompressed layers, lowest first.
    pub layers: Vec<Digest>,
    #[serde(default)]
    pub config: Config,
    #[serde(default = "Readers::unrecorded")]
    pub readers: Readers,
}

/// Keeps a layer from being collected.
#[derive(Debug)]
pub struct Lease {
    store: Arc<Store>,
    id: String,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut state = self.store.state.lock();
        if let Some(layer) = state.layers.get_mut(&self.id) {
            layer.leases -= 1;
        }
        if let Some(released) = &mut state.released {
            released.insert(self.id.clone());
        }
    }
}

/// The size of the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub images: usize,
    pub layers: usize,
    pub bytes: u64,
}

impl Store {
    /// Opens or creates the store, and removes the leftovers of interrupted pulls.
    pub fn open(dir: &Path, superuser: bool) -> io::Result<Arc<Self>> {
        let store = Self::load(dir, superuser).map_err(|error| {
            let text = format!("cannot store images in '{}': {error}", dir.display());
            io::Error::new(error.kind(), text)
        })?;
        Ok(Arc::new(store))
    }

    fn load(dir: &Path, superuser: bool) -> io::Result<Self> {
        let (layers, images) = (dir.join("layers"), dir.join("images"));
        for directory in [dir, &layers, &images] {
            // Layers contain setuid binaries, which users of the host must not reach.
            let mut builder = DirBuilder::new();
            builder.recursive(true).mode(0o700).create(directory)?;
        }
        let lock = File::create(dir.join("lock"))?;
        match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => {
                return Err(io::Error::other("another process is using that directory"));
            }
            locked => locked?,
        }
        let boot = procfs::sys::kernel::random::boot_id()
            .map_err(io::Error::other)?
            .trim()
            .to_owned();
        let lasts = |metadata: &Metadata| {
            metadata
                .boot
                .as_ref()
                .is_none_or(|written| *written == boot)
        };
        let mut state = State::default();
        for entry in fs::read_dir(&layers)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let metadata = read_json(&path.with_extension("json")).filter(lasts);
            match metadata {
                Some(metadata) if !name.starts_with(HIDDEN) && path.with_extension("").is_dir() => {
                    // This matches both the layer's directory and its metadata file.
                    let id = name.trim_end_matches(".json").to_owned();
                    state.layers.insert(id, Layer::new(metadata));
                }
                _ => remove(&path)?,
            }
        }
        for entry in fs::read_dir(&images)? {
            let path = entry?.path();
            let is_complete = path.extension().is_some_and(|end| end == "json");
            match read_json::<Record>(&path).filter(|_| is_complete) {
                Some(record) => {
                    let used = path.metadata()?.modified()?;
                    let kept = Kept { record, used };
                    state.images.insert(kept.record.name.clone(), kept);
                }
                None => fs::remove_file(&path)?,
            }
        }
        Ok(Self {
            layers,
            images,
            superuser,
            state: Mutex::new(state),
            collecting: Mutex::default(),
            settling: Mutex::default(),
            boot,
            fresh: AtomicU64::new(0),
            _lock: lock,
        })
    }

    /// Looks up an image by name, if it and all its layers are stored for these readers.
    pub fn image(self: &Arc<Self>, name: &str, readers: &Readers) -> Option<(Record, Vec<Lease>)> {
        let record = self.state.lock().images.get(name)?.record.clone();
        let leases = self.leases(&record, readers)?;
        let now = SystemTime::now();
        if let Some(kept) = self.state.lock().images.get_mut(name) {
            kept.used = now;
        }
        // The modification time preserves the last use across restarts.
        let touched = File::open(self.image_file(name)).and_then(|file| file.set_modified(now));
        if let Err(error) = touched {
            tracing::warn!(image = name, %error, "cannot record the last use of an image");
        }
        Some((record, leases))
    }

    /// Leases the layers of an image, if all are stored for these readers.
    pub fn leases(self: &Arc<Self>, record: &Record, readers: &Readers) -> Option<Vec<Lease>> {
        if !record.readers.includes(readers) {
            return None;
        }
        let layers = record.layers.iter();
        layers.map(|digest| self.layer(digest, readers)).collect()
    }

    /// Stores the record of an image. Its earlier readers stay, unless its name has moved.
    pub fn keep(&self, mut record: Record) -> io::Result<()> {
        // The lock keeps concurrent pulls from dropping each other's readers.
        let mut state = self.state.lock();
        let before = state.images.get(&record.name);
        if let Some(before) = before.filter(|it| it.record.digest == record.digest) {
            record.readers.add(&before.record.readers);
        }
        write_json(&self.image_file(&record.name), &record)?;
        let used = SystemTime::now();
        let kept = Kept { record, used };
        state.images.insert(kept.record.name.clone(), kept);
        Ok(())
    }

    /// Leases a layer, if it is stored for these readers.
    pub fn layer(self: &Arc<Self>, digest: &Digest, readers: &Readers) -> Option<Lease> {
        let id = id(digest);
        // Check under the lock, because another thread may delete or restore the layer.
        let mut state = self.state.lock();
        let layer = state.layers.get_mut(&id)?;
        layer.is_complete &= self.layers.join(&id).is_dir();
        if !layer.is_complete || !layer.metadata.readers.includes(readers) {
            return None;
        }
        layer.leases += 1;
        drop(state);
        let store = Arc::clone(self);
        Some(Lease { store, id })
    }

    /// Unpacks a layer, verifies its digest, and stores it for these readers too.
    pub fn add(
        self: &Arc<Self>,
        digest: &Digest,
        input: impl Read,
        readers: Readers,
    ) -> io::Result<Lease> {
        let fresh = Fresh(self.layers.join(self.fresh()));
        fs::create_dir(&fresh.0)?;
        fs::set_permissions(&fresh.0, Permissions::from_mode(0o755))?;
        let mut input = Hashed {
            input,
            hasher: Hasher::like(digest).map_err(io::Error::other)?,
        };
        let unpacked = unpack(&mut input, &fresh.0, self.superuser)?;
        input.hasher.check(digest).map_err(io::Error::other)?;
        let mut metadata = Metadata {
            digest: digest.to_string(),
            bytes: unpacked.bytes,
            hides_all: unpacked.hides_all,
            boot: Some(self.boot.clone()),
            readers,
        };
        let id = id(digest);
        let path = self.layers.join(&id);
        let mut state = self.state.lock();
        // The layer may be stored for other readers, or a concurrent pull may have added it first.
        let stored = state.layers.get(&id).filter(|layer| layer.is_complete);
        if let Some(stored) = stored {
            metadata.readers.add(&stored.metadata.readers);
            metadata.boot.clone_from(&stored.metadata.boot);
        }
        write_json(&path.with_extension("json"), &metadata)?;
        if stored.is_none() {
            fs::rename(&fresh.0, &path)?;
        }
        let layer = state.layers.entry(id.clone());
        let layer = layer.or_insert_with(|| Layer::new(metadata.clone()));
        layer.metadata = metadata;
        layer.is_complete = true;
        layer.leases += 1;
        drop(state);
        let store = Arc::clone(self);
        Ok(Lease { store, id })
    }

    /// Syncs all new layers and marks them as durable.
    pub fn settle(&self) -> io::Result<()> {
        let _alone = self.settling.lock();
        let new = |layer: &Layer| layer.is_complete && layer.metadata.boot.is_some();
        let ids = |state: &State| -> Vec<String> {
            let layers = state.layers.iter().filter(|(_, layer)| new(layer));
            layers.map(|(id, _)| id.clone()).collect()
        };
        let written = ids(&self.state.lock());
        if written.is_empty() {
            return Ok(());
        }
        // One `syncfs` is much faster than syncing each file.
        rustix::fs::syncfs(File::open(&self.layers)?)?;
        let mut state = self.state.lock();
        for id in written {
            let Some(layer) = state.layers.get_mut(&id).filter(|layer| new(layer)) else {
                continue;
            };
            layer.metadata.boot = None;
            let path = self.layers.join(id);
            write_json(&path.with_extension("json"), &layer.metadata)?;
        }
        Ok(())
    }

    /// Returns the directories of an image's layers, lowest first, without those that are
    /// completely hidden.
    pub fn dirs(&self, leases: &[Lease]) -> Vec<PathBuf> {
        let state = self.state.lock();
        let hides_all = |lease: &Lease| {
            let layer = state.layers.get(&lease.id);
            layer.is_some_and(|layer| layer.metadata.hides_all)
        };
        let lowest = leases.iter().rposition(hides_all).unwrap_or(0);
        let seen = leases[lowest..].iter();
        seen.map(|lease| self.layers.join(&lease.id)).collect()
    }

    pub fn usage(&self) -> Usage {
        let state = self.state.lock();
        let is_complete = || state.layers.values().filter(|layer| layer.is_complete);
        Usage {
            images: state.images.len(),
            layers: is_complete().count(),
            bytes: is_complete().map(|layer| layer.metadata.bytes).sum(),
        }
    }

    /// Returns the directory of the layers.
    pub fn path(&self) -> &Path {
        &self.layers
    }

    fn image_file(&self, name: &str) -> PathBuf {
        let digest = digest::of(name.as_bytes());
        let id = digest.trim_start_matches("sha256:");
        self.images.join(&id[..ID_LENGTH]).with_extension("json")
    }

    fn fresh(&self) -> String {
        let number = self.fresh.fetch_add(1, Ordering::Relaxed);
        format!("{HIDDEN}new-{number}")
    }
}

fn id(digest: &Digest) -> String {
    digest.digest().chars().take(ID_LENGTH).collect()
}

/// A temporary layer directory, which is deleted unless it was renamed.
struct Fresh(PathBuf);

impl Drop for Fresh {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "cannot delete a temporary layer");
        }
    }
}

/// Deletes a file or a directory tree, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    Ok(caprock_process::tree::remove(path)?)
}

/// Returns `None` for a file that is missing, truncated or invalid.
fn read_json<T: for<'a> Deserialize<'a>>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// The caller has locked the state, so a file has one writer at a time.
fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    atomic_file::replace(path, &serde_json::to_vec(value)?, Survives::ProcessCrash)
}

/// Hashes the bytes that are read.
struct Hashed<R> {
    input: R,
    hasher: Hasher,
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}

/// Returns the ID of the layer that is unpacked in this directory.
fn id_of(directory: &Path) -> Option<&str> {
    directory.file_name().and_then(OsStr::to_str)
}

//! Lets a simulator control random numbers, disk latencies and connections, so that a run depends
//! on its seed alone. Real members use only `determinism`, to learn that they are not simulated.

pub(crate) mod determinism;

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::disk::db::Db;
#[cfg(any(test, feature = "simulation"))]
pub use determinism::enter;

/// The environment of a simulated member, passed in its options.
pub trait World: fmt::Debug + Send + Sync + 'static {
    /// Connects to `host:port`.
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Connection>>>;

    /// Returns how long the next sync of the disk takes.
    fn sync_time(&self) -> Duration;

    /// Receives the member's disk once the member has opened it.
    fn disk_opened(&self, disk: Disk);

    /// Returns how much time the clock that measures the member's lease has missed, as on a virtual
    /// machine that was frozen.
    fn missed_time(&self) -> Duration;
}

/// Both directions of a connection.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// The disk of a simulated member. Unsynced writes exist only in memory, so a copy of the directory
/// contains exactly the synced data.
#[derive(Clone)]
pub struct Disk(Weak<Db>);

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Disk").field(&self.path()).finish()
    }
}

impl Disk {
    pub(crate) fn new(db: &Arc<Db>) -> Self {
        Self(Arc::downgrade(db))
    }

    /// Returns the database's path while it is open.
    pub fn path(&self) -> Option<PathBuf> {
        Some(self.0.upgrade()?.path().to_owned())
    }

    /// Flushes unsynced writes, as an operating system may do at any time.
    #[cfg(any(test, feature = "simulation"))]
    pub fn write_back(&self) -> io::Result<()> {
        match self.0.upgrade() {
            Some(db) => db.rocks().flush_wal(false).map_err(io::Error::other),
            None => Ok(()),
        }
    }

    /// Overwrites or deletes the first chunk of the current snapshot. Returns whether there is one.
    #[cfg(any(test, feature = "simulation"))]
    pub fn damage_snapshot(&self, deletes: bool) -> anyhow::Result<bool> {
        match self.0.upgrade() {
            Some(db) => crate::snapshot::damage(&db, deletes),
            None => Ok(false),
        }
    }

    /// Returns the index and term of each log entry on disk, or `None` once the disk is closed.
    #[cfg(any(test, feature = "simulation"))]
    pub fn log(&self) -> Option<Vec<(u64, u64)>> {
        use caprock_proto::caprock::raft as pb;
        use prost::Message;
        use rocksdb::IteratorMode;

        use crate::disk::db::LOG;

        let db = self.0.upgrade()?;
        let entries = db.rocks().iterator_cf(db.family(LOG), IteratorMode::Start);
        let ids = entries.filter_map(|item| pb::Entry::decode(item.ok()?.1.as_ref()).ok()?.id);
        Some(ids.map(|id| (id.index, id.term)).collect())
    }
}

/// Returns the path of a member's database below its data directory.
#[cfg(any(test, feature = "simulation"))]
pub fn database_path(data_dir: &std::path::Path) -> PathBuf {
    crate::disk::db::path_in(data_dir)
}

//! The agent's client for the masters' store of workspaces and results. `masters` makes the calls,
//! and `download` shares chunks between tasks through the fetcher cache.

mod download;
mod masters;
mod succession;

use std::sync::Arc;
use std::time::Duration;

use caprock_pki::MasterList;
use caprock_tls::Connector;
use tokio::sync::Semaphore;

pub use self::download::{Downloads, Source};
pub use self::masters::Masters;
use crate::fetcher::cache::Cache;

/// How many tasks upload at once. Each of them holds a few chunks in memory.
const UPLOADS_MAX: usize = 4;

/// A tree cannot be downloaded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster is at fault, so the task may try again.
    #[error("no master delivers it: {0}")]
    Stalled(String),
    #[error("{0}")]
    Refused(String),
}

/// The parts of the client.
#[derive(Debug)]
pub struct Store {
    pub masters: Arc<Masters>,
    pub downloads: Arc<Downloads>,
    pub uploads: Semaphore,
}

impl Store {
    /// A download fails when no master has delivered a chunk for `stall_timeout`.
    pub fn new(
        masters: MasterList,
        connector: Connector,
        cache: Option<Cache>,
        stall_timeout: Duration,
    ) -> Self {
        let masters = Arc::new(Masters::new(masters, connector));
        let downloads = Downloads::new(Arc::clone(&masters), cache, stall_timeout);
        Self {
            masters,
            downloads: Arc::new(downloads),
            uploads: Semaphore::new(UPLOADS_MAX),
        }
    }
}

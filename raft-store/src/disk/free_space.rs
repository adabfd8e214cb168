//! Stops a member whose disk is almost full, while there is still enough space to reopen its log.
//! RocksDB rewrites the log when it opens it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::OpenError;
use crate::node::Node;
use crate::simulation::determinism;

/// A member stops when the free space falls below this. RocksDB preallocates some of it for its
/// log.
const NEEDED_BYTES: u64 = 128 * 1024 * 1024;
/// On a small disk, the required free space is the disk size divided by this.
const NEEDED_DIVISOR: u64 = 5;
/// A stopped member resumes when this multiple of the required space is free, so that it does not
/// flap.
const RESUME_FACTOR: u64 = 2;
/// The time between two checks.
const PAUSE: Duration = Duration::from_secs(1);
/// The time before a stopped member may start again.
const RETRY: Duration = Duration::from_secs(5);
/// How long a leader waits for another member to take over.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The free and the required space of a disk, in bytes.
struct DiskSpace {
    free: u64,
    needed: u64,
}

impl DiskSpace {
    fn on(path: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok(Self {
            free: bytes(disk.f_bavail),
            needed: NEEDED_BYTES.min(bytes(disk.f_blocks) / NEEDED_DIVISOR),
        })
    }

    fn shortage(&self) -> Option<String> {
        let mb = |bytes: u64| bytes as f64 / 1e6;
        (self.free < self.needed).then(|| {
            let (free, needed) = (mb(self.free), mb(self.needed));
            format!("{free:.1} MB are free, {needed:.1} MB are needed")
        })
    }
}

/// Checks that the disk has enough free space for the member to run.
pub(crate) fn check(data_dir: &Path) -> Result<(), OpenError> {
    let shortage = match DiskSpace::on(data_dir) {
        Ok(room) if !determinism::is_simulated() => room.shortage(),
        // Opening the directory reports any other problem.
        _ => None,
    };
    match shortage {
        Some(reason) => Err(OpenError::DiskFull {
            path: data_dir.to_owned(),
            reason,
        }),
        None => Ok(()),
    }
}

/// Transfers leadership and stops the member when the disk is almost full.
pub(crate) async fn run(node: Arc<Node>) {
    if determinism::is_simulated() {
        return;
    }
    loop {
        tokio::time::sleep(PAUSE).await;
        let Err(error) = check(&node.options.data_dir) else {
            continue;
        };
        tracing::warn!(%error, "disk almost full; suspending this member");
        if node.leads()
            && let Ok(Err(error)) = tokio::time::timeout(TRANSFER_TIMEOUT, node.retire()).await
        {
            tracing::warn!(%error, "cannot transfer leadership");
        }
        node.storage.note_disk_full();
        return node.refuse(error.into()).await;
    }
}

/// Waits until a member that stopped on a full disk has enough free space to resume.
pub async fn wait_for_free_space(data_dir: &Path) {
    // If a disk quota is exceeded, the disk always appears to have free space, so only a retry
    // shows whether writes succeed again.
    tokio::time::sleep(RETRY).await;
    let is_short = |room: DiskSpace| room.free < room.needed * RESUME_FACTOR;
    while DiskSpace::on(data_dir).is_ok_and(is_short) {
        tokio::time::sleep(PAUSE).await;
    }
}

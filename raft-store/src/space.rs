//! Stops a member whose disk is almost full, while there is still room to open its log again:
//! RocksDB rewrites the log when it opens it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::node::Node;
use crate::{OpenError, simulation};

/// A member stops when less is free than this. RocksDB preallocates some of it for its log.
const NEEDED_BYTES: u64 = 128 * 1024 * 1024;
/// On a small disk, a fifth of its size is enough.
const NEEDED_PART: u64 = 5;
/// A member that has stopped starts again when there is this many times as much room, so that it
/// does not start and stop all the time.
const TO_RETURN: u64 = 2;
/// The time between two checks.
const PAUSE: Duration = Duration::from_secs(1);
/// The time before a stopped member may start again.
const RETRY: Duration = Duration::from_secs(5);
/// How long a leader waits for another member to take over.
const HAND_OVER: Duration = Duration::from_secs(3);

/// The room on a disk, in bytes.
struct Room {
    free: u64,
    needed: u64,
}

impl Room {
    fn on(path: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok(Self {
            free: bytes(disk.f_bavail),
            needed: NEEDED_BYTES.min(bytes(disk.f_blocks) / NEEDED_PART),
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

/// Whether a member can take part with what is free on its disk.
pub(crate) fn check(data_dir: &Path) -> Result<(), OpenError> {
    let shortage = match Room::on(data_dir) {
        Ok(room) if !simulation::is_simulated() => room.shortage(),
        // Whoever opens the folder finds out what is wrong with it.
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

/// Hands leadership over and stops the member when the disk is almost full.
pub(crate) async fn run(node: Arc<Node>) {
    if simulation::is_simulated() {
        return;
    }
    loop {
        tokio::time::sleep(PAUSE).await;
        let Err(error) = check(&node.options.data_dir) else {
            continue;
        };
        tracing::warn!(%error, "disk almost full; suspending this member");
        if node.leads()
            && let Ok(Err(error)) = tokio::time::timeout(HAND_OVER, node.retire()).await
        {
            tracing::warn!(%error, "leadership is not handed over");
        }
        node.disk_full.store(true, Ordering::Release);
        return node.refuse(error.to_string()).await;
    }
}

/// Waits until there is room for a member that stopped because its disk was full.
pub async fn wait_for_room(data_dir: &Path) {
    // Where a quota is exceeded, the disk has room all the time: only another try can tell.
    tokio::time::sleep(RETRY).await;
    let is_short = |room: Room| room.free < room.needed * TO_RETURN;
    while Room::on(data_dir).is_ok_and(is_short) {
        tokio::time::sleep(PAUSE).await;
    }
}

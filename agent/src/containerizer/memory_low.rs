//! Keeps the protected memory of the containers' parent cgroup at the sum of their requests.
//!
//! An update reads the cgroup of every container, so it runs beside the launches, not in them.

use std::io;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use caprock_cgroups::Cgroup;

/// The minimum time between two updates.
const PAUSE: Duration = Duration::from_millis(200);
/// The time after which an update finds the cgroups that have been removed.
const INTERVAL: Duration = Duration::from_secs(5);

/// The thread that makes the updates, on hosts that need them. Dropping this stops it.
#[derive(Debug)]
pub(super) struct Protector(SyncSender<()>);

impl Protector {
    pub fn start(all: Cgroup) -> io::Result<Self> {
        let (sender, changes) = sync_channel(1);
        if !all.bounds_protection() {
            return Ok(Self(sender));
        }
        let keep_updated = move || {
            let mut has_failed = false;
            while changes.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Disconnected) {
                // A cleanup script may have removed the cgroup. The next launcher creates it again.
                let error = all.protect_children().err().filter(|_| all.exists());
                if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                    tracing::warn!(%error, "cannot protect the memory of containers");
                }
                has_failed = error.is_some();
                thread::sleep(PAUSE);
            }
        };
        let builder = thread::Builder::new().name("memory-low".to_owned());
        builder.spawn(keep_updated)?;
        Ok(Self(sender))
    }

    /// Reports that the request of a container has changed.
    pub fn notify(&self) {
        // This fails if an update is due already, or if the host needs none.
        let _ = self.0.try_send(());
    }
}

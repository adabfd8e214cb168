//! Measures this member's disk latency and event-loop delay. The log reports each fsync; a probe
//! waits in the driver's queue like every request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caprock_master_driver::DriverHandle;
use caprock_master_state::machine::RegistryStore;
use caprock_process::clock;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::delays::{Delays, Moment};
use super::policy::Reading;

/// The pause between probes.
const TICK: Duration = Duration::from_millis(100);

/// This member's recent measurements, and counts of the resulting decisions.
#[derive(Debug)]
pub struct Health {
    start: Instant,
    loop_delays: Mutex<Delays>,
    transfers: AtomicU64,
    stays: AtomicU64,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            loop_delays: Mutex::default(),
            transfers: AtomicU64::new(0),
            stays: AtomicU64::new(0),
        }
    }
}

impl Health {
    /// Returns the time since this process started.
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn moment(&self) -> Moment {
        Moment {
            at: self.now(),
            cpu: clock::cpu_time(),
        }
    }

    /// Returns the current measurements.
    pub fn reading(&self, store: &RegistryStore) -> Reading {
        Reading {
            fsync: store.fsync_p99(),
            loop_delay: self.loop_delays.lock().p99(self.now()),
        }
    }

    /// Returns the measurements without the delay that this member's own work explains.
    pub(super) fn reading_of_stalls(&self, store: &RegistryStore) -> Reading {
        Reading {
            fsync: store.fsync_p99(),
            loop_delay: self.loop_delays.lock().stall_p99(self.moment()),
        }
    }

    /// Returns how long the event loop has not responded, without the time that load explains.
    pub(super) fn hang(&self) -> Duration {
        self.loop_delays.lock().stall(self.moment())
    }

    /// Returns how often this member transferred leadership because it was too slow.
    pub fn transfers(&self) -> u64 {
        self.transfers.load(Ordering::Relaxed)
    }

    /// Returns how often this member was too slow but stayed the leader, because no other member
    /// was much faster.
    pub fn stays(&self) -> u64 {
        self.stays.load(Ordering::Relaxed)
    }

    pub(super) fn count(&self, transferred: bool) {
        let counter = match transferred {
            true => &self.transfers,
            false => &self.stays,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

/// Probes the event loop until the driver ends.
pub async fn probe(health: Arc<Health>, driver: DriverHandle, store: RegistryStore) {
    let is_held = || store.status().is_leader() && !store.has_quorum_lease();
    while probe_once(&health, driver.probe(), is_held).await {}
}

/// Measures one probe, and returns whether it was answered. The delay counts from when the probe
/// was due, so it includes the time in which the whole process did not run.
async fn probe_once(
    health: &Health,
    probe: impl Future<Output = bool>,
    is_held: impl Fn() -> bool,
) -> bool {
    // The due time and the CPU time must be read together. With a fixed schedule, the probe after a
    // slow one would be late without having used CPU time, and would count as a stall.
    let mut due = health.moment();
    due.at += TICK;
    sleep_until(health.start + due.at).await;
    let was_held = is_held();
    health.loop_delays.lock().begin(due);
    let is_answered = probe.await;
    // A leader without its lease pauses deliberately.
    match was_held || is_held() {
        true => health.loop_delays.lock().discard(),
        false => health.loop_delays.lock().end(health.moment()),
    }
    is_answered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_probe_does_not_count_towards_the_next_one() {
        let health = Health::default();
        for took in [Duration::from_secs(15), Duration::from_millis(3)] {
            let probe = async {
                tokio::time::sleep(took).await;
                assert_eq!(health.loop_delays.lock().p99(health.now()), took);
                true
            };
            assert!(probe_once(&health, probe, || false).await);
        }
    }
}

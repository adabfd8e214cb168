//! Keeps launches from using the agent's last descriptors. Each running container holds one, and an
//! agent without any could neither read an exit status nor serve a log.

use std::fs;
use std::time::Duration;

use caprock_agent_core::conditions::{Finding, Threshold};
use caprock_process::open_files;
use parking_lot::Mutex;

use crate::lack;

/// The descriptors that a launch is expected to hold at the same time.
const PER_LAUNCH: u64 = 8;
/// What launches leave free. It is more than the point at which the agent rejects clients.
const RESERVE: Threshold = Threshold {
    percent: 50.0,
    at_most: 168,
};
/// The interval at which the first waiting launch counts again.
const INTERVAL: Duration = Duration::from_millis(20);
/// A launch that takes longer is downloading. It has opened its files, which are counted anyway.
const PERMIT_TIME: Duration = Duration::from_secs(5);

/// Admits launches.
#[derive(Debug, Default)]
pub(super) struct Descriptors {
    /// The number of launches in flight.
    starting: Mutex<u64>,
    /// Held by the first of the launches that wait.
    queue: tokio::sync::Mutex<()>,
}

/// Counts a launch as in flight until it is dropped.
#[derive(Debug)]
pub(super) struct Permit<'a>(&'a Descriptors);

impl Permit<'_> {
    /// Runs a launch, and returns the permit when it has finished or turns out to be slow.
    pub async fn during<T>(self, mut launch: impl Future<Output = T> + Unpin) -> T {
        let early = tokio::time::timeout(PERMIT_TIME, &mut launch).await;
        drop(self);
        match early {
            Ok(outcome) => outcome,
            Err(_) => launch.await,
        }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        *self.0.starting.lock() -= 1;
    }
}

/// What decides whether a launch is admitted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Demand {
    /// The number of containers that are launching or running.
    pub containers: usize,
    /// Whether the container belongs to a pod that has begun. It may use half of the reserve, or
    /// sidecars could hold all descriptors while their main tasks wait.
    pub continues_pod: bool,
}

impl Descriptors {
    pub fn try_admit(&self, demand: Demand) -> Option<Permit<'_>> {
        let limit = open_files::limit();
        let reserve = RESERVE.levels(limit).0 >> u32::from(demand.continues_pod);
        let mut starting = self.starting.lock();
        if free(demand.containers, limit) < reserve + *starting * PER_LAUNCH {
            return None;
        }
        *starting += 1;
        Some(Permit(self))
    }

    pub async fn admit(&self, demand: Demand) -> Permit<'_> {
        let _first = if demand.continues_pod {
            None
        } else {
            Some(self.queue.lock().await)
        };
        loop {
            if let Some(permit) = self.try_admit(demand) {
                return permit;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Returns whether an agent with so many containers has the descriptors for another launch.
pub(super) fn judge(containers: usize) -> Finding {
    let limit = open_files::limit();
    let describe = |amount: &str| {
        format!(
            "fewer than {amount} of the agent's {limit} file descriptors are free (raise ulimit \
             -Hn, or LimitNOFILE= in a systemd unit)"
        )
    };
    let free = free(containers, limit);
    RESERVE.judge((free, limit), |it| it.to_string(), describe)
}

/// Returns the number of free descriptors. Counting them takes time, so it is skipped under a limit
/// that the containers cannot come close to.
fn free(containers: usize, limit: u64) -> u64 {
    if containers as u64 * PER_LAUNCH + RESERVE.at_most < limit / 2 {
        return limit;
    }
    match fs::read_dir("/proc/self/fd") {
        Ok(files) => limit.saturating_sub(files.count() as u64),
        Err(error) if lack::of_kernel(&error) => 0,
        // Without `/proc`, a launch finds out by itself.
        Err(_) => limit,
    }
}

//! Measures the nearly idle cluster before the first fault.

use std::time::Duration;

use anyhow::Result;
use caprock_local_cluster::Process;
use serde::Serialize;

/// How long `caprock bench scale` samples the masters. It includes one round of agent pings.
pub(crate) const IDLE_SPAN: Duration = Duration::from_secs(15);
/// How long they are sampled otherwise.
pub(crate) const SPAN: Duration = Duration::from_secs(3);

/// The startup time and the idle resource usage.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Start {
    /// The time until all agents were attached.
    pub attach_seconds: f64,
    pub leader_mb: f64,
    /// The memory of the largest follower.
    pub follower_mb: f64,
    /// The combined CPU usage of all masters, as a percentage of one CPU.
    pub cpu_percent: f64,
    /// The calls that failed, and the sessions of agents that broke, while the tasks were started.
    pub calls_failed: u64,
    pub reconnects: u64,
    /// The p99 latency of writes outside a snapshot and during one, if it was measured.
    pub write_p99_ms: Option<[f64; 2]>,
}

impl Start {
    pub(crate) async fn watch(
        &mut self,
        masters: &[Process],
        leader: usize,
        span: Duration,
    ) -> Result<()> {
        let used = || -> Result<f64> {
            let all = masters.iter().map(|master| Ok(master.usage()?.cpu_seconds));
            all.sum()
        };
        let before = used()?;
        tokio::time::sleep(span).await;
        self.cpu_percent = (used()? - before) / span.as_secs_f64() * 100.0;
        for (place, master) in masters.iter().enumerate() {
            let resident = master.usage()?.resident_mb;
            match place == leader {
                true => self.leader_mb = resident,
                false => self.follower_mb = self.follower_mb.max(resident),
            }
        }
        Ok(())
    }
}

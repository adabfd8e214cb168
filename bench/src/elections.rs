//! Counts the elections that a busy machine or a slow network causes in a working cluster.
//!
//! The cluster first runs undisturbed, so its election timeout reaches its minimum. The
//! stress then starts without warning.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use caprock_local_cluster::{Launcher, Process, Signal};

use crate::Options;
use crate::figures::{Figures, Times};
use crate::run::Bench;

/// How long the cluster runs before the stress starts.
const QUIET: Duration = Duration::from_secs(10);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a busy process may take to exit after SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The conditions under which elections are counted.
#[derive(Debug, Clone)]
pub struct Stress {
    pub duration: Duration,
    /// The number of busy processes.
    pub busy: usize,
    /// The shell command of each busy process. It must run until it receives SIGTERM.
    pub busy_command: String,
    /// The time that is added to each round trip between masters.
    pub round_trip: Duration,
    /// The maximum random time that is added to each direction.
    pub jitter: Duration,
}

/// Runs the measurement. The faults in `options` are ignored.
///
/// # Errors
/// Fails if the cluster does not start, a process exits, or a task is lost or started twice.
pub async fn count(options: Options, stress: &Stress) -> Result<Figures> {
    let delays = !(stress.round_trip + stress.jitter).is_zero();
    let mut bench = Bench::start(options, delays).await?;
    tokio::time::sleep(QUIET).await;
    let quiet_timeout = bench.cluster.election_timeout().await?;
    let first_term = bench.cluster.term().await?;
    bench.cluster.delay(stress.round_trip / 2, stress.jitter);
    let shell = Launcher::new("/bin/sh".into(), bench.cluster.dir());
    let busy = (1..=stress.busy).map(|number| shell.process(&format!("busy-{number}")));
    let busy = busy.map(|spec| spec.args(["-c", &stress.busy_command]).start());
    let mut busy = busy.collect::<Result<Vec<_>>>()?;
    let (began, mut timeouts) = (Instant::now(), Times::default());
    while began.elapsed() < stress.duration {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        busy.iter_mut().try_for_each(Process::check_runs)?;
        timeouts.record(bench.cluster.election_timeout().await?);
    }
    let elections = bench.cluster.term().await?.saturating_sub(first_term);
    stop(&mut busy).await?;
    let counts = bench.finish().await?.counts;
    ensure!(
        counts.lost + counts.doubled == 0,
        "{} tasks were lost and {} were started twice",
        counts.lost,
        counts.doubled
    );
    let mut figures = Figures::default();
    let what = format!("elections in {} s", stress.duration.as_secs());
    figures.push(what, elections as f64, "");
    let quiet_ms = quiet_timeout.as_secs_f64() * 1e3;
    figures.push("election timeout before the stress", quiet_ms, "ms");
    figures.push_times("election timeout under stress", &timeouts);
    figures.push("tasks finished", counts.short_tasks_finished as f64, "");
    Ok(figures)
}

/// Sends SIGTERM, so that a command can stop its own children.
async fn stop(busy: &mut [Process]) -> Result<()> {
    busy.iter().try_for_each(|it| it.signal(Signal::TERM))?;
    for process in busy {
        process.wait_for_exit(EXIT_TIMEOUT).await?;
    }
    Ok(())
}

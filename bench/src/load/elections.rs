//! Counts elections on a busy machine or a slow network, with simulated agents and frameworks.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use caprock_bench::Options;
use caprock_bench::elections::{self, Stress};
use clap::Args;

use crate::figures::{Figures, Times};

#[derive(Debug, Args)]
pub struct Flags {
    /// Number of masters
    #[arg(long, default_value_t = 3)]
    masters: usize,
    /// How long to measure
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Number of busy processes to run beside the cluster
    #[arg(long, default_value_t = 0)]
    busy: usize,
    /// Shell command of each busy process; it must run until it receives SIGTERM
    #[arg(long, default_value = "while :; do :; done")]
    busy_command: String,
    /// Time to add to each round trip between masters
    #[arg(long, default_value_t = 0)]
    round_trip_ms: u64,
    /// Maximum random time to add to each direction between masters
    #[arg(long, default_value_t = 0)]
    jitter_ms: u64,
    /// Extra flag for the masters; may be repeated
    #[arg(long = "master-flag", value_name = "FLAG", allow_hyphen_values = true)]
    master_flags: Vec<String>,
    /// Directory in which to keep the cluster's data and logs
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

pub async fn measure(flags: Flags) -> Result<Figures> {
    let options = Options {
        masters: flags.masters,
        master_flags: flags.master_flags,
        dir: flags.data_dir,
        progress: |line| eprintln!("{line}"),
        ..Options::new(caprock_tests::process::binary())
    };
    let stress = Stress {
        duration: Duration::from_secs(flags.seconds),
        busy: flags.busy,
        busy_command: flags.busy_command,
        round_trip: Duration::from_millis(flags.round_trip_ms),
        jitter: Duration::from_millis(flags.jitter_ms),
    };
    let stability = Box::pin(elections::count(options, &stress)).await?;
    let mut figures = Figures::default();
    let what = format!("elections in {} s", flags.seconds);
    figures.push(what, stability.elections as f64, "");
    let quiet_ms = stability.quiet_timeout.as_secs_f64() * 1e3;
    figures.push("election timeout before the stress", quiet_ms, "ms");
    let mut timeouts = Times::default();
    for timeout in stability.timeouts {
        timeouts.record(timeout);
    }
    figures.push_times("election timeout under stress", &timeouts);
    figures.push("tasks finished", stability.tasks_finished as f64, "");
    Ok(figures)
}

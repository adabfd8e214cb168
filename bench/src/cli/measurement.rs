//! The benchmarks whose result is a list of figures.

use std::time::Duration;

use anyhow::Result;
use caprock_process::durations::{duration_or_ms, duration_or_seconds};
use clap::{Args, Subcommand};

use super::{ClusterFlags, TlsFlag, positive};
use crate::elections::{self, Stress};
use crate::figures::Figures;
use crate::real::{latency, memory, observers, reoffer, throughput};
use crate::{Options, placement, queue};

/// The flags of a cluster with real agents.
#[derive(Debug, Args)]
pub struct RealFlags {
    #[command(flatten)]
    cluster: ClusterFlags,
    /// Number of agents, each a process on this machine
    #[arg(long, default_value_t = 1, value_parser = positive())]
    agents: usize,
}

impl RealFlags {
    fn to_options(&self, base: Options) -> Options {
        Options {
            agents: self.agents,
            ..self.cluster.to_options(base)
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum Measurement {
    /// Measure tasks per second with a custom executor that responds immediately
    Throughput {
        #[command(flatten)]
        real: RealFlags,
        /// Maximum number of tasks in flight
        #[arg(long, default_value_t = 64, value_parser = positive())]
        in_flight: usize,
        /// How long to measure
        #[arg(long, default_value = "10", value_parser = duration_or_seconds)]
        #[arg(value_name = "DURATION")]
        seconds: Duration,
    },
    /// Measure the latency from ACCEPT to RUNNING with a custom executor, one task at a time
    Latency {
        #[command(flatten)]
        real: RealFlags,
        /// Number of tasks to time
        #[arg(long, default_value_t = 500)]
        tasks: usize,
    },
    /// Measure the latency and throughput of tasks that run the command `true`
    Commands {
        #[command(flatten)]
        real: RealFlags,
        /// Number of tasks to time
        #[arg(long, default_value_t = 200)]
        tasks: usize,
    },
    /// Measure the time until a finished task's resources are offered again
    Reoffer {
        #[command(flatten)]
        real: RealFlags,
        /// Number of tasks to time
        #[arg(long, default_value_t = 200)]
        tasks: usize,
    },
    /// Measure the resident memory of a master and an agent, when idle and after running tasks
    Memory {
        #[command(flatten)]
        real: RealFlags,
        /// Number of tasks to run
        #[arg(long, default_value_t = 5000)]
        tasks: usize,
    },
    /// Measure the launch rate with and without `caprock cluster events -f` and an open console
    Observers {
        #[command(flatten)]
        real: RealFlags,
        /// Number of phases of each kind
        #[arg(long, default_value_t = 6, value_parser = positive())]
        rounds: usize,
        /// Length of each phase
        #[arg(long, default_value = "4", value_parser = duration_or_seconds)]
        #[arg(value_name = "DURATION")]
        seconds: Duration,
    },
    /// Count the elections that busy processes or a slow network cause
    Elections {
        #[command(flatten)]
        cluster: ClusterFlags,
        /// How long to measure
        #[arg(long, default_value = "600", value_parser = duration_or_seconds)]
        #[arg(value_name = "DURATION")]
        seconds: Duration,
        /// Number of busy processes to run beside the cluster
        #[arg(long, default_value_t = 0)]
        busy: usize,
        /// Shell command of each busy process; it must run until it receives SIGTERM
        #[arg(long, default_value = "while :; do :; done")]
        busy_command: String,
        /// Time to add to each round trip between masters
        #[arg(long, default_value = "0", value_parser = duration_or_ms)]
        #[arg(value_name = "DURATION")]
        round_trip_ms: Duration,
        /// Maximum random time to add to each direction between masters
        #[arg(long, default_value = "0", value_parser = duration_or_ms)]
        #[arg(value_name = "DURATION")]
        jitter_ms: Duration,
    },
    /// Measure the job runner's CPU time with a long queue, and its effect on another framework
    Queue {
        #[command(flatten)]
        tls: TlsFlag,
        /// Number of queued jobs
        #[arg(long, default_value_t = 10_000)]
        #[arg(value_parser = clap::value_parser!(u16).range(8..=10_000))]
        jobs: u16,
        /// Number of tasks that the other framework launches
        #[arg(long, default_value_t = 300)]
        tasks: usize,
    },
    /// Measure the job runner's CPU time for placing a long queue on a large cluster
    Placement {
        /// Number of queued jobs
        #[arg(long, default_value_t = 10_000)]
        jobs: u16,
        /// Number of simulated agents
        #[arg(long, default_value_t = 5_000)]
        #[arg(value_parser = clap::value_parser!(u16).range(100..))]
        agents: u16,
    },
    /// Run throughput, latency, commands, reoffer, memory and queue, one after another
    All(TlsFlag),
}

impl Measurement {
    /// Runs the benchmark. `base` holds the options that no flag sets.
    ///
    /// # Errors
    /// Fails if the cluster does not start, a process exits, or a task fails.
    pub async fn run(&self, base: Options) -> Result<Figures> {
        match self {
            Self::Throughput {
                real,
                in_flight,
                seconds,
            } => throughput::measure(&real.to_options(base), *in_flight, *seconds).await,
            Self::Latency { real, tasks } => latency::custom(&real.to_options(base), *tasks).await,
            Self::Commands { real, tasks } => {
                latency::command(&real.to_options(base), *tasks).await
            }
            Self::Reoffer { real, tasks } => reoffer::measure(&real.to_options(base), *tasks).await,
            Self::Memory { real, tasks } => memory::measure(&real.to_options(base), *tasks).await,
            Self::Observers {
                real,
                rounds,
                seconds,
            } => {
                Box::pin(observers::measure(
                    &real.to_options(base),
                    *rounds,
                    *seconds,
                ))
                .await
            }
            Self::Elections {
                cluster,
                seconds,
                busy,
                busy_command,
                round_trip_ms,
                jitter_ms,
            } => {
                let stress = Stress {
                    duration: *seconds,
                    busy: *busy,
                    busy_command: busy_command.clone(),
                    round_trip: *round_trip_ms,
                    jitter: *jitter_ms,
                };
                Box::pin(elections::count(cluster.to_options(base), &stress)).await
            }
            Self::Queue { tls, jobs, tasks } => {
                Box::pin(queue::measure(
                    &tls.to_options(base),
                    (*jobs).into(),
                    *tasks,
                ))
                .await
            }
            Self::Placement { jobs, agents } => {
                placement::measure((*jobs).into(), (*agents).into())
            }
            Self::All(tls) => Box::pin(all(&tls.to_options(base))).await,
        }
    }
}

async fn all(base: &Options) -> Result<Figures> {
    let (ten, usual) = (Duration::from_secs(10), base.sized(3, 1));
    let mut figures = Figures::default();
    for (masters, agents, in_flight) in [(1, 1, 64), (3, 1, 64), (3, 3, 512)] {
        figures.append(throughput::measure(&base.sized(masters, agents), in_flight, ten).await?);
    }
    figures.append(latency::custom(&usual, 500).await?);
    figures.append(latency::command(&usual, 200).await?);
    figures.append(reoffer::measure(&usual, 200).await?);
    figures.append(memory::measure(&usual, 5000).await?);
    figures.append(Box::pin(queue::measure(base, 10_000, 300)).await?);
    Ok(figures)
}

//! `caprock-load`: the measurements that only developers need, on a cluster of real processes. They
//! use the harness of the end-to-end tests, so they are not part of the `caprock` binary.
//!
//! ```text
//!   main ── a file per measurement ──► Bench (cluster + framework) ──► Figures
//!   executor: what runs on the agents; started by them, answers RUNNING and FINISHED at once
//! ```
//!
//! Every measurement starts its own cluster, with fsync on. Reading order: [`mod@bench`],
//! [`throughput`], [`latency`], [`reoffer`], [`elections`],
//! [`memory`], [`observers`], [`overload`], [`queue`], [`placement`], [`containers`], [`figures`].
//! [`failover`] has two aliases of `caprock bench failover`.

mod bench;
mod containers;
mod elections;
mod executor;
mod failover;
mod figures;
mod latency;
mod memory;
mod observers;
mod overload;
mod placement;
mod queue;
mod reoffer;
mod throughput;
mod tls;

use std::time::Duration;

use anyhow::Result;
use caprock_tests::process::binary;
use clap::{Args, Parser, Subcommand};

use crate::figures::Figures;

/// Measure launch throughput, latency and memory of a local cluster
#[derive(Debug, Parser)]
#[command(name = "caprock-load", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Print JSON instead of a table
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Args)]
struct Size {
    /// Number of masters
    #[arg(long, default_value_t = 3)]
    masters: usize,
    /// Number of agents
    #[arg(long, default_value_t = 1)]
    agents: usize,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure tasks per second with a custom executor that responds immediately
    Throughput {
        #[command(flatten)]
        size: Size,
        /// Maximum number of tasks in flight
        #[arg(long, default_value_t = 64)]
        in_flight: usize,
        /// How long to measure
        #[arg(long, default_value_t = 10)]
        seconds: u64,
        /// TLS mode of masters and agents; with require, the scheduler uses TLS too
        #[arg(long, value_name = "off|allow|require")]
        tls: Option<caprock_tls::Mode>,
    },
    /// The launch rate with and without `caprock cluster events -f` and the requests of an open
    /// console
    Observers {
        #[command(flatten)]
        size: Size,
        /// Number of phases of each kind
        #[arg(long, default_value_t = 6)]
        rounds: usize,
        /// Length of each phase
        #[arg(long, default_value_t = 4)]
        seconds: u64,
    },
    /// Measure the latency from ACCEPT to RUNNING with a custom executor, one task at a time
    Latency {
        #[command(flatten)]
        size: Size,
        #[arg(long, default_value_t = 500)]
        tasks: usize,
    },
    /// Measure the latency and throughput of tasks that run the command `true`
    Commands {
        #[command(flatten)]
        size: Size,
        #[arg(long, default_value_t = 200)]
        tasks: usize,
    },
    /// Measure the time until a finished task's resources are offered again
    Reoffer {
        #[command(flatten)]
        size: Size,
        #[arg(long, default_value_t = 200)]
        tasks: usize,
    },
    /// Measure the recovery from kill -9 of the leader, as `caprock bench failover --faults kill`
    Failover(failover::Kills),
    /// Measure the effect of SIGTERM to the leader, as `caprock bench failover --faults stop`
    Transfer(failover::Transfers),
    /// Count the elections that busy processes or a slow network cause
    Elections(elections::Flags),
    /// Measure the resident memory of a master and an agent, when idle and after running tasks
    Memory {
        #[command(flatten)]
        size: Size,
        #[arg(long, default_value_t = 5000)]
        tasks: usize,
    },
    /// CPU time of the job runner for placing a long queue on a large cluster
    Placement {
        #[arg(long, default_value_t = 10_000)]
        jobs: u16,
        #[arg(long, default_value_t = 5_000)]
        #[arg(value_parser = clap::value_parser!(u16).range(100..))]
        agents: u16,
    },
    /// CPU time of the job runner with a long queue, and its effect on another framework
    Queue {
        #[arg(long, default_value_t = 10_000)]
        #[arg(value_parser = clap::value_parser!(u16).range(8..=10_000))]
        jobs: u16,
        #[arg(long, default_value_t = 300)]
        tasks: usize,
    },
    /// Compare container startup from a cached image with `crun run` and `podman run`; needs root
    /// and the packages crun, podman, runc, skopeo, umoci and busybox-static
    Containers {
        #[arg(long, default_value_t = 100)]
        rounds: usize,
    },
    /// Measure launch latency while other clients misbehave, with each master in a memory cgroup;
    /// needs root
    Overload(overload::Flags),
    /// Run throughput, latency, commands, reoffer, memory and queue, one after another
    All,
    /// Run the benchmark executor (internal)
    #[command(hide = true)]
    Executor,
}

fn main() -> Result<()> {
    let cli = Cli::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let figures = runtime.block_on(measure(cli.command))?;
    if cli.json {
        println!("{}", serde_json::to_string_pretty(&figures)?);
    } else {
        print!("{figures}");
    }
    Ok(())
}

async fn measure(command: Command) -> Result<Figures> {
    match command {
        Command::Throughput {
            size,
            in_flight,
            seconds,
            tls,
        } => {
            let duration = Duration::from_secs(seconds);
            throughput::measure(size.masters, size.agents, in_flight, duration, tls).await
        }
        Command::Observers {
            size,
            rounds,
            seconds,
        } => {
            let phase = Duration::from_secs(seconds);
            Box::pin(observers::measure(size.masters, size.agents, rounds, phase)).await
        }
        Command::Latency { size, tasks } => latency::custom(size.masters, size.agents, tasks).await,
        Command::Commands { size, tasks } => {
            latency::command(size.masters, size.agents, tasks).await
        }
        Command::Reoffer { size, tasks } => {
            reoffer::measure(size.masters, size.agents, tasks).await
        }
        Command::Failover(flags) => failover::measure(flags.options(binary())).await,
        Command::Transfer(flags) => failover::measure(flags.options(binary())).await,
        Command::Elections(flags) => elections::measure(flags).await,
        Command::Memory { size, tasks } => memory::measure(size.masters, size.agents, tasks).await,
        Command::Placement { jobs, agents } => placement::measure(jobs.into(), agents.into()),
        Command::Queue { jobs, tasks } => queue::measure(jobs.into(), tasks).await,
        Command::Containers { rounds } => containers::measure(rounds).await,
        Command::Overload(flags) => Box::pin(overload::measure(flags)).await,
        Command::All => all().await,
        Command::Executor => {
            executor::run().await?;
            Ok(Figures::default())
        }
    }
}

async fn all() -> Result<Figures> {
    let ten = Duration::from_secs(10);
    let mut figures = Figures::default();
    figures.append(throughput::measure(1, 1, 64, ten, None).await?);
    figures.append(throughput::measure(3, 1, 64, ten, None).await?);
    figures.append(throughput::measure(3, 3, 512, ten, None).await?);
    figures.append(latency::custom(3, 1, 500).await?);
    figures.append(latency::command(3, 1, 200).await?);
    figures.append(reoffer::measure(3, 1, 200).await?);
    figures.append(memory::measure(3, 1, 5000).await?);
    figures.append(queue::measure(10_000, 300).await?);
    Ok(figures)
}

//! `caprock-raft-sim`: runs many seeds, or replays one.

use std::path::PathBuf;
use std::process::ExitCode;

use caprock_model::marks;
use caprock_raft_sim::{Batch, Choices, Report};
use clap::{Parser, Subcommand, ValueEnum};

/// The CPU time after which a seed counts as hung. A seed normally takes a few seconds.
const PROCESSOR_TIME_S: u64 = 180;

/// Simulate the masters' replicated log on virtual time, with injected faults
#[derive(Debug, Parser)]
#[command(
    version,
    about,
    after_help = "\
Each seed is a run of its own: how many members, which faults, what clients do. The same seed is \
the same run, to the byte. A failing seed is looked into with `replay`.

  caprock-raft-sim run --seeds 200 --jobs 2
  caprock-raft-sim replay --seed 17 | less"
)]
struct Arguments {
    #[command(subcommand)]
    command: Subcommands,
    #[command(flatten)]
    choices: Choices,
}

#[derive(Debug, Subcommand)]
enum Subcommands {
    /// Run many seeds, each in its own process, and report the failures
    Run {
        /// Number of seeds to run
        #[arg(long, default_value_t = 20)]
        seeds: u64,
        /// First seed
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// Number of concurrent processes; 0 means one per CPU
        #[arg(long, default_value_t = 0)]
        jobs: usize,
        /// Stop at the first failure
        #[arg(long)]
        stop_at_failure: bool,
        /// Deliberate fault to inject; a release build needs the feature `fault-injection`
        #[arg(long)]
        fault: Option<String>,
    },
    /// Run one seed and print its trace
    Replay {
        /// Seed to replay
        #[arg(long)]
        seed: u64,
        /// Deliberate fault to inject; a release build needs the feature `fault-injection`
        #[arg(long)]
        fault: Option<String>,
        /// Filter for the members' logs on standard error, such as `info` or `openraft=debug`
        #[arg(long)]
        log: Option<String>,
    },
    /// Run one seed and print a one-line result
    #[command(hide = true)]
    One {
        #[arg(long)]
        seed: u64,
        #[arg(long)]
        disks: Option<PathBuf>,
        #[arg(long)]
        fault: Option<String>,
    },
}

fn main() -> anyhow::Result<ExitCode> {
    let Arguments { command, choices } = Arguments::parse();
    match command {
        Subcommands::Run {
            seeds,
            from,
            jobs,
            stop_at_failure,
            fault,
        } => {
            let mut arguments = vec!["one".to_owned()];
            if let Some(timers) = choices.timers.and_then(|timers| timers.to_possible_value()) {
                arguments.push(format!("--timers={}", timers.get_name()));
            }
            if let Some(scenario) = choices.scenario.and_then(|it| it.to_possible_value()) {
                arguments.push(format!("--scenario={}", scenario.get_name()));
            }
            if choices.spares {
                arguments.push("--spares".to_owned());
            }
            if choices.group {
                arguments.push("--group".to_owned());
            }
            if let Some(fault) = &fault {
                arguments.extend(["--fault".to_owned(), fault.clone()]);
            }
            let processors = std::thread::available_parallelism().map_or(1, usize::from);
            let batch = Batch {
                program: std::env::current_exe()?,
                arguments,
                from,
                seeds,
                jobs: if jobs == 0 { processors } else { jobs },
                stop_at_failure,
            };
            run_batch(&batch)
        }
        Subcommands::Replay { seed, fault, log } => {
            if let Some(filter) = log {
                let subscriber = tracing_subscriber::fmt()
                    .with_env_filter(filter)
                    .with_writer(std::io::stderr)
                    .without_time();
                subscriber.init();
            }
            inject(fault.as_deref())?;
            let report =
                caprock_raft_sim::run(seed, choices, None, &mut |line| println!("{line}"))?;
            Ok(tell(&report))
        }
        Subcommands::One { seed, disks, fault } => {
            caprock_raft_sim::limit_processor_time(PROCESSOR_TIME_S)?;
            inject(fault.as_deref())?;
            let report = caprock_raft_sim::run(seed, choices, disks.as_deref(), &mut |_| ())?;
            Ok(tell(&report))
        }
    }
}

fn run_batch(batch: &Batch) -> anyhow::Result<ExitCode> {
    let summary = batch.run(&mut |line| println!("{line}"))?;
    let took_s = summary.took.as_secs_f64();
    let each_s = took_s / summary.run.max(1) as f64;
    println!(
        "{} seeds in {took_s:.0} s ({each_s:.2} s each), {} failed",
        summary.run,
        summary.failures.len()
    );
    for (seed, _) in &summary.failures {
        let flags = batch.arguments.iter().skip(1);
        let flags = flags.fold(String::new(), |all, flag| all + " " + flag);
        println!("  caprock-raft-sim replay --seed {seed}{flags}");
    }
    Ok(if summary.failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn tell(report: &Report) -> ExitCode {
    match &report.failure {
        Some(failure) => {
            println!("{failure}");
            ExitCode::FAILURE
        }
        None => {
            println!(
                "{} operations, {} terms, {} crashes, {} snapshots restored, at rest after {} ms, \
                 trace {:016x}, reaches: {}",
                report.answered,
                report.terms,
                report.crashes,
                report.restored,
                report.rest_at_ms,
                report.trace_hash,
                Vec::from_iter(marks::take()).join(" ")
            );
            ExitCode::SUCCESS
        }
    }
}

/// Enables a deliberate fault in this process.
fn inject(fault: Option<&str>) -> anyhow::Result<()> {
    use caprock_model::faults::{self, Injectable};

    let Some(name) = fault else { return Ok(()) };
    anyhow::ensure!(
        faults::ARE_BUILT,
        "this build has no deliberate faults; build it with --features fault-injection"
    );
    let names = [
        caprock_quorum::faults::Fault::NAMES,
        caprock_raft_sim::faults::Fault::NAMES,
        caprock_raft_store::faults::Fault::NAMES,
    ]
    .concat();
    let Some(name) = names.iter().find(|it| **it == name) else {
        anyhow::bail!("unknown fault '{name}'; available faults: {names:?}")
    };
    faults::set(Some(name));
    Ok(())
}

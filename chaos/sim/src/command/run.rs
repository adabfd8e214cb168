//! `caprock-sim run`: runs many seeds.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use caprock_model::units::parse_duration_or;
use caprock_model::{DurationMs, marks};
use caprock_sim::jobs::{full_queue, projects, short_tasks};
use caprock_sim::run::{Plan, Summary, replay_command, run_many};
use caprock_sim::{Cut, Violation, resumptions};
use clap::Args;

#[derive(Debug, Args)]
pub struct Run {
    /// Number of seeds to run
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Run the seeds with services on a cluster whose queue is always full
    #[arg(long)]
    full_queue: bool,
    /// Run the seeds whose jobs have workspaces, results and inputs
    #[arg(long, conflicts_with = "full_queue")]
    store: bool,
    /// Run only the seeds with arrays of short tasks
    #[arg(long, conflicts_with_all = ["full_queue", "store"])]
    short_tasks: bool,
    /// Run only the seeds in which leaders resume in the same term
    #[arg(long)]
    resumptions: bool,
    /// Number of threads; by default one per CPU
    #[arg(long)]
    jobs: Option<usize>,
    /// Run for this many minutes instead of a fixed number of seeds
    #[arg(long, value_parser = |text: &str| parse_duration_or(text, "m"))]
    minutes: Option<DurationMs>,
    /// Directory in which to write a file for each failure
    #[arg(long, value_name = "DIR")]
    failures: Option<PathBuf>,
    /// Stop at the first failure
    #[arg(long)]
    fail_fast: bool,
    /// Print the marks that each seed reaches; a release build has none
    #[arg(long)]
    marks: bool,
}

/// The interval between progress reports.
const PROGRESS: Duration = Duration::from_secs(10);
/// How much of a failure's text is printed.
const SHOWN: usize = 600;

pub fn run(args: &Run) -> anyhow::Result<ExitCode> {
    let processors = || std::thread::available_parallelism().map_or(1, |count| count.get());
    if let Some(directory) = &args.failures {
        std::fs::create_dir_all(directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
    }
    let started = Instant::now();
    let limit = args
        .minutes
        .map(|limit| Duration::from_secs_f64(limit.seconds_f64()));
    let is_finished = || limit.is_some_and(|limit| started.elapsed() >= limit);
    let done = AtomicU64::new(0);
    let reported = Mutex::new(Instant::now());
    let unwritten = Mutex::new(None);
    let plan = Plan {
        from: match args.full_queue {
            true => full_queue::FIRST_SEED + args.from % full_queue::FIRST_SEED,
            false if args.store => projects::FIRST_SEED + args.from % (projects::SEEDS / 2),
            false if args.short_tasks => {
                short_tasks::seed(args.from % (projects::FIRST_SEED / 100))
            }
            false => args.from,
        },
        is_wanted: &|seed| {
            (!args.short_tasks || short_tasks::is_chosen(seed))
                && (!args.resumptions || resumptions::is_chosen(seed))
        },
        seeds: if limit.is_some() {
            u64::MAX
        } else {
            args.seeds
        },
        jobs: args.jobs.unwrap_or_else(processors),
        fail_fast: args.fail_fast,
        is_finished: &is_finished,
        prepare: &|| {},
        on_run: &|seed, result| {
            let count = done.fetch_add(1, Ordering::Relaxed) + 1;
            if args.marks {
                let reached = Vec::from_iter(marks::take());
                println!("seed {seed} reaches: {}", reached.join(" "));
            }
            if let Err(violation) = result {
                tell(seed, violation);
                if let Some(directory) = &args.failures
                    && let Err(error) = store(directory, seed, violation)
                {
                    *unwritten.lock().expect("the lock is not poisoned") = Some(error);
                }
            }
            let mut reported = reported.lock().expect("the lock is not poisoned");
            if reported.elapsed() >= PROGRESS {
                *reported = Instant::now();
                eprintln!("{count} seeds in {} s", started.elapsed().as_secs());
            }
        },
    };
    let summary = run_many(&plan);
    print_summary(&summary, started.elapsed());
    if let Some(error) = unwritten.into_inner().expect("the lock is not poisoned") {
        return Err(error);
    }
    Ok(match summary.failures.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn tell(seed: u64, violation: &Violation) {
    let text: String = violation.text.chars().take(SHOWN).collect();
    let (property, at) = (violation.property, violation.at);
    println!("seed {seed} violates '{property}' at {at} ms: {text}");
    println!("  again:   {}", replay_command(seed, &Cut::default()));
    println!("  smaller: caprock-sim shrink --seed {seed}");
}

/// Writes one file for each failure, with the command that reproduces it.
fn store(directory: &Path, seed: u64, violation: &Violation) -> anyhow::Result<()> {
    let path = directory.join(format!("sim-{seed}.json"));
    let content = serde_json::json!({
        "seed": seed,
        "property": violation.property,
        "at_ms": violation.at,
        "text": violation.text,
        "replay": replay_command(seed, &Cut::default()),
    });
    let text = serde_json::to_string_pretty(&content)?;
    std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn print_summary(summary: &Summary, elapsed: Duration) {
    let hours = summary.virtual_ms as f64 / 3_600_000.0;
    let minutes = elapsed.as_secs_f64() / 60.0;
    println!(
        "{} seeds, {} failures; {hours:.0} cluster-hours in {:.1} s, {:.0} a minute; {} steps, \
         {} tasks, {} evictions by agents",
        summary.runs,
        summary.failures.len(),
        elapsed.as_secs_f64(),
        hours / minutes,
        summary.steps,
        summary.tasks_started,
        summary.evictions
    );
}

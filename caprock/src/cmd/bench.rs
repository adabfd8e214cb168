//! `caprock bench`: benchmarks a cluster on this machine.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::Context;
use caprock_bench::jobs::{self, JobFigures};
use caprock_bench::report::{Phase, Report};
use caprock_bench::scale::Size;
use caprock_bench::{Options, plot, scale};
use serde::Serialize;

use crate::cli::{BenchCommand, BenchFlags, FailoverFlags, ScaleFlags};
use crate::output::{self, Format, Row};

pub fn run(flags: &BenchFlags) -> anyhow::Result<ExitCode> {
    match &flags.command {
        BenchCommand::Failover(flags) => failover(flags),
        BenchCommand::Scale(flags) => match flags.jobs {
            Some(tasks) => scale_jobs(flags, tasks),
            None => scale(flags),
        },
    }
}

/// Runs a benchmark, and reports its progress on stderr.
fn measure<T, F>(options: Options, run: impl FnOnce(Options) -> F) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>>,
{
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let options = Options {
        progress: |line| eprintln!("{line}"),
        ..options
    };
    runtime.block_on(run(options))
}

fn scale_jobs(flags: &ScaleFlags, tasks: usize) -> anyhow::Result<ExitCode> {
    let baseline = flags.baseline.as_deref().map(runnable).transpose()?;
    let programs = [Some(std::env::current_exe()?), baseline];
    let mut rows = Vec::new();
    for agents in &flags.agents {
        for (program, baseline) in programs.iter().flatten().zip([false, true]) {
            let run = |options| jobs::measure(options, *agents, tasks);
            match measure(flags.to_options(program.clone()), run) {
                Ok(figures) => rows.push(JobRow(JobFigures {
                    baseline,
                    ..figures
                })),
                Err(error) if baseline => eprintln!("warning: the baseline failed: {error:#}"),
                Err(error) => return Err(error),
            }
            if let Some(path) = &flags.json {
                write(path, &serde_json::to_string_pretty(&rows)?)?;
            }
        }
    }
    match flags.output {
        Format::Json => output::print_one(&rows)?,
        Format::Table => output::print(Format::Table, &rows, "sizes")?,
    }
    let clean = rows.iter().all(|row| row.0.clean || row.0.baseline);
    Ok(ExitCode::from(u8::from(!clean)))
}

fn scale(flags: &ScaleFlags) -> anyhow::Result<ExitCode> {
    let options = flags.to_options(std::env::current_exe()?);
    let baseline = flags.baseline.as_deref().map(runnable).transpose()?;
    let mut sizes = Vec::new();
    // A size can take half an hour, so an interrupted run must keep the results that it has.
    let mut keep = |size| {
        sizes.push(size);
        if let Some(path) = &flags.json {
            write(path, &serde_json::to_string_pretty(&sizes)?)?;
        }
        let svg = flags.svg.as_ref();
        svg.map_or(Ok(()), |path| write(path, &scale::svg(&sizes)))
    };
    for agents in &flags.agents {
        let run = |options| scale::measure(options, *agents, flags.tasks_per_agent);
        keep(measure(options.clone(), run)?)?;
        if let Some(program) = &baseline {
            // The baseline may be unable to run this size, which must not cost the other results.
            match measure(flags.to_options(program.clone()), run) {
                Ok(size) => keep(Size {
                    baseline: true,
                    ..size
                })?,
                Err(error) => eprintln!("warning: the baseline failed {error:#}"),
            }
        }
    }
    let clean = sizes.iter().all(|size| size.clean || size.baseline);
    match flags.output {
        Format::Json => output::print_one(&sizes)?,
        Format::Table => {
            let rows: Vec<SizeRow> = sizes.into_iter().map(SizeRow).collect();
            output::print(Format::Table, &rows, "sizes")?;
        }
    }
    Ok(ExitCode::from(u8::from(!clean)))
}

/// Checks the baseline before the first measurement, which can take many minutes.
fn runnable(path: &Path) -> anyhow::Result<PathBuf> {
    let program = std::path::absolute(path)?;
    let version = Command::new(&program).arg("--version").output();
    version.with_context(|| format!("cannot run --baseline {}", path.display()))?;
    Ok(program)
}

fn failover(flags: &FailoverFlags) -> anyhow::Result<ExitCode> {
    let options = flags.to_options(std::env::current_exe()?);
    let report = measure(options, caprock_bench::run)?;
    let json = serde_json::to_string_pretty(&report)?;
    if let Some(path) = &flags.json {
        write(path, &json)?;
    }
    if let Some(path) = &flags.svg {
        write(path, &plot::svg(&report))?;
    }
    match flags.output {
        Format::Json => println!("{json}"),
        Format::Table => print(&report)?,
    }
    Ok(if report.is_clean() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

#[derive(Serialize)]
struct SizeRow(Size);

impl Row for SizeRow {
    const TITLES: &'static [&'static str] = &[
        "AGENTS",
        "ATTACHED IN",
        "LEADER",
        "FOLLOWER",
        "IDLE CPU",
        "NEW LEADER",
        "OFFER",
        "LAUNCH",
        "ALL ATTACHED",
        "FAILED",
        "BROKEN",
        "WRITE P99",
        "IN SNAPSHOT",
        "ALL OFFERED",
    ];

    fn cells(&self) -> Vec<String> {
        let figures = self.0.figures.iter().zip(scale::FIGURES);
        let cells = figures.map(|(value, (_, unit))| match value {
            Some(value) => format!("{} {unit}", scale::round(*value)),
            None if self.0.kills == 0 => "-".to_owned(),
            None => "timed out".to_owned(),
        });
        let mark = if self.0.baseline { " (baseline)" } else { "" };
        let mut row = vec![format!("{}{mark}", self.0.agents)];
        row.extend(cells);
        row
    }
}

#[derive(Serialize)]
struct JobRow(JobFigures);

impl Row for JobRow {
    const TITLES: &'static [&'static str] = &["AGENTS", "START", "AFTER A KILL", "TASKS", "RATE"];

    fn cells(&self) -> Vec<String> {
        let figures = &self.0;
        let cell = |value: Option<f64>, unit: &str| {
            value.map_or("-".to_owned(), |it| format!("{} {unit}", scale::round(it)))
        };
        let mark = if figures.baseline { " (baseline)" } else { "" };
        vec![
            format!("{}{mark}", figures.agents),
            cell(Some(figures.start_ms), "ms"),
            cell(figures.start_after_kill_ms, "ms"),
            figures.tasks.to_string(),
            cell(figures.tasks_per_second, "per s"),
        ]
    }
}

#[derive(Serialize)]
struct PhaseRow<'a>(&'a Phase);

impl Row for PhaseRow<'_> {
    const TITLES: &'static [&'static str] = &["FROM THE FAULT TO", "ROUNDS", "P50", "P99", "MAX"];

    fn cells(&self) -> Vec<String> {
        let phase = self.0;
        let ms = |value: f64| format!("{value:.0} ms");
        vec![
            phase.name.to_owned(),
            phase.rounds.to_string(),
            ms(phase.p50_ms),
            ms(phase.p99_ms),
            ms(phase.max_ms),
        ]
    }
}

#[derive(Serialize)]
struct CountRow(&'static str, u64);

impl Row for CountRow {
    const TITLES: &'static [&'static str] = &["COUNTED", "NUMBER"];

    fn cells(&self) -> Vec<String> {
        vec![self.0.to_owned(), self.1.to_string()]
    }
}

fn print(report: &Report) -> anyhow::Result<()> {
    let steps = report.steps.iter().filter(|step| step.rounds > 0);
    let phases: Vec<PhaseRow<'_>> = steps.chain(&report.phases).map(PhaseRow).collect();
    output::print(Format::Table, &phases, "phases")?;
    println!();
    let counts = &report.counts;
    let rows = [
        CountRow("tasks lost", counts.lost),
        CountRow("tasks doubled", counts.doubled),
        CountRow("streams broken", counts.streams_broken),
        CountRow("calls failed", counts.calls_failed),
        CountRow("rounds incomplete", counts.rounds_incomplete),
        CountRow("launches refused", counts.launches_refused),
        CountRow("stale answers", counts.stale_answers),
        CountRow("tasks accepted", counts.tasks_accepted),
        CountRow("short tasks finished", counts.short_tasks_finished),
    ];
    output::print(Format::Table, &rows, "counts")
}

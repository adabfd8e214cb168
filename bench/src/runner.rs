//! Runs a command of `caprock bench`, with its progress on stderr.

use std::path::Path;

use anyhow::{Context, Result};
use futures::future::LocalBoxFuture;
use serde::Serialize;

use crate::cli::{BenchFlags, Command, FailoverFlags, Format, ScaleFlags};
use crate::figures::Figures;
use crate::jobs::{self, JobFigures};
use crate::program::{Marked, Program};
use crate::scale::{self, Size};
use crate::{Options, output, plot, real};

/// The result of a command.
#[derive(Debug)]
pub struct Outcome {
    /// The text for stdout.
    pub text: String,
    /// Whether no task was lost or started twice, and no stream broke.
    pub is_clean: bool,
}

impl BenchFlags {
    /// Runs the command with this `caprock` binary.
    ///
    /// # Errors
    /// Fails if the cluster does not start or recover, or if a file cannot be written.
    pub fn run(&self, program: &Path) -> Result<Outcome> {
        let runner = || Runner::new(program, self.format.output);
        let text = match &self.command {
            Command::Failover(flags) => return runner()?.failover(flags),
            Command::Scale(flags) => return runner()?.scale(flags),
            Command::Measure(measurement) => {
                runner()?.figures(|it| Box::pin(measurement.run(it)))?
            }
            Command::Executor => {
                block_on(Box::pin(real::executor::run()))?;
                String::new()
            }
        };
        Ok(Outcome {
            text,
            is_clean: true,
        })
    }
}

/// Measures one binary, and formats the results.
#[derive(Debug)]
pub struct Runner {
    program: Program,
    format: Format,
}

impl Runner {
    /// Checks the binary, and warns if it is not optimized.
    ///
    /// # Errors
    /// Fails if the binary cannot be started.
    pub fn new(program: &Path, format: Format) -> Result<Self> {
        let program = Program::check(program)?;
        Ok(Self { program, format })
    }

    /// Runs a measurement, which receives the default options, and returns the text for stdout.
    ///
    /// # Errors
    /// Returns the error of the measurement.
    pub fn figures<'a>(
        &self,
        measure: impl FnOnce(Options) -> LocalBoxFuture<'a, Result<Figures>>,
    ) -> Result<String> {
        let figures = block_on(measure(options(&self.program)))?;
        let rows: Vec<_> = figures.0.iter().map(|it| self.program.mark(it)).collect();
        match self.format {
            Format::Json => json(&rows),
            Format::Table => Ok(figures.to_string()),
        }
    }

    fn failover(&self, flags: &FailoverFlags) -> Result<Outcome> {
        let options = flags.to_options(options(&self.program));
        let report = block_on(Box::pin(crate::run(options)))?;
        let json = json(&self.program.mark(&report))?;
        write(flags.json.as_deref(), &json)?;
        write(flags.svg.as_deref(), &plot::svg(&report))?;
        write(flags.html.as_deref(), &output::failover_page(&report))?;
        let text = match self.format {
            Format::Json => json,
            Format::Table => output::failovers(&report),
        };
        let is_clean = report.is_clean();
        Ok(Outcome { text, is_clean })
    }

    fn scale(&self, flags: &ScaleFlags) -> Result<Outcome> {
        if !flags.queued.is_empty() {
            let text =
                self.figures(|it| Box::pin(jobs::full::measure(flags.to_options(it), flags)))?;
            return Ok(Outcome {
                text,
                is_clean: true,
            });
        }
        if let Some(tasks) = flags.jobs {
            let mut is_clean = true;
            let text = self.each_size(flags, output::jobs, |options, agents, baseline| {
                let figures = block_on(Box::pin(jobs::measure(options, agents, tasks)))?;
                is_clean &= figures.clean || baseline;
                Ok(JobFigures {
                    baseline,
                    ..figures
                })
            })?;
            return Ok(Outcome { text, is_clean });
        }
        let mut sizes = Vec::new();
        let text = self.each_size(flags, output::sizes, |options, agents, baseline| {
            let size = block_on(Box::pin(scale::measure(
                options,
                agents,
                flags.tasks_per_agent,
            )))?;
            let size = Size { baseline, ..size };
            sizes.push(size.clone());
            write(flags.svg.as_deref(), &scale::svg(&sizes))?;
            Ok(size)
        })?;
        let is_clean = sizes.iter().all(|size| size.clean || size.baseline);
        Ok(Outcome { text, is_clean })
    }

    /// Measures each number of agents, first with this binary and then with the baseline.
    fn each_size<T: Serialize>(
        &self,
        flags: &ScaleFlags,
        table: fn(&[Marked<T>]) -> String,
        mut measure: impl FnMut(Options, usize, bool) -> Result<T>,
    ) -> Result<String> {
        // A name without a directory is a file here, and is not looked up in PATH.
        let check = |path: &Path| Program::check(&std::path::absolute(path)?);
        let baseline = flags.baseline.as_deref().map(check).transpose();
        let baseline = baseline.context("invalid --baseline")?;
        let programs = [Some(&self.program), baseline.as_ref()];
        let mut rows = Vec::new();
        for agents in &flags.agents {
            for (program, is_baseline) in programs.into_iter().flatten().zip([false, true]) {
                match measure(flags.to_options(options(program)), *agents, is_baseline) {
                    Ok(row) => rows.push(program.mark(row)),
                    // The baseline may be unable to run this size, which must not cost the other
                    // results.
                    Err(error) if is_baseline => {
                        eprintln!("warning: the baseline failed: {error:#}");
                    }
                    Err(error) => return Err(error),
                }
                // A size can take half an hour, so an interrupted run keeps what it has measured.
                write(flags.json.as_deref(), &json(&rows)?)?;
            }
        }
        match self.format {
            Format::Json => json(&rows),
            Format::Table => Ok(table(&rows)),
        }
    }
}

/// Runs a future on a new runtime with a thread for each CPU.
///
/// # Errors
/// Returns the error of the future.
pub fn block_on<T>(future: LocalBoxFuture<'_, Result<T>>) -> Result<T> {
    tokio::runtime::Runtime::new()?.block_on(future)
}

fn options(program: &Program) -> Options {
    Options {
        progress: |line| eprintln!("{line}"),
        ..Options::new(program.path.clone())
    }
}

fn json(value: &impl Serialize) -> Result<String> {
    Ok(serde_json::to_string_pretty(value)? + "\n")
}

/// Writes the file that a flag names, if the flag is set.
fn write(path: Option<&Path>, text: &str) -> Result<()> {
    let Some(path) = path else { return Ok(()) };
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

//! `caprock-sim replay`: runs one seed again.

use std::process::ExitCode;

use caprock_sim::run::{differences, run_world};
use caprock_sim::{Case, Cut, Trace};
use clap::Args;

#[derive(Debug, Args)]
pub struct Replay {
    /// Seed to replay
    #[arg(long)]
    seed: u64,
    /// Print the full trace
    #[arg(long)]
    trace: bool,
    /// Print the differences between the members' registries at the end
    #[arg(long)]
    diff: bool,
    #[command(flatten)]
    cut: CutArgs,
}

/// The parts of the seed's plan to keep. By default, all are kept.
#[derive(Debug, Args)]
struct CutArgs {
    /// Numbers of the faults to keep, as 1,4,7, or none
    #[arg(long, value_name = "NUMBERS")]
    faults: Option<String>,
    /// Numbers of the operator actions to keep, or none
    #[arg(long, value_name = "NUMBERS")]
    operations: Option<String>,
    /// Numbers of the job requests to keep, or none
    #[arg(long, value_name = "NUMBERS")]
    job_requests: Option<String>,
    /// Numbers of the frameworks to keep, or none
    #[arg(long, value_name = "NUMBERS")]
    frameworks: Option<String>,
    /// Number of agents to keep
    #[arg(long)]
    agents: Option<usize>,
    /// Duration of the fault phase, in milliseconds of simulated time
    #[arg(long, value_name = "MS")]
    trouble: Option<i64>,
}

fn numbers(text: &str) -> anyhow::Result<Vec<usize>> {
    if text == "none" {
        return Ok(Vec::new());
    }
    let parse = |word: &str| {
        let word = word.trim();
        word.parse()
            .map_err(|_| anyhow::anyhow!("'{word}' is not a number"))
    };
    text.split(',').map(parse).collect()
}

impl CutArgs {
    fn cut(&self) -> anyhow::Result<Cut> {
        let list = |text: &Option<String>| text.as_deref().map(numbers).transpose();
        Ok(Cut {
            faults: list(&self.faults)?,
            operations: list(&self.operations)?,
            job_requests: list(&self.job_requests)?,
            frameworks: list(&self.frameworks)?,
            agents: self.agents,
            trouble: self.trouble,
        })
    }
}

pub fn replay(args: &Replay) -> anyhow::Result<ExitCode> {
    let case = Case::of(args.seed).cut(&args.cut.cut()?);
    println!("{case:#?}");
    let trace = if args.trace { Trace::Print } else { Trace::Off };
    let (result, world) = run_world(case, trace);
    if args.diff {
        differences(&world)
            .iter()
            .for_each(|line| println!("{line}"));
    }
    Ok(match result {
        Ok(stats) => {
            println!("no property was violated: {stats:?}");
            ExitCode::SUCCESS
        }
        Err(violation) => {
            println!(
                "property '{}' is violated at {} ms: {}",
                violation.property, violation.at, violation.text
            );
            ExitCode::FAILURE
        }
    })
}

//! `caprock-sim shrink`: reduces a failing seed to a minimal case.

use std::process::ExitCode;

use caprock_sim::Case;
use caprock_sim::run::replay_command;
use clap::Args;

#[derive(Debug, Args)]
pub struct Shrink {
    /// Failing seed
    #[arg(long)]
    seed: u64,
    /// Maximum number of runs
    #[arg(long, default_value_t = 500)]
    runs: usize,
}

pub fn shrink(args: &Shrink) -> anyhow::Result<ExitCode> {
    let Some(small) = caprock_sim::shrink::shrink(args.seed, args.runs) else {
        println!("seed {} violates no property", args.seed);
        return Ok(ExitCode::SUCCESS);
    };
    let case = Case::of(args.seed).cut(&small.cut);
    println!("after {} runs:", small.runs);
    println!("{case:#?}");
    let violation = small.violation;
    println!(
        "property '{}' is violated at {} ms: {}",
        violation.property, violation.at, violation.text
    );
    println!("{}", replay_command(args.seed, &small.cut));
    Ok(ExitCode::FAILURE)
}

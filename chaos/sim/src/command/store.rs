//! `caprock-sim store`: runs seeds of the store alone.

use std::process::ExitCode;
use std::time::Instant;

use caprock_model::faults;
use caprock_sim::store_alone::{self, Counts, MUTANTS};
use clap::Args;

#[derive(Debug, Args)]
pub struct Store {
    /// Number of seeds to run
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Print every event
    #[arg(long)]
    trace: bool,
    /// Inject this deliberate fault; a release build has none
    #[arg(long, value_parser = MUTANTS.map(|(name, _)| name))]
    fault: Option<String>,
}

pub fn run(args: &Store) -> ExitCode {
    let mut names = MUTANTS.into_iter().map(|(name, _)| name);
    faults::set(names.find(|it| Some(*it) == args.fault.as_deref()));
    let (started, mut total, mut failures) = (Instant::now(), Counts::default(), 0);
    for seed in args.from..args.from.saturating_add(args.seeds) {
        let outcome = std::panic::catch_unwind(|| store_alone::run(seed, args.trace));
        match outcome.unwrap_or_else(|panic| Err(describe(&*panic))) {
            Ok(counts) => {
                total.recorded += counts.recorded;
                total.refused += counts.refused;
                total.damaged += counts.damaged;
                total.replaced += counts.replaced;
                total.moved += counts.moved;
                total.delayed += counts.delayed;
            }
            Err(text) => {
                failures += 1;
                println!("seed {seed} fails {text}");
                println!("  again: caprock-sim store --from {seed} --seeds 1 --trace");
            }
        }
    }
    println!(
        "{} seeds in {} s, {failures} failed: {} trees recorded, {} refusals, {} files damaged, {} \
         masters replaced, {} files moved to a bucket, {} late requests",
        args.seeds,
        started.elapsed().as_secs(),
        total.recorded,
        total.refused,
        total.damaged,
        total.replaced,
        total.moved,
        total.delayed
    );
    if failures == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn describe(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or(panic.downcast_ref::<&str>().copied());
    format!("with a panic: {}", text.unwrap_or_default())
}

//! `caprock-sim mutants`: checks that the oracles detect each injected fault.

use std::process::ExitCode;

use clap::Args;

#[derive(Debug, Args)]
#[cfg_attr(
    not(feature = "fault-injection"),
    allow(dead_code, reason = "the build says that it has no faults")
)]
pub struct Mutants {
    /// Maximum number of seeds to try per fault
    #[arg(long, default_value_t = 500)]
    seeds: u64,
}

#[cfg(feature = "fault-injection")]
pub fn mutants(args: &Mutants) -> anyhow::Result<ExitCode> {
    let mut survivors = 0;
    println!("{:<22} {:<16} first seed", "fault", "judge");
    for mutant in caprock_sim::mutants::all() {
        let caught = caprock_sim::mutants::hunt(mutant, args.seeds);
        let fault = format!("{:?}", mutant.fault);
        match caught.first {
            Some((seed, property)) => println!("{fault:<22} {property:<16} {seed}"),
            None => {
                survivors += 1;
                println!("{fault:<22} {:<16} survives", mutant.caught_by[0]);
            }
        }
    }
    Ok(match survivors {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

#[cfg(not(feature = "fault-injection"))]
pub fn mutants(_args: &Mutants) -> anyhow::Result<ExitCode> {
    anyhow::bail!(
        "this build has no deliberate faults; use\n  cargo run --release -p caprock-sim \
         --features fault-injection -- mutants"
    )
}

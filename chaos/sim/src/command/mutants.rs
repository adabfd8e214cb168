//! `caprock-sim mutants`: checks that the oracles detect each injected fault.

use std::process::ExitCode;

use clap::Args;

#[derive(Debug, Args)]
pub struct Mutants {
    /// Maximum number of seeds to try per fault
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// Inject only these faults
    #[arg(value_name = "FAULT")]
    faults: Vec<String>,
}

pub fn mutants(args: &Mutants) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        caprock_model::faults::ARE_BUILT,
        "this build has no deliberate faults; build it with --features fault-injection"
    );
    let mut survivors = 0;
    let mut mutants = caprock_sim::mutants::all();
    for fault in &args.faults {
        let is_known = mutants.iter().any(|mutant| mutant.fault == fault);
        anyhow::ensure!(is_known, "the simulator has no fault '{fault}'");
    }
    mutants
        .retain(|mutant| args.faults.is_empty() || args.faults.iter().any(|it| it == mutant.fault));
    println!("{:<22} {:<16} first seed", "fault", "judge");
    for mutant in mutants {
        let caught = caprock_sim::mutants::hunt(mutant, args.seeds);
        let fault = mutant.fault;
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

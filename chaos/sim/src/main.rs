//! `caprock-sim`: runs, replays and explains simulated clusters.

mod command;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Simulate whole clusters of masters, agents, schedulers and operators, with faults chosen by a
/// seed. The same seed always gives the same run
#[derive(Debug, Parser)]
#[command(name = "caprock-sim", version)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run many seeds and report those that violate a property
    Run(command::run::Run),
    /// Run one seed again, optionally with its trace
    Replay(command::replay::Replay),
    /// Reduce a failing seed to the parts that the failure needs
    Shrink(command::shrink::Shrink),
    /// Inject each deliberate fault in turn, and check that an oracle catches it
    Mutants(command::mutants::Mutants),
    /// Run many seeds of the masters' stores alone, with real bytes and damaged disks
    Store(command::store::Store),
}

/// The same allocator as in the product. A simulation mostly allocates and frees small objects.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<ExitCode> {
    // A panic is reported as a violation like any other.
    std::panic::set_hook(Box::new(|_| {}));
    match Cli::parse().command {
        Command::Run(args) => command::run::run(&args),
        Command::Replay(args) => command::replay::replay(&args),
        Command::Shrink(args) => command::shrink::shrink(&args),
        Command::Mutants(args) => command::mutants::mutants(&args),
        Command::Store(args) => Ok(command::store::run(&args)),
    }
}

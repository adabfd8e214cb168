//! `caprock completions`: prints a completion script for a shell.

use std::process::ExitCode;

use clap::CommandFactory;
use clap_complete::Shell;

use crate::cli::Cli;
use crate::output::write_out;

/// Writes the completion script to stdout.
pub fn run(shell: Shell) -> anyhow::Result<ExitCode> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "caprock", &mut script);
    write_out(&script)?;
    Ok(ExitCode::SUCCESS)
}

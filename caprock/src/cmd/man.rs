//! `caprock man`: writes the manual pages.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::CommandFactory;

use crate::cli::Cli;

/// Writes a manual page for every command: `caprock.1`, `caprock-master.1` and so on.
pub fn run(dir: &Path) -> anyhow::Result<ExitCode> {
    let pages = || {
        std::fs::create_dir_all(dir)?;
        clap_mangen::generate_to(Cli::command().propagate_version(true), dir)
    };
    pages().with_context(|| format!("cannot write the manual pages to {}", dir.display()))?;
    Ok(ExitCode::SUCCESS)
}

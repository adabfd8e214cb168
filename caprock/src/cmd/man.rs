//! `caprock man`: writes the manual pages.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;

use crate::output::{Format, print_one};

/// Writes a manual page for every command: `caprock.1`, `caprock-master.1` and so on.
pub fn run(dir: &Path, format: Format) -> anyhow::Result<ExitCode> {
    let pages = || {
        std::fs::create_dir_all(dir)?;
        clap_mangen::generate_to(crate::cli::command().propagate_version(true), dir)
    };
    pages().with_context(|| format!("cannot write the manual pages to {}", dir.display()))?;
    if format == Format::Json {
        print_one(&serde_json::json!({"directory": dir.to_string_lossy()}))?;
    }
    Ok(ExitCode::SUCCESS)
}

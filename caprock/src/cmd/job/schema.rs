//! `caprock job schema`: prints the JSON Schema of job files.

use std::process::ExitCode;

use super::file;
use crate::output;

pub fn run() -> anyhow::Result<ExitCode> {
    output::print_one(&file::json_schema())?;
    Ok(ExitCode::SUCCESS)
}

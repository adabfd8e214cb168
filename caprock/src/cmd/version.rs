//! `caprock version`: prints the version.

use std::process::ExitCode;

use crate::output::write_out;

/// Prints Caprock's version, the Mesos API level that it implements, and its Git commit.
pub fn run() -> anyhow::Result<ExitCode> {
    let (own, mesos) = (env!("CARGO_PKG_VERSION"), caprock_master::MESOS_VERSION);
    let commit = env!("CAPROCK_COMMIT");
    write_out(format!("caprock {own}\nMesos API {mesos}\ncommit {commit}\n").as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

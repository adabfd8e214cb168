//! `caprock version`: prints the version.

use std::process::ExitCode;

use crate::output::{Format, print_one, write_out};

/// Prints Caprock's version, the Mesos API level that it implements, and its Git commit.
pub fn run(format: Format) -> anyhow::Result<ExitCode> {
    let (own, mesos) = (env!("CARGO_PKG_VERSION"), caprock_master::MESOS_VERSION);
    let commit = env!("CAPROCK_COMMIT");
    match format {
        Format::Json => {
            print_one(&serde_json::json!({"version": own, "mesos_api": mesos, "commit": commit}))?;
        }
        Format::Table => {
            write_out(format!("caprock {own}\nMesos API {mesos}\ncommit {commit}\n").as_bytes())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

//! `caprock version`: prints the version.

use std::process::ExitCode;

use crate::output::{Format, print_one, write_out};

/// Whether the compiler has optimized this binary. Benchmarks read it from the JSON output.
pub const IS_OPTIMIZED: bool = !matches!(env!("CAPROCK_OPT_LEVEL").as_bytes(), b"0");
/// The warning of a master, and of `caprock dev`, in a binary that is not optimized.
pub const NOT_OPTIMIZED: &str = "this binary is not optimized; for production or measurements, \
                                 build one with `cargo build --release -p caprock`";

/// Prints Caprock's version, the Mesos API level that it implements, and its Git commit.
pub fn run(format: Format) -> anyhow::Result<ExitCode> {
    let (own, mesos) = (
        env!("CARGO_PKG_VERSION"),
        caprock_process::version::MESOS_VERSION,
    );
    let commit = env!("CAPROCK_COMMIT");
    match format {
        Format::Json => {
            print_one(&serde_json::json!({
                "version": own,
                "mesos_api": mesos,
                "commit": commit,
                "optimized": IS_OPTIMIZED,
            }))?;
        }
        Format::Table => {
            write_out(format!("caprock {own}\nMesos API {mesos}\ncommit {commit}\n").as_bytes())?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

//! `caprock bench`: benchmarks a cluster on this machine.

use std::process::ExitCode;

use caprock_bench::cli::BenchFlags;

pub fn run(flags: &BenchFlags) -> anyhow::Result<ExitCode> {
    let outcome = flags.run(&std::env::current_exe()?)?;
    crate::output::write_out(outcome.text.as_bytes())?;
    Ok(ExitCode::from(u8::from(!outcome.is_clean)))
}

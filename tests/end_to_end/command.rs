//! Runs the `caprock` binary as an operator would.

use std::process::Command;

use anyhow::{Result, ensure};
use caprock_tests::process::binary;

/// The result of a command.
#[derive(Debug)]
pub struct Ended {
    pub success: bool,
    pub stdout: String,
    pub stderr: String,
}

/// Runs `caprock ARGUMENTS` until it exits.
pub async fn run(arguments: &[&str]) -> Result<Ended> {
    let mut command = Command::new(binary());
    command.args(arguments);
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(Ended {
        success: output.status.success(),
        stdout: text(&output.stdout),
        stderr: text(&output.stderr),
    })
}

/// Runs a command that must succeed, and returns its output.
pub async fn output(arguments: &[&str]) -> Result<String> {
    let ended = run(arguments).await?;
    ensure!(ended.success, "{arguments:?}: {}", ended.stderr);
    Ok(ended.stdout)
}

/// Runs a command that must fail, and returns its one-line error.
pub async fn failure(arguments: &[&str]) -> Result<String> {
    let ended = run(arguments).await?;
    ensure!(!ended.success, "{arguments:?} succeeded: {}", ended.stdout);
    let last = ended.stderr.lines().last().unwrap_or_default();
    ensure!(last.starts_with("caprock: "), "{}", ended.stderr);
    Ok(last.to_owned())
}

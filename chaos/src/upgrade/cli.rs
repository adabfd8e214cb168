//! Runs the CLI of either release, against the cluster of the run and no other.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

use crate::world::World;

/// Long enough for a deployment on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Prepares a command in the directory of the run. The user's variables and contexts could name
/// another cluster, or credentials, so it has none of them.
fn command(world: &World, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"CAPROCK_") {
            command.env_remove(name);
        }
    }
    command
        .current_dir(&world.settings.dir)
        .env("XDG_CONFIG_HOME", world.settings.dir.join("config"))
        .env("CAPROCK_MASTERS", world.fronts().join(","))
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

async fn output(mut command: Command, what: &str) -> Result<Output> {
    tokio::time::timeout(TIMEOUT, command.output())
        .await
        .with_context(|| format!("`caprock {what}` does not exit"))?
        .with_context(|| format!("cannot run `caprock {what}`"))
}

/// Runs a command that must succeed, and returns what it prints.
pub(super) async fn tool(world: &World, program: &Path, arguments: &[&str]) -> Result<String> {
    let what = arguments.join(" ");
    let mut command = command(world, program);
    command.args(arguments);
    let output = output(command, &what).await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`caprock {what}`: {errors}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a command line whose arguments have no spaces.
pub(super) async fn line(world: &World, program: &Path, line: &str) -> Result<String> {
    let arguments: Vec<&str> = line.split(' ').collect();
    Box::pin(tool(world, program, &arguments)).await
}

/// Runs a line of a shell script, in which `$NAME` is `name`.
pub(super) async fn script_line(
    world: &World,
    program: &Path,
    name: &str,
    line: &str,
) -> Result<Output> {
    let mut shell = command(world, "sh");
    shell
        .args(["-c", &format!("exec \"$0\" {line}")])
        .arg(program)
        .env("NAME", name);
    output(shell, line).await
}

//! Confirmation prompts and result reports for the commands that change a cluster.

use std::io::IsTerminal;
use std::process::ExitCode;

use anyhow::ensure;
use serde_json::json;

use crate::output::{self, Format, visible};

/// Asks before a destructive action, such as "drain agent a1". Scripts must pass `--yes`.
pub fn confirm(yes: bool, action: &str) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    let input = std::io::stdin();
    ensure!(input.is_terminal(), "pass --yes to {action}");
    eprint!("This will {}. Continue? [y/N] ", visible(action));
    let mut answer = String::new();
    input.read_line(&mut answer)?;
    let answer = answer.trim().to_ascii_lowercase();
    ensure!(answer == "y" || answer == "yes", "cancelled");
    Ok(())
}

/// Asks like [`confirm`], but only if the user is at a terminal. Released versions ran these
/// commands without asking, so scripts that do not pass `--yes` must keep working.
pub fn confirm_on_terminal(yes: bool, action: &str) -> anyhow::Result<()> {
    let is_interactive = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    confirm(yes || !is_interactive, action)
}

/// Reports what happened to an object. Text output shows its name, and JSON also its ID.
pub fn report(format: Format, id: &str, name: &str, result: &str) -> anyhow::Result<ExitCode> {
    match format {
        Format::Json => output::print_one(&json!({"id": id, "name": name, "result": result}))?,
        Format::Table => output::write_out(format!("{}: {result}\n", visible(name)).as_bytes())?,
    }
    Ok(ExitCode::SUCCESS)
}

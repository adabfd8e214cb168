//! `caprock man`: writes the manual pages.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::Command;

use crate::output::{Format, print_one};

/// Writes a manual page for every command: `caprock.1`, `caprock-master.1` and so on.
pub fn run(dir: &Path, format: Format) -> anyhow::Result<ExitCode> {
    let pages = || {
        std::fs::create_dir_all(dir)?;
        clap_mangen::generate_to(command(), dir)
    };
    pages().with_context(|| format!("cannot write the manual pages to {}", dir.display()))?;
    if format == Format::Json {
        print_one(&serde_json::json!({"directory": dir.to_string_lossy()}))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the commands without a short help, because a page would not describe the flags that it
/// omits.
fn command() -> Command {
    let unhide = |command: Command| command.mut_args(|flag| flag.hide_short_help(false));
    let command = crate::cli::command().propagate_version(true);
    command.mut_subcommands(unhide)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_describes_the_flags_that_the_short_help_omits() {
        let master = command().find_subcommand("master").unwrap().clone();
        let mut page = Vec::new();
        clap_mangen::Man::new(master).render(&mut page).unwrap();
        let page = String::from_utf8(page).unwrap();
        assert!(page.contains("docs/operating/login.md"), "{page}");
    }
}

//! `caprock completions`: prints a completion script for a shell. Commands and flags are part of
//! the script, which asks the binary for the names of jobs and agents.

mod names;

use std::process::ExitCode;

use clap_complete::Shell;
pub use names::names;

use crate::output::write_out;

/// The first argument with which the scripts call [`names()`].
pub const NAMES: &str = "complete-names";

const BASH: &str = r#"
_caprock_with_names() {
    local names
    if names=$(caprock complete-names "${COMP_LINE:0:COMP_POINT}" 2>/dev/null); then
        compopt +o default +o bashdefault 2>/dev/null
        mapfile -t COMPREPLY < <(printf %s "$names")
    else
        _caprock "$@"
    fi
}

complete -F _caprock_with_names -o bashdefault -o default caprock
"#;

/// The function that zsh calls. This text replaces its first line and renames it.
const ZSH_FUNCTION: &str = "\n_caprock() {\n";
const ZSH: &str = r#"
_caprock() {
    local names
    if names=$(caprock complete-names "${words[1,CURRENT-1]} $PREFIX" 2>/dev/null); then
        compadd -- ${(f)names}
    else
        _caprock_without_names "$@"
    fi
}

_caprock_without_names() {
"#;

const FISH: &str = r#"
function __fish_caprock_find_names
    set -g __fish_caprock_names (caprock complete-names (commandline -cp) 2>/dev/null)
end

complete -c caprock -n __fish_caprock_find_names -f -a '$__fish_caprock_names'
"#;

/// Writes the completion script to stdout.
pub fn run(shell: Shell) -> anyhow::Result<ExitCode> {
    write_out(script(shell)?.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn script(shell: Shell) -> anyhow::Result<String> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut crate::cli::command(), "caprock", &mut script);
    let script = String::from_utf8(script)?;
    Ok(match shell {
        Shell::Bash => script + BASH,
        Shell::Zsh => script.replacen(ZSH_FUNCTION, ZSH, 1),
        Shell::Fish => script + FISH,
        _ => script,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_ask_for_names() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            assert!(script(shell).unwrap().contains(NAMES), "{shell}");
        }
    }
}

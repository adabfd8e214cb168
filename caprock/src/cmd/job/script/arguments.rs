//! Gives a script the words that follow it on the command line, as `sbatch` does.

use std::ffi::OsString;
use std::path::Path;

use super::Script;

/// Inserts `--` after the script of `job submit` or `job plan`, unless it is there.
pub fn separate(command: &clap::Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let Some((verb, at)) = first_file(command, &words) else {
        return words;
    };
    let rest = &words[at + 1..];
    // A script that cannot be read is reported later, whatever follows it.
    let is_script = || matches!(Script::read(&[Path::new(&words[at]).into()]), Ok(Some(_)));
    if rest.first().is_none_or(|it| it == "--") || !is_script() {
        return words;
    }
    let mut texts = rest.iter().filter_map(|it| it.to_str());
    if let Some(flag) = texts.find(|it| flag_in(verb, it).is_some()) {
        let flag = flag.split('=').next().unwrap_or_default();
        eprintln!(
            "warning: {flag} follows the script, so the script gets it: put Caprock's flags before \
             the script, or '--' after it"
        );
    }
    words.insert(at + 1, "--".into());
    words
}

/// Returns the command that takes a script, and the position of its first operand.
fn first_file<'a>(
    mut command: &'a clap::Command,
    words: &[OsString],
) -> Option<(&'a clap::Command, usize)> {
    let mut words = words.iter().enumerate().skip(1);
    while let Some((at, word)) = words.next() {
        let text = word.to_str().unwrap_or_default();
        if text == "--" {
            return None;
        } else if text.starts_with('-') && text != "-" {
            let has_value = text.contains('=') || (!text.starts_with("--") && text.len() > 2);
            let takes_next = |it: &clap::Arg| {
                it.get_action().takes_values() && !it.is_require_equals_set() && !has_value
            };
            if flag_in(command, text).is_some_and(takes_next) {
                words.next();
            }
        } else if let Some(inner) = command.find_subcommand(text) {
            command = inner;
        } else {
            let takes_script = command.get_arguments().any(|it| it.get_id() == "export");
            return takes_script.then_some((command, at));
        }
    }
    None
}

/// Returns the flag that a word names.
fn flag_in<'a>(command: &'a clap::Command, word: &str) -> Option<&'a clap::Arg> {
    let mut flags = command.get_arguments();
    let Some(long) = word.strip_prefix("--") else {
        let letter = word.strip_prefix('-')?.chars().next()?;
        return flags.find(|it| it.get_short() == Some(letter));
    };
    let name = long.split('=').next()?;
    flags.find(|it| {
        it.get_long() == Some(name) || it.get_all_aliases().is_some_and(|all| all.contains(&name))
    })
}

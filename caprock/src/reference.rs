//! `docs/reference/flags.md` is generated from `--help`.

use std::fmt::Write;
use std::path::Path;

use clap::{Arg, Command};

use crate::cli::{self, aliases, help};

const HEAD: &str = "\
# Commands and flags

This page is generated from `caprock COMMAND --help`. Each flag is also an
environment variable (`--data-dir` is `CAPROCK_DATA_DIR`) and, for `master`, `agent` and `gateway`,
a key in the TOML file that `--config` names. A flag overrides the environment, which overrides the
file. An empty value counts as unset. Flags may be spelled as in Mesos (`--work_dir`).

Some flags ignore the environment, because an inherited value would do harm. They include `--port`,
`--watch`, `--idempotency-key`, `--index` of `job cancel` and `job retry`, `--masters` where it is a
count, `--tls` of `dev`, and all flags of `context`.
";

const TUNING: &str = "The defaults of these flags suit nearly every cluster.";

fn reference() -> String {
    let mut text = HEAD.to_owned();
    let mut caprock = cli::command();
    caprock.build();
    describe(&caprock, &mut text).expect("text can be written");
    text.push_str("\n## Other spellings\n\n| Spelling | Command |\n|---|---|\n");
    for (alias, [noun, verb]) in aliases::ALIASES {
        text += &format!("| `{alias}` | `{noun} {verb}` |\n");
    }
    text.push_str("| `explain NOUN` | `NOUN explain` |\n| `quota` | `quota list` |\n");
    for (verb, flag, alias) in aliases::RENAMED_FLAGS {
        text += &format!("| `{verb} --{alias}` | `{verb} --{flag}` |\n");
    }
    text
}

fn describe(command: &Command, text: &mut String) -> std::fmt::Result {
    for inner in command
        .get_subcommands()
        .filter(|c| !c.is_hide_set() && c.get_name() != "help")
    {
        let about = inner.get_about().map(ToString::to_string);
        let name = inner.get_bin_name().unwrap_or_default();
        write!(text, "\n## {name}\n\n{}.\n", about.unwrap_or_default())?;
        let is_shown = |a: &&Arg| !a.is_hide_set() && a.get_id() != "help";
        let arguments = inner.get_arguments().filter(is_shown);
        let (tuning, ordinary): (Vec<_>, Vec<_>) = arguments.partition(|it| help::is_tuning(it));
        table(&ordinary, text)?;
        if !tuning.is_empty() {
            write!(text, "\n### Tuning {name}\n\n{TUNING}\n")?;
            table(&tuning, text)?;
        }
        describe(inner, text)?;
    }
    Ok(())
}

fn table(arguments: &[&Arg], text: &mut String) -> std::fmt::Result {
    if !arguments.is_empty() {
        text.push_str("\n| Flag | Default | Meaning |\n|---|---|---|\n");
    }
    for argument in arguments {
        let defaults = argument.get_default_values().iter();
        let defaults: Vec<_> = defaults.map(|value| value.to_string_lossy()).collect();
        let short = argument.get_short().map(|short| format!("-{short}, "));
        let flag = format!("{}{argument}", short.unwrap_or_default());
        let cells = [flag, defaults.join(","), meaning(argument)];
        let [flag, default, help] = cells.map(|cell| cell.replace('|', "\\|"));
        let default = match default.is_empty() {
            true => String::new(),
            false => format!("`{default}`"),
        };
        writeln!(
            text,
            "| `{flag}` | {default} | {} |",
            help.replace('\n', " ")
        )?;
    }
    Ok(())
}

/// Returns the help of an argument, followed by its allowed values.
fn meaning(argument: &Arg) -> String {
    let help = argument.get_help().map(ToString::to_string);
    let help = help.unwrap_or_default();
    let values = argument.get_possible_values();
    let values = values.iter().filter(|value| !value.is_hide_set());
    let values: Vec<&str> = values.map(|value| value.get_name()).collect();
    match values[..] {
        [] | ["true", "false"] => help,
        _ => format!("{help}. Values: `{}`", values.join("`, `")),
    }
}

#[test]
fn flag_reference_matches_help() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/flags.md");
    let reference = reference();
    if std::env::var_os("CAPROCK_WRITE_DOCS").is_some() {
        std::fs::write(&path, &reference).expect("docs/ can be written");
    }
    let page = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        page == reference,
        "docs/reference/flags.md is out of date; regenerate it with \
         CAPROCK_WRITE_DOCS=1 cargo test -p caprock reference"
    );
}

//! `docs/reference/flags.md` is generated from `--help`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use clap::{Arg, Command};

use crate::cli::{self, aliases, help};

const HEAD: &str = "\
# Commands and flags

This page is generated from `caprock COMMAND --help`. Each flag is also an
environment variable (`--data-dir` is `CAPROCK_DATA_DIR`) and, for `master`, `agent` and `gateway`,
a key in the [TOML file](cli.md#configuration-files) that `--config` names. A flag overrides the
environment, which overrides the file. An empty value counts as unset, except for a few flags that \
refuse it.
Flags may be spelled as in Mesos (`--work_dir`).
Every `<DURATION>` and `<SIZE>` accepts the same [spellings](units.md).

Some flags ignore the environment, because an inherited value would do harm. They include `--port`,
`--watch`, `--idempotency-key`, `--index` of `job cancel` and `job retry`, the filters of
`job cancel`, `--masters` where it is a
count, `--tls` of `dev`, `--chaos` with its flags, `--break`, `--repair`, `--fault-duration`,
`--followers`, `--probe`, `--keep-going`, and all flags of `context`.
";

const TUNING: &str = "The defaults of these flags suit nearly every cluster.";

const CLIENT: &str = "
## Client flags

The commands that send requests to a cluster have all of these flags.
";

const COMMON: &str = "
## Common flags

Each command names those that it has.
";

/// A flag that this many commands have is described before the commands.
const COMMON_MIN: usize = 10;

/// The flags that the page has described so far, by their rows.
#[derive(Default)]
struct Described {
    client: BTreeSet<String>,
    /// The heading under which each row is.
    sections: BTreeMap<String, String>,
}

fn reference() -> String {
    let mut text = HEAD.to_owned();
    let mut caprock = cli::command();
    caprock.build();
    let commands = commands(&caprock);
    let mut described = describe_shared(&commands, &mut text);
    for command in commands {
        describe(command, &mut described, &mut text);
    }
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

/// Returns the visible commands below `parent` that can be run.
fn commands(parent: &Command) -> Vec<&Command> {
    let mut found = Vec::new();
    let is_shown = |it: &&Command| !it.is_hide_set() && it.get_name() != "help";
    for command in parent.get_subcommands().filter(is_shown) {
        if !command.is_subcommand_required_set() {
            found.push(command);
        }
        found.extend(commands(command));
    }
    found
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_shown = |it: &&Arg| !it.is_hide_set() && it.get_id() != "help";
    command.get_arguments().filter(is_shown)
}

/// Describes the flags that most commands have, and then those that many have.
fn describe_shared(commands: &[&Command], text: &mut String) -> Described {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let all = commands.iter().flat_map(|command| arguments(command));
    for flag in all.filter(|it| !it.is_positional()) {
        *counts.entry(row(flag)).or_default() += 1;
    }
    counts.retain(|_, count| *count >= COMMON_MIN);
    let is_client = |row: &String| counts[row] > commands.len() / 2;
    let (client, common): (Vec<_>, Vec<_>) = counts.keys().cloned().partition(is_client);
    *text += &format!("{CLIENT}{}{COMMON}{}", table(&client), table(&common));
    let mut described = Described::default();
    for (heading, rows) in [("client flags", &client), ("common flags", &common)] {
        let sections = rows.iter().map(|row| (row.clone(), heading.to_owned()));
        described.sections.extend(sections);
    }
    described.client.extend(client);
    described
}

/// Describes a command. A flag that the page has described already is only named, with a link.
fn describe(command: &Command, described: &mut Described, text: &mut String) {
    let name = command.get_bin_name().unwrap_or_default();
    let about = command.get_about().map(ToString::to_string);
    let rows: BTreeSet<String> = arguments(command).map(row).collect();
    let is_client = described.client.is_subset(&rows);
    let (mut ordinary, mut tuning) = (Vec::new(), Vec::new());
    let mut elsewhere: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for argument in arguments(command) {
        let row = row(argument);
        if is_client && described.client.contains(&row) {
            continue;
        }
        // Several operands stay in the table, which shows their order.
        let is_unordered = !argument.is_positional() || command.get_positionals().count() == 1;
        if let Some(heading) = described.sections.get(&row).filter(|_| is_unordered) {
            let long = argument.get_long().map(|long| format!("--{long}"));
            let label = long.unwrap_or_else(|| argument.to_string());
            let link = format!("[`{label}`](#{})", heading.replace(' ', "-"));
            elsewhere.entry(heading.clone()).or_default().push(link);
            continue;
        }
        let (rows, heading) = match help::is_tuning(argument) {
            true => (&mut tuning, format!("tuning {name}")),
            false => (&mut ordinary, name.to_owned()),
        };
        rows.push(row.clone());
        described.sections.insert(row, heading);
    }
    *text += &format!("\n## {name}\n\n{}.\n", about.unwrap_or_default());
    *text += &table(&ordinary);
    let client = is_client.then(|| "[client flags](#client-flags)".to_owned());
    let links = Vec::from_iter(elsewhere.into_values().flatten().chain(client));
    if !links.is_empty() {
        let label = if ordinary.is_empty() { "Takes" } else { "Also" };
        *text += &format!("\n{label}: {}.\n", links.join(", "));
    }
    if !tuning.is_empty() {
        *text += &format!("\n### Tuning {name}\n\n{TUNING}\n{}", table(&tuning));
    }
}

fn table(rows: &[String]) -> String {
    match rows {
        [] => String::new(),
        _ => "\n| Flag | Meaning |\n|---|---|\n".to_owned() + &rows.concat(),
    }
}

fn row(argument: &Arg) -> String {
    let defaults = argument.get_default_values().iter();
    let defaults: Vec<_> = defaults.map(|value| value.to_string_lossy()).collect();
    let short = argument.get_short().map(|short| format!("-{short}, "));
    let flag = format!("{}{argument}", short.unwrap_or_default());
    let cells = [flag, defaults.join(","), meaning(argument)];
    let [flag, default, help] = cells.map(|cell| cell.replace('|', "\\|"));
    let default = match default.is_empty() || !argument.get_action().takes_values() {
        true => String::new(),
        false => format!(". Default: `{default}`"),
    };
    format!("| `{flag}` | {}{default} |\n", help.replace('\n', " "))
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

#[test]
fn every_flag_is_described_exactly_once() {
    let page = reference();
    let mut caprock = cli::command();
    caprock.build();
    let flags = commands(&caprock).into_iter().flat_map(arguments);
    let rows: BTreeSet<String> = flags.filter(|it| !it.is_positional()).map(row).collect();
    for row in rows {
        let copies = page.lines().filter(|line| *line == row.trim_end());
        assert_eq!(copies.count(), 1, "{row}");
    }
}

//! Rules for the whole tree of commands: other spellings, one grammar, and uniform flags.

use std::ffi::OsString;

use clap::{Arg, Command, Parser};

use super::{Cli, aliases, command, help};

fn built() -> Command {
    let mut root = command();
    root.build();
    root
}

fn expand(line: &str) -> Vec<OsString> {
    let line = format!("caprock {line}");
    aliases::expand(line.split_whitespace().map(OsString::from))
}

/// Returns every command that can be run, with its words.
fn runnable(root: &Command) -> Vec<(String, &Command)> {
    let mut found = Vec::new();
    for inner in root.get_subcommands().filter(|it| it.get_name() != "help") {
        let name = inner.get_bin_name().unwrap().trim_start_matches("caprock ");
        if !inner.is_subcommand_required_set() {
            found.push((name.to_owned(), inner));
        }
        found.extend(runnable(inner));
    }
    found
}

fn flag<'a>(command: &'a Command, long: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|it| {
        it.get_long() == Some(long) || it.get_all_aliases().is_some_and(|all| all.contains(&long))
    })
}

fn accepts(flag: &Arg, value: &str) -> bool {
    let operand = Arg::new("value").value_parser(flag.get_value_parser().clone());
    let command = Command::new("test").arg(operand);
    command.try_get_matches_from(["test", value]).is_ok()
}

#[test]
fn other_spellings_parse_to_the_same_command() {
    let parse = |line| format!("{:?}", Cli::try_parse_from(expand(line)).expect(line));
    for (released, current) in [
        ("tasks --all -o json", "task list --all -o json"),
        ("exec -it web ls -l", "task exec -it web ls -l"),
        ("explain role eng", "role explain eng"),
        (
            "explain --framework role --watch task a",
            "task explain a --framework role --watch",
        ),
        ("quota", "quota list"),
        (
            "quota -o json --masters set",
            "quota list -o json --masters set",
        ),
        (
            "quota --masters=a:1 remove db",
            "quota remove db --masters a:1",
        ),
        (
            "run --command a --instances 2 --uri b",
            "task run --command a --count 2 --fetch b",
        ),
        (
            "quorum add 4=a:1 --wait 1m",
            "quorum add 4=a:1 --deadline 1m",
        ),
    ] {
        assert_eq!(parse(released), parse(current));
    }
    assert_eq!(expand("help tasks"), expand("help task list"));
}

#[test]
fn every_command_is_in_a_group_of_the_help() {
    let root = command();
    let mut grouped: Vec<_> = help::GROUPS.iter().flat_map(|it| it.1).copied().collect();
    let mut names: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
    grouped.sort_unstable();
    grouped.dedup();
    names.sort_unstable();
    assert_eq!(grouped, names);
    for (alias, _) in aliases::ALIASES {
        assert!(!names.contains(&alias), "the alias {alias} hides a command");
    }
    let text = command().render_help().to_string();
    assert!(text.lines().all(|line| line.len() <= 100), "{text}");
}

#[test]
fn short_help_of_a_process_has_only_the_essential_flags() {
    let root = built();
    for (name, essential) in help::ESSENTIAL {
        let mut process = root.find_subcommand(name).unwrap().clone();
        let (short, long) = (process.render_help(), process.render_long_help());
        let (short, long) = (short.to_string(), long.to_string());
        assert!(short.lines().count() <= 60, "{short}");
        for flag in essential {
            assert!(short.contains(&format!("  --{flag} <")), "{name} --{flag}");
        }
        assert!(long.contains("--max-json-depth") && !short.contains("--max-json-depth"));
    }
}

#[test]
fn tuning_flags_are_the_last_section_of_the_long_help_only() {
    let root = built();
    for (name, _) in help::ESSENTIAL {
        let mut process = root.find_subcommand(name).unwrap().clone();
        assert!(!process.render_help().to_string().contains("Tuning"));
        let long = process.render_long_help().to_string();
        let (_, last) = long.split_once("\nTuning:\n").expect(name);
        for flag in process.get_arguments().filter(|it| !it.is_hide_set()) {
            let entry = format!("--{}", flag.get_long().unwrap());
            // The lines that describe a flag are indented further.
            let mut entries = last.lines().filter_map(|it| it.strip_prefix("      "));
            let is_last = entries.any(|it| it.split(' ').next() == Some(entry.as_str()));
            assert_eq!(is_last, help::is_tuning(flag), "{name} {entry}");
        }
    }
}

#[test]
fn every_command_prints_json() {
    // The processes have --log-format, and the others print text that is not theirs to format.
    #[rustfmt::skip]
    const EXEMPT: [&str; 5] = ["master", "agent", "gateway", "task exec", "completions"];
    let root = built();
    let mut commands = runnable(&root);
    commands.retain(|(name, command)| {
        let output = flag(command, "output").filter(|it| it.get_short() == Some('o'));
        !EXEMPT.contains(&name.as_str()) && !output.is_some_and(|it| accepts(it, "json"))
    });
    let names: Vec<_> = commands.into_iter().map(|(name, _)| name).collect();
    assert!(names.is_empty(), "-o json is missing from {names:?}");
}

#[test]
fn same_flag_takes_the_same_values_everywhere() {
    let root = built();
    let mut broken = Vec::new();
    for (name, command) in runnable(&root) {
        for argument in command.get_arguments() {
            let long = argument.get_long().unwrap_or_default();
            let value = argument.get_value_names().and_then(<[_]>::first);
            let all = |values: &[&str]| values.iter().all(|it| accepts(argument, it));
            let is_uniform = match (long, value.map_or("", |it| it.as_str())) {
                ("mem" | "disk" | "size", _) => all(&["512", "1GB", "1.5Gi"]),
                ("cpus", _) => all(&["2", "0.5", "500m"]),
                ("masters", "HOST:PORT,...") => all(&["localhost", "a,b:5150"]),
                (_, "DURATION") => all(&["90s", "2mins", "1h"]),
                ("yes", _) => argument.get_short() == Some('y'),
                ("follow", _) => argument.get_short() == Some('f'),
                ("wait", _) => flag(command, "deadline").is_some(),
                ("instances" | "uri" | "memory", _) => false,
                _ => true,
            };
            if !is_uniform {
                broken.push(format!("{name} --{long}"));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

//! Tips for the commands and flags that users know from Nomad, Kubernetes and Docker. They replace
//! clap's suggestions, which only compare spellings.

use std::ffi::OsString;

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};

use crate::cli::Cli;

const SUBMIT: &str = "to run a job file, use 'caprock job submit FILE'";
const STOP: &str = "'caprock job cancel JOB' stops a job. 'caprock job scale JOB 0' stops a \
                    service and keeps its definition";
const LIST: &str = "list things with 'caprock job list', 'caprock tasks' or 'caprock agents'";
const FILE: &str = "pass the file without a flag, as in 'caprock job submit web.yaml'";

/// A command, the words that it does not know, and what to use instead.
#[rustfmt::skip]
const TIPS: &[(&str, &[&str], &str)] = &[
    ("", &["logs", "log"], "use 'caprock job logs JOB' or 'caprock task logs TASK'"),
    ("", &["apply", "create", "deploy", "submit", "up"], SUBMIT),
    ("", &["stop", "delete", "rm", "cancel", "down"], STOP),
    ("", &["get", "ps", "ls", "list", "jobs", "pods"], LIST),
    ("", &["node", "nodes"], "nodes are agents: see 'caprock agents' and 'caprock agent --help'"),
    ("", &["alloc"], "allocations are tasks: see 'caprock tasks' and 'caprock task --help'"),
    ("", &["describe", "inspect"], "use 'caprock job status JOB' or 'caprock task status TASK'"),
    ("", &["drain"], "use 'caprock agent drain AGENT'"),
    ("", &["cordon", "uncordon"], "use 'caprock agent deactivate' and 'caprock agent reactivate'"),
    ("", &["scale"], "use 'caprock job scale JOB COUNT'"),
    ("", &["kill"], "use 'caprock task kill TASK' or 'caprock job cancel JOB'"),
    ("", &["server", "members"], "see 'caprock quorum status'; 'caprock master' runs a master"),
    ("", &["namespace", "namespaces"], "namespaces are teams: see 'caprock team'"),
    ("team", &["use", "switch", "select"], "use 'caprock context set CONTEXT --team TEAM'"),
    ("job list", &["-n", "--namespace"], "use --team"),
    ("job submit", &["-n", "--namespace"], "use --team"),
    ("job", &["stop", "kill", "delete", "rm", "remove"], STOP),
    ("job", &["apply", "create", "deploy", "start", "update"], SUBMIT),
    ("job", &["ls", "ps"], "use 'caprock job list'"),
    ("job", &["describe", "inspect", "show", "get"], "use 'caprock job status JOB'"),
    ("job", &["revert", "undo"], "use 'caprock job rollback JOB'"),
    ("job", &["validate"], "use 'caprock job plan FILE' or 'caprock job submit --dry-run FILE'"),
    ("job", &["exec"], "use 'caprock exec -it TASK'; a job's name finds its only task"),
    ("job submit", &["-f", "--file", "--filename"], FILE),
    ("job plan", &["-f", "--file", "--filename"], FILE),
    ("job run", &["-f", "--file"], SUBMIT),
    ("job run", &["--command", "--image"], "to run a command, use 'caprock job submit --command'"),
    ("job submit", &["--replicas", "--instances"], "use --count"),
    ("job submit", &["--memory"], "use --mem"),
    ("job submit", &["--cron"], "use --schedule"),
    ("job scale", &["--replicas", "--count"], "write the number last: 'caprock job scale web 3'"),
    ("run", &["--replicas", "--count"], "use --instances"),
    ("run", &["--memory"], "use --mem"),
    ("agent", &["list", "ls"], "use 'caprock agents'"),
    ("task", &["list", "ls"], "use 'caprock tasks'"),
    ("framework", &["list", "ls"], "use 'caprock frameworks'"),
    ("quota", &["list", "ls"], "use 'caprock quota'"),
];

/// Adds a tip to a usage error, if its cause is a known slip.
pub fn add(mut error: clap::Error, arguments: impl Iterator<Item = OsString>) -> clap::Error {
    let unknown = error.get(ContextKind::InvalidSubcommand);
    let Some(ContextValue::String(word)) = unknown.or(error.get(ContextKind::InvalidArg)) else {
        return error;
    };
    let command = command_of(arguments);
    let mut tips = TIPS.iter();
    let tip = tips.find(|(of, words, _)| *of == command && words.contains(&word.as_str()));
    let is_file = command == "run" && [".yaml", ".yml"].iter().any(|it| word.ends_with(it));
    if let Some(tip) = tip.map(|(.., tip)| *tip).or(is_file.then_some(SUBMIT)) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        let tips = ContextValue::StyledStrs(vec![tip.into()]);
        error.insert(ContextKind::Suggested, tips);
    }
    error
}

/// Returns the subcommands that a command line begins with, such as `job submit`.
fn command_of(arguments: impl Iterator<Item = OsString>) -> String {
    let root = Cli::command();
    let (mut command, mut names) = (&root, Vec::new());
    for argument in arguments.skip(1) {
        let Some(inner) = command.find_subcommand(argument) else {
            break;
        };
        names.push(inner.get_name());
        command = inner;
    }
    names.join(" ")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn every_slip_is_still_an_error_and_gets_its_tip() {
        for (command, words, tip) in TIPS {
            for word in *words {
                let line = format!("caprock {command} {word} x");
                let line: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
                let error = Cli::try_parse_from(&line).unwrap_err();
                let text = add(error, line.into_iter()).to_string();
                assert!(text.contains(tip), "{command} {word}: {text}");
                assert_eq!(text.matches("tip:").count(), 1, "{command} {word}: {text}");
            }
        }
    }
}

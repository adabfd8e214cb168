//! Checks that no command accepts a flag and then ignores it.
//!
//! Every flag must be classified here. Before you add one to `ALWAYS`, check that the command uses
//! it together with each of its other flags. If it does not, refuse that combination.

use std::collections::BTreeSet;

use clap::error::ErrorKind;
use clap::{Arg, Args, Command, CommandFactory, value_parser};

use crate::cli::Cli;
use crate::cli::job::DefinitionFlags;
use Rule::{Excludes, Needs};

/// Scripts and contexts pass these to every command, so they are accepted even where a command
/// needs no cluster, asks no question or has only one format.
const AMBIENT: &str = "masters timeout context identity team principal secret-file ca-file \
                       client-cert client-key output yes";

/// The flags of a process are settings. One for a feature that is turned off is inactive, so that
/// machines can share a configuration file.
const PROCESSES: [&str; 3] = ["master", "agent", "gateway"];

/// The flags that have an effect in every mode of their command. `--watch` is one too, because it
/// repeats the whole command.
#[rustfmt::skip]
const ALWAYS: &[(&str, &str)] = &[
    ("agent drain", "max-grace-period force-after mark-gone wait"),
    ("bench all", "tls"),
    ("bench commands", "agents tls master-flag data-dir tasks"),
    ("bench elections", "tls master-flag data-dir seconds busy busy-command round-trip-ms \
        jitter-ms"),
    ("bench failover", "agents agents-per-connection tasks frameworks gateways kills faults \
        launches away settle tls master-flag data-dir json svg html"),
    ("bench latency", "agents tls master-flag data-dir tasks"),
    ("bench memory", "agents tls master-flag data-dir tasks"),
    ("bench observers", "agents tls master-flag data-dir rounds seconds"),
    ("bench placement", "jobs agents"),
    ("bench queue", "tls jobs tasks"),
    ("bench reoffer", "agents tls master-flag data-dir tasks"),
    ("bench scale", "agents agents-per-connection kills jobs baseline json"),
    ("bench throughput", "agents tls master-flag data-dir in-flight seconds"),
    ("cert list", "authorities"),
    ("cert rotate-ca", "keep-old"),
    ("cluster audit", "since who what job follow"),
    ("cluster close", "for force"),
    ("cluster drill", "max-gap user html junit probe keep-going"),
    ("cluster events", "since after kind severity agent framework task job search follow"),
    ("cluster open", "for as"),
    ("cluster simulate", "set state keep-offers forget-refusals"),
    ("context use", "none"),
    ("dev", "agents port tls data-dir chaos"),
    ("doctor", "data-dir offline"),
    ("framework list", "all"),
    ("job cancel", "index if-revision submitter state user name"),
    ("job clean", "if-revision"),
    ("job convert", "strict"),
    ("job cp", "index force"),
    ("job detach", "if-revision"),
    ("job hold", "if-revision"),
    ("job list", "all submitter state user name"),
    ("job logs", "follow sidecar index tail stderr"),
    ("job move", "wait if-revision"),
    ("job pause", "if-revision"),
    ("job policy", "backfill"),
    ("job port-forward", "port index"),
    ("job promote", "wait if-revision"),
    ("job release", "if-revision"),
    ("job restart", "wait if-revision"),
    ("job resume", "if-revision"),
    ("job retry", "index wait if-revision"),
    ("job rollback", "to wait if-revision"),
    ("job run", "idempotency-key wait if-revision"),
    ("job scale", "wait if-revision"),
    ("job status", "all"),
    ("job storage", "limit"),
    ("job submit", "dry-run"),
    ("job update", "priority time-limit if-revision"),
    ("job wait", "deadline"),
    ("login", "name join-token join-token-file"),
    ("maintenance schedule", "start-in duration"),
    ("migrate check", "from"),
    ("migrate import", "from"),
    ("quorum add", "learner"),
    ("quorum promote", "force"),
    ("quorum recover", "data-dir no-hold take-over"),
    ("quorum remove", "force"),
    ("quorum replace", "with deadline"),
    ("quorum transfer-leader", "to"),
    ("quota set", "guarantees limits force"),
    ("reservation create", "role resources label"),
    ("reservation delete", "role resources label"),
    ("restore resolve", "all discard"),
    ("secret delete", "force"),
    ("secret set", "file"),
    ("service resolve", "port"),
    ("settings apply", "force"),
    ("settings set", "force"),
    ("settings show", "all"),
    ("settings unset", "force"),
    ("snapshot rehearse", "key-file unlock-key-file new-ca without-secrets"),
    ("snapshot restore", "data-dir id quorum epoch take-over key-file unlock-key-file new-ca \
        no-hold without-secrets"),
    ("snapshot save", "no-key stale workspaces-file"),
    ("task cp", "framework"),
    ("task exec", "interactive tty framework"),
    ("task explain", "framework"),
    ("task files", "framework"),
    ("task kill", "framework grace-period deadline"),
    ("task list", "all framework"),
    ("task logs", "framework follow tail stderr"),
    ("task run", "name command image count cpus mem disk role user env fetch deadline \
        quiet"),
    ("task status", "framework"),
    ("task top", "agent sort"),
    ("team add", "as"),
    ("team create", "roles users hosts ports default-time-limit max-time-limit relax \
        jobs-submit-jobs inherit"),
    ("team update", "roles users hosts ports default-time-limit max-time-limit relax \
        jobs-submit-jobs clear"),
    ("token create", "role name ttl uses"),
    ("ui", "port ttl no-open"),
    ("usage", "from to by"),
    ("volume adopt", "role size container-path label"),
    ("volume create", "role size container-path label"),
    ("volume destroy", "role"),
];

enum Rule {
    /// The flag is refused without this one.
    Needs(&'static str),
    /// The flag is refused together with each of these.
    Excludes(&'static str),
}

/// A command, the arguments that it requires, and a flag that the parser refuses in some modes.
#[rustfmt::skip]
const RULES: &[(&str, &str, &str, Rule)] = &[
    ("agent drain", "a", "deadline", Needs("wait")),
    ("agent drain", "a", "no-mark-gone", Excludes("mark-gone")),
    ("bench scale", "", "queued", Excludes("svg json tasks-per-agent jobs baseline")),
    ("bench scale", "", "teams", Needs("queued")),
    ("bench scale", "", "services", Needs("queued")),
    ("bench scale", "", "history", Needs("queued")),
    ("bench scale", "", "consoles", Needs("queued")),
    ("bench scale", "", "svg", Excludes("jobs")),
    ("bench scale", "", "tasks-per-agent", Excludes("jobs")),
    ("cluster drill", "", "break", Needs("repair")),
    ("cluster drill", "", "repair", Needs("break")),
    ("cluster drill", "", "fault-duration", Needs("break")),
    ("cluster drill", "", "followers", Needs("break")),
    ("cluster drill", "", "observe", Excludes("break repair fault-duration followers")),
    ("cluster drill", "", "rounds", Excludes("observe")),
    ("cluster drill", "", "deadline", Excludes("observe")),
    ("cluster events", "", "until", Excludes("follow")),
    ("context set", "a", "no-team", Excludes("team")),
    ("dev", "", "seed", Needs("chaos")),
    ("dev", "", "rounds", Needs("chaos")),
    ("dev", "", "max-gap", Needs("chaos")),
    ("dev", "", "html", Needs("chaos")),
    ("dev", "", "junit", Needs("chaos")),
    ("job logs", "a", "previous", Excludes("follow")),
    ("job submit", "a", "force", Excludes("dry-run")),
    ("job submit", "a", "idempotency-key", Excludes("dry-run")),
    ("job submit", "a", "if-revision", Excludes("dry-run")),
    ("job submit", "a", "wait", Excludes("dry-run")),
    ("login", "", "admin",
        Excludes("join-token join-token-file principal secret-file authority browser device")),
    ("login", "", "master-cert", Needs("admin")),
    ("login", "", "master-key", Needs("master-cert")),
    ("login", "", "data-dir", Excludes("join-token join-token-file")),
    ("login", "--secret-file a", "principal",
        Excludes("join-token join-token-file data-dir name")),
    ("login", "", "secret-file", Needs("principal")),
    ("login", "", "authority", Excludes("join-token join-token-file data-dir name")),
    ("login", "", "browser", Excludes("join-token join-token-file data-dir name device")),
    ("login", "", "device", Excludes("join-token join-token-file data-dir name")),
    ("quorum add", "a", "deadline", Excludes("learner")),
    ("restore resolve", "a", "done", Excludes("discard")),
    ("snapshot save", "a", "key-file", Excludes("no-key")),
    ("usage", "", "now", Excludes("from to by")),
    ("token create", "", "voter", Excludes("role name uses new-cluster spare replace")),
    ("token create", "", "spare", Excludes("role name new-cluster replace")),
    ("token create", "", "replace", Excludes("role name uses new-cluster")),
    ("token create", "", "new-cluster", Excludes("role name uses")),
];

/// The flags that the command itself refuses in some modes. The end-to-end tests in
/// `jobs/commands.rs` try these. Those that describe a job are tested in `cmd/job/definition`.
#[rustfmt::skip]
const CHECKED: &[(&str, &str)] = &[
    ("agent explain", "framework"),
    ("framework explain", "framework"),
    ("role explain", "framework"),
    ("snapshot restore", "listen"),
    ("job submit", "deadline"),
    ("job scale", "deadline"),
    ("job restart", "deadline"),
    ("job retry", "deadline"),
    ("job rollback", "deadline"),
    ("job promote", "deadline"),
    ("job move", "deadline"),
    ("job run", "deadline"),
];

fn commands(parent: &Command, words: &str) -> Vec<(String, Command)> {
    let mut all = Vec::new();
    for command in parent.get_subcommands() {
        let words = format!("{words} {}", command.get_name());
        all.push((words.trim_start().to_owned(), command.clone()));
        all.extend(commands(command, &words));
    }
    all
}

fn flags(command: &Command) -> impl Iterator<Item = &str> {
    command.get_arguments().filter_map(Arg::get_long)
}

#[test]
fn every_flag_is_classified() {
    let definition = DefinitionFlags::augment_args(Command::new("job"));
    let mut classified = BTreeSet::new();
    for (command, names) in ALWAYS.iter().chain(CHECKED) {
        classified.extend(names.split(' ').map(|flag| format!("{command} --{flag}")));
    }
    classified.extend(
        RULES
            .iter()
            .map(|(command, _, flag, _)| format!("{command} --{flag}")),
    );
    for command in ["job submit", "job plan"] {
        classified.extend(flags(&definition).map(|flag| format!("{command} --{flag}")));
    }
    let mut unknown = Vec::new();
    for (words, command) in commands(&Cli::command(), "") {
        for flag in flags(&command).filter(|_| !PROCESSES.contains(&words.as_str())) {
            let name = format!("{words} --{flag}");
            let is_common = flag == "watch" || AMBIENT.split(' ').any(|it| it == flag);
            if !classified.remove(&name) && !is_common {
                unknown.push(name);
            }
        }
    }
    assert!(
        unknown.is_empty(),
        "classify these in {}: {unknown:#?}",
        file!()
    );
    assert!(classified.is_empty(), "these do not exist: {classified:#?}");
}

/// Parses some arguments followed by flags, each with a value if it takes one.
fn parse(command: &Command, required: &str, flags: &[&str]) -> Result<(), ErrorKind> {
    let mut words = vec!["caprock".to_owned()];
    words.extend(required.split_whitespace().map(str::to_owned));
    for name in flags {
        let flag = command
            .get_arguments()
            .find(|it| it.get_long() == Some(*name));
        words.push(format!("--{name}"));
        words.extend(
            flag.unwrap()
                .get_action()
                .takes_values()
                .then(|| "a".to_owned()),
        );
    }
    let any_value = |flag: Arg| match flag.get_action().takes_values() {
        true => flag.value_parser(value_parser!(String)),
        false => flag,
    };
    let matches = command
        .clone()
        .mut_args(any_value)
        .try_get_matches_from(words);
    matches.map(drop).map_err(|error| error.kind())
}

#[test]
fn flag_without_an_effect_is_refused() {
    let (all, mut accepted) = (commands(&Cli::command(), ""), Vec::new());
    for (words, required, flag, rule) in RULES {
        let (_, command) = all.iter().find(|(name, _)| name == words).unwrap();
        let parse = |others: &[&str]| parse(command, required, &[&[*flag][..], others].concat());
        let others: Vec<&str> = match rule {
            // Clap waives a requirement if another flag conflicts with the required one.
            Needs(needed) => {
                assert_eq!(parse(&[]), Err(ErrorKind::MissingRequiredArgument));
                flags(command).filter(|it| it != needed).collect()
            }
            Excludes(excluded) => {
                assert_eq!(parse(&[]), Ok(()), "{words} --{flag}");
                excluded.split(' ').collect()
            }
        };
        let others = others.into_iter().filter(|other| parse(&[*other]).is_ok());
        accepted.extend(others.map(|other| format!("{words} --{flag} --{other}")));
    }
    assert!(accepted.is_empty(), "{accepted:#?}");
}

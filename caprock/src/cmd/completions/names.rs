//! Completes the names of jobs and agents. A user waits for this at the prompt, so it gives up
//! quickly and reports no errors.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::Arg;
use serde::Deserialize;

use crate::cli::operate::{TaskCommand, TaskFlags};
use crate::cli::{self, Command, Target, aliases};
use crate::cmd::lookup::{self, Named};
use crate::teams::Selection;
use crate::{block_on, config_file, operator, output};

const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Job,
    Agent,
}

/// The name that the cursor is in.
#[derive(Debug, PartialEq, Eq)]
struct Wanted {
    kind: Kind,
    prefix: String,
    /// The flags on the line that select the cluster and the team.
    connection: Vec<String>,
}

/// Prints the names that complete a command line, which ends at the cursor. Fails if no name
/// belongs there, so that the script completes a command or a flag instead.
pub fn names(line: &str) -> ExitCode {
    let Some(wanted) = wanted(line) else {
        return ExitCode::FAILURE;
    };
    let prefix = wanted.prefix.clone();
    let (sender, receiver) = std::sync::mpsc::channel();
    // A thread bounds everything that can block, including DNS lookups and credential files.
    std::thread::spawn(move || drop(sender.send(fetch(&wanted))));
    let Ok(Ok(names)) = receiver.recv_timeout(TIMEOUT) else {
        return ExitCode::SUCCESS;
    };
    let names = names.into_iter();
    let names = names.filter(|name| name.starts_with(&prefix) && is_plain(name));
    let text: String = names.map(|name| name + "\n").collect();
    output::write_out(text.as_bytes()).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Other users choose the names, and bash inserts them into the command line without quotes.
fn is_plain(name: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    !name.starts_with('-') && name.chars().all(is_allowed)
}

fn wanted(line: &str) -> Option<Wanted> {
    let (before, prefix) = line.rsplit_once(' ').filter(|it| !it.1.starts_with('-'))?;
    let words = before.split_whitespace();
    let words = aliases::expand(words.map(|word| word.trim_matches(['"', '\'']).into()));
    let mut words = words.iter().skip(1).filter_map(|word| word.to_str());
    let root = cli::command();
    let (mut command, mut noun) = (&root, None);
    let (mut operands, mut connection, mut pending) = (0, Vec::new(), None);
    while let Some(word) = words.next() {
        let (name, attached) = word
            .split_once('=')
            .map_or((word, None), |(a, b)| (a, Some(b)));
        if let Some(inner) = command.find_subcommand(word) {
            noun = noun.or(Some(word));
            command = inner;
        } else if !word.starts_with('-') {
            operands += 1;
        } else if let Some(flag) = flag_with_value(command, name) {
            match attached.or_else(|| words.next()) {
                Some(value) if selects_cluster(flag) => connection.push(format!("{name}={value}")),
                Some(_) => {}
                None => pending = Some(flag),
            }
        }
    }
    let repeated = command.get_positionals().last();
    let repeated = repeated.filter(|it| matches!(it.get_action(), clap::ArgAction::Append));
    let argument = pending
        .or(command.get_positionals().nth(operands))
        .or(repeated)?;
    let kind = match (argument.get_id().as_str(), noun?, command.get_name()) {
        ("job" | "jobs" | "after", ..) | ("name", "service", _) => Kind::Job,
        ("agent" | "machines", ..) | ("name", "agent", "explain") => Kind::Agent,
        _ => return None,
    };
    Some(Wanted {
        kind,
        prefix: prefix.to_owned(),
        connection,
    })
}

fn flag_with_value<'a>(command: &'a clap::Command, word: &str) -> Option<&'a Arg> {
    let long = word.strip_prefix("--").map(|long| long.replace('_', "-"));
    let mut flags = command
        .get_opts()
        .filter(|it| it.get_action().takes_values());
    flags.find(|flag| match &long {
        Some(long) => flag.get_long() == Some(long.as_str()),
        None => flag.get_short().is_some_and(|it| word == format!("-{it}")),
    })
}

fn selects_cluster(flag: &Arg) -> bool {
    flag.get_id() == "masters" || flag.get_help_heading() == Some(crate::connection::HEADING)
}

fn fetch(wanted: &Wanted) -> anyhow::Result<BTreeSet<String>> {
    // This command accepts all flags of a connection, including --team.
    let words = ["caprock", "task", "list"].into_iter();
    let words = words.chain(wanted.connection.iter().map(String::as_str));
    let Ok(parsed) = config_file::parse_with_file(words.map(OsString::from)) else {
        bail!("the flags are invalid");
    };
    let Command::Task(TaskFlags {
        command: TaskCommand::List(flags),
    }) = parsed.command
    else {
        bail!("the flags belong to another command");
    };
    parsed.connection.install();
    operator::share()?;
    block_on(Box::pin(list(wanted.kind, &flags.query.target)))?
}

async fn list(kind: Kind, target: &Target) -> anyhow::Result<BTreeSet<String>> {
    #[derive(Deserialize)]
    struct Job {
        name: String,
        team: Option<String>,
    }
    let operator = lookup::operator(target);
    if kind == Kind::Agent {
        let agents = lookup::agents(&operator).await?;
        return Ok(agents.iter().map(|it| it.name().to_owned()).collect());
    }
    let selection = Selection::fetch(&operator).await?;
    let jobs = operator.get_path(&selection.add_to("/jobs?all")).await?;
    let jobs = serde_json::from_slice::<Vec<Job>>(&jobs)?.into_iter();
    let own = jobs.filter(|job| job.team.as_deref() == selection.team());
    Ok(own.map(|job| job.name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_offered_only_where_they_belong() {
        for (line, expected) in [
            ("job logs ", Some(Kind::Job)),
            ("job logs -f --index 2 we", Some(Kind::Job)),
            ("job cancel web ", Some(Kind::Job)),
            ("events --job ", Some(Kind::Job)),
            ("agent drain -o json n", Some(Kind::Agent)),
            ("explain agent ", Some(Kind::Agent)),
            ("reserve ", Some(Kind::Agent)),
            ("maintenance start a b ", Some(Kind::Agent)),
            ("job scale web ", None),
            ("job logs --index ", None),
            ("job logs --", None),
            ("job submit ", None),
            ("job lo", None),
            ("agent ", None),
            ("", None),
        ] {
            let kind = wanted(&format!("caprock {line}")).map(|it| it.kind);
            assert_eq!(kind, expected, "{line}");
        }
    }

    #[test]
    fn cluster_on_the_line_is_asked() {
        let wanted = wanted("caprock job logs --masters 'a:1' --index=1 --team=shop w").unwrap();
        assert_eq!(wanted.connection, ["--masters=a:1", "--team=shop"]);
        assert!(is_plain("web-1.a") && !is_plain("a;reboot") && !is_plain("--yes"));
    }
}

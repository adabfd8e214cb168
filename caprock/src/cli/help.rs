//! Arranges the help: commands in groups by audience, and for the processes a short `-h`, and
//! the tuning flags last.

use clap::{Arg, Command};

/// The headings of the list of commands. Every command is in a group.
#[rustfmt::skip]
pub(super) const GROUPS: [(&str, &[&str]); 4] = [
    ("Running work", &["job", "task", "service", "secret", "volume", "framework", "usage"]),
    ("Operating the cluster", &[
        "cluster", "agent", "maintenance", "quorum", "snapshot", "settings", "team", "user",
        "token", "cert", "role", "quota", "weight", "reservation", "offer", "client", "restore",
        "migrate",
    ]),
    (PROCESSES, &["dev", "master", "agent", "gateway", "doctor", "bench"]),
    ("Connecting and setting up", &[
        "login", "logout", "whoami", "context", "ui", "completions", "man", "version",
    ]),
];
const PROCESSES: &str = "Starting processes";

/// The `help_heading` of a flag whose default suits nearly every cluster, such as a timer or the
/// size of a buffer.
const TUNING: &str = "Tuning";

/// The flags that `-h` shows, none of them for tuning. `--help` shows all.
#[rustfmt::skip]
pub(super) const ESSENTIAL: [(&str, &[&str]); 3] = [
    ("master", &[
        "id", "listen", "advertise", "data-dir", "quorum", "cluster", "config", "log", "open",
        "join-token-file", "acls", "snapshot-dir", "dns-listen",
    ]),
    ("agent", &[
        "masters", "listen", "advertise", "work-dir", "config", "log", "open", "join-token-file",
        "resources", "attributes", "hostname", "acls",
    ]),
    ("gateway", &[
        "masters", "listen", "advertise", "data-dir", "config", "log", "open", "join-token-file",
    ]),
];

pub(super) fn arrange(root: Command) -> Command {
    let root = root.mut_subcommands(shorten);
    let (header, literal) = (
        root.get_styles().get_header(),
        root.get_styles().get_literal(),
    );
    let mut template =
        "{about-with-newline}\n{usage-heading} caprock NOUN VERB [FLAGS]\n".to_owned();
    for (group, names) in GROUPS {
        template += &format!("\n{header}{group}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), summary(group, command));
            template += &format!("  {literal}{name:11}{literal:#}  {about}\n");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

/// Returns the line about a command. `agent` is both a process and a noun.
fn summary(group: &str, command: &Command) -> String {
    match (command.get_name(), group) {
        ("agent", PROCESSES) => "Run an agent, which offers this machine's resources".to_owned(),
        ("agent", _) => "List, inspect, drain and remove agents".to_owned(),
        _ => command
            .get_about()
            .map(ToString::to_string)
            .unwrap_or_default(),
    }
}

/// Returns whether a flag is declared as one for tuning.
pub fn is_tuning(flag: &Arg) -> bool {
    flag.get_help_heading() == Some(TUNING)
}

/// Clap orders the sections by their first flags, and `mut_arg` moves a flag to the end.
fn with_tuning_last(mut command: Command) -> Command {
    let tuning = command.get_arguments().filter(|flag| is_tuning(flag));
    let ids: Vec<_> = tuning.map(|flag| flag.get_id().clone()).collect();
    for id in ids {
        command = command.mut_arg(id, |flag| flag);
    }
    command
}

fn shorten(command: Command) -> Command {
    let name = command.get_name().to_owned();
    let Some((_, essential)) = ESSENTIAL.iter().find(|(of, _)| *of == name) else {
        return command;
    };
    let command = with_tuning_last(command).mut_args(|flag| {
        let is_essential = flag.get_long().is_some_and(|it| essential.contains(&it));
        flag.hide_short_help(!is_essential)
    });
    command
        .after_help(format!(
            "These are the common flags. `caprock {name} --help` lists all."
        ))
        .after_long_help(
            "The defaults under Tuning suit nearly every cluster. Every flag is also a key of the \
             --config file and, except for --port, an environment variable: --log-format is \
             CAPROCK_LOG_FORMAT.",
        )
}

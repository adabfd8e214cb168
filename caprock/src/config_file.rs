//! Support for `--config FILE`, which sets a command's flags from a TOML file. The command line
//! takes precedence over environment variables, which take precedence over the file.

mod settings;

use std::ffi::OsString;

use anyhow::Context;
use caprock_process::{doubtful_files, json_keys, source};
use clap::FromArgMatches;

use crate::cli::{self, Cli, aliases};
use crate::cmd::job::script;
use crate::permanent::Permanent;

/// Flags for which an empty value is an error instead of being ignored. Ignoring an empty
/// `--quorum` would make the master form a single-member cluster, and ignoring an empty key would
/// let a repeated command submit twice. A drill without its commands would pass without a fault.
/// A job without its files would succeed with a wrong result.
const NEVER_EMPTY: &[&str] = &[
    "quorum",
    "idempotency-key",
    "break",
    "repair",
    "probe",
    "workspace",
    "result",
    "input-from",
];

/// The reason why parsing produced no command to run.
#[derive(Debug)]
pub enum Failure {
    /// The user asked for help or the version, or the command line is invalid.
    Usage(clap::Error),
    /// The configuration file is unreadable or invalid.
    File(anyhow::Error),
}

/// Parses the command line and the configuration file that it names, if any.
///
/// The file's keys become the defaults of the flags with the same names, so clap applies the
/// precedence and validates the values.
pub fn parse_with_file(arguments: impl Iterator<Item = OsString>) -> Result<Cli, Failure> {
    let arguments = aliases::expand(arguments);
    let command = only_chosen(cli::command(), &arguments);
    let command = with_mesos_spelling(with_environment(command));
    let arguments = script::arguments::separate(&command, arguments);
    let arguments = without_empty_flags(&command, arguments.into_iter());
    let matches = command
        .clone()
        .try_get_matches_from(&arguments)
        .map_err(Failure::Usage)?;
    if crate::connection::applies(&command, &matches) {
        return crate::connection::parse(command, &arguments, &matches);
    }
    let Some((name, inner)) = matches.subcommand() else {
        return Cli::from_arg_matches(&matches).map_err(Failure::Usage);
    };
    let path = inner
        .try_get_one::<std::path::PathBuf>("config")
        .ok()
        .flatten();
    let Some(path) = path else {
        return with_shown_flags(&command, &matches, &[]);
    };
    let invalid = |error| Failure::File(Permanent(error).into());
    let text = source::read_file(path)
        .context("cannot read the configuration file")
        .map_err(invalid)?;
    let chosen = command.find_subcommand(name).expect("it was parsed");
    let configured = settings::apply(chosen.clone(), &text)
        .with_context(|| format!("the configuration file {}", path.display()))
        .map_err(invalid)?;
    let command = command.mut_subcommand(name, |_| configured);
    let matches = command
        .clone()
        .try_get_matches_from(&arguments)
        .map_err(Failure::Usage)?;
    with_shown_flags(&command, &matches, &settings::keys(&text))
}

/// Empties the commands other than the one that the first argument names, if it names one.
/// Preparing and copying their flags would take longer than most requests.
fn only_chosen(root: clap::Command, arguments: &[OsString]) -> clap::Command {
    let chosen = arguments.get(1).and_then(|it| root.find_subcommand(it));
    let Some(chosen) = chosen.map(|it| it.get_name().to_owned()) else {
        return root;
    };
    root.mut_subcommands(|command| match command.get_name() {
        name if name == chosen => command,
        name => clap::Command::new(name.to_owned()),
    })
}

/// Builds the command, and gives a master or an agent the content of its `/flags`. A master also
/// learns which settings of the cluster it gives.
fn with_shown_flags(
    command: &clap::Command,
    matches: &clap::ArgMatches,
    keys_of_file: &[String],
) -> Result<Cli, Failure> {
    let mut cli = Cli::from_arg_matches(matches).map_err(Failure::Usage)?;
    if let cli::Command::Master(flags) = &mut cli.command
        && let Some((name, matches)) = matches.subcommand()
        && let Some(command) = command.find_subcommand(name)
    {
        let is_in_file = |flag: &str| keys_of_file.iter().any(|key| key == flag);
        flags.settings.given = caprock_master::settings::given(command, matches, is_in_file);
    }
    let shown = match &mut cli.command {
        cli::Command::Master(flags) => &mut flags.settings.shown_flags,
        cli::Command::Agent(flags) => &mut flags.settings.shown_flags,
        _ => return Ok(cli),
    };
    if let Some((name, matches)) = matches.subcommand()
        && let Some(command) = command.find_subcommand(name)
    {
        *shown = crate::shown_flags::of(command, matches);
        check_inline_json(command, matches);
    }
    Ok(cli)
}

/// Reports repeated keys in the flags whose values are JSON.
fn check_inline_json(command: &clap::Command, matches: &clap::ArgMatches) {
    for flag in command.get_arguments() {
        let values = matches.try_get_raw(flag.get_id().as_str());
        let values = values.into_iter().flatten().flatten();
        let keys = Vec::from_iter(values.flat_map(|it| json_keys::repeated(&it.to_string_lossy())));
        if let Some(name) = flag.get_long().filter(|_| !keys.is_empty()) {
            doubtful_files::tolerate(&format!("--{name}"), &keys);
        }
    }
}

/// Binds every flag of every command to an environment variable: `--data-dir` is
/// `CAPROCK_DATA_DIR`.
fn with_environment(command: clap::Command) -> clap::Command {
    // `caprock context` ignores environment variables, so that their values are not stored in a
    // context without the user noticing.
    if command.get_name() == "context" {
        return command;
    }
    let is_dev = command.get_name() == "dev";
    let verb = command.get_name().to_owned();
    command
        .mut_args(|argument| match argument.get_long() {
            _ if argument.get_id() == cli::DATA_FORMAT => argument,
            // Kubernetes sets CAPROCK_PORT in every pod in the namespace of a service named
            // caprock.
            None | Some("port") => argument,
            // An inherited variable would make scripts hang.
            Some("watch") => argument,
            // An inherited key would make every later submission look like a repetition.
            Some("idempotency-key") => argument,
            // An inherited variable would make every start of an agent kill its tasks.
            Some("stop-tasks") => argument,
            Some("index") if selects_tasks(&verb) => argument,
            // A variable that is meant for submissions must not select the jobs to cancel.
            Some(flag) if selects_jobs_to_cancel(&verb, flag) => argument,
            // The `explain` verbs that hide this flag also refuse it.
            Some("framework") if argument.is_hide_set() => argument,
            // For `dev`, `--masters` is a count and `--tls` is a switch. Their environment
            // variables are meant for the other commands.
            Some("masters" | "tls") if is_dev => argument,
            // Only the command line may ask for faults. `dev` refuses the rest without --chaos.
            Some("break" | "repair" | "chaos") => argument,
            Some("fault-duration" | "followers" | "probe" | "keep-going") => argument,
            Some("seed" | "rounds" | "max-gap" | "html" | "junit" | "output") if is_dev => argument,
            Some("masters") if is_count(&argument) => argument,
            Some(name) => {
                let variable = variable(name);
                // An empty variable, such as `CAPROCK_HOSTNAME=` in a unit file, means unset.
                let is_empty = std::env::var_os(&variable).is_some_and(|value| value.is_empty());
                match is_empty && !NEVER_EMPTY.contains(&name) {
                    true => argument,
                    false => argument.env(variable).hide_env(true),
                }
            }
        })
        .mut_subcommands(with_environment)
}

/// Returns whether a flag takes a number, as `--masters` of a benchmark does.
fn is_count(argument: &clap::Arg) -> bool {
    let names = argument.get_value_names().unwrap_or_default();
    names.iter().any(|name| name.as_str() == "NUMBER")
}

/// Drops flags with an empty value, such as `--hostname=` or `--hostname ''`. Scripts pass these
/// when a variable is unset.
fn without_empty_flags(
    command: &clap::Command,
    arguments: impl Iterator<Item = OsString>,
) -> Vec<OsString> {
    let mut command = command;
    let mut inherited = Vec::new();
    let mut kept: Vec<OsString> = Vec::new();
    // This is true if the previous argument was a flag that expects a value.
    let mut awaits_value = false;
    let mut arguments = arguments;
    kept.extend(arguments.next());
    for argument in arguments.by_ref() {
        let text = argument.to_str().unwrap_or_default();
        if std::mem::take(&mut awaits_value) {
            if argument.is_empty() {
                kept.pop();
                continue;
            }
        } else if text == "--" {
            kept.push(argument);
            break;
        } else if let Some(flag) = text.strip_prefix("--") {
            match flag.split_once('=') {
                Some((name, "")) if may_be_empty(command, &inherited, name) => continue,
                Some(_) => {}
                None => awaits_value = may_be_empty(command, &inherited, flag),
            }
        } else if let Some(inner) = command.find_subcommand(text) {
            inherited.extend(command.get_arguments().filter(|it| it.is_global_set()));
            command = inner;
        }
        kept.push(argument);
    }
    kept.extend(arguments);
    kept
}

/// Returns whether the flag takes a value and is dropped when that value is empty.
fn may_be_empty(command: &clap::Command, inherited: &[&clap::Arg], flag: &str) -> bool {
    let flag = flag.replace('_', "-");
    let mut arguments = command.get_arguments().chain(inherited.iter().copied());
    let found = arguments.find(|argument| {
        let aliases = argument.get_all_aliases().unwrap_or_default();
        argument.get_long() == Some(flag.as_str()) || aliases.contains(&flag.as_str())
    });
    let needs_value = NEVER_EMPTY.contains(&flag.as_str())
        || (flag == "index" && selects_tasks(command.get_name()))
        || selects_jobs_to_cancel(command.get_name(), &flag);
    !needs_value && found.is_some_and(|argument| argument.get_action().takes_values())
}

/// Without such a filter, a command would cancel more jobs than the user has meant.
fn selects_jobs_to_cancel(verb: &str, flag: &str) -> bool {
    verb == "cancel" && matches!(flag, "submitter" | "state" | "user" | "name")
}

/// Returns whether `--index` limits a change to some tasks. Without the flag, or with an inherited
/// one, the change would hit other tasks than the user has named.
fn selects_tasks(verb: &str) -> bool {
    matches!(verb, "cancel" | "retry")
}

/// Adds an alias with underscores to every flag, matching Mesos' spelling: `--work_dir`.
fn with_mesos_spelling(command: clap::Command) -> clap::Command {
    command
        .mut_args(|argument| match argument.get_long() {
            Some(name) if name.contains('-') => {
                let alias = name.replace('-', "_");
                argument.alias(alias)
            }
            _ => argument,
        })
        .mut_subcommands(with_mesos_spelling)
}

fn variable(flag: &str) -> String {
    format!("CAPROCK_{}", flag.replace('-', "_").to_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Command;

    fn parse(file: &str, extra: &[&str]) -> Result<Cli, Failure> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("master.toml");
        std::fs::write(&path, file).unwrap();
        let mut arguments: Vec<OsString> = vec![
            "caprock".into(),
            "master".into(),
            "--config".into(),
            path.into(),
        ];
        arguments.extend(extra.iter().map(OsString::from));
        parse_with_file(arguments.into_iter())
    }

    #[test]
    fn flag_that_is_set_twice_and_a_repeated_key_in_inline_json_are_tolerated() {
        let file = "data-dir = '/a'\ndata_dir = '/b'\n";
        parse(
            file,
            &[r#"--acls={"permissive": false, "permissive": true}"#],
        )
        .unwrap();
        assert!(doubtful_files::flags().contains(&"--acls".to_owned()));
    }

    #[test]
    fn only_the_chosen_command_keeps_its_flags() {
        let with_flags = |first: &str| {
            let root = only_chosen(cli::command(), &["caprock".into(), first.into()]);
            let has_flags = |name| root.find_subcommand(name).unwrap().get_arguments().count() > 0;
            ["master", "gateway"].map(has_flags)
        };
        assert_eq!(with_flags("master"), [true, false]);
        assert_eq!(with_flags("--help"), [true, true]);
    }

    #[test]
    fn flag_overrides_the_file() {
        let cli = parse("id = 3\nhostname = 'h'\n", &["--id", "2"]).unwrap();
        let Command::Master(flags) = cli.command else {
            panic!("not a master")
        };
        assert_eq!(
            (flags.settings.id, flags.settings.hostname.as_deref()),
            (2, Some("h"))
        );
    }

    #[test]
    fn every_flag_has_a_variable() {
        let command = with_environment(cli::command());
        let master = command.find_subcommand("master").unwrap();
        let dir = master
            .get_arguments()
            .find(|a| a.get_id() == "data_dir")
            .unwrap();
        assert_eq!(dir.get_env().unwrap(), "CAPROCK_DATA_DIR");
        let dev = command.find_subcommand("dev").unwrap();
        let masters = dev.get_arguments().find(|a| a.get_id() == "masters");
        assert_eq!(masters.unwrap().get_env(), None, "those are addresses");
        let bench = command.find_subcommand("bench").unwrap();
        for benchmark in bench.get_subcommands() {
            let mut masters = benchmark
                .get_arguments()
                .filter(|a| a.get_id() == "masters");
            assert!(masters.all(|it| it.get_env().is_none()), "{benchmark}");
        }
    }

    #[test]
    fn empty_flag_of_a_parent_command_is_dropped() {
        let line = ["caprock", "bench", "scale", "--output="].map(OsString::from);
        parse_with_file(line.into_iter()).unwrap();
    }

    #[test]
    fn empty_filter_is_an_error_only_where_it_would_cancel_more_jobs() {
        for empty in ["--submitter=", "--user=", "--name=", "--state="] {
            let parses = |verb| {
                let line = ["caprock", "job", verb, "--state=queued", empty];
                parse_with_file(line.map(OsString::from).into_iter()).is_ok()
            };
            assert!(parses("list") && !parses("cancel"), "{empty}");
        }
    }

    #[test]
    fn empty_flag_that_names_the_files_of_a_job_is_kept() {
        for flag in ["--workspace=", "--result=", "--input-from="] {
            let words = ["caprock", "job", "submit", flag].map(OsString::from);
            let kept = without_empty_flags(&cli::command(), words.clone().into_iter());
            assert_eq!(kept, words);
        }
    }

    #[test]
    fn drill_refuses_empty_commands() {
        let parses = |command: &str| {
            let line = [
                "caprock", "cluster", "drill", "--break", command, "--repair", command,
            ];
            parse_with_file(line.map(OsString::from).into_iter()).is_ok()
        };
        assert!(parses("true") && !parses(""));
    }

    #[test]
    fn flags_may_be_spelled_as_in_mesos() {
        let parse = |arguments: &[&str]| {
            let all = std::iter::once("caprock").chain(arguments.iter().copied());
            parse_with_file(all.map(OsString::from)).map(|cli| cli.command)
        };
        let line = [
            "master",
            "--work_dir=/d",
            "--allocation_interval=2secs",
            "--port=7",
        ];
        let Ok(Command::Master(flags)) = parse(&line) else {
            panic!("not a master")
        };
        let config = flags.to_config().unwrap();
        assert_eq!(config.allocation_interval_ms, 2_000);
        assert_eq!(config.data_dir, std::path::Path::new("/d"));
        assert_eq!(config.listen.to_string(), "127.0.0.1:7");
        let line = [
            "agent",
            "--master=m1:5050",
            "--ip=10.0.0.1",
            "--switch_user=false",
        ];
        let Ok(Command::Agent(flags)) = parse(&line) else {
            panic!("not an agent")
        };
        let config = flags.to_config();
        assert_eq!(config.masters, ["m1:5050"]);
        assert_eq!(config.listen.to_string(), "10.0.0.1:5051");
        assert!(!config.switch_user);
    }

    #[test]
    fn flag_with_an_empty_value_is_ignored() {
        let file = "\u{feff}id = 3\r\nhostname = ''\r\n";
        let cli = parse(file, &["--hostname=", "--id", "", "--work_dir", "/d"]).unwrap();
        let Command::Master(flags) = cli.command else {
            panic!("not a master")
        };
        assert_eq!((flags.settings.id, flags.settings.hostname), (3, None));
    }

    #[test]
    fn empty_quorum_is_an_error() {
        for (file, flags) in [
            ("quorum = ''", &[][..]),
            ("", &["--quorum="]),
            ("", &["--quorum", ""]),
        ] {
            let Err(Failure::Usage(error)) = parse(file, flags) else {
                panic!("{file} {flags:?} was accepted")
            };
            assert!(
                error.to_string().contains("member list is empty"),
                "{error}"
            );
        }
        assert!(parse("", &[]).is_ok());
    }

    #[test]
    fn empty_positional_argument_is_kept() {
        let command = with_mesos_spelling(cli::command());
        let line = |words: &[&str]| {
            let words = words.iter().map(OsString::from);
            without_empty_flags(&command, words)
        };
        assert_eq!(
            line(&["caprock", "task", "run", "--", "", "--name="]).len(),
            6
        );
        assert_eq!(
            line(&["caprock", "task", "run", "--name", "", "--uri=", "x"]),
            ["caprock", "task", "run", "x"]
        );
        let inner = [
            "caprock",
            "quorum",
            "status",
            "--masters=",
            "--masters",
            "a",
        ];
        assert_eq!(line(&inner).len(), 5);
    }

    #[test]
    fn an_unknown_key_is_refused() {
        let Err(Failure::File(error)) = parse("colour = 'red'\n", &[]) else {
            panic!("was accepted")
        };
        assert!(format!("{error:#}").contains("'colour'"), "{error:#}");
    }

    #[test]
    fn a_wrong_value_is_refused() {
        assert!(matches!(parse("id = 'one'\n", &[]), Err(Failure::Usage(_))));
    }
}

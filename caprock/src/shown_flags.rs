//! Derives `/flags` from the parsed command line, so that it has every flag and no secret.

use std::collections::BTreeMap;

use caprock_client::masters::without_password;
use caprock_model::{format_duration, parse_duration};
use caprock_process::source;
use clap::{Arg, ArgMatches, Command};

/// The flags whose inline JSON is shown. That of any other flag may hold credentials.
const PUBLIC_JSON: [&str; 3] = ["domain", "image-gc-config", "default-container-dns"];

/// Returns the flags that have a value from any source, under names with underscores.
pub fn of(command: &Command, matches: &ArgMatches) -> BTreeMap<String, String> {
    let shown = |flag: &Arg| Some((flag.get_long()?.replace('-', "_"), value(flag, matches)?));
    command.get_arguments().filter_map(shown).collect()
}

fn value(flag: &Arg, matches: &ArgMatches) -> Option<String> {
    let id = flag.get_id().as_str();
    let values = matches.try_get_raw(id).ok()??;
    let values: Vec<_> = values.map(|value| value.to_string_lossy()).collect();
    let text = values.join(&flag.get_value_delimiter().unwrap_or(',').to_string());
    let kind = flag.get_value_names().and_then(<[_]>::first);
    let shown = match kind.map_or("", |name| name.as_str()) {
        _ if text.is_empty() => return None,
        "TOKEN" => "<secret>".to_owned(),
        // It may contain the password of its destination.
        _ if id == "snapshot_command" => "<secret>".to_owned(),
        "DURATION" => parse_duration(&text).map_or(text, format_duration),
        // The number of bytes also tells what `auto` has chosen.
        "SIZE" => match matches.try_get_one::<usize>(id) {
            Ok(Some(bytes)) => bytes.to_string(),
            _ => text,
        },
        _ if PUBLIC_JSON.contains(&flag.get_long()?) => text,
        kind if kind.contains("FILE") || kind.contains("JSON") => source::shown(&text),
        _ if text.contains("://") => without_password(&text),
        _ => text,
    };
    Some(shown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{
        self,
        Command::{Agent, Master},
    };
    use crate::config_file::parse_with_file;

    fn flags(line: &str) -> BTreeMap<String, String> {
        let words = ["caprock"].into_iter().chain(line.split_whitespace());
        match parse_with_file(words.map(Into::into)).unwrap().command {
            Master(flags) => flags.to_config().unwrap().flags(),
            Agent(flags) => flags.to_config().flags(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn every_flag_with_a_default_is_shown() {
        let root = cli::command();
        for process in ["master", "agent"] {
            let shown = flags(process);
            for flag in root.find_subcommand(process).unwrap().get_arguments() {
                let name = flag.get_long().unwrap().replace('-', "_");
                let has_default = flag.get_default_values().iter().any(|it| !it.is_empty());
                assert!(
                    !has_default || shown.contains_key(&name),
                    "{process} {name}"
                );
            }
        }
    }

    #[test]
    fn values_are_shown_in_the_syntax_of_mesos() {
        let shown = flags(
            "master --snapshot-dir /s --hold 120s --max-state-size 1GB --roles a,b \
                           --port 7 --advertise [::1]:7",
        );
        let names = [
            "snapshot_dir",
            "hold",
            "max_state_size",
            "roles",
            "listen",
            "advertise",
        ];
        let expected = ["/s", "2mins", "1073741824", "a,b", "127.0.0.1:7", "[::1]:7"];
        assert_eq!(names.map(|name| shown[name].as_str()), expected);
    }

    #[test]
    fn secrets_are_not_shown() {
        for line in [
            r#"master --join-token s3cret --credentials {"a":"s3cret"} --acls {"a":"s3cret"}"#,
            r#"agent --join-token s3cret --docker-config {"a":"s3cret"}"#,
            r#"agent --http-credentials {"a":"s3cret"} --jwt-secret-key {"a":"s3cret"}"#,
            r#"agent --executor-environment-variables {"A":"s3cret"}"#,
            "master --snapshot-dir /s --snapshot-command s3cret",
            "master --zk-announce zk://ann:s3cret@zk:2181/mesos",
        ] {
            assert!(!format!("{:?}", flags(line)).contains("s3cret"), "{line}");
        }
    }

    /// The name of its value decides whether a flag is shown.
    #[test]
    fn flag_that_names_a_secret_takes_a_file_or_a_token() {
        let root = cli::command();
        let processes = ["master", "agent"].map(|name| root.find_subcommand(name).unwrap());
        for flag in processes.into_iter().flat_map(Command::get_arguments) {
            // The issuer of tokens is a public URL.
            if flag.get_id() == "token_issuer" {
                continue;
            }
            let mut words = flag.get_long().unwrap().split('-');
            if words.any(|it| ["token", "secret", "key", "credentials", "password"].contains(&it)) {
                let kind = flag.get_value_names().unwrap()[0].as_str();
                assert!(
                    kind == "TOKEN" || kind.contains("FILE"),
                    "{}",
                    flag.get_id()
                );
            }
        }
    }
}

//! Combines a task's command with the image's entrypoint and cmd, by the rules of Mesos and Docker.

use caprock_proto::mesos::v1::CommandInfo;
use oci_spec::image::Config;

use crate::error::DescribeError;

/// Returns the arguments for `type: MESOS` (Mesos: docs/container-image.md). A command value
/// overrides the image.
pub fn mesos(command: &CommandInfo, image: Option<&Config>) -> Result<Vec<String>, DescribeError> {
    let value = value_of(command);
    if command.shell() {
        let value = value.ok_or(DescribeError::MissingShellCommand)?;
        return Ok(vec!["/bin/sh".into(), "-c".into(), value]);
    }
    if let Some(value) = value {
        // The first argument is `argv[0]`, which an OCI runtime cannot set separately.
        let arguments = command.arguments.iter().skip(1).cloned();
        return Ok(std::iter::once(value).chain(arguments).collect());
    }
    let (entrypoint, cmd) = image.map(words_of).unwrap_or_default();
    let given = command.arguments.clone();
    let program = match (entrypoint.is_empty(), given.is_empty()) {
        (false, false) => [entrypoint, given].concat(),
        (false, true) => [entrypoint, cmd].concat(),
        (true, true) => cmd,
        (true, false) if cmd.is_empty() => cmd,
        (true, false) => cmd.into_iter().take(1).chain(given).collect(),
    };
    not_empty(program)
}

/// Returns the arguments for `type: DOCKER`, as Mesos calls `docker run`. An `entrypoint` option
/// replaces both the image's entrypoint and its cmd.
pub fn docker(
    command: &CommandInfo,
    image: &Config,
    entrypoint: Option<&str>,
) -> Result<Vec<String>, DescribeError> {
    let value = value_of(command);
    if command.shell() {
        let shell = entrypoint.filter(|word| !word.is_empty());
        let value = value.ok_or(DescribeError::MissingShellCommand)?;
        return Ok(vec![shell.unwrap_or("/bin/sh").into(), "-c".into(), value]);
    }
    let (mut first, mut cmd) = words_of(image);
    if let Some(word) = entrypoint {
        first = Vec::from_iter((!word.is_empty()).then(|| word.to_string()));
        cmd = Vec::new();
    }
    let given: Vec<String> = value
        .into_iter()
        .chain(command.arguments.iter().cloned())
        .collect();
    not_empty([first, if given.is_empty() { cmd } else { given }].concat())
}

fn value_of(command: &CommandInfo) -> Option<String> {
    // Many clients always send the field, so an empty value counts as absent.
    command.value.clone().filter(|value| !value.is_empty())
}

fn words_of(image: &Config) -> (Vec<String>, Vec<String>) {
    let words = |field: &Option<Vec<String>>| field.clone().unwrap_or_default();
    let mut entrypoint = words(image.entrypoint());
    // `ENTRYPOINT [""]` removes the entrypoint of a base image.
    if entrypoint == [""] {
        entrypoint.clear();
    }
    (entrypoint, words(image.cmd()))
}

fn not_empty(program: Vec<String>) -> Result<Vec<String>, DescribeError> {
    match program.first() {
        Some(first) if !first.is_empty() => Ok(program),
        _ => Err(DescribeError::MissingCommand),
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    fn image(entrypoint: &[&str], cmd: &[&str]) -> Config {
        let words = |words: &[&str]| -> Option<Vec<String>> {
            (!words.is_empty()).then(|| words.iter().map(ToString::to_string).collect())
        };
        let mut config = Config::default();
        config.set_entrypoint(words(entrypoint));
        config.set_cmd(words(cmd));
        config
    }

    fn command(json: &str) -> CommandInfo {
        CommandInfo::from_json(json.as_bytes()).unwrap()
    }

    /// Each row has the command, then the result for an image with nothing, a cmd (`c0 c1`), an
    /// entrypoint (`e0 e1`), and both. `-` means an error.
    #[test]
    fn mesos_commands_follow_the_documented_table() {
        let images = [
            image(&[], &[]),
            image(&[], &["c0", "c1"]),
            image(&["e0", "e1"], &[]),
            image(&["e0", "e1"], &["c0", "c1"]),
        ];
        for (json, expected) in [
            (r#"{"shell":false}"#, ["-", "c0 c1", "e0 e1", "e0 e1 c0 c1"]),
            (
                r#"{"shell":false,"arguments":["a"]}"#,
                ["-", "c0 a", "e0 e1 a", "e0 e1 a"],
            ),
            (r#"{"shell":false,"value":"v"}"#, ["v"; 4]),
            (
                r#"{"shell":false,"value":"v","arguments":["v","a"]}"#,
                ["v a"; 4],
            ),
            (r#"{"arguments":["a"]}"#, ["-"; 4]),
            (r#"{"value":"v w"}"#, ["/bin/sh -c v w"; 4]),
        ] {
            for (image, expected) in images.iter().zip(expected) {
                let args = mesos(&command(json), Some(image)).map(|args| args.join(" "));
                assert_eq!(args.as_deref().unwrap_or("-"), expected, "{json}");
            }
        }
        assert!(mesos(&command(r#"{"shell":false}"#), None).is_err());
    }

    #[test]
    fn entrypoint_that_was_reset_is_ignored() {
        let (image, given) = (image(&[""], &["c0"]), command(r#"{"shell":false}"#));
        assert_eq!(docker(&given, &image, None).unwrap(), ["c0"]);
        assert_eq!(mesos(&given, Some(&image)).unwrap(), ["c0"]);
    }

    #[test]
    fn docker_passes_all_words_to_the_entrypoint() {
        let image = image(&["e0"], &["c0"]);
        for (json, entrypoint, expected) in [
            (r#"{"shell":false}"#, None, "e0 c0"),
            (r#"{"shell":false,"value":""}"#, None, "e0 c0"),
            (
                r#"{"shell":false,"value":"v","arguments":["a"]}"#,
                None,
                "e0 v a",
            ),
            (r#"{"shell":false,"arguments":["a"]}"#, Some("x"), "x a"),
            (r#"{"shell":false}"#, Some("x"), "x"),
            (r#"{"shell":false,"arguments":["a"]}"#, Some(""), "a"),
            (r#"{"value":"v w"}"#, None, "/bin/sh -c v w"),
            (r#"{"value":"v w"}"#, Some("/bin/bash"), "/bin/bash -c v w"),
        ] {
            let args = docker(&command(json), &image, entrypoint).unwrap();
            assert_eq!(args.join(" "), expected, "{json}");
        }
        let error = docker(&command("{}"), &image, None)
            .unwrap_err()
            .to_string();
        assert!(error.contains("'shell' to false"), "{error}");
    }
}

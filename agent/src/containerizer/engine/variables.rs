//! Passes a task's variables to `docker run` without its command line, which every user can read.

use std::collections::BTreeMap;
use std::fmt::Write;

use caprock_model::job_task::Signals;

use crate::containerizer::error::Error;

/// The client refuses longer lines in an environment file.
const LINE_BYTES_MAX: usize = 65_000;
/// Names and prefixes of the variables that change what the client loads, runs or connects to.
const OF_CLIENT: &str = "HOME PATH TMPDIR ENV BASH_* LD_* GCONV_PATH GLIBC_* GODEBUG XDG_* \
    DOCKER_HOST DOCKER_CONFIG DOCKER_CONTEXT DOCKER_CERT_PATH DOCKER_TLS* DOCKER_CLI_* \
    CONTAINER_HOST CONTAINER_CONNECTION CONTAINERS_* REGISTRY_AUTH_FILE";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Variables {
    /// The contents of the environment file.
    pub file: String,
    /// The variables that the client inherits, and passes on by name.
    pub inherited: Vec<(String, String)>,
}

impl Variables {
    /// Divides the variables. Later ones override earlier ones.
    pub fn of(all: impl Iterator<Item = (String, String)>) -> Result<Self, Error> {
        let mut divided = Self::default();
        for (name, value) in BTreeMap::from_iter(all) {
            let fits = !value.contains(['\n', '\r']) && name.len() + value.len() < LINE_BYTES_MAX;
            // The agent looks for a task's signals in the environment of its command.
            // It completes the sandbox's patterns there, too.
            if fits && !Signals::is_variable(&name) && name != caprock_trees::sandbox::VARIABLE {
                // Writing to a string cannot fail.
                let _ = writeln!(divided.file, "{name}={value}");
            } else if affects_client(&name) {
                return Err(Error::EngineVariable(name));
            } else {
                divided.inherited.push((name, value));
            }
        }
        Ok(divided)
    }
}

fn affects_client(name: &str) -> bool {
    let is_match = |it: &str| {
        it.strip_suffix('*')
            .map_or(it == name, |it| name.starts_with(it))
    };
    name.contains('=') || OF_CLIENT.split(' ').any(is_match)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(all: &[(&str, &str)]) -> Result<Variables, Error> {
        Variables::of(
            all.iter()
                .map(|(name, value)| ((*name).into(), (*value).into())),
        )
    }

    #[test]
    fn values_that_a_file_would_change_are_inherited_unless_they_affect_the_client() {
        let long = "x".repeat(70_000);
        let all = [
            ("A", "1\n2"),
            ("B", "1\r"),
            ("C", &long),
            ("HOME", "\n"),
            ("HOME", "/h"),
        ];
        let divided = of(&all).unwrap();
        assert_eq!((&*divided.file, divided.inherited.len()), ("HOME=/h\n", 3));
        for name in ["LD_PRELOAD", "DOCKER_HOST", "PATH=a"] {
            assert!(matches!(
                of(&[(name, "a\nb")]),
                Err(Error::EngineVariable(_))
            ));
        }
    }
}

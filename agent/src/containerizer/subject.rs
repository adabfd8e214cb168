//! The parts of the machine that a launch needs, and that a canary can try without a task.

use std::fmt;
use std::path::Path;

use caprock_agent_core::LaunchSpec;
use caprock_networks::Error as NetworkError;
use caprock_proto::mesos::v1::container_info::Type;

use super::error::Error;
use super::supported;

/// A part of the machine. The state machine stores its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Subject {
    /// Sandboxes, cgroups and launchers.
    Commands,
    /// The OCI runtime.
    Containers,
    /// The plugins of a network that the operator has configured.
    Network(String),
}

const NETWORK: &str = "containers in the network ";

impl Subject {
    pub fn of_launch(spec: &LaunchSpec, has_engine: bool) -> Self {
        let mut all = spec.container_info.iter().chain(&spec.pod_container_info);
        let needs_runtime = all.any(|info| {
            let field = supported::needs_root(info, Path::new("sandbox"));
            field.is_ok_and(|it| it.is_some()) && !(has_engine && info.r#type() == Type::Docker)
        });
        if needs_runtime {
            Self::Containers
        } else {
            Self::Commands
        }
    }

    /// Returns what to try after a launch has failed, unless the error cannot be the machine's.
    pub fn suspected_of(self, error: &Error) -> Option<Self> {
        match error {
            Error::Network(NetworkError::Join { network, source }) => {
                let is_plugin = matches!(**source, NetworkError::Plugin { .. });
                is_plugin.then(|| Self::Network(network.clone()))
            }
            Error::Sandbox(_)
            | Error::Cgroup(_)
            | Error::Io { .. }
            | Error::LauncherSilent
            | Error::Reported(_)
            | Error::Runtime(_) => Some(self),
            _ => None,
        }
    }

    pub fn parse(text: &str) -> Self {
        match text.strip_prefix(NETWORK) {
            Some(network) => Self::Network(network.to_owned()),
            None if text == Self::Containers.to_string() => Self::Containers,
            None => Self::Commands,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Commands => f.write_str("commands"),
            Self::Containers => f.write_str("containers"),
            Self::Network(network) => write!(f, "{NETWORK}{network}"),
        }
    }
}

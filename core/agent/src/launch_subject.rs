//! The ways of launching that an agent can try without a task, and whom their failure affects.

use std::fmt;

use caprock_proto::caprock::session::LaunchProblem;

/// The part of the machine that a launch needs. Its text is the stored form of a condition's
/// subject, so it must not change.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// Sandboxes, cgroups and launchers.
    Commands,
    /// The OCI runtime.
    Containers,
    /// A root filesystem that consists of layers.
    Images,
    /// The plugins of a network.
    Network(String),
}

const NETWORK: &str = "containers in the network ";

impl Subject {
    /// Decodes the subject of a condition.
    pub(crate) fn parse(text: &str) -> Self {
        match text.strip_prefix(NETWORK) {
            Some(network) => Self::Network(network.to_owned()),
            None if text == Self::Containers.to_string() => Self::Containers,
            None if text == Self::Images.to_string() => Self::Images,
            None => Self::Commands,
        }
    }

    /// Describes a failure for the leader, unless it affects all tasks.
    pub(crate) fn problem(self, message: &str) -> Option<LaunchProblem> {
        Some(LaunchProblem {
            only_images: self == Self::Images,
            only_network: match self {
                Self::Commands => return None,
                Self::Containers | Self::Images => None,
                Self::Network(name) => Some(name),
            },
            message: message.to_owned(),
        })
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Commands => f.write_str("commands"),
            Self::Containers => f.write_str("containers"),
            Self::Images => f.write_str("containers with an image"),
            Self::Network(network) => write!(f, "{NETWORK}{network}"),
        }
    }
}

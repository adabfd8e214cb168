//! Errors of the launcher. It prints them for the agent, so each message includes its cause.

use std::io;
use std::path::Path;

use crate::container::rlimit::RlimitError;
use crate::fetcher::FetchError;
use crate::mounts::ProtectError;

/// The launcher or one of its helper processes failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("usage: caprock launch SPEC")]
    Usage,
    #[error("the pod has no cgroup")]
    PodWithoutCgroup,
    #[error("Failed to {action}: {source}")]
    Io { action: String, source: io::Error },
    #[error(transparent)]
    Runtime(#[from] caprock_runtime::Error),
    #[error(transparent)]
    Network(#[from] caprock_networks::Error),
    #[error(transparent)]
    Rlimit(#[from] RlimitError),
    #[error(transparent)]
    Protect(#[from] ProtectError),
    #[error(transparent)]
    Fetch(#[from] FetchError),
}

impl Error {
    pub fn io(action: impl Into<String>, source: impl Into<io::Error>) -> Self {
        Self::Io {
            action: action.into(),
            source: source.into(),
        }
    }

    pub fn spec(path: &Path, source: io::Error) -> Self {
        Self::io(format!("read {}", path.display()), source)
    }
}

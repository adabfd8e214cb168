//! Errors of the launcher. It prints them for the agent, so each message includes its cause.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use crate::container::rlimit::RlimitError;
use crate::fetcher::FetchError;
use crate::mounts::ProtectError;

const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

/// The launcher or one of its helper processes failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("this command is internal to the agent; to run a task, use `caprock run`")]
    Usage,
    #[error("the pod has no cgroup")]
    PodWithoutCgroup,
    #[error("the short task has no cgroup")]
    SeriesWithoutCgroup,
    #[error("the container has not started")]
    NotStarted,
    /// The error of a forked child.
    #[error("{0}")]
    Reported(String),
    #[error("Failed to {action}: {source}")]
    Io { action: String, source: io::Error },
    #[error("Failed to execute '{program}': {source}")]
    Execute { program: String, source: io::Error },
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

    /// Prints the error of a session. Returns the exit status that a shell would use for it.
    pub fn report_to_session(&self) -> ExitCode {
        let kind = match self {
            Self::Execute { source, .. } => Some(source.kind()),
            Self::Runtime(error) => error.program_error(),
            _ => None,
        };
        // A runtime prints the error about the program itself.
        if !matches!((self, kind), (Self::Runtime(_), Some(_))) {
            eprintln!("caprock launch: {self}");
        }
        match kind {
            Some(io::ErrorKind::NotFound) => ExitCode::from(NOT_FOUND),
            Some(_) => ExitCode::from(NOT_EXECUTABLE),
            None => ExitCode::FAILURE,
        }
    }
}

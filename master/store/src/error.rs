//! Why the store refuses or fails, as an HTTP response and as a gRPC status.

use std::io;
use std::time::Duration;

use caprock_http::{Reply, reply};
use caprock_job_runner::NotStored;
use caprock_model::tree::TreeError;
use caprock_store_core::{Full, Unusable};
use http::StatusCode;
use tokio::task::JoinError;
use tonic::Status;

/// An error of the store. Its text is meant for the user.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The request is malformed, or its data does not match its digest.
    #[error("{0}")]
    Invalid(String),
    /// A workspace exceeds `max-workspace-size`.
    #[error("{0}")]
    TooLarge(String),
    /// The owner's share or a disk is full.
    #[error("{0}")]
    Full(String),
    /// A commit lacks chunks, so the upload must start again.
    #[error("{0}")]
    Incomplete(String),
    /// No master has the data.
    #[error("{0}")]
    Gone(String),
    /// The attempt whose result this is has been replaced.
    #[error("{0}")]
    Superseded(String),
    /// The cluster cannot record trees.
    #[error("{0}")]
    Disabled(String),
    /// A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

impl StoreError {
    /// Returns the HTTP response.
    pub fn reply(&self) -> Box<Reply> {
        let status = match self {
            Self::Invalid(_) | Self::Disabled(_) => StatusCode::BAD_REQUEST,
            Self::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Full(_) => StatusCode::INSUFFICIENT_STORAGE,
            Self::Gone(_) => StatusCode::GONE,
            Self::Incomplete(_) | Self::Superseded(_) => StatusCode::CONFLICT,
            Self::Unavailable(text) => {
                let (status, after) = (StatusCode::SERVICE_UNAVAILABLE, Duration::from_secs(1));
                return Box::new(reply::retry_later(status, text.clone(), after));
            }
        };
        Box::new(reply::text(status, self.to_string()))
    }

    pub(crate) fn not_leader() -> Self {
        Self::Unavailable("there is no leader, or the leader has just changed: try again".into())
    }

    /// A chunk fits only in place of others, which takes a promise.
    pub(crate) fn unpromised() -> Self {
        Self::Incomplete(
            "the store has no room set aside for this chunk: ask again which chunks are missing"
                .into(),
        )
    }

    pub(crate) fn disk_full() -> Self {
        Self::Full(
            "the store is full, because a master must keep the rest of its disk for the log: \
             release files with `caprock job clean JOB` (`caprock job storage` lists them), or \
             free space on the masters"
                .into(),
        )
    }
}

/// Formats a size for a message.
pub(crate) fn megabytes(bytes: u64) -> String {
    if bytes < 100 << 10 {
        return format!("{} kB", bytes.div_ceil(1 << 10));
    }
    format!("{:.1} MB", bytes as f64 / f64::from(1 << 20))
}

impl From<StoreError> for Box<Reply> {
    fn from(error: StoreError) -> Self {
        error.reply()
    }
}

impl From<StoreError> for Status {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Invalid(text) | StoreError::TooLarge(text) => Self::invalid_argument(text),
            StoreError::Full(text) => Self::resource_exhausted(text),
            StoreError::Incomplete(text) => Self::aborted(text),
            StoreError::Gone(text) => Self::not_found(text),
            StoreError::Superseded(text) => Self::failed_precondition(text),
            StoreError::Disabled(text) | StoreError::Unavailable(text) => Self::unavailable(text),
        }
    }
}

impl From<Full> for StoreError {
    fn from(full: Full) -> Self {
        if full.is_contended {
            return Self::Full(format!(
                "the store is full: uploads in progress have the room for these {}: try again when \
                 they have ended, or release files with `caprock job clean JOB` (`caprock job \
                 storage` lists them)",
                megabytes(full.more)
            ));
        }
        if full.is_disk {
            return Self::disk_full();
        }
        let [more, own, limit] = [full.more, full.own, full.limit].map(megabytes);
        Self::Full(format!(
            "the store is full: {more} more would exceed the share of this team or user, which \
             has {own}; max-store-size is {limit}, and a share shrinks as others use the store: \
             release files with `caprock job clean JOB` (`caprock job storage` lists them), or ask \
             an administrator to raise that setting"
        ))
    }
}

impl From<Unusable> for StoreError {
    fn from(error: Unusable) -> Self {
        Self::Incomplete(format!("{error}: upload the tree again"))
    }
}

impl From<NotStored> for StoreError {
    fn from(refusal: NotStored) -> Self {
        match refusal {
            NotStored::Superseded(text) => Self::Superseded(text),
            NotStored::Full(text) => Self::Full(text),
            NotStored::Unavailable(text) => Self::Unavailable(text),
            NotStored::Missing(text) => Self::Gone(text),
        }
    }
}

impl From<TreeError> for StoreError {
    fn from(error: TreeError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::disk_full(),
            _ => Self::Unavailable(format!("a master cannot use its store directory: {error}")),
        }
    }
}

impl From<JoinError> for StoreError {
    fn from(error: JoinError) -> Self {
        Self::Unavailable(format!("the store did not finish the request: {error}"))
    }
}

//! The codes by which clients tell HTTP errors apart.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The stable name of an error. Later releases may add codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    InvalidRequest,
    InvalidJob,
    Unauthenticated,
    Forbidden,
    NotFound,
    JobNotFound,
    TeamNotFound,
    MethodNotAllowed,
    Conflict,
    QueueFull,
    IdempotencyKeyReused,
    PreconditionFailed,
    TooLarge,
    TooManyRequests,
    Internal,
    AgentUnreachable,
    Unavailable,
    NoLeader,
    TlsRequired,
    ServiceNotFound,
    StoreFull,
    DeletesResults,
}

impl ErrorCode {
    /// The header of an error whose code is more specific than its status.
    pub const HEADER: &str = "caprock-error-code";

    /// Returns the code with this name, unless it is from a later release.
    pub fn named(name: &str) -> Option<Self> {
        serde_json::from_value(name.into()).ok()
    }

    pub fn name(self) -> String {
        let name = serde_json::json!(self);
        name.as_str().expect("a code is a string").to_owned()
    }

    /// Returns the code of an error that has no specific one.
    pub fn of_status(status: u16) -> Self {
        match status {
            401 => Self::Unauthenticated,
            403 => Self::Forbidden,
            404 | 410 => Self::NotFound,
            405 => Self::MethodNotAllowed,
            409 => Self::Conflict,
            412 => Self::PreconditionFailed,
            413 => Self::TooLarge,
            429 => Self::TooManyRequests,
            502 | 504 => Self::AgentUnreachable,
            503 => Self::Unavailable,
            507 => Self::StoreFull,
            500.. => Self::Internal,
            _ => Self::InvalidRequest,
        }
    }
}

//! Names the output of an attempt, and divides it into pieces.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::{Index, JobId};

/// The media type with which a client asks for the bytes of a log's saved end, and not for its
/// sandbox.
pub const SAVED_LOG: &str = "application/vnd.caprock.saved-log";
/// The response header with the position of such bytes in the whole log.
pub const LOG_OFFSET: &str = "caprock-offset";
/// The response header with the size of the whole log.
pub const LOG_SIZE: &str = "caprock-log-size";

/// One of the two outputs of a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Stream {
    #[default]
    Stdout,
    Stderr,
}

/// Names one log of a job.
#[derive(Clone, Debug, Default)]
pub struct LogName {
    /// The index of a task as users know it; by default the first.
    pub index: Option<Index>,
    /// The task ID of an attempt. It replaces `index`, which means the latest attempt of that run.
    pub task: Option<String>,
    pub sidecar: Option<String>,
    pub stream: Stream,
}

/// Where a log is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogSource {
    /// The run has had no attempt.
    None {
        is_finished: bool,
    },
    File(LogFile),
}

/// A log in a sandbox.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFile {
    pub task: String,
    pub agent_id: String,
    /// The virtual path on the agent.
    pub path: String,
    /// Whether the task is known to have run, so that the file must exist.
    pub has_started: bool,
    pub has_ended: bool,
}

/// Why a job has no such log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoLog {
    #[error("job {0} has no task with the index {1}: see 'caprock job status {0}'")]
    Index(JobId, Index),
    #[error("the tasks of job {0} are no longer known, because many jobs have finished since")]
    Expired(JobId),
    #[error("job {0} has no recent attempt '{1}': see 'caprock job status {0}'")]
    Task(JobId, String),
    #[error("task {0} has no sidecar '{1}': see the job's field 'sidecars'")]
    Sidecar(String, String),
}

/// A part of the output of one attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogPiece {
    /// The task ID of the attempt. It is absent until the first attempt has been launched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The position of the text in bytes. It is later than requested if log rotation has deleted
    /// the bytes before it.
    pub offset: u64,
    /// The `offset` of the next request.
    pub next_offset: u64,
    /// The output. Invalid UTF-8 is replaced with U+FFFD.
    pub text: String,
    /// Whether more output can be read immediately.
    pub more: bool,
    /// Whether the attempt has finished, and this piece is the end of its output.
    pub complete: bool,
    /// Whether the output before `offset` is missing because the sandbox is unavailable, and only
    /// the end of the log was saved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub saved_end: bool,
    /// If no leader was asked, the age of the state from which the attempt was chosen. The output
    /// itself is current.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_age_ms: Option<u64>,
}

impl LogPiece {
    /// Decodes the bytes at `offset`. A character whose last bytes are still to come is left to the
    /// next piece.
    pub fn new(file: &LogFile, offset: u64, bytes: &[u8], more: bool) -> Self {
        let complete = file.has_ended && !more;
        let tail = bytes
            .utf8_chunks()
            .last()
            .map_or(&[][..], |it| it.invalid());
        let is_cut = str::from_utf8(tail).is_err_and(|error| error.error_len().is_none());
        let length = bytes.len() - if is_cut && !complete { tail.len() } else { 0 };
        Self {
            task: Some(file.task.clone()),
            offset,
            next_offset: offset.saturating_add(length as u64),
            text: String::from_utf8_lossy(&bytes[..length]).into_owned(),
            more,
            complete,
            saved_end: false,
            state_age_ms: None,
        }
    }
}

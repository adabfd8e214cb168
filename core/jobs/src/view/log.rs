//! Finds the sandbox that holds the output of an attempt, and divides the output into pieces.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::job::{Index, JobId};
use crate::jobs::Jobs;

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
            state_age_ms: None,
        }
    }
}

impl Jobs {
    /// Finds a log of a job.
    ///
    /// # Errors
    /// See [`NoLog`].
    pub fn log_source(&self, id: JobId, name: &LogName) -> Result<LogSource, NoLog> {
        let job = self.jobs.get(&id);
        if job.is_some_and(|job| job.expired.is_some() && job.runs.is_empty()) {
            return Err(NoLog::Expired(id));
        }
        let of_task = name.task.as_deref().and_then(crate::task::parse_id);
        let index = of_task.map(|(_, index, _)| Index(index)).or(name.index);
        let run = job.and_then(|job| match index {
            Some(index) => job.runs.get(job.spec.run_of(index.0)?.position()),
            None => job.runs.first(),
        });
        let run = run.ok_or(NoLog::Index(id, index.unwrap_or_default()))?;
        let live = run.tasks().map(|it| {
            (
                &it.task,
                &it.agent,
                it.has_sidecars,
                it.running_since,
                false,
            )
        });
        let ended = run.attempts.iter().rev();
        let ended = ended.map(|it| (&it.task, &it.agent, it.has_sidecars, it.started_at, true));
        let is_named = |task: &String| name.task.as_ref().is_none_or(|it| it == task);
        let found = live.chain(ended).find(|attempt| is_named(attempt.0));
        let Some((task, agent, has_sidecars, started_at, has_ended)) = found else {
            return match &name.task {
                Some(task) => Err(NoLog::Task(id, task.clone())),
                None => Ok(LogSource::None {
                    is_finished: run.outcome.is_some(),
                }),
            };
        };
        let directory = match &name.sidecar {
            Some(sidecar) if !has_sidecars || sidecar.contains('/') => {
                return Err(NoLog::Sidecar(task.clone(), sidecar.clone()));
            }
            Some(sidecar) => format!("tasks/{task}.{sidecar}/"),
            None if has_sidecars => format!("tasks/{task}/"),
            None => String::new(),
        };
        let file = match name.stream {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        };
        let executor = format!("/frameworks/{}/executors/{task}", self.framework_id());
        Ok(LogSource::File(LogFile {
            task: task.clone(),
            agent_id: agent.id.clone(),
            path: format!("{executor}/runs/latest/{directory}{file}"),
            has_started: started_at.is_some(),
            has_ended,
        }))
    }
}

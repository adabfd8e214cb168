//! The finished attempts of a job, as a reader may see them.

use std::cmp::Reverse;

use caprock_model::Millis;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Detail;
use crate::job::{Agent, Index, Job, JobId};
use crate::jobs::Explainer;
use crate::timeline::{CRASH_WINDOW, Cause, EndReason, Ended};

/// The maximum number of attempts in [`Detail::timeline`].
const SHOWN_MAX: usize = 100;

/// A finished attempt of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Attempt {
    pub id: String,
    /// The index of its run.
    #[serde(default)]
    pub index: Index,
    /// The version of the service that it ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    pub agent: Agent,
    /// It is absent if the command did not start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Millis>,
    pub ended_at: Millis,
    /// For example `TASK_FAILED`.
    pub state: String,
    #[serde(default)]
    pub reason: EndReason,
    /// The reason for users.
    pub message: String,
    /// The principal who asked for the stop. It is absent without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<String>,
    /// The job for which it was evicted, if the caller may see that job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evicted_for_job: Option<JobId>,
    /// The role for whose guarantee it was evicted, if the caller may see that role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evicted_for_role: Option<String>,
    /// The exit code of the command. It is absent if a signal terminated the command, or if the
    /// command did not start or its agent was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<u8>,
    /// The number of the signal that terminated the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<u8>,
    /// The CPU time that the attempt has used, with its sidecars. It is absent while the attempt
    /// runs, and if it was not measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_ms: Option<u64>,
    /// The most memory that the attempt has used, without the file cache. It is absent like
    /// `cpu_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak_mem_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_sidecars: bool,
}

impl Attempt {
    pub(super) fn of(ended: &Ended, explainer: &Explainer<'_>) -> Self {
        let index = crate::task::parse_id(&ended.task).map(|(_, index, _)| Index(index));
        let cause = visible(&ended.cause, explainer);
        Self {
            id: ended.task.clone(),
            index: index.unwrap_or_default(),
            version: Some(ended.version).filter(|version| *version > 0),
            agent: ended.agent.clone(),
            started_at: ended.started_at,
            ended_at: ended.ended_at,
            state: ended.state.as_str_name().to_owned(),
            reason: cause.reason,
            message: ended.message.clone(),
            requested_by: cause.by,
            evicted_for_job: cause.for_job,
            evicted_for_role: cause.for_role,
            exit_code: ended.exit.code,
            signal: ended.exit.signal,
            cpu_ms: ended.exit.used.cpu_ms,
            peak_mem_bytes: ended.exit.used.peak_mem_bytes,
            has_sidecars: ended.has_sidecars,
        }
    }
}

/// Removes from a cause what the reader may not see.
pub(super) fn visible(cause: &Cause, explainer: &Explainer<'_>) -> Cause {
    let role = cause.for_role.as_ref();
    Cause {
        reason: cause.reason,
        by: cause.by.clone(),
        for_job: cause.for_job.filter(|id| explainer.may_name_job(*id)),
        for_role: role.filter(|it| explainer.may_name_role(it)).cloned(),
    }
}

/// Returns the newest attempts, oldest first. Successes are left out before the others, so that
/// they do not hide the few failures of a large array.
pub(super) fn timeline(job: &Job, explainer: &Explainer<'_>) -> Vec<Attempt> {
    let mut shown: Vec<&Ended> = job.attempts().collect();
    if shown.len() > SHOWN_MAX {
        let is_success = |it: &Ended| it.cause.reason == EndReason::Completed;
        shown.select_nth_unstable_by_key(SHOWN_MAX, |it| (is_success(it), Reverse(it.ended_at)));
        shown.truncate(SHOWN_MAX);
    }
    shown.sort_by_key(|it| it.ended_at);
    shown.iter().map(|it| Attempt::of(it, explainer)).collect()
}

/// The recent failures of a service that keeps failing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Crashes {
    /// The number of failures in the last 15 minutes that the timeline still has.
    pub count: usize,
    /// The reason of the last one.
    pub reason: EndReason,
    /// The same for users.
    pub message: String,
}

impl Crashes {
    pub(super) fn of(job: &Job, now: Millis) -> Option<Self> {
        job.crashes(now).map(|(count, last)| Self {
            count,
            reason: last.cause.reason,
            message: last.text().to_owned(),
        })
    }

    /// Describes the failures. Another part of a job's reason may have the message already.
    pub(super) fn describe(&self, other_parts: &str) -> String {
        let minutes = CRASH_WINDOW.0 / 60_000;
        let text = format!("{} crashes in the last {minutes} minutes", self.count);
        match other_parts.contains(&self.message) {
            true => format!("{other_parts}; {text}"),
            false if other_parts.is_empty() => format!("{text}: {}", self.message),
            false => format!("{other_parts}; {text}: {}", self.message),
        }
    }
}

/// Why one task has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Ending<'a> {
    pub reason: EndReason,
    pub message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requested_by: Option<&'a str>,
}

impl Detail {
    /// Returns why a task has ended, if the job remembers it.
    pub fn attempt(&self, task: &str) -> Option<Ending<'_>> {
        let of_runs = self.runs.iter().flat_map(|run| &run.attempts);
        let mut attempts = self.timeline.iter().chain(of_runs);
        if let Some(attempt) = attempts.find(|it| it.id == task) {
            return Some(Ending {
                reason: attempt.reason,
                message: &attempt.message,
                requested_by: attempt.requested_by.as_deref(),
            });
        }
        let run = self.runs.iter().find(|it| it.id.as_deref() == Some(task))?;
        Some(Ending {
            reason: run.reason?,
            message: &run.message,
            requested_by: run.requested_by.as_deref(),
        })
    }
}

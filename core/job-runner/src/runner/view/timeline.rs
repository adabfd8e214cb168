//! Shows the finished attempts of a job, as far as the reader may know them.

use std::cmp::Reverse;

use caprock_jobs::Index;
use caprock_jobs::timeline::{EndReason, Ended};
use caprock_jobs::view::{Attempt, Crashes, EndDetails};
use caprock_model::Millis;
use caprock_model::job_task::JobTaskId;

use crate::job::Job;
use crate::job::timeline::CRASH_WINDOW;
use crate::runner::Explainer;

/// The maximum number of attempts in [`Detail::timeline`].
const SHOWN_MAX: usize = 100;

pub(super) fn attempt_of(ended: &Ended, explainer: &Explainer<'_>) -> Attempt {
    let index = JobTaskId::parse_main(&ended.task).map(|it| Index(it.index));
    Attempt {
        id: ended.task.clone(),
        index: index.unwrap_or_default(),
        version: Some(ended.version).filter(|version| *version > 0),
        agent: ended.agent.clone(),
        started_at: ended.started_at,
        ended_at: ended.ended_at,
        state: ended.state.as_str_name().to_owned().into(),
        reason: ended.cause.reason,
        message: ended.message.clone(),
        end: end_details(ended, explainer),
        has_sidecars: ended.has_sidecars,
    }
}

/// Leaves out what the reader may not see.
pub(super) fn end_details(ended: &Ended, explainer: &Explainer<'_>) -> EndDetails {
    let Ended { cause, exit, .. } = ended;
    let role = cause.for_role.as_ref();
    EndDetails {
        requested_by: cause.by.clone(),
        evicted_for_job: cause.for_job.filter(|id| explainer.may_name_job(*id)),
        evicted_for_role: role.filter(|it| explainer.may_name_role(it)).cloned(),
        failed_sidecar: cause.sidecar.clone(),
        exit_code: exit.code,
        signal: exit.signal,
        cpu_ms: exit.used.cpu_ms,
        peak_mem_bytes: exit.used.peak_mem_bytes,
    }
}

/// Returns the newest attempts, oldest first. Successes are left out before the others, so that
/// they do not hide the few failures of a large array.
pub(super) fn timeline<'a>(
    attempts: impl Iterator<Item = &'a Ended>,
    explainer: &Explainer<'_>,
) -> Vec<Attempt> {
    let mut shown: Vec<&Ended> = attempts.collect();
    if shown.len() > SHOWN_MAX {
        let is_success = |it: &Ended| it.cause.reason == EndReason::Completed;
        shown.select_nth_unstable_by_key(SHOWN_MAX, |it| (is_success(it), Reverse(it.ended_at)));
        shown.truncate(SHOWN_MAX);
    }
    shown.sort_by_key(|it| it.ended_at);
    shown.iter().map(|it| attempt_of(it, explainer)).collect()
}

pub(super) fn crashes_of(job: &Job, now: Millis) -> Option<Crashes> {
    job.crashes(now).map(|(count, last)| Crashes {
        count,
        reason: last.cause.reason,
        message: last.text().to_owned(),
    })
}

/// Describes the failures. Another part of a job's reason may have the message already.
pub(super) fn describe_crashes(crashes: &Crashes, other_parts: &str) -> String {
    let minutes = CRASH_WINDOW.0 / 60_000;
    let text = format!("{} crashes in the last {minutes} minutes", crashes.count);
    match other_parts.contains(&crashes.message) {
        true => format!("{other_parts}; {text}"),
        false if other_parts.is_empty() => format!("{text}: {}", crashes.message),
        false => format!("{other_parts}; {text}: {}", crashes.message),
    }
}

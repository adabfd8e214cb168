//! A run as `GET /jobs/JOB` shows it.

use std::collections::BTreeMap;

use caprock_model::Millis;
use caprock_proto::mesos::v1::TaskState;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::timeline::{Attempt, visible};
use crate::job::{Agent, Index, JobId, Live, Outcome, Run};
use crate::jobs::Explainer;
use crate::timeline::{EndReason, Ended};

/// A run, shown as its live task or else its last one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Run")]
pub struct Task {
    pub index: Index,
    /// `waiting`, `starting`, `running`, `stopping`, `unreachable`, or the outcome.
    pub state: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<Agent>,
    /// The ports of a live task, in the order of `$PORT0`, `$PORT1`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub healthy: Option<bool>,
    /// Whether a live instance of a service is ready for traffic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<bool>,
    /// Why it is not: `starting`, `check_failing`, `sidecar_failing`, `no_contact` or `stopping`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unready_reason: Option<String>,
    /// The same for users, with the cause of a failing check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unready_message: Option<String>,
    pub failures: u32,
    /// The time of the next retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_try: Option<Millis>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Why the last attempt has ended. It is absent while the run has a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<EndReason>,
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
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub named_ports: BTreeMap<String, u64>,
    /// The version of the service that a live task runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// Whether the task has sidecars, and so runs in a task group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub has_sidecars: Option<bool>,
    /// The instance that keeps serving until this one is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<Box<Task>>,
    /// The most recent attempts before this one, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attempts: Vec<Attempt>,
}

pub(super) fn task(index: Index, run: &Run, explainer: &Explainer<'_>) -> Task {
    let empty = waiting(index, run);
    let attempts = |all: &[Ended]| all.iter().map(|it| Attempt::of(it, explainer)).collect();
    if let Some(live) = run.tasks().next() {
        let replaced = run.previous.first().filter(|_| run.live.is_some());
        return Task {
            message: last_message(run, live),
            replaces: replaced.map(|previous| Box::new(live_task(previous, &empty))),
            attempts: attempts(&run.attempts),
            ..live_task(live, &empty)
        };
    }
    let outcome = run.outcome.map(|outcome| match outcome {
        Outcome::Succeeded => "succeeded",
        Outcome::Failed => "failed",
        Outcome::Cancelled => "cancelled",
    });
    let state = outcome.unwrap_or("waiting").to_owned();
    let Some((last, earlier)) = run.attempts.split_last() else {
        // A run that is cancelled in the queue has no attempt that says by whom.
        let requested_by = run.cancelled_by.clone();
        return Task {
            state,
            requested_by,
            ..empty
        };
    };
    let cause = visible(&last.cause, explainer);
    Task {
        state,
        id: Some(last.task.clone()),
        agent: Some(last.agent.clone()),
        started_at: last.started_at,
        ended_at: Some(last.ended_at),
        message: last.message.clone(),
        reason: Some(cause.reason),
        requested_by: cause.by,
        evicted_for_job: cause.for_job,
        evicted_for_role: cause.for_role,
        exit_code: last.exit.code,
        signal: last.exit.signal,
        cpu_ms: last.exit.used.cpu_ms,
        peak_mem_bytes: last.exit.used.peak_mem_bytes,
        has_sidecars: Some(last.has_sidecars),
        attempts: attempts(earlier),
        ..empty
    }
}

/// Shows a run that has never had a task.
fn waiting(index: Index, run: &Run) -> Task {
    Task {
        index,
        state: "waiting".to_owned(),
        id: None,
        agent: None,
        ports: Vec::new(),
        started_at: None,
        ended_at: None,
        healthy: None,
        ready: None,
        unready_reason: None,
        unready_message: None,
        failures: run.failures,
        next_try: run.not_before.filter(|_| run.live.is_none()),
        message: String::new(),
        reason: None,
        requested_by: None,
        evicted_for_job: None,
        evicted_for_role: None,
        exit_code: None,
        signal: None,
        cpu_ms: None,
        peak_mem_bytes: None,
        named_ports: BTreeMap::new(),
        version: None,
        has_sidecars: None,
        replaces: None,
        attempts: Vec::new(),
    }
}

/// Adds a live task to the view of its run.
fn live_task(live: &Live, empty: &Task) -> Task {
    let is_instance = live.version > 0;
    let unready = live.unready().filter(|_| is_instance);
    Task {
        state: state_name(live).to_owned(),
        id: Some(live.task.clone()),
        agent: Some(live.agent.clone()),
        ports: live.ports.clone(),
        named_ports: live.named_ports.clone(),
        version: Some(live.version).filter(|version| *version > 0),
        has_sidecars: Some(live.has_sidecars),
        started_at: live.running_since,
        healthy: live.healthy.filter(|_| live.lost_since().is_none()),
        ready: is_instance.then_some(unready.is_none()),
        unready_reason: unready.map(|it| it.reason.as_str().to_owned()),
        unready_message: unready.map(|it| it.to_string()),
        ..empty.clone()
    }
}

/// Returns why the live task is evicted, why the attempt before it did not succeed, or that it
/// borrows.
fn last_message(run: &Run, live: &Live) -> String {
    if let Some(eviction) = run.eviction_of(live) {
        return eviction.reason.clone();
    }
    let before = run
        .attempts
        .last()
        .filter(|_| run.failures > 0 || run.eviction.is_some());
    let before = before.filter(|_| live.number > 1);
    let before = before.map(|last| format!("previous attempt: {}", last.message));
    let borrows = (live.borrows()).then(|| "uses revocable resources".to_owned());
    Vec::from_iter(borrows.into_iter().chain(before)).join("; ")
}

fn state_name(live: &Live) -> &'static str {
    match live.state {
        _ if !live.has_contact() => "unreachable",
        _ if live.killed.is_some() => "stopping",
        TaskState::TaskStaging | TaskState::TaskStarting => "starting",
        TaskState::TaskRunning => "running",
        TaskState::TaskKilling => "stopping",
        TaskState::TaskUnreachable => "unreachable",
        other => other.as_str_name(),
    }
}

//! Shows a run as its live task, or else as its last one.

use std::collections::BTreeMap;

use caprock_jobs::Index;
use caprock_jobs::timeline::Ended;
use caprock_jobs::view::{EndDetails, RunState, Task};
use caprock_proto::mesos::v1::TaskState;

use super::timeline::{attempt_of, end_details};
use crate::job::{Live, Outcome, Run};
use crate::runner::Explainer;

pub(super) fn task(index: Index, run: &Run, explainer: &Explainer<'_>) -> Task {
    let empty = waiting(index, run);
    let attempts = |all: &[Ended]| all.iter().map(|it| attempt_of(it, explainer)).collect();
    if let Some(live) = run.tasks().next().filter(|it| !it.is_waiting) {
        let replaced = run.previous().first().filter(|_| run.live().is_some());
        return Task {
            message: last_message(run, live),
            replaces: replaced.map(|previous| Box::new(live_task(previous, &empty))),
            attempts: attempts(&run.attempts),
            ..live_task(live, &empty)
        };
    }
    let outcome = run.outcome.map(|outcome| match outcome {
        Outcome::Succeeded => RunState::Succeeded,
        Outcome::Failed => RunState::Failed,
        Outcome::Cancelled => RunState::Cancelled,
    });
    let state = outcome.unwrap_or(RunState::Waiting);
    let Some((last, earlier)) = run.attempts.split_last() else {
        // A run that is cancelled in the queue has no attempt that says by whom.
        let end = EndDetails {
            requested_by: run.cancelled_by.clone(),
            ..EndDetails::default()
        };
        return Task {
            state,
            end,
            ..empty
        };
    };
    Task {
        state,
        id: Some(last.task.clone()),
        agent: Some(last.agent.clone()),
        started_at: last.started_at,
        ended_at: Some(last.ended_at),
        message: last.message.clone(),
        reason: Some(last.cause.reason),
        end: end_details(last, explainer),
        has_sidecars: Some(last.has_sidecars),
        attempts: attempts(earlier),
        ..empty
    }
}

/// Shows a run that has never had a task.
fn waiting(index: Index, run: &Run) -> Task {
    Task {
        index,
        value: None,
        state: RunState::Waiting,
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
        next_try: run.not_before.filter(|_| run.live().is_none()),
        message: if run.is_skipped {
            "skipped, because the job has reached max_failures".to_owned()
        } else {
            String::new()
        },
        reason: None,
        end: EndDetails::default(),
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
        state: state_of(live),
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

/// Returns that the live task saves its results, why it is evicted, why the attempt before it did
/// not succeed, or that it borrows.
fn last_message(run: &Run, live: &Live) -> String {
    if let Some(saving) = live.saving() {
        return saving.to_string();
    }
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

fn state_of(live: &Live) -> RunState {
    match live.state {
        _ if !live.has_contact() => RunState::Unreachable,
        _ if live.killed.is_some() => RunState::Stopping,
        TaskState::TaskStaging | TaskState::TaskStarting => RunState::Starting,
        TaskState::TaskRunning => RunState::Running,
        TaskState::TaskKilling => RunState::Stopping,
        TaskState::TaskUnreachable => RunState::Unreachable,
        other => RunState::Other(other.as_str_name().to_owned()),
    }
}

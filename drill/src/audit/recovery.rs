//! Reads how far a job has recovered from the loss of an agent.

use anyhow::Result;
use caprock_client::{ClientError, ErrorCode, Operator};
use caprock_findings::drill::{Progress, Recovery};
use caprock_jobs::timeline::EndReason;
use caprock_jobs::view::{Detail, RunState, State, Task};

use crate::context::get;

pub async fn progress_of(operator: &Operator, job: &Recovery) -> Result<Progress> {
    let is_deleted = |it: &ClientError| it.code() == Some(ErrorCode::JobNotFound);
    let Detail {
        summary,
        runs,
        rollout,
        ..
    } = match get(operator, &format!("/jobs/{}", job.job_id)).await {
        Err(error) if error.downcast_ref().is_some_and(is_deleted) => {
            return Ok(Progress::default());
        }
        result => result?,
    };
    let (working, wanted) = if matches!(summary.state, State::Cancelling | State::Cancelled) {
        (0, 0)
    } else if job.is_service {
        let ready = runs.iter().filter(|it| is_ready(it)).count();
        (ready, rollout.map_or(runs.len(), |it| it.desired))
    } else {
        // A task that waits behind other work, or for its owner, is no longer the fault's victim.
        let is_queued = summary.obstacle.is_some() || summary.on_hold;
        let affected = runs.iter().filter(|it| job.indexes.contains(&it.index.0));
        let held_up = affected.filter(|run| match run.state {
            RunState::Starting | RunState::Unreachable => true,
            RunState::Waiting => run.reason == Some(EndReason::LostAgent) && !is_queued,
            RunState::Failed => run.reason == Some(EndReason::LostAgent),
            _ => false,
        });
        let wanted = job.indexes.len();
        (wanted.saturating_sub(held_up.count()), wanted)
    };
    Ok(Progress {
        working,
        wanted,
        reason: summary.reason,
    })
}

fn is_ready(run: &Task) -> bool {
    run.ready == Some(true) || run.replaces.as_deref().is_some_and(is_ready)
}

//! Puts the results that the leader reports into words.

use caprock_jobs::JobId;
use caprock_jobs::deployment::DeploymentState;
use caprock_jobs::view::{Detail, JobKind, RolloutState, State};

use crate::cmd::job::{list, name_of};

/// How a wait has ended.
#[derive(Debug)]
pub struct Verdict<'a> {
    pub has_succeeded: bool,
    /// The text that follows the name of the job.
    pub words: &'static str,
    pub reason: &'a str,
    /// Whether the output of the job's tasks may explain a failure.
    pub blames_tasks: bool,
}

/// Returns the result of a deployment, or else that of the job. It is `None` while there is none.
pub fn of(detail: &Detail, deployment: Option<u32>) -> anyhow::Result<Option<Verdict<'_>>> {
    match deployment {
        _ if detail.summary.unneeded => Ok(Some(Verdict {
            has_succeeded: true,
            words: "was not needed",
            reason: &detail.summary.reason,
            blames_tasks: false,
        })),
        // A finished job loses its deployments with its other details.
        Some(number) if !detail.details_expired => Ok(of_deployment(detail, number)),
        _ => of_job(detail),
    }
}

/// Returns the state of one of the job's deployments.
pub fn state(detail: &Detail, number: Option<u32>) -> Option<DeploymentState> {
    let own = detail
        .deployments
        .iter()
        .find(|it| Some(it.number) == number);
    own.map(|it| it.state)
}

/// Returns whether a job or its deployment waits for one of the `others`.
pub fn waits_for(detail: &Detail, deployment: Option<u32>, others: &[JobId]) -> bool {
    let waits = detail.summary.state == State::Blocked
        || state(detail, deployment) == Some(DeploymentState::Waiting);
    waits && detail.after.iter().any(|id| others.contains(id))
}

fn of_deployment(detail: &Detail, number: u32) -> Option<Verdict<'_>> {
    let Some(deployment) = detail.deployments.iter().find(|it| it.number == number) else {
        return Some(Verdict {
            has_succeeded: false,
            words: "has no known result",
            reason: "many later requests have changed it; see 'caprock job history'",
            blames_tasks: false,
        });
    };
    let (has_succeeded, words) = match deployment.state {
        DeploymentState::Waiting | DeploymentState::Progressing => return None,
        DeploymentState::Ready if detail.rollout.is_none() => (true, "is scheduled"),
        DeploymentState::Ready => (true, "is ready"),
        DeploymentState::Canary => (true, "waits for promotion"),
        DeploymentState::Failed => (false, "failed to roll out"),
        DeploymentState::Replaced => (false, "was not deployed"),
        DeploymentState::Cancelled => (false, list::word(State::Cancelled)),
    };
    let is_newest = detail.deployments.last() == Some(deployment);
    Some(Verdict {
        has_succeeded,
        words,
        reason: match has_succeeded && is_newest && deployment.reason.is_empty() {
            true => &detail.summary.reason,
            false => &deployment.reason,
        },
        blames_tasks: deployment.state == DeploymentState::Failed && deployment.version.is_some(),
    })
}

fn of_job(detail: &Detail) -> anyhow::Result<Option<Verdict<'_>>> {
    let (id, state, name) = (
        detail.summary.id,
        detail.summary.state,
        name_of(&detail.summary),
    );
    let rollout = detail.rollout.as_ref().map(|it| it.state);
    let (has_succeeded, words) = match (rollout, &detail.summary.kind) {
        _ if state.is_finished() => (state == State::Succeeded, list::word(state)),
        (Some(_), _) if state == State::Cancelling => return Ok(None),
        (Some(RolloutState::Complete), _) => (true, "is ready"),
        (Some(RolloutState::Canary), _) => (true, "waits for promotion"),
        (Some(RolloutState::Failed), _) => (false, "failed to roll out"),
        (Some(RolloutState::Blocked | RolloutState::Progressing), _) | (None, JobKind::Batch) => {
            return Ok(None);
        }
        (None, _) => anyhow::bail!(
            "job {id} ({name}) is a schedule and never finishes: wait for one of its runs"
        ),
    };
    Ok(Some(Verdict {
        has_succeeded,
        words,
        reason: &detail.summary.reason,
        blames_tasks: !has_succeeded && state != State::Cancelled,
    }))
}

/// Says what a service or a schedule runs, compared with what a deployment has asked for.
pub fn standing(detail: &Detail, number: u32) -> String {
    let deployment = detail.deployments.iter().find(|it| it.number == number);
    let has_applied = deployment.is_some_and(|it| it.state == DeploymentState::Ready);
    let rollout = match (&detail.rollout, detail.summary.state) {
        (_, State::Blocked) => return "has not started".to_owned(),
        (_, State::Cancelling | State::Cancelled | State::Failed) => {
            return "is not deployed".to_owned();
        }
        (None, _) if has_applied => return "has the new definition".to_owned(),
        (None, _) => return "does not have the new definition".to_owned(),
        (Some(rollout), _) => rollout,
    };
    let version = detail.version;
    let which = match deployment.and_then(|it| it.version) {
        Some(requested) if requested == version => "the requested version".to_owned(),
        Some(requested) => format!("not version {requested}"),
        None => "without the update".to_owned(),
    };
    let tasks = detail.runs.iter();
    let tasks = tasks.flat_map(|run| [run].into_iter().chain(run.replaces.as_deref()));
    let others = tasks.filter(|it| it.ready == Some(true) && it.version != Some(version));
    let others = match others.count() {
        0 => String::new(),
        count => format!(", and {count} of other versions serving"),
    };
    format!(
        "is at version {version} ({which}), with {} of {} instances ready{others}",
        rollout.ready, rollout.desired
    )
}

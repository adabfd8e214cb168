//! Parses `POST /jobs/JOB/ACTION`.

use caprock_jobs::api::{Detach, Rollback, Scale};
use caprock_jobs::{Action, JobId};

/// Why a request names no action.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidAction {
    #[error(
        "Unknown action '{0}': expecting cancel, retry, scale, restart, rollback, promote, \
         detach, run, pause or resume"
    )]
    Unknown(String),
    #[error("Invalid body for '{0}': {1}")]
    Body(String, serde_json::Error),
}

pub(super) fn parse(name: &str, body: &[u8]) -> Result<Action, InvalidAction> {
    let body = if body.is_empty() { b"{}" } else { body };
    let action = match name {
        "scale" => serde_json::from_slice(body).map(|Scale { count }| Action::Scale(count)),
        "rollback" => {
            serde_json::from_slice(body).map(|Rollback { version }| Action::Rollback(version))
        }
        "restart" => Ok(Action::Restart),
        "promote" => Ok(Action::Promote),
        "detach" => serde_json::from_slice(body).map(|Detach { index }| Action::Detach(index)),
        "run" => Ok(Action::Run),
        "pause" => Ok(Action::Pause),
        "resume" => Ok(Action::Resume),
        _ => return Err(InvalidAction::Unknown(name.to_owned())),
    };
    action.map_err(|error| InvalidAction::Body(name.to_owned(), error))
}

/// Returns the text of the audit record.
pub(super) fn describe(action: Action, job: JobId) -> String {
    match action {
        Action::Scale(count) => format!("scaled {job} to {count}"),
        Action::Restart => format!("restarted {job}"),
        Action::Rollback(None) => format!("rolled back {job}"),
        Action::Rollback(Some(version)) => format!("rolled back {job} to version {version}"),
        Action::Promote => format!("promoted {job}"),
        Action::Detach(index) => format!("detached instance {index} of {job} from its volumes"),
        Action::Run => format!("started a run of {job}"),
        Action::Pause => format!("paused {job}"),
        Action::Resume => format!("resumed {job}"),
    }
}

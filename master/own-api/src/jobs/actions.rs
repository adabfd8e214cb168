//! Describes the actions on a job.

use caprock_job_runner::Action;
use caprock_jobs::JobId;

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
        Action::Hold => format!("held {job}"),
        Action::Release => format!("released {job}"),
        Action::Update(change) => {
            let priority = change.priority.map(|it| format!("priority {it}"));
            let limit = change.time_limit.map(|it| format!("time limit {}", it.0));
            let fields = Vec::from_iter(priority.into_iter().chain(limit));
            format!("updated {job} to {}", fields.join(" and "))
        }
    }
}

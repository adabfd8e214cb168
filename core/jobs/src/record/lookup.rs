//! Answers questions about jobs from their records, on masters that do not run the job runner.

use std::sync::Arc;

use caprock_model::job_task::JobTaskId;
use caprock_registry::Registry;
use serde::de::DeserializeOwned;

use super::{JobRecord, Key, PhaseRecord, RunRecord, Stored};
use crate::ids::JobId;
use crate::spec::Spec;

/// Only services have records with this prefix, so batch jobs need not be decoded.
const VERSIONS: &str = "version/";

/// The leader reports a record that cannot be decoded.
fn read<T: DeserializeOwned>(registry: &Registry, key: &Key) -> Option<T> {
    serde_json::from_slice(registry.job_record(&key.text())?).ok()
}

fn unfinished(registry: &Registry, id: JobId) -> Option<JobRecord> {
    read(registry, &Key::Job(id)).filter(|job: &JobRecord| {
        use PhaseRecord::{Active, Blocked, Cancelling};
        matches!(job.phase, Blocked | Active | Cancelling)
    })
}

/// Returns at least the IDs of all services, some of them repeatedly.
pub fn service_ids(registry: &Registry) -> impl Iterator<Item = JobId> {
    let keys = registry.job_records_under(VERSIONS);
    keys.filter_map(|(key, _)| match Key::parse(key)? {
        Key::Version(id, _) => Some(id),
        _ => None,
    })
}

/// Returns the definition of a job, if that is an unfinished service.
pub fn service(registry: &Registry, id: JobId) -> Option<Arc<Spec>> {
    let versions = format!("{VERSIONS}{id}/");
    registry.job_records_under(&versions).next()?;
    let spec = Arc::<Spec>::from_record(unfinished(registry, id)?.spec);
    spec.service.is_some().then_some(spec)
}

/// Returns whether its job still counts on a task whose agent is unreachable. The registry keeps
/// such a task even after it was replaced, because its agent may return.
pub fn awaits_return(registry: &Registry, task: &JobTaskId<'_>) -> bool {
    let id = JobId(task.job);
    let Some(job) = unfinished(registry, id) else {
        return false;
    };
    let spec = Arc::<Spec>::from_record(job.spec);
    let Some(index) = spec.run_of(task.index) else {
        return false;
    };
    match read::<RunRecord>(registry, &Key::Run(id, index)) {
        Some(run) => run.ended < task.attempt && run.outcome.is_none(),
        // A run has no record before its first change, and after it was scaled away.
        None => index.0 < spec.count || job.number_floor < task.attempt,
    }
}

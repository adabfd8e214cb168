//! Reads the unfinished services from the stored records. Every member can do that, and so can list
//! a service that has no task.

use std::collections::BTreeSet;

use caprock_jobs::JobId;
use caprock_jobs::record::{Key, Stored};
use caprock_registry::Registry;

use super::{Job, Run};

/// Returns the services that should have instances, without their attempts. A record that cannot be
/// read is left out, because the runner reports it.
pub fn unfinished(registry: &Registry) -> Vec<Job> {
    // Only services have versions, so the records of batch jobs need not be read.
    let ids = registry
        .job_records_under("version/")
        .filter_map(|(key, _)| match Key::parse(key)? {
            Key::Version(id, _) => Some(id),
            _ => None,
        });
    let ids: BTreeSet<JobId> = ids.collect();
    let read = |id| Job::decode(registry.job_record(&Key::Job(id).text())?).ok();
    let jobs = ids.into_iter().filter_map(read);
    jobs.filter(Job::is_updatable).collect()
}

/// Describes the most recent failure of an instance of such a service.
pub fn last_failure(registry: &Registry, job: &Job) -> Option<String> {
    let runs = job.used_runs().filter_map(|(index, _)| {
        Run::decode(registry.job_record(&Key::Run(job.id, index).text())?).ok()
    });
    let failures = runs.filter_map(|run| {
        let mut attempts = run.attempts.iter();
        attempts.rfind(|it| job.is_current_crash(it)).cloned()
    });
    Some(failures.max_by_key(|it| it.ended_at)?.text().to_owned())
}

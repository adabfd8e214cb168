//! Reads the unfinished services from the stored records. Every member can do that, and so can list
//! a service that has no task.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::record::{Key, Stored};
use caprock_jobs::{Index, JobId};
use caprock_model::job_task::JobTaskId;
use caprock_model::{AgentId, Resources};
use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1;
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

/// The part of an instance's place that its tasks do not use.
#[derive(Debug)]
pub struct UnusedPlace {
    pub index: Index,
    pub agent: AgentId,
    pub resources: Resources,
}

/// Returns the services that keep resources beyond their tasks, each with those resources.
pub fn unused_places(registry: &Registry) -> Vec<(Job, Vec<UnusedPlace>)> {
    let read = |(key, value): (&str, &[u8])| {
        let Key::Place(agent, id, index) = Key::parse(key)? else {
            return None;
        };
        let held = Resources::from_protos(&v1::Resource::list_from_json(value).ok()?).ok()?;
        let agent = AgentId::from(agent.as_str());
        // An instance that changes its role holds the same resources in both.
        let by_role = held.allocations().into_values();
        let held = by_role.fold(Resources::new(), |all, it| it.unallocated() - &all + &all);
        let resources = held - &used_by(registry, &agent, (id, index)).unallocated();
        let place = UnusedPlace {
            index,
            agent,
            resources,
        };
        (!place.resources.is_empty()).then_some((id, place))
    };
    let records = registry.job_records_under("place/");
    let mut by_job: BTreeMap<JobId, Vec<UnusedPlace>> = BTreeMap::new();
    for (id, place) in records.filter_map(read) {
        by_job.entry(id).or_default().push(place);
    }
    let with_job = |(id, places)| {
        let job = Job::decode(registry.job_record(&Key::Job(id).text())?).ok()?;
        Some((job, places))
    };
    by_job.into_iter().filter_map(with_job).collect()
}

/// Returns what the tasks and executors of an instance use on an agent.
fn used_by(registry: &Registry, agent: &AgentId, (job, index): (JobId, Index)) -> Resources {
    let Some(agent) = registry.agent(agent) else {
        return Resources::new();
    };
    let is_own =
        |id: &str| JobTaskId::parse(id).is_some_and(|it| (it.job, it.index) == (job.0, index.0));
    let tasks = registry.job_tasks_on(agent);
    let tasks = tasks.filter(|(_, id)| is_own(id.as_str()));
    let tasks = tasks.filter_map(|(framework, id)| registry.task(framework, id));
    let tasks = tasks.filter(|it| !it.has_ended()).map(|it| &it.resources);
    let executors = registry.job_executors_on(agent);
    let executors = executors.filter(|it| is_own(it.id.as_str()));
    tasks.chain(executors.map(|it| &it.resources)).sum()
}

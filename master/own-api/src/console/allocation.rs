//! `/allocation`: adds up the resources of tasks and executors by job, framework and team.

use std::collections::BTreeMap;

use caprock_job_runner::job::services::unused_places;
use caprock_jobs::view::Summary;
use caprock_jobs::{JobId, job_of_task};
use caprock_master_access::owners::TaskOwner;
use caprock_master_access::reads::{Snapshot, role_uses};
use caprock_master_api::responses::allocation::{
    Allocation, Amounts, Holder, KeptResources, RoleQuota, TeamAllocation,
};
use caprock_model::{FrameworkId, Name, Resources, Scalar, team};
use caprock_registry::Framework;
use schemars::JsonSchema;
use serde::Deserialize;

use super::{Built, Reader, jobs};

#[derive(Deserialize, JsonSchema)]
pub(crate) struct Extent {
    /// The maximum number of holders. By default, all are listed.
    limit: Option<usize>,
}

pub(super) async fn show(reader: Reader, Extent { limit }: Extent) -> Built<Allocation> {
    // Only the principals of jobs come from the runner, so the rest is shown without it.
    let jobs = match limit {
        Some(0) => None,
        _ => jobs::listed_in_time(&reader).await,
    };
    let build = move |reader: &Reader| {
        let mut allocation = add_up(reader, &jobs.unwrap_or_default());
        allocation.teams = teams(reader, &allocation.holders);
        (allocation.kept, allocation.kept_by_others) = kept(reader);
        allocation.kept.truncate(limit.unwrap_or(usize::MAX));
        let holders = &mut allocation.holders;
        let listed = limit.unwrap_or(usize::MAX).min(holders.len());
        for holder in holders.drain(listed..) {
            allocation.omitted.add(holder.allocated);
        }
        Ok(allocation)
    };
    reader.build(build).await
}

/// The sums so far.
struct Sums<'a> {
    reader: &'a Reader,
    principals: BTreeMap<JobId, &'a Option<String>>,
    holders: BTreeMap<(FrameworkId, Option<JobId>), Holder>,
    hidden: Amounts,
}

impl Sums<'_> {
    /// Adds a task or an executor, whose owner is `None` if the caller may not see it. Returns the
    /// holder that it counts for.
    fn add(
        &mut self,
        framework: &Framework,
        id: &str,
        owner: Option<&TaskOwner>,
        resources: &Resources,
    ) -> Option<&mut Holder> {
        let owner = owner.map(TaskOwner::get);
        let Some(owner) = owner.filter(|it| self.reader.selection.lists(it.team)) else {
            self.hidden.add(Amounts::of(resources));
            return None;
        };
        let job = job_of_task(id).filter(|_| team::is_shared(&framework.info));
        let (name, job) = job.unzip();
        let key = (framework.id.clone(), job);
        let holder = self.holders.entry(key).or_insert_with(|| Holder {
            name: name.unwrap_or(&framework.info.name).to_owned(),
            job,
            framework_id: framework.id.to_string(),
            team: owner.team.map(str::to_owned),
            user: owner.user.to_owned(),
            principal: match job {
                Some(id) => self.principals.get(&id).and_then(|it| (*it).clone()),
                None => framework.info.principal.clone(),
            },
            tasks: 0,
            allocated: Amounts::default(),
        });
        holder.allocated.add(Amounts::of(resources));
        Some(holder)
    }
}

fn add_up(reader: &Reader, jobs: &[Summary]) -> Allocation {
    let snapshot = &reader.snapshot();
    let mut sums = Sums {
        reader,
        principals: jobs.iter().map(|it| (it.id, &it.principal)).collect(),
        holders: BTreeMap::new(),
        hidden: Amounts::default(),
    };
    let mut allocation = Allocation::default();
    for agent in snapshot.reachable_agents() {
        let total = Amounts::of(&agent.total);
        allocation.total.add(total);
        (allocation.unallocated).add(total.without(Amounts::of(&agent.used)));
        let registry = &snapshot.registry;
        let tasks =
            (agent.tasks.iter()).filter_map(|(framework, task)| registry.task(framework, task));
        let tasks = registry.holders(tasks.map(|task| &**task));
        let tasks = tasks.filter_map(|task| Some((registry.framework(&task.framework_id)?, task)));
        for (framework, task) in tasks {
            let is_shown = snapshot.shows(framework) && snapshot.shows_task(framework, task);
            let owner = is_shown.then(|| TaskOwner::of(framework, task));
            let id = task.id.as_str();
            if let Some(holder) = sums.add(framework, id, owner.as_ref(), &task.resources) {
                holder.tasks += 1;
            }
        }
        for executor in agent.executors.values() {
            if let Some(framework) = snapshot.registry.framework(&executor.framework_id) {
                let is_shown = snapshot.shows_executor(executor);
                let owner = is_shown.then(|| TaskOwner::of_executor(framework, executor));
                let id = executor.id.as_str();
                sums.add(framework, id, owner.as_ref(), &executor.resources);
            }
        }
    }
    allocation.hidden = sums.hidden;
    allocation.holders = sums.holders.into_values().collect();
    allocation.holders.sort_by(|a, b| {
        let (a, b) = (a.allocated, b.allocated);
        b.gpus.total_cmp(&a.gpus).then(b.cpus.total_cmp(&a.cpus))
    });
    allocation
}

/// Returns what the listed services keep, and the sum for all others.
fn kept(reader: &Reader) -> (Vec<KeptResources>, Amounts) {
    let snapshot = reader.snapshot();
    let (mut kept, mut by_others) = (Vec::new(), Amounts::default());
    for (job, places) in unused_places(&snapshot.registry) {
        let team = job.spec.team();
        if !reader.caller.sees_job(job.spec.owner()) || !reader.selection.lists(team) {
            for place in places {
                by_others.add(Amounts::of(&place.resources));
            }
            continue;
        }
        for place in places {
            let agent = snapshot.registry.agent(&place.agent);
            kept.push(KeptResources {
                name: job.spec.name.clone(),
                job: job.id,
                team: team.map(str::to_owned),
                index: place.index.0,
                agent_id: place.agent.to_string(),
                hostname: agent.map(|it| it.info.hostname.clone()),
                amounts: Amounts::of(&place.resources),
            });
        }
    }
    (kept, by_others)
}

fn teams(reader: &Reader, holders: &[Holder]) -> Vec<TeamAllocation> {
    let caller = &reader.caller;
    let mut teams: BTreeMap<Option<&str>, (Amounts, Vec<RoleQuota>)> = BTreeMap::new();
    for team in caller.visible_teams() {
        teams.entry(team::stored(&team.name)).or_default();
    }
    for holder in holders {
        let (allocated, _) = teams.entry(holder.team.as_deref()).or_default();
        allocated.add(holder.allocated);
    }
    let snapshot = Snapshot::take(&reader.console.published);
    let uses = role_uses(&snapshot, None);
    for (role, quota) in snapshot.registry.quotas() {
        let Some(used) = uses.get(role).filter(|_| caller.sees_quota(role.as_str())) else {
            continue;
        };
        let team = caller.teams().of_role(role.as_str());
        teams.entry(team).or_default().1.push(RoleQuota {
            role: role.to_string(),
            consumed: by_name(used.consumed().iter()),
            guarantees: by_name(quota.guarantees.iter()),
            limits: by_name(quota.limits.iter().map(|(name, limit)| (name, *limit))),
        });
    }
    teams.retain(|team, _| reader.selection.lists(*team));
    let rows = teams.into_iter();
    let rows = rows.map(|(team, (allocated, quotas))| TeamAllocation {
        name: team.unwrap_or(team::DEFAULT).to_owned(),
        allocated,
        quotas,
    });
    rows.collect()
}

pub(super) fn by_name<'a>(
    amounts: impl Iterator<Item = (&'a Name, Scalar)>,
) -> BTreeMap<String, f64> {
    let named = amounts.map(|(name, amount)| (name.as_str().to_owned(), amount.to_f64()));
    named.collect()
}

//! Chooses victims for the next task of an instance, by the same rules as for a waiting run.

use std::collections::BTreeMap;

use caprock_allocator::Holder;
use caprock_jobs::{Index, JobId};
use caprock_model::{AgentId, Millis, Resources};

use super::Round;
use crate::cluster::Host;
use crate::job::Eviction;
use crate::runner::Jobs;
use crate::runner::queue::need::Need;

type Freed<'a> = (Host<'a>, Vec<((JobId, Index), Eviction)>);

/// Returns the agent on which the task fits after some evictions. It can count on what its instance
/// keeps, and on the resources of the instance's tasks that are `leaving`.
pub(crate) fn evict_for_successor<'a>(
    jobs: &'a Jobs,
    now: Millis,
    need: &Need<'a>,
    leaving: &BTreeMap<AgentId, Resources>,
) -> Option<Freed<'a>> {
    jobs.evictions.lowest_priority()?;
    let (job, index, mut round) = (need.job, need.index, Round::new(jobs, now));
    let is_own = |instance| instance == (job.id.0, index.0);
    let mut supply = (*jobs.hosts.supply).clone();
    for (agent, kept) in &jobs.hosts.supply.kept {
        if let Some(kept) = kept.iter().find(|it| is_own(it.instance)) {
            supply.release(agent, is_own);
            if let Some(node) = round.nodes.find(agent) {
                round.nodes.change(node).vacancy.unused += &kept.taken;
            }
        }
    }
    for (agent, resources) in leaving {
        supply.change(agent, resources, Holder::Jobs, false);
        if let Some(node) = round.nodes.find(agent) {
            (round.nodes.change(node).vacancy).give(&resources.unallocated(), Holder::Jobs);
        }
    }
    round.accounts = supply.accounts();
    round.foresee_on(&supply);
    let mut need = Need::for_spec(jobs, job, index, need.spec);
    need.forget_own_tasks(&jobs.hosts);
    let key = round.keys.of(job, index);
    let mut search = round.search_for(need, key);
    search.turn_to(&round, index, key);
    round.promise(&mut search).then_some(())?;
    Some((search.trial.first()?.0, round.decisions.evictions))
}

//! The places of services: resources that belong to an instance, and not to its current task.
//!
//! The part of a place that no task of the instance uses is *kept*. It is neither vacant nor
//! offered, it counts against quota, and only a claim for that instance can take it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_allocator::Accounts;
use caprock_model::job_task::JobTaskId;
use caprock_model::{AgentId, Quantities, Resources, Role};
use caprock_registry::Map;

use crate::{ResourceClaim, Supply, tasks_of};

/// The ID of a service, and the index of one of its instances.
pub type Instance = (u64, u32);

/// The places on each agent. Versions share their unchanged parts.
pub type InstancePlaces = Map<AgentId, Arc<BTreeMap<Instance, InstancePlace>>>;

/// What belongs to an instance on one agent, in allocated form and without volumes. An instance
/// that changes its role has the same resources in both roles.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InstancePlace {
    pub held: Resources,
    /// Set if the agent was removed with the instance's volumes: its host name, and the persistence
    /// ID of one of them. The place then belongs on the agent that brings them back.
    pub awaited_volume: Option<(String, String)>,
}

/// The part of a place that the tasks of its instance do not use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    pub instance: Instance,
    /// What those tasks use, in allocated form.
    pub used: Resources,
    /// What was taken from the agent's vacancy, and what others still have, in unallocated form.
    pub taken: Resources,
    pub missing: Resources,
    /// What counts against the quota of each role.
    pub charged: Vec<(Role, Quantities)>,
}

/// Returns the instance that a task or an executor of the job runner belongs to.
pub fn instance_of(id: &str) -> Option<Instance> {
    JobTaskId::parse(id).map(|id| (id.job, id.index))
}

/// Returns the unallocated resources that suffice for each role of a place.
fn footprint(place: &Resources) -> Resources {
    let parts = place.allocations().into_values();
    parts.fold(Resources::new(), |all, it| it.unallocated() - &all + &all)
}

/// Divides the `free` resources of an agent among the places that are not in full use.
pub fn divide(
    places: &BTreeMap<Instance, InstancePlace>,
    used_by: impl Fn(Instance) -> Resources,
    mut free: Resources,
) -> Vec<Kept> {
    let mut all = Vec::new();
    for (instance, place) in places {
        let used = used_by(*instance);
        if used.contains(&place.held) {
            continue;
        }
        let unused = footprint(&place.held) - &used.unallocated();
        let missing = &unused - &free;
        let taken = unused - &missing;
        free -= &taken;
        let by_role = (&place.held - &used).allocations().into_iter();
        all.push(Kept {
            instance: *instance,
            used,
            taken,
            missing,
            charged: by_role.map(|(role, it)| (role, it.charged())).collect(),
        });
    }
    all
}

/// Returns whether quota lets an instance have the `wanted` amounts in a role. What it is already
/// charged for stays its own, even beyond a limit or while the guarantee of another role is unmet.
pub fn quota_allows(
    accounts: &Accounts,
    (role, wanted): (&Role, &Quantities),
    charged: &[(Role, Quantities)],
) -> bool {
    let (mut in_role, mut in_cluster) = (wanted.clone(), wanted.clone());
    for (other, amounts) in charged {
        in_cluster -= amounts;
        if other.top_level() == role.top_level() {
            in_role -= amounts;
        }
    }
    let consumed = accounts.consumed(role) + &in_role;
    let mut limits = accounts.quota(role).into_iter().flat_map(|it| &it.limits);
    limits.all(|(name, limit)| in_role.of(name).is_zero() || consumed.of(name) <= *limit)
        && (accounts.shortages(role, &in_cluster, &BTreeSet::new())).is_empty()
}

impl Supply {
    /// Returns what is kept on an agent.
    pub fn kept_on(&self, agent: &str) -> &[Kept] {
        self.kept.get(agent).map_or(&[], Vec::as_slice)
    }

    /// Replaces what is kept on an agent, in this copy alone. `used_by` returns what the tasks of
    /// an instance use there.
    pub fn keep(
        &mut self,
        agent: &AgentId,
        places: &InstancePlaces,
        used_by: impl Fn(Instance) -> Resources,
    ) {
        self.release(agent, |_| true);
        let Some(places) = places.get(agent) else {
            return;
        };
        // A place on an agent that is away for maintenance still counts against quota.
        let free = self.agents.get(agent).map(|it| it.vacancy.unused.clone());
        let kept = divide(places, used_by, free.unwrap_or_default());
        kept.iter().for_each(|it| self.count_kept(agent, it, true));
        self.set_kept(agent, kept);
    }

    /// Makes vacant what some instances keep on an agent, in this copy alone.
    pub fn release(&mut self, agent: &AgentId, is_released: impl Fn(Instance) -> bool) {
        let mut kept = self.kept_on(agent).to_vec();
        for released in kept.extract_if(.., |it| is_released(it.instance)) {
            self.count_kept(agent, &released, false);
        }
        self.set_kept(agent, kept);
    }

    /// Replaces what is kept on an agent, without changing any vacancy or total.
    pub fn set_kept(&mut self, agent: &AgentId, kept: Vec<Kept>) {
        match kept.is_empty() {
            true => drop(self.kept.remove_mut(agent)),
            false => self.kept.insert_mut(agent.clone(), kept),
        }
    }

    fn count_kept(&mut self, agent: &AgentId, kept: &Kept, is_kept: bool) {
        let change = |sum: &mut Quantities, amounts: &Quantities, grows| match grows {
            true => *sum += amounts,
            false => *sum -= amounts,
        };
        if let Some(stock) = self.agents.get_mut(agent) {
            match is_kept {
                true => stock.vacancy.unused -= &kept.taken,
                false => stock.vacancy.unused += &kept.taken,
            }
            if stock.is_offerable {
                change(&mut self.free, &kept.taken.charged(), !is_kept);
            }
        }
        for (role, amounts) in &kept.charged {
            let mut usage = self.roles.get(role).cloned().unwrap_or_default();
            change(&mut usage.charged, amounts, is_kept);
            self.roles.insert_mut(role.clone(), usage);
        }
    }

    /// Returns the agent and what is kept there, if a claim starts one instance in its place.
    pub fn kept_for<'c>(&self, claim: &'c ResourceClaim) -> Option<(&'c AgentId, &Kept)> {
        let (agent, share) = claim.shares.first_key_value()?;
        let kept = self.kept.get(agent)?;
        let tasks = share.operations.iter().flat_map(tasks_of);
        let mut instances = tasks.map(|task| instance_of(&task.task_id.value));
        let first = instances.next()??;
        let kept = kept.iter().find(|it| it.instance == first)?;
        instances
            .all(|it| it == Some(first))
            .then_some((agent, kept))
    }
}

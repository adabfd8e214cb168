//! Keeps the incremental allocator and the job runner's supply in sync, by applying only the
//! changes since the last run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_allocator::{Allocator, Options, RoleUsage};
use caprock_model::{AgentId, FrameworkId, Millis, Quantities, Resources, Role};
use caprock_proto::mesos::v1::maintenance::Schedule;
use caprock_registry::{Framework, JournalMark, Map, Quota};

use super::cluster::{Cluster, Touched, held_by, quota_of};
use super::restrictions::Constraints;
use crate::claims::{Reach, Stock, Supply};

/// Amounts by role.
type ByRole = Vec<(Role, Quantities)>;

/// An agent's contribution to the totals.
#[derive(Debug, Clone, Default)]
struct AgentPart {
    total: Resources,
    /// The scalar amounts of the agent's total resources.
    amounts: Quantities,
    reserved: ByRole,
    held: ByRole,
}

/// A framework's contribution to the totals.
#[derive(Debug, Clone)]
struct FrameworkPart {
    used: Map<Role, Quantities>,
    charged: Map<Role, Quantities>,
    wanted: BTreeSet<Role>,
    is_job_runner: bool,
}

/// A role's totals over all agents and frameworks. Offers are excluded; `Offers` keeps their
/// totals.
#[derive(Debug, Clone, Default)]
struct RoleSums {
    used: Quantities,
    /// The resources that count against quota.
    charged: Quantities,
    /// The number of frameworks that want offers for this role.
    wanted: usize,
    /// The parts of `used` and `charged` that belong to jobs.
    used_by_jobs: Quantities,
    charged_to_jobs: Quantities,
}

/// The incremental allocator for one term, with the state that it was last given.
#[derive(Debug, Clone)]
pub(super) struct Mirror {
    pub allocator: Allocator,
    pub constraints: Constraints,
    pub supply: Arc<Supply>,
    options: Options,
    /// Whether `allocator` and `supply` were built with other options.
    is_outdated: bool,
    /// The position up to which registry changes have been processed.
    mark: JournalMark,
    revivals: u64,
    /// The schedule from which the supply has its maintenance windows.
    schedule: Arc<Schedule>,
    total: Quantities,
    agents: BTreeMap<AgentId, AgentPart>,
    frameworks: BTreeMap<FrameworkId, FrameworkPart>,
    roles: BTreeMap<Role, RoleSums>,
    /// Roles that have a weight or a quota.
    ruled: BTreeSet<Role>,
    /// The roles changed by the current refresh.
    changed_roles: BTreeSet<Role>,
}

impl Mirror {
    pub fn new(options: Options) -> Self {
        Self {
            allocator: Allocator::new(options.clone()),
            constraints: Constraints::default(),
            supply: Arc::new(Supply {
                excluded_from_shares: Arc::new(options.excluded_from_shares.clone()),
                ..Supply::default()
            }),
            options,
            is_outdated: false,
            mark: JournalMark::default(),
            revivals: 0,
            schedule: Arc::default(),
            total: Quantities::new(),
            agents: BTreeMap::new(),
            frameworks: BTreeMap::new(),
            roles: BTreeMap::new(),
            ruled: BTreeSet::new(),
            changed_roles: BTreeSet::new(),
        }
    }

    pub fn configure(&mut self, options: Options) {
        self.is_outdated |= self.options != options;
        self.options = options;
    }

    /// Returns whether any framework wants offers.
    pub fn is_wanted(&self) -> bool {
        self.roles.values().any(|sums| sums.wanted > 0)
    }

    /// Wakes all agents if a framework's filters were removed since the last call.
    pub fn follow_revivals(&mut self, revivals: u64) {
        if std::mem::replace(&mut self.revivals, revivals) != revivals {
            self.allocator.wake_all();
        }
    }

    /// Applies the changes since the last refresh.
    pub fn refresh(&mut self, cluster: &Cluster<'_>, mut touched: Touched, now: Option<Millis>) {
        let changes = cluster.registry.changes_since(self.mark);
        let mut rules_changed = true;
        match changes.filter(|_| !self.is_outdated) {
            Some(changes) => {
                rules_changed = changes.rules;
                touched.peers.extend(changes.agents);
                touched.frameworks.extend(changes.frameworks);
            }
            None => {
                let before = std::mem::replace(self, Self::new(self.options.clone())).supply;
                let supply = Arc::make_mut(&mut self.supply);
                (supply.serial, supply.revision) = (before.serial + 1, before.revision + 1);
                let registry = cluster.registry;
                touched
                    .peers
                    .extend(registry.agents().map(|agent| agent.id.clone()));
                let frameworks = registry.frameworks();
                touched
                    .frameworks
                    .extend(frameworks.map(|framework| framework.id.clone()));
                touched
                    .roles
                    .extend(cluster.offers.roles().map(|(role, _)| role.clone()));
            }
        }
        self.mark = cluster.registry.journal_mark();
        self.changed_roles = touched.roles;
        let schedule = &cluster.registry.maintenance().schedule;
        if !Arc::ptr_eq(&self.schedule, schedule) {
            self.schedule = Arc::clone(schedule);
            touched.agents.extend(self.supply.agents.keys().cloned());
        }
        let total = self.total.clone();
        for id in touched.agents.union(&touched.peers) {
            self.refresh_supply(cluster, id, now);
        }
        // An offer changes none of these sums, and most changes are offers.
        for id in &touched.peers {
            self.refresh_sums(cluster, id);
        }
        if self.total != total {
            self.allocator.set_total(&self.total);
        }
        for id in &touched.frameworks {
            self.refresh_framework(cluster, id);
        }
        if rules_changed {
            self.refresh_weights_and_quotas(cluster);
        }
        for role in std::mem::take(&mut self.changed_roles) {
            self.refresh_role(cluster, &role);
        }
        if !(touched.agents.is_empty() && touched.peers.is_empty()) {
            let free = self.allocator.free();
            if (&self.supply.total, &self.supply.free) != (&self.total, &free) {
                let supply = Arc::make_mut(&mut self.supply);
                (supply.total, supply.free) = (self.total.clone(), free);
            }
        }
    }

    /// Sets the roles whose jobs come before the next framework on an agent.
    pub fn set_turn(&mut self, id: &AgentId, turn: Option<Vec<Role>>) {
        if let Some(stock) = self.supply.agents.get(id).filter(|it| it.turn != turn) {
            let stock = Stock {
                turn,
                ..stock.clone()
            };
            Arc::make_mut(&mut self.supply).set_stock(id, Some(stock));
        }
    }

    fn set_usage(&mut self, role: &Role, usage: Option<RoleUsage>) {
        if self.supply.roles.get(role) == usage.as_ref() {
            return;
        }
        let supply = Arc::make_mut(&mut self.supply);
        supply.serial += 1;
        match usage {
            Some(usage) => supply.roles.insert_mut(role.clone(), usage),
            None => drop(supply.roles.remove_mut(role)),
        }
    }

    /// Tells the allocator and the job runner what is free on an agent.
    fn refresh_supply(&mut self, cluster: &Cluster<'_>, id: &AgentId, now: Option<Millis>) {
        let agent = cluster.registry.agent(id);
        let offerable = agent.and_then(|agent| cluster.supply(agent));
        let old = self.supply.agents.get(id);
        let free = offerable.as_ref().map(|(it, _)| &it.available);
        let mut stock = agent.map(|agent| cluster.stock(agent, free));
        if let Some((stock, old)) = stock.as_mut().zip(old) {
            stock.turn.clone_from(&old.turn);
            let has_released = stock.framework_cpus < old.framework_cpus;
            stock.released_at = now.filter(|_| has_released).or(old.released_at);
        }
        if old != stock.as_ref() {
            Arc::make_mut(&mut self.supply).set_stock(id, stock);
        }
        let kept = agent.map(|it| cluster.kept(it)).unwrap_or_default();
        if self.supply.kept_on(id) != kept {
            let supply = Arc::make_mut(&mut self.supply);
            supply.serial += 1;
            supply.set_kept(id, kept);
        }
        match offerable {
            Some((supply, capacity)) => self.allocator.set_agent(supply, capacity),
            None => self.allocator.remove_agent(id),
        }
    }

    /// Updates an agent's part of the cluster's total, and of what the roles reserve and hold.
    fn refresh_sums(&mut self, cluster: &Cluster<'_>, id: &AgentId) {
        let known = cluster
            .registry
            .agent(id)
            .filter(|agent| agent.is_reachable());
        let total = known.map(|agent| agent.total.clone()).unwrap_or_default();
        let mut held = cluster.agents.peer(id).map(held_by).unwrap_or_default();
        held.extend(
            self.supply
                .kept_on(id)
                .iter()
                .flat_map(|it| it.charged.clone()),
        );
        let part = self.agents.entry(id.clone()).or_default();
        if part.total != total {
            self.total -= &part.amounts;
            part.amounts = total.quantities();
            self.total += &part.amounts;
            let reserved = total.reserved_quantities().into_iter().collect();
            let before = std::mem::replace(&mut part.reserved, reserved);
            replace(
                &mut self.roles,
                &mut self.changed_roles,
                &before,
                &part.reserved,
            );
            part.total = total;
        }
        if part.held != held {
            let before = std::mem::replace(&mut part.held, held);
            replace(
                &mut self.roles,
                &mut self.changed_roles,
                &before,
                &part.held,
            );
        }
        if part.total.is_empty() && part.held.is_empty() {
            self.agents.remove(id);
        }
    }

    fn refresh_framework(&mut self, cluster: &Cluster<'_>, id: &FrameworkId) {
        let known = cluster.registry.framework(id);
        let part = known.map(|known| FrameworkPart {
            used: known.used.clone(),
            charged: known.charged.clone(),
            wanted: cluster.wanted(known).cloned().collect(),
            is_job_runner: known.is_job_runner,
        });
        let before = match &part {
            Some(part) => self.frameworks.insert(id.clone(), part.clone()),
            None => self.frameworks.remove(id),
        };
        self.count(before.as_ref(), false);
        self.count(part.as_ref(), true);
        let wanted = part.map(|part| part.wanted).unwrap_or_default();
        for role in before
            .iter()
            .flat_map(|before| before.wanted.difference(&wanted))
        {
            self.allocator.remove_framework(role, id);
        }
        match known.filter(|_| !wanted.is_empty()) {
            Some(known) => self.update_demand(cluster, known, &wanted),
            None => self.constraints.forget(id),
        }
        let reach = known.filter(|_| !wanted.is_empty()).map(|known| Reach {
            roles: wanted,
            gets_gpu_agents: known.capabilities.gpu_resources || !self.options.filter_gpu_resources,
            region: (cluster.region.filter(|_| !known.capabilities.region_aware)).map(Arc::from),
            constraints: self.constraints.of(id),
        });
        if self.supply.frameworks.get(id) != reach.as_ref() {
            let supply = Arc::make_mut(&mut self.supply);
            supply.serial += 1;
            match reach {
                Some(reach) => supply.frameworks.insert_mut(id.clone(), reach),
                None => drop(supply.frameworks.remove_mut(id)),
            }
        }
    }

    fn update_demand(
        &mut self,
        cluster: &Cluster<'_>,
        framework: &Framework,
        wanted: &BTreeSet<Role>,
    ) {
        if self.constraints.compile(framework) {
            self.allocator.wake_all();
        }
        for role in wanted {
            let demand = cluster.demand(framework, role);
            self.allocator.set_framework(role, &framework.id, &demand);
        }
    }

    fn count(&mut self, part: Option<&FrameworkPart>, is_added: bool) {
        let Some(part) = part else { return };
        for (role, used) in &part.used {
            let sums = self.roles.entry(role.clone()).or_default();
            change(&mut sums.used, used, is_added);
            if part.is_job_runner {
                change(&mut sums.used_by_jobs, used, is_added);
            }
            self.changed_roles.insert(role.clone());
        }
        for (role, charged) in &part.charged {
            let sums = self.roles.entry(role.clone()).or_default();
            change(&mut sums.charged, charged, is_added);
            if part.is_job_runner {
                change(&mut sums.charged_to_jobs, charged, is_added);
            }
            self.changed_roles.insert(role.clone());
        }
        for role in &part.wanted {
            let sums = self.roles.entry(role.clone()).or_default();
            if is_added {
                sums.wanted += 1;
            } else {
                sums.wanted -= 1;
            }
            self.changed_roles.insert(role.clone());
        }
    }

    /// Rereads all weights and quotas, which is cheap because there are few.
    fn refresh_weights_and_quotas(&mut self, cluster: &Cluster<'_>) {
        let weighted = cluster.registry.weights().map(|(role, _)| role.clone());
        let limited = cluster.registry.quotas().map(|(role, _)| role.clone());
        let ruled: BTreeSet<Role> = weighted.chain(limited).collect();
        let before = std::mem::replace(&mut self.ruled, ruled);
        self.changed_roles.extend(before);
        self.changed_roles.extend(self.ruled.iter().cloned());
        for role in &self.ruled {
            let quota = cluster
                .registry
                .quota(role)
                .map(|quota: &_| quota_of(quota as &Quota));
            self.allocator
                .set_weight(role, cluster.registry.weight(role));
            self.allocator.set_quota(role, quota.as_ref());
        }
    }

    fn refresh_role(&mut self, cluster: &Cluster<'_>, role: &Role) {
        let sums = self.roles.entry(role.clone()).or_default();
        let offered = cluster.offers.in_role(role);
        let is_idle = sums.wanted == 0
            && sums.used.is_empty()
            && sums.charged.is_empty()
            && offered.is_none();
        if is_idle {
            self.roles.remove(role);
        }
        let is_ruled = self.ruled.contains(role);
        if is_idle && !is_ruled {
            self.set_usage(role, None);
            return self.allocator.remove_role(role);
        }
        let sums = self.roles.get(role).cloned().unwrap_or_default();
        let (mut allocated, mut charged) = (sums.used, sums.charged);
        if let Some((amounts, amounts_charged)) = offered {
            allocated += amounts;
            charged += amounts_charged;
        }
        let grants = cluster.policy.grants.of_role(role);
        self.allocator.set_usage(role, &allocated, grants, &charged);
        if !is_ruled {
            self.allocator
                .set_weight(role, cluster.registry.weight(role));
            self.allocator.set_quota(role, None);
        }
        let usage = RoleUsage {
            weight: cluster.registry.weight(role),
            quota: cluster.registry.quota(role).map(|it| quota_of(it)),
            allocated,
            charged,
            offered: offered.map(|(_, charged)| charged.clone()),
            allocated_to_jobs: sums.used_by_jobs,
            charged_to_jobs: sums.charged_to_jobs,
            frameworks: sums.wanted,
        };
        self.set_usage(role, Some(usage));
    }
}

/// Replaces one contribution to the roles' quota consumption.
fn replace(
    roles: &mut BTreeMap<Role, RoleSums>,
    changed: &mut BTreeSet<Role>,
    before: &ByRole,
    after: &ByRole,
) {
    for (part, is_added) in [(before, false), (after, true)] {
        for (role, amounts) in part {
            let sums = roles.entry(role.clone()).or_default();
            change(&mut sums.charged, amounts, is_added);
            changed.insert(role.clone());
        }
    }
}

fn change(sum: &mut Quantities, amounts: &Quantities, is_added: bool) {
    if is_added {
        *sum += amounts;
    } else {
        *sum -= amounts;
    }
}

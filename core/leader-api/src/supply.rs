//! The allocator's state as the job runner sees it, and the judgement of claims.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_allocator::{Accounts, Holder, RoleUsage, Vacancy};
use caprock_model::{
    AgentId, DurationMs, FrameworkId, Millis, Name, OfferId, Quantities, Resources, Role, Scalar,
};
use caprock_proto::caprock::session::{LaunchProblem, MissingFeature};
use caprock_proto::mesos::v1::{AgentInfo, Unavailability};
use caprock_registry::{FreedPorts, Map};

use crate::{Kept, Reach, ResourceClaim, quota_allows};

/// All agents and roles. Versions share their unchanged parts, so a copy costs little.
#[derive(Clone, Debug, Default)]
pub struct Supply {
    /// Grows with every change.
    pub serial: u64,
    /// Grows when an agent is added or removed, or changes in more than its use.
    pub revision: u64,
    pub agents: Map<AgentId, Stock>,
    pub roles: Map<Role, RoleUsage>,
    /// What is kept for instances of services. It is not vacant, and is charged to their roles.
    pub kept: Map<AgentId, Vec<Kept>>,
    /// The frameworks that want offers.
    pub frameworks: Map<FrameworkId, Reach>,
    /// The scalar resources of all reachable agents.
    pub total: Quantities,
    /// The unreserved, regular amounts that could be offered.
    pub free: Quantities,
    /// The resources that do not count towards shares.
    pub excluded_from_shares: Arc<BTreeSet<String>>,
}

/// Whether an agent accepts and keeps tasks, according to the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AgentState {
    #[default]
    Active,
    /// The agent keeps its tasks but accepts no new ones.
    Inactive,
    /// The agent's tasks have to move to other agents.
    Draining,
    /// The agent's machine is down for maintenance, so its tasks have to stop now.
    Down,
}

/// One agent of the supply.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stock {
    // Comparisons begin with the first field, so the ones that change most often come first.
    pub offers: Vec<Offered>,
    pub vacancy: Vacancy,
    pub info: Arc<AgentInfo>,
    /// Its address as `host:port`.
    pub address: Arc<str>,
    /// All of its resources, in unallocated form.
    pub total: Resources,
    pub state: AgentState,
    /// Whether its drain is waiting for jobs, and kills no task yet.
    pub is_drain_postponed: bool,
    /// Whether it runs Mesos, or a release before the previous one. Such an agent knows no orders
    /// that Caprock has added, such as to rename a volume or to extend a time limit, and runs
    /// neither lists nor jobs with a workspace, results or inputs.
    pub is_legacy: bool,
    /// The kinds of the conditions that it reports.
    pub conditions: Vec<String>,
    /// The kinds of container that it cannot start.
    pub launch_problems: Vec<LaunchProblem>,
    /// What it is not set up for.
    pub missing_features: Vec<MissingFeature>,
    /// Whether it may be claimed now: it may be offered, and owes no answer to an earlier claim.
    pub is_offerable: bool,
    pub freed_ports: FreedPorts,
    /// What the tasks of jobs use, in allocated form.
    pub used_by_jobs: Resources,
    /// Whether frameworks use any of its resources.
    pub is_shared: bool,
    /// The CPUs that frameworks use, and the running time at which they last became fewer.
    pub framework_cpus: Scalar,
    pub released_at: Option<Millis>,
    pub maintenance: Option<Window>,
    /// Set while a framework waits for the agent. Only the jobs of these roles come before it.
    pub turn: Option<Vec<Role>>,
}

/// The time for which an agent's maintenance is scheduled, on the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub start: Millis,
    pub end: Option<Millis>,
}

impl From<&Unavailability> for Window {
    fn from(window: &Unavailability) -> Self {
        let start = Millis::from(&window.start);
        let end = window.duration.map(|it| start + DurationMs::from(&it));
        Self { start, end }
    }
}

/// An outstanding offer.
#[derive(Clone, Debug, PartialEq)]
pub struct Offered {
    pub id: OfferId,
    pub role: Role,
    /// The resources, in allocated form.
    pub resources: Resources,
}

/// Why a claim cannot be granted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClaimRefusal {
    #[error("agent {0} does not accept tasks")]
    Unavailable(AgentId),
    #[error("a framework has the next turn on agent {0}")]
    Outranked(AgentId),
    #[error("agent {0} lacks {1}")]
    Taken(AgentId, Resources),
    #[error("quota does not allow that much {0}")]
    Quota(Name),
}

impl Stock {
    /// Describes an active agent on which nothing is used.
    pub fn idle(info: AgentInfo, address: &str, total: Resources) -> Self {
        Self {
            info: Arc::new(info),
            address: address.into(),
            is_offerable: true,
            vacancy: Vacancy {
                unused: total.clone(),
                ..Vacancy::default()
            },
            total,
            ..Self::default()
        }
    }

    /// Returns whether the jobs of a role have to let a framework go first.
    pub fn is_withheld_from(&self, role: &Role) -> bool {
        self.turn.as_ref().is_some_and(|it| !it.contains(role))
    }

    /// Returns whether the agent has changed in more than its use.
    fn differs_from(&self, old: &Self) -> bool {
        self.state != old.state
            || self.is_legacy != old.is_legacy
            || self.conditions != old.conditions
            || self.launch_problems != old.launch_problems
            || self.missing_features != old.missing_features
            || self.total != old.total
            || !(Arc::ptr_eq(&self.info, &old.info) || self.info == old.info)
            || (self.state == AgentState::Draining && self.is_shared != old.is_shared)
    }
}

impl Supply {
    /// Returns the shares and quotas of all roles.
    pub fn accounts(&self) -> Accounts {
        let amounts = (&self.total, &self.free);
        Accounts::new(amounts, &self.excluded_from_shares, &self.roles)
    }

    /// Adds, replaces or removes an agent, without changing any total.
    pub fn set_stock(&mut self, id: &AgentId, stock: Option<Stock>) {
        let is_revised = match (self.agents.get(id), &stock) {
            (Some(old), Some(new)) => new.differs_from(old),
            (old, new) => old.is_some() != new.is_some(),
        };
        self.serial += 1;
        self.revision += u64::from(is_revised);
        match stock {
            Some(stock) => self.agents.insert_mut(id.clone(), stock),
            None => drop(self.agents.remove_mut(id)),
        }
    }

    /// Returns the offers that have to be rescinded for a claim, each with its agent.
    ///
    /// # Errors
    /// The resources are not vacant, are offered to a framework that comes first, or exceed quota.
    pub fn judge(&self, claim: &ResourceClaim) -> Result<Vec<(AgentId, Offered)>, ClaimRefusal> {
        let (role, mut accounts) = (&claim.role, self.accounts());
        let claimed: Resources = claim.shares.values().map(|it| &it.resources).sum();
        let yielding = match claim.takes_any_offer {
            true => accounts.holders().iter().cloned().collect(),
            false => accounts.yielding(role, &claimed.quantities()),
        };
        let yields = |offer: &&Offered| yielding.contains(&offer.role);
        let mut rescinded: Vec<(AgentId, Offered)> = Vec::new();
        let kept = self.kept_for(claim).map(|(_, kept)| kept);
        for (id, share) in &claim.shares {
            let stock = self.agents.get(id).filter(|stock| stock.is_offerable);
            let stock = stock.ok_or_else(|| ClaimRefusal::Unavailable(id.clone()))?;
            if stock.is_withheld_from(role) && kept.is_none() {
                return Err(ClaimRefusal::Outranked(id.clone()));
            }
            let mut vacancy = stock.vacancy.clone();
            if let Some(kept) = kept {
                vacancy.unused += &kept.taken;
            }
            let mut lacking = vacancy.lacks(role, &share.resources);
            for offer in stock.offers.iter().filter(yields) {
                let mut larger = vacancy.clone();
                larger.give(&offer.resources.unallocated(), Holder::Offer);
                let still_lacking = larger.lacks(role, &share.resources);
                if still_lacking != lacking {
                    (vacancy, lacking) = (larger, still_lacking);
                    accounts.change(&offer.role, &offer.resources, Holder::Offer, false);
                    rescinded.push((id.clone(), offer.clone()));
                }
            }
            if !lacking.is_empty() {
                return Err(ClaimRefusal::Taken(id.clone(), lacking));
            }
        }
        if kept.is_some_and(|it| quota_allows(&accounts, (role, &claimed.charged()), &it.charged)) {
            return Ok(rescinded);
        }
        // Offers count against quota, so those of other agents may have to go too.
        let (charged, none) = (claimed.charged(), BTreeSet::new());
        let agents = self.agents.iter().filter(|_| !yielding.is_empty());
        let mut offers = agents.flat_map(|(id, it)| it.offers.iter().map(move |offer| (id, offer)));
        loop {
            let shortages = accounts.shortages(role, &charged, &none);
            let Some(first) = shortages.first() else {
                return Ok(rescinded);
            };
            let helps = |(_, offer): &(&AgentId, &Offered)| {
                let freed = offer.resources.charged();
                yields(offer)
                    && (shortages.iter()).any(|it| it.is_eased_by(role, &offer.role, &freed))
                    && rescinded.iter().all(|(_, other)| other.id != offer.id)
            };
            let next = offers.find(helps);
            let (id, offer) = next.ok_or_else(|| ClaimRefusal::Quota(first.name.clone()))?;
            accounts.change(&offer.role, &offer.resources, Holder::Offer, false);
            rescinded.push((id.clone(), offer.clone()));
        }
    }

    /// Grants a claim in this copy alone, to find out what would follow from it.
    ///
    /// # Errors
    /// As for [`Supply::judge`].
    pub fn grant(&mut self, claim: &ResourceClaim) -> Result<(), ClaimRefusal> {
        for (agent, offer) in self.judge(claim)? {
            self.change(&agent, &offer.resources, Holder::Offer, false);
            if let Some(stock) = self.agents.get_mut(&agent) {
                stock.offers.retain(|other| other.id != offer.id);
            }
        }
        if let Some((agent, &Kept { instance, .. })) = self.kept_for(claim) {
            self.release(agent, |it| it == instance);
        }
        for (agent, share) in &claim.shares {
            let resources = share.resources.allocated_to(&claim.role);
            self.change(agent, &resources, Holder::Jobs, true);
        }
        Ok(())
    }

    /// Adds or removes allocated resources in this copy alone.
    pub fn change(&mut self, agent: &str, resources: &Resources, holder: Holder, is_taken: bool) {
        let Some(stock) = self.agents.get_mut(agent) else {
            return;
        };
        self.serial += 1;
        let free = match stock.is_offerable {
            true => resources.charged(),
            false => Quantities::new(),
        };
        let of_jobs = resources.filter(|_| holder == Holder::Jobs);
        if is_taken {
            stock.vacancy.take(&resources.unallocated(), holder);
            stock.used_by_jobs += of_jobs;
            self.free -= &free;
        } else {
            stock.vacancy.give(&resources.unallocated(), holder);
            stock.used_by_jobs -= of_jobs;
            self.free += &free;
        }
        for (role, part) in resources.allocations() {
            let mut usage = self.roles.get(&role).cloned().unwrap_or_default();
            usage.change(&part, holder, is_taken);
            self.roles.insert_mut(role, usage);
        }
    }
}

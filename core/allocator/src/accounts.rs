//! Shares, quotas and guarantees for the jobs that claim resources instead of receiving offers.
//!
//! [`Accounts`] uses the same book as a cycle. The job runner places its queue on one copy, and the
//! leader judges each claim on another, so the two disagree only if the cluster has changed.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{FrameworkId, Name, Quantities, Resources, Role, Scalar};

use crate::book::Book;
use crate::faults::{self, Fault};
use crate::quota::{Allowance, Quotas, Subject};
use crate::request::{Options, Quota};
use crate::vacancy::Holder;

/// What one role holds and is entitled to, without its subroles.
#[derive(Clone, Debug, PartialEq)]
pub struct RoleUsage {
    /// The divisor of its share.
    pub weight: f64,
    /// Its quota, which takes effect only for a top-level role.
    pub quota: Option<Quota>,
    /// Everything that is used or offered in the role.
    pub allocated: Quantities,
    /// Its consumption of quota.
    pub charged: Quantities,
    /// The part of `charged` that is only offered; `None` if the role has no offers.
    pub offered: Option<Quantities>,
    /// The part of `allocated` that jobs use.
    pub allocated_to_jobs: Quantities,
    /// The part of `charged` that jobs use.
    pub charged_to_jobs: Quantities,
    /// The number of frameworks that want offers in the role.
    pub frameworks: usize,
}

impl Default for RoleUsage {
    fn default() -> Self {
        Self {
            weight: 1.0,
            quota: None,
            allocated: Quantities::new(),
            charged: Quantities::new(),
            offered: None,
            allocated_to_jobs: Quantities::new(),
            charged_to_jobs: Quantities::new(),
            frameworks: 0,
        }
    }
}

impl RoleUsage {
    /// Adds or removes resources.
    pub fn change(&mut self, resources: &Resources, holder: Holder, is_taken: bool) {
        let apply = |sum: &mut Quantities, amounts: &Quantities| match is_taken {
            true => *sum += amounts,
            false => *sum -= amounts,
        };
        let (amounts, charged) = (resources.quantities(), resources.charged());
        apply(&mut self.allocated, &amounts);
        apply(&mut self.charged, &charged);
        match holder {
            Holder::Offer => apply(self.offered.get_or_insert_default(), &charged),
            Holder::Jobs => {
                apply(&mut self.allocated_to_jobs, &amounts);
                apply(&mut self.charged_to_jobs, &charged);
            }
        }
    }
}

/// A resource of which quota does not allow a role to take the wanted amount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The resource.
    pub name: Name,
    /// The amount that the role may take.
    pub allowed: Scalar,
    /// Whether the cause is the role's limit, and not the guarantee of another role.
    pub is_limit: bool,
}

impl Shortage {
    /// Returns whether it helps `role` if `holder` gives up these charged amounts.
    pub fn is_eased_by(&self, role: &Role, holder: &Role, charged: &Quantities) -> bool {
        !charged.of(&self.name).is_zero()
            && (!self.is_limit || role.top_level() == holder.top_level())
    }
}

/// The shares and quotas of all roles.
#[derive(Clone, Debug)]
pub struct Accounts {
    book: Book,
    roles: BTreeMap<Role, RoleUsage>,
    /// The roles that have offers.
    holders: Vec<Role>,
    /// An ID that is not in the book, which has no frameworks here.
    nobody: FrameworkId,
}

impl Accounts {
    /// Creates the accounts of a cluster. `free` is the part of `total` that is unreserved, and
    /// could be offered. The `excluded` resources do not count towards shares.
    pub fn new<'a>(
        (total, free): (&Quantities, &Quantities),
        excluded: &BTreeSet<String>,
        roles: impl IntoIterator<Item = (&'a Role, &'a RoleUsage)>,
    ) -> Self {
        let mut book = Book::new(&Options::default());
        book.dimensions.set_totals(total, excluded);
        let free = book.dimensions.vector(free);
        book.quotas.change_free(&free);
        let (mut all, mut holders) = (BTreeMap::new(), Vec::new());
        for (role, usage) in roles {
            book.set_weight(role, usage.weight);
            book.set_usage(role, &usage.allocated, 0, &usage.charged);
            book.set_quota(role, usage.quota.as_ref());
            holders.extend(usage.offered.as_ref().map(|_| role.clone()));
            all.insert(role.clone(), usage.clone());
        }
        book.quotas.prepare(&book.dimensions);
        Self {
            book,
            roles: all,
            holders,
            nobody: FrameworkId::default(),
        }
    }

    /// Adds or removes resources that a role holds on an agent that may be offered.
    pub fn change(&mut self, role: &Role, resources: &Resources, holder: Holder, is_taken: bool) {
        let usage = self.roles.entry(role.clone()).or_default();
        usage.change(resources, holder, is_taken);
        self.book.record(role, &self.nobody, resources, is_taken);
        let mut free = self.book.dimensions.vector(&resources.charged());
        if is_taken {
            free.iter_mut().for_each(|amount| *amount = -*amount);
        }
        self.book.quotas.change_free(&free);
        self.book.quotas.prepare(&self.book.dimensions);
    }

    /// Adds amounts that a role is going to get to its share, but not to its quota.
    pub fn expect(&mut self, role: &Role, amounts: &Quantities) {
        self.book.shift_share(role, amounts, 1);
    }

    /// Compares two roles by their weighted shares. The lesser one is served first.
    pub fn order(&self, one: &str, other: &str) -> Ordering {
        self.book.tree.compare_roles(one, other)
    }

    /// Does the same as if the first role had given back some amounts.
    pub fn order_without(&mut self, (one, amounts): (&Role, &Quantities), other: &str) -> Ordering {
        self.book.shift_share(one, amounts, -1);
        let order = self.order(one, other);
        self.book.shift_share(one, amounts, 1);
        order
    }

    /// Raises the limits that apply to a role, and the free amounts from which all guarantees are
    /// met, or takes that back.
    pub fn shift_quota(
        &mut self,
        role: &Role,
        (limits, free): (&Quantities, &Quantities),
        is_added: bool,
    ) {
        let sign = if is_added { 1 } else { -1 };
        let top = Role::from(role.top_level());
        if let Some(quota) = self.roles.get_mut(&top).and_then(|it| it.quota.as_mut()) {
            for (name, limit) in &mut quota.limits {
                limit.0 += sign * limits.of(name).0;
            }
            self.book.set_quota(&top, Some(quota));
        }
        let mut free = self.book.dimensions.vector(free);
        free.iter_mut().for_each(|amount| *amount *= sign);
        self.book.quotas.change_free(&free);
        self.book.quotas.prepare(&self.book.dimensions);
    }

    /// Returns whether any of these amounts would go towards a guarantee that is not met.
    pub fn is_owed(&self, role: &str, wanted: &Quantities) -> bool {
        self.book.is_owed(role, wanted)
    }

    /// Returns the roles that have offers.
    pub fn holders(&self) -> &[Role] {
        &self.holders
    }

    /// Returns the roles whose offers are rescinded if a job in `role` needs them: those that a
    /// cycle would serve after it. The usable part of their offers counts towards their shares.
    pub fn yielding(&self, role: &Role, wanted: &Quantities) -> BTreeSet<Role> {
        if self.holders.is_empty() || faults::is(Fault::NeverRescind) {
            return BTreeSet::new();
        }
        let mut book = self.book.clone();
        for holder in &self.holders {
            book.shift_share(holder, &self.unusable(holder, wanted), -1);
        }
        let yields = |holder: &&Role| match self.roles.get(role).filter(|_| *holder == role) {
            Some(usage) => {
                let share = |amounts| book.dimensions.share_of(amounts);
                let others = usage.allocated.clone() - &usage.allocated_to_jobs;
                let others = others - &self.unusable(role, wanted);
                share(&usage.allocated_to_jobs) < share(&others) / usage.frameworks.max(1) as f64
            }
            None => book.precedes(role, wanted, holder),
        };
        self.holders.iter().filter(yields).cloned().collect()
    }

    /// Returns the roles in which frameworks want offers, each with whether a job in `role` gets
    /// these amounts before them. Only what they use counts here, and not what they are offered.
    pub fn frameworks(&self, role: &Role, wanted: &Quantities) -> Vec<(Role, bool)> {
        let wanting: Vec<_> = self.roles.iter().filter(|it| it.1.frameworks > 0).collect();
        if wanting.is_empty() {
            return Vec::new();
        }
        let mut book = self.book.clone();
        for (holder, usage) in &self.roles {
            if let Some(offered) = &usage.offered {
                book.shift_share(holder, offered, -1);
            }
        }
        let is_behind = |other: &Role, usage: &RoleUsage| {
            if other != role {
                return book.precedes(role, wanted, other);
            }
            let offered = usage.offered.clone().unwrap_or_default();
            let others = usage.allocated.clone() - &usage.allocated_to_jobs - &offered;
            let share = |amounts| book.dimensions.share_of(amounts);
            share(&usage.allocated_to_jobs) < share(&others) / usage.frameworks as f64
        };
        let each = wanting.into_iter();
        each.map(|(other, usage)| (other.clone(), is_behind(other, usage)))
            .collect()
    }

    /// Returns what a role is offered beyond the share of the scarcest wanted resource in its
    /// offers. One free CPU is offered with all of the agent's unused memory and disk. If those
    /// counted, the framework would seem to be above its share, and lose that CPU at once.
    fn unusable(&self, holder: &Role, wanted: &Quantities) -> Quantities {
        let Some(offered) = self.roles.get(holder).and_then(|it| it.offered.as_ref()) else {
            return Quantities::new();
        };
        let shares = offered.iter().map(|(name, amount)| {
            let alone = [(name.clone(), amount)].into_iter().collect();
            (name, amount, self.book.dimensions.share_of(&alone))
        });
        let shares: Vec<_> = shares.filter(|it| it.2 > 0.0).collect();
        let contested = shares.iter().filter(|it| !wanted.of(it.0).is_zero());
        let least = contested.map(|it| it.2).fold(f64::INFINITY, f64::min);
        let beyond = shares.into_iter().filter(|it| it.2 > least);
        let excess = |(name, amount, share): (&Name, Scalar, f64)| {
            let usable = Scalar::from_f64(amount.to_f64() * least / share);
            (name.clone(), amount.minus_clamped(usable))
        };
        beyond.map(excess).collect()
    }

    /// Returns what keeps a role from taking these unreserved amounts, even if the offers of the
    /// `yielding` roles are rescinded. The quota of a top-level role applies to its subroles.
    pub fn shortages(
        &self,
        role: &Role,
        wanted: &Quantities,
        yielding: &BTreeSet<Role>,
    ) -> Vec<Shortage> {
        let shortages = self.shortages_in(&self.book.quotas, role, wanted);
        // Rescinding an offer also causes a shortage if its role needs it for a guarantee.
        if yielding.is_empty() || (shortages.is_empty() && !self.book.quotas.has_guarantees()) {
            return shortages;
        }
        let (mut quotas, dimensions) = (self.book.quotas.clone(), &self.book.dimensions);
        for holder in yielding {
            let offered = self.roles.get(holder).and_then(|it| it.offered.as_ref());
            if let Some((top, offered)) = self.book.tree.top_of(holder).zip(offered) {
                quotas.transfer(top, &dimensions.known(offered), false);
            }
        }
        quotas.prepare(dimensions);
        self.shortages_in(&quotas, role, wanted)
    }

    fn shortages_in(&self, quotas: &Quotas, role: &Role, wanted: &Quantities) -> Vec<Shortage> {
        let (top, mut allowance) = (self.book.tree.top_of(role), Allowance::default());
        let is_orphaned = role.contains('/') && faults::is(Fault::IgnoreParentGuarantee);
        let subject = Subject {
            own: top.filter(|_| !is_orphaned),
            limits: top,
        };
        quotas.allow(subject, &self.book.dimensions, &mut allowance);
        if !allowance.is_engaged {
            return Vec::new();
        }
        let shortage = |(name, amount): (&Name, Scalar)| {
            let at = self.book.dimensions.place(name)?;
            (allowance.amounts[at] < amount.0).then(|| Shortage {
                name: name.clone(),
                allowed: Scalar(allowance.amounts[at]),
                is_limit: allowance.reason(at) == crate::Reason::QuotaLimit,
            })
        };
        wanted.iter().filter_map(shortage).collect()
    }

    /// Returns the quota that applies to a role.
    pub fn quota(&self, role: &Role) -> Option<&Quota> {
        self.roles.get(role.top_level())?.quota.as_ref()
    }

    /// Returns how much of that quota is consumed.
    pub fn consumed(&self, role: &Role) -> Quantities {
        self.balance(role, |(consumed, ..)| consumed)
    }

    /// Returns the part of that quota's guarantee that is not met.
    pub fn missing(&self, role: &Role) -> Quantities {
        self.balance(role, |(_, missing, _)| missing)
    }

    fn balance(&self, role: &Role, part: fn((i64, i64, Option<i64>)) -> i64) -> Quantities {
        let Some(top) = self.book.tree.top_of(role) else {
            return Quantities::new();
        };
        let names = self.book.dimensions.names().iter().enumerate();
        let amount = |at| Scalar(part(self.book.quotas.balance(top, at)));
        names.map(|(at, name)| (name.clone(), amount(at))).collect()
    }

    /// Returns the top-level roles that have a guarantee, each with whether a framework wants
    /// offers in it.
    pub fn guaranteed(&self) -> impl Iterator<Item = (&Role, bool)> {
        self.roles.iter().filter_map(|(role, usage)| {
            let quota = usage.quota.as_ref().filter(|_| !role.contains('/'))?;
            (!quota.guarantees.is_empty()).then_some((role, usage.frameworks > 0))
        })
    }

    /// Returns how much has to be freed before these roles can be offered their guarantees. Offers
    /// to roles without a guarantee count as free, because they are answered or rescinded.
    pub fn deficit<'a>(&self, roles: impl IntoIterator<Item = &'a Role>) -> Quantities {
        let mut deficit = Quantities::new();
        for role in roles {
            deficit += &self.missing(role);
        }
        deficit - &self.available()
    }

    /// Returns the unreserved amounts that are free, or offered to roles without a guarantee.
    pub fn available(&self) -> Quantities {
        let mut available = self.book.free();
        for holder in &self.holders {
            let has_guarantee = self
                .quota(holder)
                .is_some_and(|it| !it.guarantees.is_empty());
            let offered = self.roles.get(holder).and_then(|it| it.offered.as_ref());
            if let Some(offered) = offered.filter(|_| !has_guarantee) {
                available += offered;
            }
        }
        available
    }
}

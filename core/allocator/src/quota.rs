//! Quota accounting: the consumption of top-level roles, the headroom needed for guarantees, and
//! how much of an agent a role may therefore take (Mesos: src/master/allocator/mesos).

use std::collections::BTreeSet;

use crate::allocation::Reason;
use crate::faults::{self, Fault};
use crate::request::Quota;
use crate::shares::{Dimensions, accumulate};

const UNLIMITED: i64 = i64::MAX;

/// The quota account of a top-level role and its subroles.
#[derive(Debug, Clone, Default)]
struct Account {
    guarantee: Vec<i64>,
    /// The limits. Resources beyond the end of the vector are unlimited.
    limit: Vec<i64>,
    consumed: Vec<i64>,
}

impl Account {
    fn missing(&self, at: usize) -> i64 {
        let guarantee = amount(&self.guarantee, at);
        guarantee.saturating_sub(amount(&self.consumed, at)).max(0)
    }

    fn below_limit(&self, at: usize) -> i64 {
        match self.limit.get(at) {
            None | Some(&UNLIMITED) => UNLIMITED,
            Some(limit) => limit.saturating_sub(amount(&self.consumed, at)).max(0),
        }
    }
}

fn amount(vector: &[i64], at: usize) -> i64 {
    vector.get(at).copied().unwrap_or(0)
}

/// All accounts, indexed by tree node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Quotas {
    accounts: Vec<Account>,
    guaranteed: BTreeSet<u32>,
    limited: BTreeSet<u32>,
    /// The free, unreserved, non-revocable resources on all agents.
    free: Vec<i64>,
    /// The headroom that must stay free for guarantees in the current cycle.
    required: Vec<i64>,
    /// The smallest allowances that have shrunk an offer since [`Quotas::take_loosened`] last
    /// returned true, indexed by [`Subject::slot`]. A cycle may record one for each role and agent.
    tightest: Vec<Option<(Subject, Vec<i64>)>>,
}

/// The accounts that determine a role's allowance.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Subject {
    /// The role whose guarantee it can use. The limits of that role always apply.
    pub(crate) own: Option<u32>,
    /// The role whose limits apply.
    pub(crate) limits: Option<u32>,
}

impl Subject {
    /// Returns a small number that identifies the subject.
    fn slot(self) -> usize {
        let own = usize::from(self.own.is_some());
        self.limits.map_or(0, |top| 1 + 2 * top as usize + own)
    }
}

/// The pass of a cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pass {
    /// The first pass, which satisfies guarantees.
    Guarantees,
    /// The second pass, which shares the remaining resources fairly.
    Fair,
}

/// The amount of each resource that quota allows a role to take.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    /// The allowance under both limits and headroom.
    pub(crate) amounts: Vec<i64>,
    /// The allowance under limits alone.
    by_limits: Vec<i64>,
    /// The unmet part of the role's own guarantee.
    pub(crate) missing: Vec<i64>,
    /// Whether the allowance restricts anything.
    pub(crate) is_engaged: bool,
}

impl Allowance {
    /// Returns whether a limit or the headroom restricts this resource.
    pub(crate) fn reason(&self, at: usize) -> Reason {
        if self.by_limits[at] <= self.amounts[at] {
            Reason::QuotaLimit
        } else {
            Reason::QuotaHeadroom
        }
    }
}

impl Quotas {
    /// Records that this allowance has shrunk an offer.
    pub(crate) fn note_cut(&mut self, subject: Subject, allowance: &Allowance) {
        let slot = subject.slot();
        if self.tightest.len() <= slot {
            self.tightest.resize(slot + 1, None);
        }
        let (_, tightest) = self.tightest[slot].get_or_insert_with(|| (subject, Vec::new()));
        tightest.resize(allowance.amounts.len(), UNLIMITED);
        for (tightest, amount) in tightest.iter_mut().zip(&allowance.amounts) {
            *tightest = (*tightest).min(*amount);
        }
    }

    /// Returns whether an allowance that has shrunk an offer is larger now. If so, all such
    /// allowances are forgotten, and the caller must visit their agents again.
    pub(crate) fn take_loosened(&mut self, dimensions: &Dimensions) -> bool {
        self.prepare(dimensions);
        let mut now = Allowance::default();
        let is_loosened = self.tightest.iter().flatten().any(|(subject, tightest)| {
            self.allow(*subject, dimensions, &mut now);
            let mut amounts = now.amounts.iter().zip(tightest);
            !now.is_engaged || amounts.any(|(now, tightest)| now > tightest)
        });
        if is_loosened {
            self.tightest.clear();
        }
        is_loosened
    }

    fn account(&mut self, top: u32) -> &mut Account {
        let at = top as usize;
        if self.accounts.len() <= at {
            self.accounts.resize_with(at + 1, Account::default);
        }
        &mut self.accounts[at]
    }

    pub(crate) fn set_quota(
        &mut self,
        top: u32,
        quota: Option<&Quota>,
        dimensions: &mut Dimensions,
    ) {
        self.guaranteed.remove(&top);
        self.limited.remove(&top);
        let mut guarantee = Vec::new();
        let mut limit = Vec::new();
        if let Some(quota) = quota {
            guarantee = dimensions.vector(&quota.guarantees);
            for (name, most) in &quota.limits {
                let at = dimensions.intern(name);
                if limit.len() <= at {
                    limit.resize(at + 1, UNLIMITED);
                }
                limit[at] = most.0.max(0);
            }
        }
        if !guarantee.is_empty() {
            self.guaranteed.insert(top);
        }
        if !limit.is_empty() {
            self.limited.insert(top);
        }
        let account = self.account(top);
        account.guarantee = guarantee;
        account.limit = limit;
    }

    /// Adjusts a role's quota consumption outside a cycle.
    pub(crate) fn consume(&mut self, top: u32, change: &[i64]) {
        accumulate(&mut self.account(top).consumed, change);
    }

    /// Removes a role's quota account.
    pub(crate) fn forget(&mut self, top: u32) {
        self.guaranteed.remove(&top);
        self.limited.remove(&top);
        *self.account(top) = Account::default();
    }

    /// Adjusts the total of free resources.
    pub(crate) fn change_free(&mut self, change: &[i64]) {
        accumulate(&mut self.free, change);
    }

    /// Moves amounts between the free resources and a role's consumption, outside a cycle.
    pub(crate) fn transfer(&mut self, top: u32, amounts: &[i64], is_taken: bool) {
        let negated: Vec<i64> = amounts.iter().map(|amount| -amount).collect();
        let (consumed, free) = match is_taken {
            true => (amounts, &negated[..]),
            false => (&negated[..], amounts),
        };
        self.consume(top, consumed);
        self.change_free(free);
    }

    /// Returns the total of free resources.
    pub(crate) fn free(&self) -> &[i64] {
        &self.free
    }

    /// Returns whether any role has a guarantee. Free resources need to be tracked only then.
    pub(crate) fn has_guarantees(&self) -> bool {
        !self.guaranteed.is_empty()
    }

    /// Prepares the accounts for a new cycle.
    pub(crate) fn prepare(&mut self, dimensions: &Dimensions) {
        self.required.clear();
        self.required.resize(dimensions.len(), 0);
        if faults::is(Fault::ForgetGuarantees) {
            return;
        }
        for top in &self.guaranteed {
            let account = &self.accounts[*top as usize];
            for (at, required) in self.required.iter_mut().enumerate() {
                *required = required.saturating_add(account.missing(at));
            }
        }
    }

    /// Returns whether any guarantee is unmet.
    pub(crate) fn is_anything_missing(&self) -> bool {
        self.required.iter().any(|required| *required > 0)
    }

    /// Returns whether the guarantee of this role is not met.
    pub(crate) fn is_missing(&self, top: u32) -> bool {
        self.guaranteed.contains(&top) && {
            let account = &self.accounts[top as usize];
            (0..account.guarantee.len()).any(|at| account.missing(at) > 0)
        }
    }

    /// Records a grant, moving its amounts from free to consumed.
    pub(crate) fn grant(&mut self, top: u32, granted: &[i64]) {
        let is_guaranteed = self.guaranteed.contains(&top);
        if is_guaranteed {
            let account = &self.accounts[top as usize];
            for (at, granted) in granted.iter().enumerate() {
                if let Some(required) = self.required.get_mut(at) {
                    *required -= account.missing(at).min(*granted);
                }
            }
        }
        self.consume(top, granted);
        for (free, granted) in self.free.iter_mut().zip(granted) {
            *free = free.saturating_sub(*granted);
        }
    }

    /// Computes how much a role's frameworks may take now.
    pub(crate) fn allow(
        &self,
        Subject { own, limits }: Subject,
        dimensions: &Dimensions,
        allowance: &mut Allowance,
    ) {
        let limits = limits.filter(|top| self.limited.contains(top));
        let limits = limits.filter(|_| !faults::is(Fault::IgnoreLimits));
        allowance.is_engaged = limits.is_some() || self.is_anything_missing();
        if !allowance.is_engaged {
            return;
        }
        let own = own.filter(|top| self.guaranteed.contains(top));
        let own = own.map(|top| &self.accounts[top as usize]);
        let limits = limits.map(|top| &self.accounts[top as usize]);
        allowance.amounts.clear();
        allowance.by_limits.clear();
        allowance.missing.clear();
        for at in 0..dimensions.len() {
            let missing = own.map_or(0, |account| account.missing(at));
            let below_limit = limits.map_or(UNLIMITED, |account| account.below_limit(at));
            let required = amount(&self.required, at);
            let by_headroom = if required > 0 && !faults::is(Fault::IgnoreHeadroom) {
                // The role may use the headroom that is kept for its own guarantee.
                let surplus = amount(&self.free, at).saturating_sub(required).max(0);
                surplus.saturating_add(missing)
            } else {
                UNLIMITED
            };
            allowance.amounts.push(below_limit.min(by_headroom));
            allowance.by_limits.push(below_limit);
            allowance.missing.push(missing);
        }
    }

    /// Lowers an allowance so that these amounts stay free beyond the unmet guarantees.
    pub(crate) fn keep_free(&self, kept: &[i64], allowance: &mut Allowance) {
        for (at, allowed) in allowance.amounts.iter_mut().enumerate() {
            let required = amount(&self.required, at);
            if allowance.is_engaged && required > 0 {
                let surplus = amount(&self.free, at).saturating_sub(required);
                let left = surplus.saturating_sub(amount(kept, at)).max(0);
                *allowed = left.saturating_add(allowance.missing[at]).min(*allowed);
            }
        }
    }

    /// Returns a top-level role's consumption, unmet guarantee and remaining limit for one
    /// resource.
    pub(crate) fn balance(&self, top: u32, at: usize) -> (i64, i64, Option<i64>) {
        let Some(account) = self.accounts.get(top as usize) else {
            return (0, 0, None);
        };
        let below = account.below_limit(at);
        let below = (below != UNLIMITED).then_some(below);
        (amount(&account.consumed, at), account.missing(at), below)
    }
}

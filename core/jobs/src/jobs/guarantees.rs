//! Predicts what the allocator keeps free for guarantees, and which roles have more or less than
//! theirs.

use std::collections::BTreeMap;

use caprock_model::{Name, Quantities, Resource};

use super::Jobs;
use super::usage::{Usage, Used};
use crate::cluster::Guarantee;

/// A role with a guarantee, together with its subroles.
#[derive(Debug)]
struct Account<'a> {
    guarantee: &'a Quantities,
    /// Its reservations, and the usage of other frameworks.
    fixed: Quantities,
    used: Used,
}

impl Account<'_> {
    fn missing(&self) -> Quantities {
        self.guarantee.clone() - &self.fixed - &self.used.unreserved()
    }

    /// Returns what the role holds. Unlike quota, this includes what its jobs have borrowed.
    /// Otherwise two roles that both borrow would evict each other's tasks.
    fn held(&self) -> Quantities {
        self.used.unreserved() + &self.fixed + &self.used.borrowed
    }

    fn is_exceeded_by(&self, held: &Quantities) -> bool {
        self.guarantee
            .iter()
            .any(|(name, amount)| held.of(name) > amount)
    }
}

/// The guarantees of all roles, from the point of view of one role.
#[derive(Debug, Default)]
pub(super) struct Ledger<'a> {
    role: &'a str,
    accounts: BTreeMap<&'a str, Account<'a>>,
    /// The unreserved resources of the active agents that other frameworks leave.
    capacity: Quantities,
    /// The usage of all roles on these agents.
    used: Used,
    /// The unused reservations that the role can use.
    reserved: Quantities,
}

fn top(role: &str) -> &str {
    role.split('/').next().unwrap_or(role)
}

impl Jobs {
    /// Sets the guarantees of all top-level roles.
    pub fn set_guarantees(&mut self, guarantees: BTreeMap<String, Guarantee>) {
        self.guarantees = guarantees;
    }
}

impl<'a> Ledger<'a> {
    pub fn new(jobs: &'a Jobs, usage: &Usage<'_>, role: &'a str) -> Self {
        let mut ledger = Self {
            role,
            ..Self::default()
        };
        if jobs.guarantees.is_empty() {
            return ledger;
        }
        for (role, Guarantee { amounts, foreign }) in &jobs.guarantees {
            let account = Account {
                guarantee: amounts,
                fixed: foreign.clone(),
                used: Used::default(),
            };
            ledger.accounts.insert(role, account);
        }
        for (agent, host) in &jobs.hosts {
            let reservations = host.reservations.iter().map(|(total, _)| total);
            for (owner, amounts) in reservations
                .chain([&host.volumes])
                .flat_map(|it| it.reserved_quantities())
            {
                if let Some(account) = ledger.accounts.get_mut(top(&owner)) {
                    account.fixed += &amounts;
                }
            }
            if host.accepts_tasks() {
                let is_own = |it: &Resource| !it.is_unreserved() && it.is_available_to(role);
                ledger.reserved +=
                    &(host.left_of(is_own).unwrap_or_default() - &usage.on(agent).reserved);
                ledger.capacity += &host.unreserved();
                ledger.used.change(usage.on(agent), true);
            }
        }
        for (role, used) in &usage.totals {
            if let Some(account) = ledger.accounts.get_mut(top(role)) {
                account.used.change(used, true);
            }
        }
        ledger
    }

    /// Adds or removes tasks of any role.
    pub fn change(&mut self, role: &str, by: &Used, is_added: bool) {
        self.used.change(by, is_added);
        if let Some(account) = self.accounts.get_mut(top(role)) {
            account.used.change(by, is_added);
        }
        match (role == self.role, is_added) {
            (true, true) => self.reserved -= &by.reserved,
            (true, false) => self.reserved += &by.reserved,
            (false, _) => {}
        }
    }

    /// Returns a resource that the allocator would not offer in this amount, and a role for whose
    /// guarantee it is kept.
    pub fn withheld<'d>(&self, demand: &'d Quantities) -> Option<(&'d Name, &'a str)> {
        if self.accounts.is_empty() {
            return None;
        }
        let free = self.capacity.clone() - &self.used.unreserved();
        let surplus = self
            .accounts
            .values()
            .fold(free, |free, it| free - &it.missing());
        // As in the allocator, subroles do not receive their parent's guarantee.
        let own = self.accounts.get(self.role).map(Account::missing);
        let allowed = surplus + &own.unwrap_or_default() + &self.reserved;
        let mut short = demand
            .iter()
            .filter(|(name, amount)| *amount > allowed.of(name));
        short.find_map(|(name, _)| {
            let mut others = self.accounts.iter().filter(|(role, _)| **role != self.role);
            let (role, _) = others.find(|(_, it)| !it.missing().of(name).is_zero())?;
            Some((name, *role))
        })
    }

    /// Returns whether the role holds less than its guarantee.
    pub fn is_short(&self) -> bool {
        self.accounts
            .get(self.role)
            .is_some_and(|it| !it.held().contains(it.guarantee))
    }

    /// Returns whether a demand is for guaranteed resources, and stays within the role's guarantee.
    pub fn is_owed(&self, demand: &Quantities) -> bool {
        self.accounts.get(self.role).is_some_and(|it| {
            !it.guarantee.least(demand).is_empty() && !it.is_exceeded_by(&(it.held() + demand))
        })
    }

    /// Returns whether a role has no guarantee, or holds more than it.
    pub fn is_above(&self, role: &str) -> bool {
        self.accounts
            .get(top(role))
            .is_none_or(|it| it.is_exceeded_by(&it.held()))
    }

    /// Returns whether a role would have no claim to these resources if it lost them.
    pub fn can_spare(&self, role: &str, lost: &Quantities) -> bool {
        self.accounts.get(top(role)).is_none_or(|account| {
            let left = account.held() - lost;
            account.is_exceeded_by(&left) || left.contains(account.guarantee)
        })
    }
}

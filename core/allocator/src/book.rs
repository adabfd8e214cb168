//! The allocator's bookkeeping: the sorted roles with their frameworks, and quota accounts. It is
//! kept between cycles, and each update touches only the affected entries.

use std::collections::BTreeMap;

use caprock_model::{FrameworkId, Quantities, Resources, Role, Scalar};

use crate::allocation::Tally;
use crate::clients::Clients;
use crate::faults::{self, Fault};
use crate::quota::Quotas;
use crate::request::{FrameworkDemand, Options, Quota, RoleDemand};
use crate::shares::{Dimensions, accumulate, difference, removal};
use crate::tree::Tree;

/// The allocator's state for one role.
#[derive(Debug, Clone)]
pub(crate) struct RoleState {
    pub(crate) role: Role,
    /// The role's own leaf in the tree, followed by the node of its top-level role.
    pub(crate) leaf: u32,
    pub(crate) top: u32,
    pub(crate) is_nested: bool,
    /// The role's own quota consumption, excluding its subroles.
    charged: Vec<i64>,
    pub(crate) clients: Clients,
}

/// The state of all roles and frameworks.
#[derive(Debug, Clone)]
pub(crate) struct Book {
    pub(crate) dimensions: Dimensions,
    pub(crate) tree: Tree,
    pub(crate) quotas: Quotas,
    /// The role slots. Slots of removed roles are reused.
    pub(crate) roles: Vec<RoleState>,
    vacant: Vec<u32>,
    by_name: BTreeMap<Role, u32>,
    /// The number of the last cycle. The next field counts the agents that had free resources in
    /// it.
    pub(crate) cycle: u64,
    pub(crate) agents: u32,
}

impl Book {
    pub(crate) fn new(options: &Options) -> Self {
        let mut tree = Tree::new();
        tree.set_sorter(options.role_sorter);
        Self {
            dimensions: Dimensions::default(),
            tree,
            quotas: Quotas::default(),
            roles: Vec::new(),
            vacant: Vec::new(),
            by_name: BTreeMap::new(),
            cycle: 0,
            agents: 0,
        }
    }

    pub(crate) fn find(&self, role: &Role) -> Option<u32> {
        self.by_name.get(role).copied()
    }

    /// Returns the role's slot, adding the role if it is new.
    fn require(&mut self, role: &Role) -> u32 {
        if let Some(number) = self.by_name.get(role) {
            return *number;
        }
        let number = self.vacant.pop().unwrap_or(self.roles.len() as u32);
        let leaf = self.tree.insert(role, number);
        let state = RoleState {
            role: role.clone(),
            leaf,
            top: self.tree.top(leaf),
            is_nested: role.contains('/'),
            charged: Vec::new(),
            clients: Clients::default(),
        };
        if number as usize == self.roles.len() {
            self.roles.push(state);
        } else {
            self.roles[number as usize] = state;
        }
        self.by_name.insert(role.clone(), number);
        number
    }

    /// Adds amounts to a role's share, or subtracts them if `sign` is negative.
    pub(crate) fn shift_share(&mut self, role: &Role, amounts: &Quantities, sign: i64) {
        let number = self.require(role);
        let mut change = self.dimensions.known(amounts);
        change.iter_mut().for_each(|amount| *amount *= sign);
        let leaf = self.roles[number as usize].leaf;
        self.tree.adjust(leaf, &self.dimensions, &change, 0);
    }

    /// Returns the free, unreserved, non-revocable amounts on all agents.
    pub(crate) fn free(&self) -> Quantities {
        let amounts = self.dimensions.names().iter().zip(self.quotas.free());
        amounts
            .map(|(name, amount)| (name.clone(), Scalar(*amount)))
            .collect()
    }

    /// Returns whether any of these amounts would go towards a guarantee that is not met.
    pub(crate) fn is_owed(&self, role: &str, wanted: &Quantities) -> bool {
        let top = self.tree.top_of(role);
        top.filter(|top| self.quotas.is_missing(*top))
            .is_some_and(|top| {
                let mut places = wanted.iter().filter_map(|it| self.dimensions.place(it.0));
                places.any(|at| self.quotas.balance(top, at).1 > 0)
            })
    }

    /// Returns whether the jobs of a role get these amounts before the frameworks of another role.
    /// As in a cycle, guarantees come first and shares second.
    pub(crate) fn precedes(&self, role: &str, wanted: &Quantities, other: &str) -> bool {
        (self.is_owed(role, wanted) && !self.is_owed(other, wanted))
            || self.tree.compare_roles(role, other).is_lt()
    }

    /// Adds or replaces a role with all its frameworks.
    pub(crate) fn set_role(&mut self, role: &Role, demand: &RoleDemand) {
        self.set_weight(role, demand.weight);
        self.set_usage(role, &demand.allocated, demand.grants, &demand.charged);
        self.set_quota(role, demand.quota.as_ref());
        let number = self.require(role);
        let clients = &self.roles[number as usize].clients;
        let is_gone = |id: &&FrameworkId| !demand.frameworks.contains_key(*id);
        let gone: Vec<FrameworkId> = clients.ids().filter(is_gone).cloned().collect();
        for (id, demand) in &demand.frameworks {
            self.set_framework(role, id, demand);
        }
        for id in &gone {
            self.remove_framework(role, id);
        }
    }

    pub(crate) fn set_weight(&mut self, role: &Role, weight: f64) {
        let number = self.require(role);
        let leaf = self.roles[number as usize].leaf;
        if self.tree.weight(leaf) != weight {
            self.tree.set_weight(leaf, &self.dimensions, weight);
        }
    }

    pub(crate) fn set_usage(
        &mut self,
        role: &Role,
        allocated: &Quantities,
        grants: u64,
        charged: &Quantities,
    ) {
        let number = self.require(role);
        let state = &mut self.roles[number as usize];
        let amounts = self.dimensions.vector(allocated);
        let standing = self.tree.standing(state.leaf);
        let change = difference(&amounts, standing.amounts());
        let grants = i64::try_from(grants).unwrap_or(i64::MAX);
        let grants = grants.saturating_sub(standing.grants());
        self.tree
            .adjust(state.leaf, &self.dimensions, &change, grants);
        let charged = self.dimensions.vector(charged);
        let change = difference(&charged, &state.charged);
        self.quotas.consume(state.top, &change);
        state.charged = charged;
    }

    pub(crate) fn set_quota(&mut self, role: &Role, quota: Option<&Quota>) {
        let number = self.require(role);
        let state = &self.roles[number as usize];
        if !state.is_nested {
            self.quotas
                .set_quota(state.top, quota, &mut self.dimensions);
        }
    }

    pub(crate) fn set_framework(
        &mut self,
        role: &Role,
        id: &FrameworkId,
        demand: &FrameworkDemand,
    ) {
        let number = self.require(role);
        let state = &mut self.roles[number as usize];
        state.clients.set(id, demand, &mut self.dimensions);
        self.tree.set_active(state.leaf, true);
    }

    pub(crate) fn remove_framework(&mut self, role: &Role, id: &FrameworkId) {
        let Some(number) = self.find(role) else {
            return;
        };
        let state = &mut self.roles[number as usize];
        state.clients.remove(id);
        if state.clients.is_empty() {
            self.tree.set_active(state.leaf, false);
        }
    }

    pub(crate) fn remove_role(&mut self, role: &Role) {
        if self.find(role).is_none() {
            return;
        }
        self.set_role(role, &RoleDemand::default());
        let Some(number) = self.by_name.remove(role) else {
            return;
        };
        let state = &mut self.roles[number as usize];
        state.clients = Clients::default();
        self.vacant.push(number);
        let (leaf, top) = (state.leaf, state.top);
        self.tree.remove(leaf);
        if !self.tree.exists(top) {
            self.quotas.forget(top);
        }
    }

    /// Records resources that a framework acquired or released outside a cycle. If it wants no
    /// offers, they count only towards its role.
    pub(crate) fn record(
        &mut self,
        role: &Role,
        framework: &FrameworkId,
        resources: &Resources,
        is_taken: bool,
    ) {
        if !is_taken && faults::is(Fault::MissReleases) {
            return;
        }
        let number = self.require(role);
        let (mut amounts, mut charged) = (Vec::new(), Vec::new());
        for entry in resources {
            self.dimensions.add_entry(&mut amounts, entry);
            if entry.counts_against_quota() {
                self.dimensions.add_entry(&mut charged, entry);
            }
        }
        let state = &mut self.roles[number as usize];
        let change = |present: &[i64], part: &[i64]| {
            if is_taken {
                part.to_vec()
            } else {
                removal(present, part)
            }
        };
        let standing = self.tree.standing(state.leaf);
        let by_role = change(standing.amounts(), &amounts);
        self.tree.adjust(state.leaf, &self.dimensions, &by_role, 0);
        if let Some(index) = state.clients.find(framework) {
            let by_framework = change(state.clients.amounts(index), &amounts);
            let dimensions = &self.dimensions;
            state.clients.adjust(index, dimensions, &by_framework, 0);
        }
        let by_quota = change(&state.charged, &charged);
        accumulate(&mut state.charged, &by_quota);
        self.quotas.consume(state.top, &by_quota);
    }

    /// Applies an already charged grant to the shares that determine the allocation order.
    pub(crate) fn settle(&mut self, role: u32, client: u32, amounts: &[i64]) {
        let state = &mut self.roles[role as usize];
        state.clients.adjust(client, &self.dimensions, amounts, 1);
        self.tree.adjust(state.leaf, &self.dimensions, amounts, 1);
    }

    /// Charges a grant to the role's quota.
    pub(crate) fn charge(&mut self, role: u32, charged: &[i64]) {
        let state = &mut self.roles[role as usize];
        accumulate(&mut state.charged, charged);
        self.quotas.grant(state.top, charged);
    }

    /// Returns a framework's results from the last cycle.
    pub(crate) fn tally(&self, role: &Role, framework: &FrameworkId) -> Option<Tally> {
        let clients = &self.roles[self.find(role)? as usize].clients;
        Some(clients.tally(clients.find(framework)?, self.cycle, self.agents))
    }

    /// Returns all results from the last cycle.
    pub(crate) fn tallies(&self) -> BTreeMap<(Role, FrameworkId), Tally> {
        let mut tallies = BTreeMap::new();
        for (role, number) in &self.by_name {
            let clients = &self.roles[*number as usize].clients;
            for id in clients.ids() {
                if let Some(tally) = self.tally(role, id) {
                    tallies.insert((role.clone(), id.clone()), tally);
                }
            }
        }
        tallies
    }
}

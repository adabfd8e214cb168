//! The allocation cycle (Mesos: src/master/allocator/mesos/hierarchical.cpp). It makes two passes
//! over the agents: guarantees first, then fair shares. In each pass, every agent is offered to the
//! roles in share order, and within a role to the frameworks in share order. Frameworks that have
//! just had their turn on the agent go last.
//!
//! Jobs receive no offers. If waiting jobs come before the framework that would get an agent, the
//! cycle leaves the agent free, and reports that it is their [`JobsTurn`].

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{Quantities, Resources, Role};

use crate::allocation::{Grant, JobsTurn, Reason};
use crate::awake::Prospect;
use crate::book::Book;
use crate::entitlement::{capabilities_on, is_allocatable, receivable};
use crate::explain::{Verdict, Watch};
use crate::faults::{self, Fault};
use crate::lending;
use crate::portions::{Portions, Terms};
use crate::quota::{Pass, Subject};
use crate::request::{AgentSupply, Options};
use crate::restrictions::{Restrictions, has_volume, reason_against};
use crate::shuffle::Random;
use crate::tree::Walk;

/// An agent that may be offered.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) supply: &'a AgentSupply,
    /// The agent's total resources, if known.
    pub(crate) capacity: Option<&'a Quantities>,
}

/// The recipient of a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Owner {
    role: u32,
    client: u32,
}

/// One cycle over some agents.
pub(crate) struct Cycle<'a> {
    book: &'a mut Book,
    options: &'a Options,
    restrictions: &'a dyn Restrictions,
    candidates: &'a [Candidate<'a>],
    random: Random,
    walk: Walk,
    portions: Portions,
    /// Whether the bookings of jobs have reduced the current portions.
    is_booked: bool,
    /// The headroom that waiting jobs have booked, by the roles that are exempt from it.
    booked_headroom: BTreeMap<&'a BTreeSet<Role>, Quantities>,
    /// The remaining resources of each candidate.
    rest: Vec<Resources>,
    prospects: Vec<Prospect>,
    grants: Vec<Grant>,
    /// The recipient of each grant.
    owners: Vec<Owner>,
    /// Each candidate's grants from the guarantee pass. It is empty if that pass was skipped.
    early: Vec<(usize, usize)>,
    /// The current agent's grants that do not count towards shares yet. Their amounts are stored as
    /// concatenated vectors.
    unsettled: Vec<Owner>,
    unsettled_amounts: Vec<i64>,
    /// The frameworks that go last on the current agent.
    deferred: Vec<Owner>,
    /// The agents that are left to jobs, each with its position and its free resources.
    turns: Vec<(usize, Resources, JobsTurn)>,
    /// What those agents add to the share of each role until the end of the cycle.
    expected: BTreeMap<Role, Quantities>,
    charged: Vec<i64>,
    amounts: Vec<i64>,
    watch: Option<&'a mut Watch>,
}

/// The result of a cycle: its grants in order, and each candidate's remaining resources and
/// prospect.
pub(crate) struct Outcome {
    pub(crate) grants: Vec<Grant>,
    pub(crate) turns: Vec<JobsTurn>,
    pub(crate) rest: Vec<Resources>,
    pub(crate) prospects: Vec<Prospect>,
}

impl<'a> Cycle<'a> {
    pub(crate) fn new(
        book: &'a mut Book,
        options: &'a Options,
        seed: u64,
        restrictions: &'a dyn Restrictions,
        candidates: &'a [Candidate<'a>],
    ) -> Self {
        let free = |candidate: &Candidate<'_>| candidate.supply.available.clone();
        Self {
            book,
            options,
            restrictions,
            candidates,
            random: Random::new(seed),
            walk: Walk::default(),
            portions: Portions::default(),
            is_booked: false,
            booked_headroom: BTreeMap::new(),
            rest: candidates.iter().map(free).collect(),
            prospects: vec![Prospect::Refused; candidates.len()],
            grants: Vec::new(),
            owners: Vec::new(),
            early: Vec::new(),
            unsettled: Vec::new(),
            unsettled_amounts: Vec::new(),
            deferred: Vec::new(),
            turns: Vec::new(),
            expected: BTreeMap::new(),
            charged: Vec::new(),
            amounts: Vec::new(),
            watch: None,
        }
    }

    /// Records the result of each of one framework's turns.
    pub(crate) fn watch(&mut self, watch: &'a mut Watch) {
        self.watch = Some(watch);
    }

    pub(crate) fn run(mut self) -> Outcome {
        let book = &mut *self.book;
        book.cycle += 1;
        book.tree.prepare(&book.dimensions);
        book.quotas.prepare(&book.dimensions);
        let has_some = |rest: &&Resources| !rest.is_empty();
        book.agents = self.rest.iter().filter(has_some).count() as u32;
        if book.quotas.is_anything_missing() {
            let all = self.restrictions.all_booked();
            for booked in all.into_iter().filter(|it| !it.headroom.is_empty()) {
                *self.booked_headroom.entry(&booked.exempt).or_default() += &booked.headroom;
            }
            self.early = vec![(0, 0); self.candidates.len()];
            for at in self.order() {
                let first = self.grants.len();
                self.meet_guarantees(at);
                self.early[at] = (first, self.grants.len());
                self.settle();
            }
        }
        for at in self.order() {
            self.share_out(at);
            self.settle();
        }
        for (role, amounts) in std::mem::take(&mut self.expected) {
            self.book.shift_share(&role, &amounts, -1);
        }
        let mut turns = Vec::new();
        for (at, free, turn) in self.turns {
            (self.rest[at], self.prospects[at]) = (free, Prospect::Granted);
            turns.push(turn);
        }
        Outcome {
            grants: self.grants,
            turns,
            rest: self.rest,
            prospects: self.prospects,
        }
    }

    fn order(&mut self) -> impl Iterator<Item = usize> + use<> {
        let order = &self.options.placement;
        let order = order.order(self.candidates, &self.rest, &mut self.random);
        order.into_iter().map(|at| at as usize)
    }

    /// Offers one agent to the roles whose guarantees are not met.
    fn meet_guarantees(&mut self, at: usize) {
        if self.rest[at].is_empty() || !self.book.quotas.is_anything_missing() {
            return;
        }
        self.restrictions.turn_to(&self.candidates[at].supply.id);
        let mut place = 0;
        while !self.rest[at].is_empty()
            && let Some(top) = self.book.tree.next_top(place, &mut self.random)
        {
            place += 1;
            if self.book.quotas.is_missing(top)
                && let Some(role) = self.book.tree.role_of_top(top)
            {
                self.offer_to_role(Pass::Guarantees, role, at);
            }
        }
        self.offer_to_deferred(Pass::Guarantees, at);
    }

    /// Offers one agent to each framework in turn until it is exhausted. The order stays fixed
    /// meanwhile, because shares are updated only after the agent is done.
    fn share_out(&mut self, at: usize) {
        if self.rest[at].is_empty() {
            return;
        }
        self.restrictions.turn_to(&self.candidates[at].supply.id);
        self.walk.restart();
        while !self.rest[at].is_empty()
            && let Some(role) = self.book.tree.next_role(&mut self.walk, &mut self.random)
        {
            self.offer_to_role(Pass::Fair, role, at);
        }
        self.offer_to_deferred(Pass::Fair, at);
    }

    fn offer_to_deferred(&mut self, pass: Pass, at: usize) {
        for owner in std::mem::take(&mut self.deferred) {
            let top = self.book.roles[owner.role as usize].top;
            let is_due = pass == Pass::Fair || self.book.quotas.is_missing(top);
            if !is_due || !self.restart_portions(owner.role, at) {
                continue;
            }
            match self.judge(pass, owner, at) {
                Ok(_) if self.leave_to_jobs(pass, None, at) => {}
                Ok(resources) => self.give(owner, at, &resources),
                Err(reason) if pass == Pass::Fair => self.refuse(owner, at, reason),
                Err(_) => {}
            }
        }
    }

    /// Sets an agent aside if any waiting jobs come before the `next` framework, and returns
    /// whether they do. All of them come before a framework that has had its turn, which is `None`.
    fn leave_to_jobs(&mut self, pass: Pass, next: Option<Owner>, at: usize) -> bool {
        let agent = &self.candidates[at].supply.id;
        let waiting = self.restrictions.waiting_jobs(agent);
        if waiting.is_empty() {
            return false;
        }
        let (book, free) = (&*self.book, self.rest[at].quantities());
        let comes_first = |(role, used): &&(Role, Quantities)| {
            let Some(next) = next else { return true };
            let state = &book.roles[next.role as usize];
            if state.role != *role {
                return book.precedes(role, &free, &state.role);
            }
            let expected = self.expected.get(role).cloned().unwrap_or_default();
            book.dimensions.share_of(&(expected + used)) < state.clients.share(next.client)
        };
        let ahead = waiting.iter().filter(comes_first).map(|(role, _)| role);
        let ahead = ahead.filter(|role| pass == Pass::Fair || book.is_owed(role, &free));
        let roles: Vec<Role> = ahead.cloned().collect();
        let first = roles.iter().min_by(|a, b| book.tree.compare_roles(a, b));
        let Some(first) = first.cloned() else {
            return false;
        };
        // Otherwise the jobs would get the first turn on every agent of this cycle.
        self.book.shift_share(&first, &free, 1);
        *self.expected.entry(first).or_default() += &free;
        let turn = JobsTurn {
            agent: agent.clone(),
            roles,
        };
        let free = std::mem::take(&mut self.rest[at]);
        self.turns.push((at, free, turn));
        true
    }

    fn has_had_turn(&self, owner: Owner, at: usize, offered: &Resources) -> bool {
        let state = &self.book.roles[owner.role as usize];
        let framework = &state.clients.client(owner.client).id;
        let (known, agent) = (self.restrictions, &self.candidates[at].supply.id);
        known.has_had_turn(framework, &state.role, agent, offered)
    }

    fn offer_to_role(&mut self, pass: Pass, role: u32, at: usize) {
        let book = &mut *self.book;
        let state = &mut book.roles[role as usize];
        let sorter = self.options.framework_sorter;
        state.clients.prepare(book.cycle, &book.dimensions, sorter);
        if !self.restart_portions(role, at) {
            if pass == Pass::Fair {
                self.count_reserved_to_others(role, at);
            }
            return;
        }
        for place in 0..self.book.roles[role as usize].clients.len() {
            let state = &mut self.book.roles[role as usize];
            let client = state.clients.turn(place, sorter, &mut self.random);
            let owner = Owner { role, client };
            match self.judge(pass, owner, at) {
                Err(reason) => {
                    if pass == Pass::Fair {
                        self.refuse(owner, at, reason);
                    }
                    if faults::is(Fault::AskOnlyTheFirst) {
                        return;
                    }
                    continue;
                }
                Ok(resources) if self.has_had_turn(owner, at, &resources) => {
                    self.deferred.push(owner);
                    continue;
                }
                Ok(_) if self.leave_to_jobs(pass, Some(owner), at) => return,
                Ok(resources) => self.give(owner, at, &resources),
            }
            let top = self.book.roles[role as usize].top;
            let is_done = pass == Pass::Guarantees && !self.book.quotas.is_missing(top);
            if is_done || !self.restart_portions(role, at) {
                return;
            }
        }
        if self.portions.is_any_cut() {
            self.prospects[at] = self.prospects[at].max(Prospect::CutByQuota);
            let subject = self.subject(role);
            self.book.quotas.note_cut(subject, &self.portions.allowance);
        }
    }

    /// Recomputes the resources available to the role, and returns whether there are any.
    fn restart_portions(&mut self, role: u32, at: usize) -> bool {
        let state = &self.book.roles[role as usize];
        let mut free = self.rest[at].available_to(&state.role);
        if free.is_empty() {
            return false;
        }
        let unbooked = self.unbooked(&state.role, at).filter(|it| *it != free);
        self.is_booked = unbooked.is_some();
        if let Some(unbooked) = unbooked {
            free = unbooked;
            // The agent must not sleep, because an unmet guarantee may exempt the role at any time.
            self.prospects[at] = Prospect::Granted;
        }
        self.portions.restart(free);
        let (subject, allowance) = (self.subject(role), &mut self.portions.allowance);
        self.book
            .quotas
            .allow(subject, &self.book.dimensions, allowance);
        let binding = self.booked_headroom.iter();
        let binding = binding.filter(|(exempt, _)| !exempt.contains(&state.role));
        let kept = binding.fold(Quantities::new(), |sum, (_, it)| sum + it);
        if !kept.is_empty() {
            let kept = self.book.dimensions.known(&kept);
            self.book.quotas.keep_free(&kept, allowance);
        }
        true
    }

    /// Returns the role's free resources without the booked ones, or `None` if nothing is booked.
    fn unbooked(&self, role: &Role, at: usize) -> Option<Resources> {
        let bookings = self.restrictions.booked(&self.candidates[at].supply.id);
        if bookings.is_empty() {
            return None;
        }
        let mut rest = self.rest[at].clone();
        for booked in bookings {
            let is_owed = !booked.precedes_guarantees && self.book.is_owed(role, &booked.amounts);
            if !is_owed && !booked.exempt.contains(role) {
                rest -= booked.needed_from(&rest);
            }
        }
        Some(rest.available_to(role))
    }

    fn subject(&self, role: u32) -> Subject {
        let state = &self.book.roles[role as usize];
        Subject {
            // As in Mesos, subroles do not receive their parent's guarantee.
            own: (!state.is_nested).then_some(state.top),
            // Unlike in Mesos, they are bound by its limits, or any framework could evade those.
            limits: Some(state.top),
        }
    }

    /// Returns the resources to grant to the framework on this agent, or the reason for granting
    /// none.
    fn judge(&mut self, pass: Pass, owner: Owner, at: usize) -> Result<Resources, Reason> {
        let state = &self.book.roles[owner.role as usize];
        let client = state.clients.client(owner.client);
        let agent = self.candidates[at].supply;
        receivable(agent, state.is_nested, client.capabilities, self.options)?;
        let terms = Terms {
            pass,
            min_allocatable: &self.options.min_allocatable,
            dimensions: &self.book.dimensions,
        };
        let minimum = client.min_allocatable.as_deref();
        let capabilities = capabilities_on(agent, client.capabilities);
        let offer = (self.portions).offer(capabilities, minimum, &terms, &mut self.random);
        let mut offered = offer.map_err(|reason| match reason {
            Reason::BelowMinimum | Reason::NotUnderstood if self.is_booked => Reason::Earmarked,
            reason => reason,
        })?;
        if agent.lends_idle {
            offered = lending::trim(&offered);
            if !is_allocatable(&offered, minimum.unwrap_or(terms.min_allocatable)) {
                return Err(Reason::BelowMinimum);
            }
        }
        let known = self.restrictions;
        match reason_against(known, &client.id, &state.role, &agent.id, &offered) {
            Some(reason) if !faults::is(Fault::IgnoreRestrictions) => Err(reason),
            _ => Ok(offered),
        }
    }

    fn give(&mut self, owner: Owner, at: usize, resources: &Resources) {
        if !faults::is(Fault::GrantTwice) {
            take(&mut self.rest[at], resources);
        }
        if self.candidates[at].supply.lends_idle {
            self.rest[at] -= lending::counterpart(resources);
        }
        self.prospects[at] = Prospect::Granted;
        self.count_amounts(owner, at, resources);
        self.book.charge(owner.role, &self.charged);
        let state = &mut self.book.roles[owner.role as usize];
        let granted = resources.with_allocation(Some(&state.role));
        if let Some(watch) = &mut self.watch
            && watch.is_about(owner.role, owner.client)
        {
            watch.note(at, Verdict::Granted(granted.clone()));
        }
        let (first, end) = self.early.get(at).copied().unwrap_or((0, 0));
        let earlier = (first..end).find(|grant| self.owners[*grant] == owner);
        if let Some(earlier) = earlier {
            self.grants[earlier].resources += &granted;
            return;
        }
        state.clients.count_grant(owner.client);
        self.owners.push(owner);
        self.grants.push(Grant {
            framework: state.clients.client(owner.client).id.clone(),
            role: state.role.clone(),
            agent: self.candidates[at].supply.id.clone(),
            resources: granted,
        });
    }

    /// Charges a grant to quota immediately, and queues it for the share update after this agent.
    fn count_amounts(&mut self, owner: Owner, at: usize, resources: &Resources) {
        let book = &mut *self.book;
        self.charged.clear();
        self.amounts.clear();
        let state = &book.roles[owner.role as usize];
        let framework = &state.clients.client(owner.client).id;
        let agent = &self.candidates[at].supply.id;
        for entry in resources {
            if entry.counts_against_quota() {
                book.dimensions.add_entry(&mut self.charged, entry);
            }
            if !(entry.is_shared() && has_volume(self.restrictions, framework, agent, entry)) {
                book.dimensions.add_entry(&mut self.amounts, entry);
            }
        }
        self.amounts.resize(book.dimensions.len(), 0);
        self.unsettled.push(owner);
        self.unsettled_amounts.extend_from_slice(&self.amounts);
    }

    /// Applies the finished agent's grants to the shares, which sets the order for the next agent.
    fn settle(&mut self) {
        let length = self.book.dimensions.len();
        for (number, owner) in self.unsettled.drain(..).enumerate() {
            let amounts = &self.unsettled_amounts[number * length..][..length];
            self.book.settle(owner.role, owner.client, amounts);
        }
        self.unsettled_amounts.clear();
    }

    fn refuse(&mut self, owner: Owner, at: usize, reason: Reason) {
        let (first, end) = self.early.get(at).copied().unwrap_or((0, 0));
        if self.owners[first..end].contains(&owner) {
            return;
        }
        let state = &mut self.book.roles[owner.role as usize];
        state.clients.count_refusal(owner.client, reason);
        if let Some(watch) = &mut self.watch
            && watch.is_about(owner.role, owner.client)
        {
            watch.note(at, Verdict::Refused(reason));
        }
    }

    fn count_reserved_to_others(&mut self, role: u32, at: usize) {
        let state = &mut self.book.roles[role as usize];
        let available = &self.candidates[at].supply.available;
        if available
            .iter()
            .any(|entry| entry.is_available_to(&state.role))
        {
            // The resources were available, but earlier frameworks took them.
            return;
        }
        state.clients.count_reserved_to_others();
        if let Some(watch) = &mut self.watch
            && watch.is_about_role(role)
        {
            watch.note(at, Verdict::Refused(Reason::ReservedToOthers));
        }
    }
}

/// Subtracts a subset, with a fast path for the common case of taking everything.
fn take(rest: &mut Resources, part: &Resources) {
    if rest == part {
        *rest = Resources::new();
    } else {
        *rest -= part;
    }
}

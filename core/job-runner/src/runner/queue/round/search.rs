//! Chooses the agents and the exact resources for a run that can start now.
//!
//! Among the agents with the lowest penalty, a service gets the least loaded one. A batch job gets
//! the most loaded one, which keeps other agents free for large jobs. As in Borg and Kubernetes,
//! the search ends once it has enough good agents, so its cost does not grow with the cluster.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use caprock_allocator::{Holder, cap_unreserved};
use caprock_jobs::Index;
use caprock_model::{Name, Quantities, Resource, Resources, Role, Scalar};

use super::backfill::{Barrier, Party, charged};
use super::keys::Key;
use super::nodes::common;
use super::victims::Options;
use super::{Round, Start, Verdict};
use crate::cluster::Host;
use crate::faults::{self, Fault};
use crate::runner::Booking;
use crate::runner::queue::need::{Allotment, Form, Need, Penalty};
use crate::task;

/// A search ends after this many agents without a drawback.
const GOOD_NODES: usize = 64;
/// It also ends after this many agents, if one of them has no penalty.
const NODES_MAX: usize = 512;
/// A service is content with an agent that is less loaded than this.
const LIGHT_LOAD: f64 = 0.5;

/// The offers that a search may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    /// Those that would be rescinded for the run.
    Yielding,
    All,
}

/// The nodes that may still fit, and the position from which more are found.
#[derive(Clone, Debug, Default)]
struct Candidates {
    nodes: Vec<usize>,
    position: usize,
}

/// The needs of a run, and what is known about the nodes for its job.
pub(super) struct Search<'a> {
    pub need: Need<'a>,
    pub party: Party<'a>,
    /// The roles whose offers yield to the run. They are fixed before its first task is placed.
    pub yielding: BTreeSet<Role>,
    candidates: BTreeMap<Form, Candidates>,
    /// The lowest penalty of a node that was passed over because of a framework.
    missed: Option<Penalty>,
    pub options: Options,
    /// The tasks of the run that have been placed, before it is known whether all of them fit.
    pub trial: Vec<(Host<'a>, Resources)>,
    pub barrier: RefCell<Barrier>,
}

/// One task that was placed.
struct Placed {
    index: Index,
    node: usize,
    allotment: Allotment,
    /// The parts of offers that it takes.
    rescinded: Vec<(Role, Resources)>,
}

/// What a selection may use.
struct Terms {
    form: Form,
    reach: Reach,
    roles: BTreeSet<Role>,
    /// What quota allows of each resource that it restricts.
    allowance: BTreeMap<Name, Scalar>,
}

/// How undesirable a node is: the penalty, whether it has GPUs that the run would strand or
/// maintenance that may interrupt it, whether an offer has to be rescinded, and its load.
type Rank = (Penalty, bool, bool, i64);

impl<'a> Search<'a> {
    pub fn new(need: Need<'a>, party: Party<'a>) -> Self {
        Self {
            need,
            party,
            trial: Vec::new(),
            barrier: RefCell::default(),
            yielding: BTreeSet::new(),
            candidates: BTreeMap::new(),
            missed: None,
            options: Options::default(),
        }
    }

    /// Continues with another run of the job.
    pub fn turn_to(&mut self, round: &Round<'a>, index: Index, key: Key) {
        self.need.turn_to(round.jobs, index);
        self.party.key = key;
        self.trial.clear();
        self.weigh(round);
        // Each of these runs has its own agent or its own size.
        if self.need.only.is_some() || self.need.spec.is_stateful() {
            self.candidates.clear();
            self.options = Options::default();
        }
    }

    /// Sets the demand of a run that takes a whole agent.
    pub fn resize(&mut self, round: &Round<'a>, demand: &Quantities) {
        if self.need.resize(demand) {
            self.candidates.clear();
            self.options = Options::default();
            self.weigh(round);
        }
    }

    /// Finds out which precedence the run has at its size.
    fn weigh(&mut self, round: &Round<'a>) {
        let has_guarantee = !round.guarantee_of(&self.need.role).is_zero();
        self.party.is_owed =
            has_guarantee && round.is_within_guarantee(&self.need.role, &self.need.total());
        self.yielding = if self.party.goes_first {
            round.accounts.holders().iter().cloned().collect()
        } else {
            round.accounts.yielding(&self.need.role, &self.need.demand)
        };
        if !round.accounts.holders().is_empty() {
            round
                .effort
                .add_each(round.jobs.hosts.supply.roles.size(), 2);
        }
    }

    /// Replaces the roles whose offers the run may take, and returns the previous ones.
    pub fn widen(&mut self, yielding: BTreeSet<Role>) -> BTreeSet<Role> {
        self.candidates.clear();
        std::mem::replace(&mut self.yielding, yielding)
    }
}

impl<'a> Round<'a> {
    /// Starts a run in one form. Returns `None` if it does not fit.
    pub(super) fn start(&mut self, search: &mut Search<'a>, form: Form) -> Option<Verdict> {
        let mut candidates = search.candidates.remove(&form).unwrap_or_default();
        let siblings = (search.need.tasks > 1).then(|| search.need.siblings.clone());
        self.nodes.begin();
        let placed = self.select(search, &mut candidates, (form, Reach::Yielding));
        let is_worse = |placed: &[Placed]| match (placed, search.missed) {
            ([one], Some(missed)) => missed < search.need.penalty(self.nodes[one.node].host),
            _ => false,
        };
        let waits =
            placed.as_deref().is_some_and(is_worse) && self.waits_for_offers(search.need.job.id);
        self.nodes.end(placed.is_some() && !waits);
        match siblings {
            Some(siblings) => search.need.siblings = siblings,
            None => drop(search.candidates.insert(form, candidates)),
        }
        if waits {
            return Some(Verdict::Waits);
        }
        self.commit(search, placed?);
        Some(Verdict::Placed)
    }

    /// Returns whether a run could start on these terms.
    pub(super) fn would_fit(&mut self, search: &mut Search<'a>, form: Form, reach: Reach) -> bool {
        let siblings = (search.need.tasks > 1).then(|| search.need.siblings.clone());
        self.nodes.begin();
        let placed = self.select(search, &mut Candidates::default(), (form, reach));
        self.nodes.end(false);
        if let Some(siblings) = siblings {
            search.need.siblings = siblings;
        }
        placed.is_some()
    }

    /// Takes room for all tasks of a run from the nodes.
    fn select(
        &mut self,
        search: &mut Search<'a>,
        candidates: &mut Candidates,
        (form, reach): (Form, Reach),
    ) -> Option<Vec<Placed>> {
        if search.need.tasks > 1 && !self.may_fit_gang(&search.need) {
            return None;
        }
        search.trial.clear();
        let roles = match reach {
            Reach::Yielding => search.yielding.clone(),
            Reach::All => self.accounts.holders().iter().cloned().collect(),
        };
        let mut terms = Terms {
            allowance: self.allowance(search, &roles),
            form,
            reach,
            roles,
        };
        // Only reservations and loans are not charged, so no agent would do.
        let mut allowed = terms.allowance.iter();
        let is_short =
            allowed.any(|(name, it)| *it < search.need.demand.of(name) && name.as_str() != "ports");
        if is_short && form == Form::Regular && !self.has_reservations() {
            return None;
        }
        let (first, mut placed) = (search.need.index, Vec::new());
        for index in (first.0..).map(Index).take(search.need.tasks) {
            let (node, allotment) = self.choose(search, candidates, &terms, index)?;
            let mut charged = allotment.claimed.charged();
            if search.need.tasks > 1 && faults::is(Fault::ChargeWholeAgents) {
                charged = self.nodes[node].vacancy.unused.charged();
            }
            for (name, allowed) in &mut terms.allowance {
                *allowed = allowed.minus_clamped(charged.of(name));
            }
            let claim = (&search.need.role, &allotment.claimed);
            let rescinded = self.nodes.change(node).take(claim, &terms.roles);
            if search.need.tasks > 1 {
                let host = self.nodes[node].host;
                search.need.count(host.id, Some(host));
                search.trial.push((host, allotment.claimed.clone()));
            }
            placed.push(Placed {
                index,
                node,
                allotment,
                rescinded,
            });
        }
        Some(placed)
    }

    /// Returns false if a gang certainly does not fit, without placing any of its tasks.
    fn may_fit_gang(&mut self, need: &Need<'a>) -> bool {
        let (mut position, mut slots) = (0, 0);
        while slots < need.tasks {
            let Some(node) = self.nodes.next_for(&mut position, need) else {
                return false;
            };
            let node = &self.nodes[node];
            let amounts = need
                .demand
                .iter()
                .map(|(it, _)| (it.clone(), node.at_most(it)));
            slots += need.slots_in(&amounts.collect());
        }
        true
    }

    /// Returns what quota allows of the resources of which it may not allow all that a run needs.
    fn allowance(&self, search: &Search<'a>, roles: &BTreeSet<Role>) -> BTreeMap<Name, Scalar> {
        let need = &search.need;
        let mut total = need.total();
        if faults::is(Fault::ChargeWholeAgents) {
            total = self.jobs.hosts.supply.total.clone();
        }
        let later = self.future.as_ref().map(|future| &future.accounts);
        let mut allowance = BTreeMap::new();
        for accounts in [&self.accounts].into_iter().chain(later) {
            for shortage in accounts.shortages(&need.role, &total, roles) {
                let allowed = allowance.entry(shortage.name).or_insert(shortage.allowed);
                *allowed = shortage.allowed.min(*allowed);
            }
        }
        for (name, left) in self.booked_quota(search, self.now) {
            let allowed = allowance.entry(name).or_insert(left);
            *allowed = left.min(*allowed);
        }
        allowance
    }

    pub(super) fn lacks_quota(&self, role: &Role, amounts: &Quantities) -> bool {
        let shortages = self.accounts.shortages(role, amounts, &BTreeSet::new());
        !shortages.is_empty()
    }

    pub(super) fn exceeds_limit(&self, role: &Role, amounts: &Quantities) -> bool {
        let shortages = self.accounts.shortages(role, amounts, &BTreeSet::new());
        shortages.iter().any(|it| it.is_limit)
    }

    /// Finds the best node on which one task fits. It drops the better ones, which did not fit.
    fn choose(
        &mut self,
        search: &mut Search<'a>,
        candidates: &mut Candidates,
        terms: &Terms,
        index: Index,
    ) -> Option<(usize, Allotment)> {
        loop {
            let ranked = self.rank(search, candidates);
            if ranked.is_empty() {
                return None;
            }
            let mut unfit = BTreeSet::new();
            let mut found = None;
            for (rank, node) in ranked {
                found = self.fit(search, node, terms, index).map(|it| (node, it));
                if found.is_some() {
                    break;
                }
                if self.is_kept_by_framework(search, node) {
                    search.missed = Some(search.missed.map_or(rank.0, |it| it.min(rank.0)));
                }
                unfit.insert(node);
            }
            candidates.nodes.retain(|node| !unfit.contains(node));
            if found.is_some() {
                return found;
            }
        }
    }

    /// Adds candidates until there are enough, and returns them with the best first.
    fn rank(&mut self, search: &Search<'a>, candidates: &mut Candidates) -> Vec<(Rank, usize)> {
        let (need, mut ranked) = (&search.need, Vec::new());
        let is_open_ended = search.party.length.stated().is_none();
        let (mut good, mut has_unpenalized) = (0, false);
        let is_possible = |round: &Self, node: usize| {
            let node = &round.nodes[node];
            node.may_have(&need.demand) && need.is_apart(node.host)
        };
        if candidates.position == 0 && need.only.is_none() {
            // The index of the nodes does not know the room that only a successor has.
            for agent in need.own.iter().flat_map(|it| it.keys()) {
                let node = self.nodes.find(agent);
                (candidates.nodes).extend(node.filter(|it| need.suits(self.nodes[*it].host)));
            }
        }
        candidates.nodes.retain(|node| is_possible(self, *node));
        loop {
            if ranked.len() == candidates.nodes.len() {
                if good >= GOOD_NODES || (has_unpenalized && ranked.len() >= NODES_MAX) {
                    break;
                }
                let next = match need.only {
                    Some(only) if candidates.position == 0 => {
                        candidates.position = 1;
                        self.nodes.find(only)
                    }
                    Some(_) => None,
                    None => self.nodes.next_for(&mut candidates.position, need),
                };
                let Some(node) = next else { break };
                if !is_possible(self, node) || !need.suits(self.nodes[node].host) {
                    continue;
                }
                candidates.nodes.push(node);
            }
            let at = candidates.nodes[ranked.len()];
            let (node, is_service) = (&self.nodes[at], need.job.is_service());
            let load = match need.own_on(node.host.id) {
                Some(_) => -1,
                None => (node.load * 1e9) as i64,
            };
            let rank = (
                need.penalty(node.host),
                (node.has_gpus && need.spec.gpus == 0)
                    || (is_open_ended && self.window_of(node.host).is_some()),
                node.needs_offers(&need.demand),
                if is_service { load } else { -load },
            );
            has_unpenalized |= rank.0 == Penalty::default();
            let is_light = !is_service || node.load < LIGHT_LOAD;
            good += usize::from(rank.0 == Penalty::default() && !rank.1 && !rank.2 && is_light);
            ranked.push((rank, at));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked
    }

    fn fit(
        &self,
        search: &Search<'a>,
        at: usize,
        terms: &Terms,
        index: Index,
    ) -> Option<Allotment> {
        let (need, node) = (&search.need, &self.nodes[at]);
        if terms.reach == Reach::Yielding && self.is_withheld(need, at) {
            return None;
        }
        // Where the demand is all that the plan needs to know, asking it first saves the allotment.
        self.effort.add(1);
        let is_plain =
            node.offers.is_empty() && node.host.stock.total.iter().all(Resource::is_unreserved);
        if is_plain && !self.admits(search, (node.host, terms.form), self.now, None) {
            return None;
        }
        self.effort.add(4);
        let booked_ports = self.booked_ports(&search.party, node.host, terms.form);
        let allot = |roles: &BTreeSet<Role>| {
            let mut room = need.room(&node.with_offers(roles), terms.form);
            if let Some(ports) = &booked_ports {
                room = task::without_ports(room, &ports.minus(&need.fixed_ports));
            }
            if !node.promised.is_empty() {
                room = common(&room, &need.room(&node.later(roles), terms.form));
            }
            if !terms.allowance.is_empty() {
                room = cap_unreserved(&room, |name| terms.allowance.get(name).copied());
            }
            need.allot(index, node.host, &room)
        };
        let has_offers = node.offers.iter().any(|it| terms.roles.contains(&it.0));
        let allotment =
            allot(&BTreeSet::new()).or_else(|| has_offers.then(|| allot(&terms.roles))?)?;
        let claimed = &allotment.claimed;
        let is_allowed = (is_plain
            || self.admits(search, (node.host, terms.form), self.now, Some(claimed)))
            && (self.owed.is_empty()
                || self.leaves_guarantees(search, node.host, charged(claimed)));
        is_allowed.then_some(allotment)
    }

    /// Returns whether a framework has the next turn on a node.
    fn is_withheld(&self, need: &Need<'_>, node: usize) -> bool {
        self.nodes[node].host.stock.is_withheld_from(&need.role)
    }

    fn is_kept_by_framework(&self, search: &Search<'_>, node: usize) -> bool {
        let mut offers = self.nodes[node].offers.iter();
        self.is_withheld(&search.need, node) || offers.any(|it| !search.yielding.contains(&it.0))
    }

    /// Records the start of a run whose room was taken from the nodes.
    fn commit(&mut self, search: &mut Search<'a>, placed: Vec<Placed>) {
        self.foretell(search, Some(self.now), None);
        let (need, mut tasks) = (&mut search.need, Vec::new());
        for task in placed {
            let (claimed, host) = (&task.allotment.claimed, self.nodes[task.node].host);
            self.note_start(&search.party, host, claimed);
            if let Some(with_bookings) = &mut self.with_bookings {
                with_bookings.expect(&need.role, &claimed.quantities());
            }
            let later = self.future.as_mut().map(|future| &mut future.accounts);
            for accounts in [&mut self.accounts].into_iter().chain(later) {
                for (holder, part) in &task.rescinded {
                    accounts.change(holder, part, Holder::Offer, false);
                }
                accounts.change(&need.role, claimed, Holder::Jobs, true);
            }
            self.note_loan(&need.role, claimed, true);
            if !need.job.is_service() {
                self.keys.note_launch(need);
            }
            need.count(host.id, Some(host));
            tasks.push((task.index, host.id.clone(), task.allotment));
        }
        self.started += tasks.len();
        let last_starts = &mut self.decisions.backfill_update.last_starts;
        last_starts.insert(need.role.clone(), self.started as u64);
        self.incumbent.take_if(|id| *id == need.job.id);
        if let Some(forecast) = &mut self.forecast {
            forecast.bookings.push(Booking {
                job: need.job.id,
                from: Some(self.now),
                agents: tasks.iter().map(|it| (it.1.clone(), 1)).collect(),
                within_role: None,
            });
        }
        self.decisions.starts.push(Start {
            job: need.job.id,
            role: need.role.clone(),
            tasks,
            takes_any_offer: false,
            successor: None,
        });
    }
}

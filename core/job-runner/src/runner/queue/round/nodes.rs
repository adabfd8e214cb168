//! The agents during a round. They are read from the supply only as far as the round looks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Index;

use caprock_allocator::{Accounts, Holder, Vacancy};
use caprock_leader_api::Stock;
use caprock_model::{AgentId, Name, Quantities, Resources, Role, Scalar};

use super::amounts::Amounts;
use super::effort::Effort;
use super::partitions::Partitions;
use crate::cluster::Host;
use crate::runner::Jobs;
use crate::runner::queue::need::Need;

/// A round looks up the agents for constraints once it has tested this many in vain.
const MISSES_MAX: usize = 256;

/// An agent, with the decisions of the round so far. All resources are in unallocated form.
#[derive(Clone, Debug)]
pub(super) struct Node<'a> {
    pub host: Host<'a>,
    pub vacancy: Vacancy,
    /// What remains of each offer, with its role.
    pub offers: Vec<(Role, Resources)>,
    /// What tasks of jobs are about to free.
    pub leaving: Resources,
    /// What runs get when those tasks have exited.
    pub promised: Resources,
    /// The share of its most used resource.
    pub load: f64,
    pub has_gpus: bool,
    /// What [`Node::at_most`] returns for each resource.
    most: Amounts,
}

impl<'a> Node<'a> {
    fn new(host: Host<'a>) -> Self {
        let offers = host.stock.offers.iter();
        let mut node = Self {
            host,
            vacancy: host.stock.vacancy.clone(),
            offers: offers
                .map(|it| (it.role.clone(), it.resources.unallocated()))
                .collect(),
            leaving: Resources::new(),
            promised: Resources::new(),
            load: 0.0,
            most: Amounts::default(),
            has_gpus: !host.stock.total.gpus().is_zero(),
        };
        node.measure();
        node
    }

    fn measure(&mut self) {
        let total = self.host.stock.total.quantities();
        let shares = total
            .iter()
            .map(|(name, total)| total.minus_clamped(self.unused(name)).share_of(total));
        self.load = shares.fold(0.0, f64::max);
        self.most = at_most(&self.vacancy, self.offers.iter().map(|(_, offer)| offer));
    }

    fn unused(&self, name: &Name) -> Scalar {
        let offered = self.offers.iter().map(|(_, offer)| amount(offer, name));
        amount(&self.vacancy.unused, name) + offered.sum()
    }

    /// Returns how much of a resource a task could get at most, in any form and from any offer.
    pub fn at_most(&self, name: &Name) -> Scalar {
        self.unused(name) + self.vacancy.lending.oversubscribed.of(name)
    }

    /// Returns false if these amounts certainly do not fit now. It is much faster than a real fit.
    pub fn may_have(&self, wanted: &Quantities) -> bool {
        wanted.iter().all(|(name, it)| self.at_most(name) >= it)
    }

    /// Returns whether these amounts are more than what is vacant.
    pub fn needs_offers(&self, wanted: &Quantities) -> bool {
        let mut wanted = wanted.iter();
        !self.offers.is_empty() && wanted.any(|(name, it)| amount(&self.vacancy.unused, name) < it)
    }

    /// Returns the vacancy together with the offers of these roles.
    pub fn with_offers(&self, roles: &BTreeSet<Role>) -> Vacancy {
        let mut vacancy = self.vacancy.clone();
        for (_, offer) in self.offers.iter().filter(|(role, _)| roles.contains(role)) {
            vacancy.give(offer, Holder::Offer);
        }
        vacancy
    }

    /// Returns the same after the expected exits, without what is promised.
    pub fn later(&self, roles: &BTreeSet<Role>) -> Vacancy {
        let mut vacancy = self.with_offers(roles);
        vacancy.give(&self.leaving, Holder::Jobs);
        vacancy.take(&self.promised, Holder::Jobs);
        vacancy
    }

    /// Makes the resources of a successor's instance vacant, for the search of that successor.
    pub fn add_own(&mut self, own: &Resources) {
        self.vacancy.unused += own;
        self.measure();
    }

    /// Takes them back. What the successor has taken, or was promised, comes from them first.
    pub fn remove_own(&mut self, own: &Resources, before: &Self) {
        self.vacancy.unused = common(&before.vacancy.unused, &self.vacancy.unused);
        self.promised = &self.promised - &before.promised - own + &before.promised;
        self.measure();
    }

    /// Takes resources for a task, and what the vacancy lacks from the offers of `yielding` roles.
    /// Returns those parts.
    pub fn take(
        &mut self,
        (role, claimed): (&Role, &Resources),
        yielding: &BTreeSet<Role>,
    ) -> Vec<(Role, Resources)> {
        let mut taken = Vec::new();
        // A regular offer also keeps idle resources from being lent, so it may have to go whole.
        for is_whole in [false, true] {
            for (holder, offer) in self.offers.iter_mut().filter(|it| yielding.contains(&it.0)) {
                let lacking = self.vacancy.lacks(role, claimed);
                if lacking.is_empty() {
                    break;
                }
                let part = if is_whole {
                    offer.clone()
                } else {
                    common(offer, &lacking)
                };
                *offer -= &part;
                self.vacancy.give(&part, Holder::Offer);
                taken.push((holder.clone(), part));
            }
        }
        self.vacancy.take(claimed, Holder::Jobs);
        self.measure();
        taken
    }
}

/// Returns what is in both.
pub(super) fn common(one: &Resources, other: &Resources) -> Resources {
    one - &(one - other)
}

fn amount(resources: &Resources, name: &Name) -> Scalar {
    let named = resources.iter().filter(|entry| entry.name() == name);
    named.map(|entry| entry.amount().count()).sum()
}

fn at_most<'r>(vacancy: &Vacancy, offers: impl Iterator<Item = &'r Resources>) -> Amounts {
    let lent = Amounts::of(&vacancy.lending.oversubscribed);
    Amounts::sum(&vacancy.unused) + Amounts::sum(offers.flatten()) + lent
}

/// The same as [`Node::at_most`], for an agent that the round has not touched.
fn at_most_on(stock: &Stock) -> Amounts {
    at_most(&stock.vacancy, stock.offers.iter().map(|it| &it.resources))
}

/// A usable agent. It has its node once a run might fit on it.
#[derive(Clone, Copy)]
struct Slot<'a> {
    host: Host<'a>,
    at_most: Amounts,
    node: Option<usize>,
}

/// The usable agents. A node is known by its position.
pub(super) struct Nodes<'a> {
    jobs: &'a Jobs,
    nodes: Vec<Node<'a>>,
    by_id: BTreeMap<&'a str, usize>,
    /// Amounts that every ready run needs.
    smallest: Amounts,
    /// The agents that have been read, of which the first `filled` do not have those amounts.
    slots: Vec<Slot<'a>>,
    filled: usize,
    pub partitions: Partitions<'a>,
    /// The agents that failed a constraint; `None` if the positions are not those of `partitions`.
    misses: Option<usize>,
    /// For constraints and a demand, the position before which no agent has room.
    first_fits: BTreeMap<(&'a [String], Amounts), usize>,
    /// Searches see only the remainders of this size.
    grain: Option<Amounts>,
    effort: Effort,
    /// The agents that have not been read.
    rest: Box<dyn Iterator<Item = Host<'a>> + 'a>,
    /// Whether a framework waits for one of the nodes.
    has_turns: bool,
    /// The earlier versions of the nodes that were changed in a trial.
    journal: Option<Vec<(usize, Node<'a>)>>,
}

impl<'a> Index<usize> for Nodes<'a> {
    type Output = Node<'a>;

    fn index(&self, at: usize) -> &Node<'a> {
        &self.nodes[at]
    }
}

impl<'a> Nodes<'a> {
    pub fn new(jobs: &'a Jobs, effort: &Effort) -> Self {
        Self {
            jobs,
            nodes: Vec::new(),
            by_id: BTreeMap::new(),
            smallest: Amounts::of(&jobs.queue.smallest_demand(jobs.ready_services())),
            slots: Vec::new(),
            partitions: Partitions::new(&jobs.hosts, effort.clone()),
            misses: Some(0),
            grain: None,
            first_fits: BTreeMap::new(),
            effort: effort.clone(),
            filled: 0,
            rest: Box::new(jobs.hosts.iter().filter(|host| host.is_usable())),
            has_turns: false,
            journal: None,
        }
    }

    /// Lets searches see only these agents. Call it before the first one.
    pub fn restrict_to(&mut self, agents: &'a [AgentId], grain: Option<Amounts>) {
        self.grain = grain;
        let hosts = &self.jobs.hosts;
        let hosts = agents.iter().filter_map(|id| hosts.get(id));
        (self.rest, self.misses) = (Box::new(hosts.filter(|it| it.is_usable())), None);
    }

    fn add(&mut self, host: Host<'a>) -> usize {
        *self.by_id.entry(host.id.as_str()).or_insert_with(|| {
            self.effort.add(2);
            self.has_turns |= host.stock.turn.is_some();
            self.nodes.push(Node::new(host));
            self.nodes.len() - 1
        })
    }

    /// Returns the node of an agent, if it is usable.
    pub fn find(&mut self, agent: &str) -> Option<usize> {
        let host = self.jobs.hosts.get(agent).filter(|it| it.is_usable());
        host.map(|host| self.add(host))
    }

    /// Returns the nodes that pass a filter, in the order of their IDs.
    pub fn all(&mut self, only: Option<&str>, keep: impl Fn(Host<'a>) -> bool) -> Vec<usize> {
        let hosts = &self.jobs.hosts;
        let count = only.map_or(hosts.supply.agents.size(), |_| 1);
        self.effort.add_each(count, 4);
        let others = hosts.iter().take_while(|_| only.is_none());
        let all = only.and_then(|id| hosts.get(id)).into_iter().chain(others);
        all.filter(|host| host.is_usable() && keep(*host))
            .map(|host| self.add(host))
            .collect()
    }

    /// Returns the first node from a position on that may have room for any run, and moves the
    /// position past it.
    pub fn next_roomy(&mut self, position: &mut usize) -> Option<usize> {
        let is_from_start = *position <= self.filled && self.journal.is_none();
        let found = self.seek(*position, &[], self.smallest, |_| true);
        if is_from_start {
            self.filled = found.unwrap_or(self.slots.len());
        }
        self.visit(found, position)
    }

    /// Does the same for the agents that one run can use.
    pub fn next_for(&mut self, position: &mut usize, need: &Need<'a>) -> Option<usize> {
        let (constraints, demand) = (&need.spec.constraints, Amounts::of(&need.demand));
        let found = self.seek(*position, constraints, demand, |host| need.suits(host));
        self.visit(found, position)
    }

    fn visit(&mut self, found: Option<usize>, position: &mut usize) -> Option<usize> {
        *position = found.map_or(usize::MAX, |at| at + 1);
        let Slot { host, node, .. } = self.slots[found?];
        let node = node.unwrap_or_else(|| self.add(host));
        self.slots[found?].node = Some(node);
        Some(node)
    }

    /// Returns false if no agent with these constraints has these amounts. No trial may be open.
    pub fn may_fit(&mut self, constraints: &'a [String], demand: Amounts) -> bool {
        let from = self.first_fits.get(&(constraints, demand)).copied();
        self.misses = self.misses.map(|_| MISSES_MAX);
        let found = self.seek(from.unwrap_or(0), constraints, demand, |_| true);
        (self.first_fits).insert((constraints, demand), found.unwrap_or(usize::MAX));
        found.is_some()
    }

    /// Returns false if an agent certainly lacks these amounts.
    pub fn may_have_on(&self, host: Host<'_>, demand: Amounts) -> bool {
        self.effort.add_each(1, 4);
        let node = || self.by_id.get(host.id.as_str());
        at_most_on(host.stock).covers(demand)
            && node().is_none_or(|it| self[*it].most.covers(demand))
    }

    /// Returns the position of the first suitable agent from `from` on that may have some amounts.
    fn seek(
        &mut self,
        from: usize,
        constraints: &'a [String],
        demand: Amounts,
        suits: impl Fn(Host<'_>) -> bool,
    ) -> Option<usize> {
        let from = Some(from.max(self.filled)).filter(|it| *it < usize::MAX)?;
        let is_indexed = !constraints.is_empty() && self.misses >= Some(MISSES_MAX);
        let members = is_indexed.then(|| self.partitions.positions(constraints));
        let mut next = (members.as_ref()).map_or(from, |it| it.partition_point(|at| *at < from));
        loop {
            let at = (members.as_ref()).map_or(Some(next), |it| it.get(next).copied())?;
            next += 1;
            while self.slots.len() <= at {
                let host = self.rest.next()?;
                let (at_most, node) = (at_most_on(host.stock), None);
                self.slots.push(Slot {
                    host,
                    at_most,
                    node,
                });
                self.effort.add_each(1, 4);
            }
            self.effort.add_each(1, 100);
            let slot = &self.slots[at];
            let most = slot.node.map_or(slot.at_most, |it| self.nodes[it].most);
            if self
                .grain
                .map_or(most, |it| most.remainder(it))
                .covers(demand)
            {
                self.effort.add_each(1, 4);
                if suits(slot.host) {
                    return Some(at);
                }
                self.misses = self.misses.map(|it| it + 1);
            }
        }
    }

    /// Returns whether a framework may hold, or wait for, resources that a run has looked at.
    pub fn may_have_offers(&self, accounts: &Accounts) -> bool {
        self.has_turns || !accounts.holders().is_empty()
    }

    pub fn change(&mut self, at: usize) -> &mut Node<'a> {
        if let Some(journal) = &mut self.journal {
            journal.push((at, self.nodes[at].clone()));
        }
        &mut self.nodes[at]
    }

    /// Starts a trial, whose changes can be undone. Trials are not nested.
    pub fn begin(&mut self) {
        self.journal = Some(Vec::new());
    }

    pub fn end(&mut self, keeps_changes: bool) {
        let journal = self.journal.take().filter(|_| !keeps_changes);
        for (at, node) in journal.into_iter().flatten().rev() {
            self.nodes[at] = node;
        }
    }
}

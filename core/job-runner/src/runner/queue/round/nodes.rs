//! The agents during a round. They are read from the supply only as far as the round looks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Index;

use caprock_allocator::{Accounts, Holder, Vacancy};
use caprock_leader::Stock;
use caprock_model::{Name, Quantities, Resources, Role, Scalar};

use crate::cluster::Host;
use crate::runner::Jobs;
use crate::runner::queue::need::Need;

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

/// The same test as [`Node::may_have`], for an agent that the round has not touched.
fn may_have(stock: &Stock, wanted: &Quantities) -> bool {
    wanted.iter().all(|(name, wanted)| {
        let offered = stock.offers.iter().map(|it| amount(&it.resources, name));
        let lent = stock.vacancy.lending.oversubscribed.of(name);
        amount(&stock.vacancy.unused, name) + lent + offered.sum() >= wanted
    })
}

/// The usable agents. A node is known by its position.
pub(super) struct Nodes<'a> {
    jobs: &'a Jobs,
    nodes: Vec<Node<'a>>,
    by_id: BTreeMap<&'a str, usize>,
    /// Amounts that every ready run needs.
    pub smallest: Quantities,
    /// The agents that had those amounts, of which the first `filled` no longer have them. Each has
    /// its node once a run might fit on it.
    roomy: Vec<(Host<'a>, Option<usize>)>,
    filled: usize,
    /// The agents that have not been examined for `roomy`.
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
    pub fn new(jobs: &'a Jobs) -> Self {
        Self {
            jobs,
            nodes: Vec::new(),
            by_id: BTreeMap::new(),
            smallest: jobs.queue.smallest_demand(jobs.ready_services()),
            roomy: Vec::new(),
            filled: 0,
            rest: Box::new(jobs.hosts.iter().filter(|host| host.is_usable())),
            has_turns: false,
            journal: None,
        }
    }

    fn add(&mut self, host: Host<'a>) -> usize {
        *self.by_id.entry(host.id.as_str()).or_insert_with(|| {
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
        let others = hosts.iter().take_while(|_| only.is_none());
        let all = only.and_then(|id| hosts.get(id)).into_iter().chain(others);
        all.filter(|host| host.is_usable() && keep(*host))
            .map(|host| self.add(host))
            .collect()
    }

    /// Returns the first node from a position on that may have room for any run, and moves the
    /// position past it.
    pub fn next_roomy(&mut self, position: &mut usize) -> Option<usize> {
        self.next(position, |_| true)
    }

    /// Does the same, but builds no node for an agent that a run cannot use or that lacks room.
    pub fn next_for(&mut self, position: &mut usize, need: &Need<'_>) -> Option<usize> {
        self.next(position, |host| {
            may_have(host.stock, &need.demand) && need.suits(host)
        })
    }

    fn next(
        &mut self,
        position: &mut usize,
        is_useful: impl Fn(Host<'_>) -> bool,
    ) -> Option<usize> {
        *position = self.filled.max(*position);
        loop {
            if *position == self.roomy.len() {
                let host = self.rest.find(|it| may_have(it.stock, &self.smallest))?;
                self.roomy.push((host, None));
            }
            let (host, node) = self.roomy[*position];
            *position += 1;
            if node.is_none() && !is_useful(host) {
                continue;
            }
            let node = node.unwrap_or_else(|| self.add(host));
            self.roomy[*position - 1].1 = Some(node);
            if self.nodes[node].may_have(&self.smallest) {
                return Some(node);
            }
            if *position == self.filled + 1 && self.journal.is_none() {
                self.filled += 1;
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

//! The order of the queue and the choice of agents. Clusters and simulations share this code.
//!
//! Queued runs are sorted by priority, then services before batch jobs, then by policy: first come,
//! first served (FCFS) or shortest job first (SJF). They are placed in that order. Under the fair
//! policy, the users take turns instead.
//!
//! A batch job that has to wait for other batch tasks to finish blocks the batch jobs behind it,
//! which would otherwise take the resources that it waits for. With backfill they may start if that
//! does not delay it (EASY backfill). A run that would not fit even then blocks nothing, and
//! nothing blocks a service.

mod gang;
mod turns;

use std::cmp::Reverse;

use caprock_model::{DurationMs, Millis, Quantities};
use serde::{Deserialize, Serialize};

use crate::job::{Index, JobId};
use gang::Verdict;
use turns::Turns;

/// Maximum number of rejected runs that are kept to reject larger runs without a search.
const REJECTED_MAX: usize = 64;

/// The order of the queue among runs of the same priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Order {
    /// First come, first served.
    #[default]
    Fcfs,
    /// Shortest job first.
    Sjf,
    /// The user with the least recent usage first.
    Fair,
}

/// The policy of the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    #[serde(default)]
    pub order: Order,
    #[serde(default)]
    pub backfill: bool,
}

/// A queued run.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Item {
    pub job: JobId,
    pub index: Index,
    /// Runs of one job and version have the same requirements, unless `only` is set.
    pub version: u32,
    pub priority: i32,
    /// Identifies the user under the fair policy.
    pub owner: usize,
    /// The expected duration, if it is known.
    pub expected: Option<DurationMs>,
    /// The required resources, including the number of ports.
    pub demand: Quantities,
    pub service: bool,
    /// Whether the run replaces an instance that is still running.
    pub replacement: bool,
    /// Whether [`Placement::allows`] may exclude agents that other runs can use.
    pub constrained: bool,
    /// The only node that it can run on.
    pub only: Option<usize>,
    /// The number of tasks of a gang, for which this item stands; 0 for other runs.
    pub gang: usize,
    /// Whether a node can take only one task of the job.
    pub exclusive: bool,
    /// Whether the item stands for batch runs that were left out. None of them is placed before it,
    /// and none needs less than its demand.
    pub is_cut: bool,
}

impl Item {
    /// Returns the number of tasks that have to start together.
    pub fn tasks(&self) -> usize {
        self.gang.max(1)
    }

    /// Returns the resources of all these tasks.
    pub fn total(&self) -> Quantities {
        (1..self.gang).fold(self.demand.clone(), |sum, _| sum + &self.demand)
    }

    /// Returns how many of these tasks fit into the resources of one node.
    pub fn slots(&self, resources: &Quantities) -> usize {
        let most = if self.exclusive { 1 } else { self.tasks() };
        times(resources, &self.demand).min(most)
    }
}

/// An agent, as the queue sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    /// The offered resources.
    pub free: Quantities,
    /// Resources that are unused but not offered.
    pub withheld: Quantities,
    pub offered: bool,
    pub total: Quantities,
    /// The resources that will be free when all batch tasks have finished.
    pub attainable: Quantities,
    /// When resources are expected to become free.
    pub ends: Vec<(Millis, Quantities)>,
}

/// How undesirable a node is for a run. Earlier fields weigh more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Penalty {
    /// A penalty that is higher the more recently the run failed on this node.
    pub failed: usize,
    /// Tasks of the job on agents with the same value of the `spread` attribute.
    pub same_attribute: u32,
    /// Tasks of the job on this agent.
    pub same_agent: u32,
}

/// Whether a run fits into the quota now, later or never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaFit {
    Now,
    /// The run fits once batch tasks have finished.
    Later,
    Never,
}

/// Placement rules other than free resources. The defaults impose none.
pub trait Placement {
    /// Returns whether the run may use the node.
    fn allows(&self, _item: &Item, _node: usize) -> bool {
        true
    }

    /// Returns the penalty for placing the run on this node. The node with the lowest penalty is
    /// chosen.
    fn penalty(&self, _item: &Item, _node: usize) -> Penalty {
        Penalty::default()
    }

    /// Returns whether the run may still wait for an offer from a node with a lower penalty.
    fn may_wait(&self, _item: &Item) -> bool {
        false
    }

    /// Frees resources for the run if that lets it start on some of the `usable` nodes. Returns
    /// false if the run must not start now, whatever the nodes have.
    fn make_room(
        &mut self,
        _item: &Item,
        _usable: impl Iterator<Item = usize>,
        _nodes: &mut [Node],
    ) -> bool {
        true
    }

    /// Returns what batch tasks have freed on the node so recently that its offer may lack it.
    fn just_freed(&self, _node: usize) -> Option<&Quantities> {
        None
    }

    /// Returns whether a gang may hold offers until it has enough of them.
    fn may_gather(&self) -> bool {
        false
    }

    /// Returns whether the run fits into the quota now, later or never.
    fn quota(&self, _item: &Item) -> QuotaFit {
        QuotaFit::Now
    }

    /// Returns the recent usage of the run's owner, including the runs that were just placed.
    fn usage(&self, _item: &Item) -> f64 {
        0.0
    }

    /// Records a placement.
    fn placed(&mut self, _item: &Item, _node: usize) {}
}

/// A [`Placement`] that imposes no rules.
#[derive(Clone, Copy, Debug)]
pub struct Anywhere;

impl Placement for Anywhere {}

/// Returns how many tasks with this demand fit into these resources.
pub(crate) fn times(resources: &Quantities, demand: &Quantities) -> usize {
    let each = demand.iter();
    let least = each
        .filter_map(|(name, amount)| resources.of(name).0.checked_div(amount.0))
        .min();
    least.map_or(usize::MAX, |times| usize::try_from(times).unwrap_or(0))
}

impl Node {
    fn has_room(&self, item: &Item) -> bool {
        self.offered && self.free.contains(&item.demand)
    }

    /// Returns whether the run would fit if all unused resources were offered.
    fn has_unused(&self, item: &Item) -> bool {
        let mut demand = item.demand.iter();
        demand.all(|(name, amount)| self.free.of(name) + self.withheld.of(name) >= amount)
    }

    /// Returns the used share of the node's most used resource.
    fn load(&self) -> f64 {
        let shares = self.total.iter().map(|(name, total)| {
            let unused = self.free.of(name) + self.withheld.of(name);
            total.minus_clamped(unused).share_of(total)
        });
        shares.fold(0.0, f64::max)
    }

    fn place(&mut self, item: &Item, now: Millis) {
        self.free -= &item.demand;
        if item.service {
            self.attainable -= &item.demand;
        }
        if let Some(expected) = item.expected {
            self.ends.push((now + expected, item.demand.clone()));
        }
    }

    /// Returns when the run will fit, and the resources that will remain then.
    fn room_at(&self, item: &Item, now: Millis) -> Option<(Millis, Quantities)> {
        let mut free = self.free.clone() + &self.withheld;
        let mut ends: Vec<_> = self.ends.iter().collect();
        ends.sort_by_key(|(at, _)| *at);
        let mut time = now;
        let mut ends = ends.into_iter();
        while !free.contains(&item.demand) {
            let (at, freed) = ends.next()?;
            free += freed;
            time = time.max(*at);
        }
        Some((time, free - &item.demand))
    }
}

/// Sorts runs into the order in which they are placed. `typical` is used for runs whose duration is
/// unknown. Submission order is determined by job ID, because the clocks of leaders differ.
pub fn sort(order: Order, typical: DurationMs, items: &mut [Item]) {
    items.sort_by_cached_key(|item| {
        let length = match order {
            Order::Fcfs | Order::Fair => DurationMs::ZERO,
            Order::Sjf => item.expected.unwrap_or(typical),
        };
        let rank = (Reverse(item.priority), !item.service, length);
        (rank, item.job, item.index)
    });
}

/// Resources that backfill keeps for the first run that has to wait.
struct Reservation {
    node: usize,
    /// When the run is expected to start, if that can be predicted.
    at: Option<Millis>,
    /// The resources that remain for other runs.
    spare: Quantities,
}

impl Reservation {
    /// Reserves the candidate that will be free first, or else the least loaded one.
    fn new(item: &Item, nodes: &[Node], candidates: &[usize], now: Millis) -> Self {
        let predicted = candidates.iter().filter_map(|node| {
            let (at, spare) = nodes[*node].room_at(item, now)?;
            Some((at, *node, spare))
        });
        if let Some((at, node, spare)) = predicted.min_by_key(|(at, node, _)| (*at, *node)) {
            let at = Some(at);
            return Self { node, at, spare };
        }
        let by_load = |one: &usize, other: &usize| {
            let (one, other) = (nodes[*one].load(), nodes[*other].load());
            one.total_cmp(&other)
        };
        let emptiest = candidates.iter().copied().min_by(by_load);
        Self {
            node: emptiest.unwrap_or(usize::MAX),
            at: None,
            spare: Quantities::new(),
        }
    }

    /// Returns whether a run is expected to finish before the one that waits can start.
    fn is_in_time(&self, item: &Item, now: Millis) -> bool {
        let ends = item.expected.map(|expected| now + expected);
        matches!((ends, self.at), (Some(ends), Some(at)) if ends <= at)
    }

    /// Returns whether a run can start on a node without delaying the one that waits.
    fn allows(&self, item: &Item, node: usize, now: Millis) -> bool {
        node != self.node || self.is_in_time(item, now) || self.spare.contains(&item.demand)
    }

    fn note(&mut self, item: &Item, node: usize, now: Millis) {
        if node == self.node && !self.is_in_time(item, now) {
            self.spare -= &item.demand;
        }
    }
}

/// The result of [`plan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// The launches, each as an index into the items and an index into the nodes. A gang has one
    /// entry for each task.
    pub starts: Vec<(usize, usize)>,
    /// The gang that lacks only offers, and the nodes whose offers it needs.
    pub gathers: Option<(usize, Vec<usize>)>,
    /// Whether a run that was left out might start, which makes this result invalid.
    pub is_incomplete: bool,
}

/// Places sorted items.
pub fn plan(
    rules: Rules,
    now: Millis,
    items: &[Item],
    nodes: &mut [Node],
    placement: &mut impl Placement,
) -> Planned {
    let mut starts = Vec::new();
    let mut reservation: Option<Reservation> = None;
    // These are the offered nodes that batch jobs may still use.
    let mut open: Vec<usize> = (0..nodes.len()).filter(|at| nodes[*at].offered).collect();
    let offered = open.clone();
    // A gang also has to know which of the other nodes are kept for earlier runs.
    let mut closed = vec![false; nodes.len()];
    let (mut gathers, mut is_incomplete) = (None, false);
    let mut rejected: Vec<&Item> = Vec::new();
    let mut rejected_job = None;
    let mut turns = Turns::new(rules.order, items, placement);
    while let Some((position, item)) = turns.next(placement) {
        if item.is_cut && !open.is_empty() {
            is_incomplete = nodes.iter().any(|node| node.has_room(item));
            open.clear();
        }
        if (!item.service && open.is_empty())
            || (rejected_job == Some((item.job, item.version)) && item.only.is_none())
            || rejected.iter().any(|other| is_harder(item, other))
        {
            continue;
        }
        if item.gang > 0 {
            let is_usable = |node: &usize| {
                let reserved = reservation.as_ref().filter(|it| it.node == *node);
                !closed[*node] && reserved.is_none_or(|it| it.is_in_time(item, now))
            };
            let usable: Vec<usize> = (0..nodes.len()).filter(is_usable).collect();
            match gang::place(item, now, nodes, usable, placement) {
                Verdict::Starts(chosen) => starts.extend(chosen.iter().map(|at| (position, *at))),
                Verdict::Gathers(wanted) if gathers.is_none() => {
                    close(&wanted, &mut closed, &mut open);
                    gathers = Some((position, wanted));
                }
                Verdict::Awaits(kept) if reservation.is_none() => {
                    close(&kept, &mut closed, &mut open);
                }
                Verdict::Gathers(_) | Verdict::Awaits(_) => {}
            }
            continue;
        }
        let usable = match (&item.only, item.service) {
            (Some(_), _) => item.only.as_slice(),
            (None, true) => offered.as_slice(),
            (None, false) => open.as_slice(),
        };
        let usable = usable.iter().copied().filter(|node| {
            let reserved = reservation.as_ref().filter(|_| !item.service);
            reserved.is_none_or(|reserved| reserved.allows(item, *node, now))
        });
        let may_start = placement.make_room(item, usable.clone(), nodes);
        let fitting = usable.filter(|node| {
            may_start && nodes[*node].has_room(item) && placement.allows(item, *node)
        });
        if let Some((penalty, node)) = choose(item, nodes, fitting, placement) {
            if prefers_another(item, nodes, penalty, placement) {
                continue;
            }
            nodes[node].place(item, now);
            placement.placed(item, node);
            if let Some(reservation) = &mut reservation {
                reservation.note(item, node, now);
            }
            starts.push((position, node));
            continue;
        }
        if item.only.is_none() {
            rejected_job = Some((item.job, item.version));
        }
        if !item.constrained && rejected.len() < REJECTED_MAX {
            rejected.push(item);
        }
        if item.replacement || (reservation.is_some() && !item.service) {
            continue;
        }
        let awaited = awaited_nodes(item, nodes, placement);
        if awaited.is_empty() {
            continue;
        }
        if item.service {
            let kept = Reservation::new(item, nodes, &awaited, now).node;
            close(&[kept], &mut closed, &mut open);
        } else if rules.backfill {
            reservation = Some(Reservation::new(item, nodes, &awaited, now));
        } else if item.constrained {
            close(&awaited, &mut closed, &mut open);
        } else {
            open.clear();
        }
    }
    Planned {
        starts,
        gathers,
        is_incomplete,
    }
}

/// Keeps nodes from the batch jobs that are still to be placed.
fn close(nodes: &[usize], closed: &mut [bool], open: &mut Vec<usize>) {
    for node in nodes {
        closed[*node] = true;
    }
    open.retain(|node| !closed[*node]);
}

/// Returns whether `item` is certain not to fit on any node where the unconstrained run `other` did
/// not fit.
fn is_harder(item: &Item, other: &Item) -> bool {
    let duration = |item: &Item| item.expected.unwrap_or(DurationMs(i64::MAX));
    item.demand.contains(&other.demand)
        && (other.service || (!item.service && duration(item) >= duration(other)))
}

/// Returns the nodes on which a run will fit once batch tasks have finished. The list is empty if
/// the run is waiting for something else, in which case holding back other runs would not help it.
fn awaited_nodes(item: &Item, nodes: &[Node], placement: &impl Placement) -> Vec<usize> {
    let range = item.only.map_or(0..nodes.len(), |node| node..node + 1);
    let awaited = range.filter(|node| nodes[*node].attainable.contains(&item.demand));
    let awaited: Vec<usize> = awaited.filter(|at| placement.allows(item, *at)).collect();
    // When several tasks end together, an offer can have only a part of what they have freed.
    let is_withheld = |at: &usize| {
        let node = &nodes[*at];
        match placement.just_freed(*at).filter(|_| node.offered) {
            Some(freed) => (node.free.clone() + &node.withheld - freed).contains(&item.demand),
            None => node.has_unused(item),
        }
    };
    match placement.quota(item) {
        QuotaFit::Never => Vec::new(),
        QuotaFit::Now if awaited.iter().any(is_withheld) => Vec::new(),
        QuotaFit::Now | QuotaFit::Later => awaited,
    }
}

/// Chooses among the nodes with the lowest penalty. A service gets the least loaded one. A batch
/// job gets the most loaded one, which keeps other agents free for large jobs.
fn choose(
    item: &Item,
    nodes: &[Node],
    fitting: impl Iterator<Item = usize>,
    placement: &impl Placement,
) -> Option<(Penalty, usize)> {
    let sign = if item.service { 1.0 } else { -1.0 };
    let rank = |node: usize| {
        (
            placement.penalty(item, node),
            sign * nodes[node].load(),
            node,
        )
    };
    let ranked = fitting.map(rank);
    let best = ranked.min_by(|one, other| one.0.cmp(&other.0).then(one.1.total_cmp(&other.1)));
    best.map(|(penalty, _, node)| (penalty, node))
}

/// Returns whether a node with a lower penalty has capacity that is likely to be offered soon.
fn prefers_another(
    item: &Item,
    nodes: &[Node],
    penalty: Penalty,
    placement: &impl Placement,
) -> bool {
    let is_better = |(at, node): (usize, &Node)| {
        !node.has_room(item)
            && node.has_unused(item)
            && placement.allows(item, at)
            && placement.penalty(item, at) < penalty
    };
    penalty != Penalty::default()
        && item.only.is_none()
        && placement.may_wait(item)
        && nodes.iter().enumerate().any(is_better)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn quantities(cpus: u32) -> Quantities {
        Quantities::parse(&format!("cpus:{cpus}")).unwrap()
    }

    fn item(job: JobId, cpus: u32, seconds: i64) -> Item {
        Item {
            job,
            index: 0,
            priority: 0,
            expected: (seconds > 0).then(|| DurationMs::from_secs(seconds)),
            demand: quantities(cpus),
            ..Item::default()
        }
    }

    fn node(free: u32, total: u32, ends: &[(i64, u32)]) -> Node {
        let end = |(seconds, cpus): &(i64, u32)| (Millis(seconds * 1000), quantities(*cpus));
        Node {
            free: quantities(free),
            withheld: Quantities::new(),
            attainable: quantities(total),
            offered: true,
            total: quantities(total),
            ends: ends.iter().map(end).collect(),
        }
    }

    fn started(rules: Rules, mut items: Vec<Item>, nodes: &mut [Node]) -> Vec<JobId> {
        sort(rules.order, DurationMs::from_secs(60), &mut items);
        let starts = plan(rules, Millis(0), &items, nodes, &mut Anywhere).starts;
        starts
            .into_iter()
            .map(|(place, _)| items[place].job)
            .collect()
    }

    const FCFS: Rules = Rules {
        order: Order::Fcfs,
        backfill: false,
    };

    #[test]
    fn each_policy_has_its_order_and_priority_comes_first() {
        let mut items = vec![
            item(1, 1, 90),
            item(2, 1, 10),
            item(3, 1, 0),
            item(4, 1, 70),
        ];
        items[3].priority = 5;
        let mut nodes = [node(4, 4, &[])];
        assert_eq!(started(FCFS, items.clone(), &mut nodes), [4, 1, 2, 3]);
        let sjf = Rules {
            order: Order::Sjf,
            backfill: false,
        };
        let mut nodes = [node(4, 4, &[])];
        assert_eq!(started(sjf, items, &mut nodes), [4, 2, 3, 1]);
    }

    #[test]
    fn first_waiting_job_blocks_the_jobs_behind_it() {
        let items = vec![item(1, 2, 0), item(2, 4, 0), item(3, 1, 0)];
        let mut nodes = [node(3, 4, &[(50, 1)])];
        assert_eq!(started(FCFS, items, &mut nodes), [1]);
    }

    #[test]
    fn job_too_large_for_every_agent_blocks_nothing() {
        let items = vec![item(1, 64, 0), item(2, 1, 0)];
        assert_eq!(started(FCFS, items, &mut [node(4, 4, &[])]), [2]);
    }

    #[test]
    fn backfill_starts_jobs_that_cause_no_delay() {
        let rules = Rules {
            order: Order::Fcfs,
            backfill: true,
        };
        // The first job gets all 4 CPUs in 50 seconds.
        let items = vec![item(1, 4, 0), item(2, 1, 50), item(3, 1, 51), item(4, 1, 0)];
        let mut nodes = [node(3, 4, &[(50, 1)])];
        assert_eq!(started(rules, items, &mut nodes), [2]);
        // The first job needs 3 of 4 CPUs, so one is always spare.
        let items = vec![item(1, 3, 0), item(2, 1, 0), item(3, 1, 0)];
        let mut nodes = [node(2, 4, &[(50, 2)])];
        assert_eq!(started(rules, items, &mut nodes), [2]);
        // The end of the running task is unknown, so the agent stays reserved.
        let items = vec![item(1, 4, 0), item(2, 1, 1)];
        assert_eq!(
            started(rules, items.clone(), &mut [node(3, 4, &[])]),
            [0; 0]
        );
        let mut nodes = [node(3, 4, &[]), node(1, 2, &[])];
        assert_eq!(started(rules, items, &mut nodes), [2]);
    }

    #[test]
    fn services_go_first_and_to_the_least_loaded_agent() {
        let mut items = vec![item(1, 1, 0), item(2, 1, 0), item(3, 1, 0)];
        (items[1].service, items[2].service) = (true, true);
        sort(Order::Fcfs, DurationMs::ZERO, &mut items);
        let mut nodes = [node(4, 4, &[]), node(4, 4, &[])];
        let starts = plan(FCFS, Millis(0), &items, &mut nodes, &mut Anywhere).starts;
        assert_eq!(items[0].job, 2);
        assert_ne!(starts[0].1, starts[1].1);
    }

    proptest! {
        /// No agent is overcommitted, and backfill only adds launches.
        #[test]
        fn no_agent_is_overcommitted_and_backfill_only_adds_launches(
            wanted in prop::collection::vec((1u32..6, 0i64..40, 0i32..3), 1..30),
            agents in prop::collection::vec((0u32..8, 0i64..40), 1..5),
            order in prop::sample::select(vec![Order::Fcfs, Order::Sjf]),
        ) {
            let mut items: Vec<Item> = Vec::new();
            for (number, (cpus, seconds, priority)) in (1..).zip(&wanted) {
                items.push(Item { priority: *priority, ..item(number, *cpus, *seconds) });
            }
            let nodes: Vec<Node> = agents
                .iter()
                .map(|(free, seconds)| node(*free, 8, &[(*seconds, 8 - *free)]))
                .collect();
            let run = |backfill| {
                let mut nodes = nodes.clone();
                let mut used = vec![0; nodes.len()];
                let mut items = items.clone();
                sort(order, DurationMs::from_secs(20), &mut items);
                let rules = Rules { order, backfill };
                let starts = plan(rules, Millis(0), &items, &mut nodes, &mut Anywhere).starts;
                for (place, node) in &starts {
                    let cpus = items[*place].demand.get("cpus").to_f64();
                    used[*node] += cpus as u32;
                }
                for (used, (free, _)) in used.iter().zip(&agents) {
                    assert!(used <= free, "{used} of {free}");
                }
                starts
            };
            let (strict, filled) = (run(false), run(true));
            prop_assert!(filled.starts_with(&strict), "{strict:?} {filled:?}");
        }
    }
}

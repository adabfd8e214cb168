//! Holds room for a run that fits when batch tasks have finished, so that it does not starve.
//!
//! A hold reserves the agents that will have room first, against the later runs of all roles.
//! Without backfill, it also closes every agent that the run could use to its own role. Services
//! and higher priorities pass a hold, and so does work that the run can evict or, with backfill,
//! that ends in time. A run that would not fit even after the batch tasks holds nothing.

use std::collections::{BTreeMap, BTreeSet};

use caprock_allocator::Holder;
use caprock_model::{DurationMs, Millis, Quantities, Resources, Role};

use super::Round;
use super::lines::Line;
use super::search::Search;
use crate::jobs::need::{Form, Need, used_by_batch};

/// Maximum number of holds in one round. Each one visits all agents.
const HOLDS_MAX: usize = 128;
/// The agents of a gang are kept from frameworks if its next attempt is no further away.
const KEPT_BACKOFF: DurationMs = DurationMs::from_secs(60);

/// The room that one run waits for.
#[derive(Debug)]
pub(super) struct Hold {
    role: Role,
    priority: i32,
    is_preemptible: bool,
    /// Whether the run is within its role's guarantee.
    is_owed: bool,
    /// When the run is expected to start, if that can be predicted.
    at: Option<Millis>,
    /// The reserved nodes, each with the amounts that the run leaves.
    spare: BTreeMap<usize, Quantities>,
    /// The nodes that the run's own role must not use.
    closed: BTreeSet<usize>,
}

/// A node that a run could use after its batch tasks.
struct Prospect {
    node: usize,
    /// The number of tasks that fit then.
    slots: usize,
    /// The amounts that are unused now, or at the predicted start.
    unused: Quantities,
}

impl<'a> Round<'a> {
    /// Returns whether the holds of earlier runs let a run use a node.
    pub(super) fn holds_allow(&self, need: &Need<'_>, node: usize, form: Form) -> bool {
        self.holds.iter().all(|hold| {
            let is_closed = hold.role == need.role && hold.closed.contains(&node);
            let leaves_enough = |it: &Quantities| need.tasks == 1 && it.contains(&need.demand);
            (!is_closed && hold.spare.get(&node).is_none_or(leaves_enough))
                || self.passes(hold, need, node, form)
        })
    }

    /// Returns whether a run outranks the one that holds a node, or does not delay it.
    fn passes(&self, hold: &Hold, need: &Need<'_>, node: usize, form: Form) -> bool {
        let end = need.expected.map(|expected| self.now + expected);
        if need.job.is_service() || end.zip(hold.at).is_some_and(|(end, at)| end <= at) {
            return true;
        }
        if need.spec.priority > hold.priority && !hold.is_owed {
            return true;
        }
        let quota = self.accounts.quota(&need.role);
        let has_no_guarantee = quota.is_none_or(|it| it.guarantees.is_empty());
        let is_own = hold.role == need.role;
        let is_outranked = hold.priority > need.spec.priority && (is_own || has_no_guarantee);
        let is_loan = form == Form::Borrowed
            && (!self.nodes[node].vacancy.lending.lends_idle || (!is_own && !hold.is_preemptible));
        need.spec.preemptible && (is_outranked || is_loan || (hold.is_owed && has_no_guarantee))
    }

    /// Records that a run starts on a node.
    pub(super) fn note_in_holds(&mut self, need: &Need<'_>, node: usize, form: Form) {
        for at in 0..self.holds.len() {
            if self.holds[at].spare.contains_key(&node)
                && !self.passes(&self.holds[at], need, node, form)
                && let Some(spare) = self.holds[at].spare.get_mut(&node)
            {
                *spare -= &need.demand;
            }
        }
    }

    /// Holds the room of a gang whose tasks are exiting, or that waits for its backoff.
    pub(super) fn hold_for_retry(&mut self, line: &mut Line<'a>, search: &Search<'a>) {
        let job = search.need.job;
        let retry_at = job.runs.iter().filter_map(|run| run.not_before).max();
        let reserved = self.hold(line, search, retry_at);
        if self.jobs.evictions.claimants.contains(&job.id) && !reserved.is_empty() {
            self.decisions.claimants.insert(job.id);
            if retry_at.is_none_or(|at| at <= self.now + KEPT_BACKOFF) {
                let agents = reserved
                    .iter()
                    .map(|node| self.nodes[*node].host.id.clone());
                self.decisions.kept.extend(agents);
            }
        }
    }

    /// Holds room for a run that cannot start, or not before `from`. Returns the reserved nodes.
    pub(super) fn hold(
        &mut self,
        line: &mut Line<'a>,
        search: &Search<'a>,
        from: Option<Millis>,
    ) -> Vec<usize> {
        let (need, backfill) = (&search.need, self.jobs.rules().backfill);
        let (job, is_service) = (need.job, need.job.is_service());
        let run = job.runs.get(need.index.position());
        let is_replacement = run.is_some_and(|run| !run.previous.is_empty());
        let is_second = backfill && line.has_hold && !is_service && from.is_none();
        if is_replacement || is_second || self.holds.len() >= HOLDS_MAX {
            return Vec::new();
        }
        let total = need.total();
        let is_limited = !(self
            .accounts
            .shortages(&need.role, &total, &search.yielding))
        .is_empty();
        if is_limited && !self.is_allowed_later(search) {
            return Vec::new();
        }
        let mut prospects = self.prospects(need);
        if prospects.iter().map(|it| it.slots).sum::<usize>() < need.tasks {
            return Vec::new();
        }
        let is_strict = !is_service && (!backfill || (is_limited && job.spec.gang));
        let closed = prospects.iter().map(|it| it.node).filter(|_| is_strict);
        let closed = closed.collect();
        let at = backfill
            .then(|| self.predict(need, &mut prospects))
            .flatten();
        let hold = Hold {
            role: need.role.clone(),
            priority: need.spec.priority,
            is_preemptible: need.spec.preemptible,
            is_owed: self.is_within_guarantee(&need.role, &total),
            at: at.max(from.filter(|_| at.is_some())),
            // Nodes do not help a single task that waits for quota.
            spare: match is_limited && !job.spec.gang {
                true => BTreeMap::new(),
                false => self.reserve(need, prospects, at.is_some()),
            },
            closed,
        };
        if is_limited && job.spec.gang {
            self.accounts.change_quota(&need.role, &total, true);
        }
        let reserved: Vec<usize> = hold.spare.keys().copied().collect();
        let has_room = |node: &usize| self.nodes[*node].may_have(&self.nodes.smallest);
        if self.holds.is_empty() && (job.spec.gang || reserved.iter().any(has_room)) {
            self.decisions.senior = Some(job.id);
        }
        self.holds.push(hold);
        line.has_hold |= !is_service;
        if is_strict && self.is_closed_to(&need.role) {
            line.closed_by.get_or_insert(need.spec.priority);
        }
        reserved
    }

    /// Returns whether quota allows a run when all batch tasks have finished.
    fn is_allowed_later(&self, search: &Search<'_>) -> bool {
        let services: Resources = self.services().values().sum();
        let (services, supply) = (services.allocations(), &self.jobs.hosts.supply);
        let mut accounts = supply.accounts();
        for (role, usage) in &supply.roles {
            let lasting = services.get(role).map(Resources::charged);
            let batch = usage.charged_to_jobs.clone() - &lasting.unwrap_or_default();
            accounts.change_quota(role, &batch, false);
        }
        let need = &search.need;
        (accounts.shortages(&need.role, &need.total(), &search.yielding)).is_empty()
    }

    /// Returns the nodes on which a task fits after their batch tasks, and that are open to it.
    fn prospects(&mut self, need: &Need<'a>) -> Vec<Prospect> {
        let nodes = (self.nodes).all(need.only, |host| need.suits(host) && need.is_apart(host));
        let holders = self.accounts.holders().iter().cloned().collect();
        let is_open = |node: &usize| {
            let mut holds = self.holds.iter();
            need.job.is_service()
                || !holds.any(|it| it.role == need.role && it.closed.contains(node))
        };
        let prospect = |at: usize| {
            let node = &self.nodes[at];
            let mut vacancy = node.with_offers(&holders);
            let unused = need.room(&vacancy, Form::Regular);
            vacancy.give(&used_by_batch(node.host, self.services()), Holder::Jobs);
            for (_, resources) in &node.started {
                vacancy.give(resources, Holder::Jobs);
            }
            let slots = need.slots(&need.room(&vacancy, Form::Regular));
            (slots > 0).then(|| Prospect {
                node: at,
                slots,
                unused: unused.counts(),
            })
        };
        nodes
            .into_iter()
            .filter(is_open)
            .filter_map(prospect)
            .collect()
    }

    /// Returns when the run fits according to the expected durations, and updates `unused` to then.
    fn predict(&self, need: &Need<'_>, prospects: &mut [Prospect]) -> Option<Millis> {
        let agent = |it: &Prospect| self.nodes[it.node].host.id.as_str();
        let positions: BTreeMap<&str, usize> = prospects.iter().map(agent).zip(0..).collect();
        let mut ends: Vec<(Millis, usize, &Resources)> = Vec::new();
        for (job, _, live) in self.jobs.batch_tasks() {
            let since = live.running_since.unwrap_or(live.launched_at);
            let end = match live.killed {
                Some(_) => Some(self.now),
                None => self.jobs.expected(job.id).map(|expected| since + expected),
            };
            let position = positions.get(live.agent.id.as_str());
            ends.extend(
                end.zip(position)
                    .map(|(end, at)| (end, *at, &live.resources)),
            );
        }
        for (at, prospect) in prospects.iter().enumerate() {
            let started = self.nodes[prospect.node].started.iter();
            ends.extend(started.filter_map(|(end, resources)| Some(((*end)?, at, resources))));
        }
        ends.sort_by_key(|(end, at, _)| (*end, *at));
        let mut unused: Vec<Quantities> = prospects.iter().map(|it| it.unused.clone()).collect();
        let slots_of =
            |at: usize, amounts: &Quantities| need.slots_in(amounts).min(prospects[at].slots);
        let mut slots: usize = (0..).zip(&unused).map(|(at, it)| slots_of(at, it)).sum();
        let (mut time, mut ends) = (self.now, ends.into_iter());
        while slots < need.tasks {
            let (end, at, freed) = ends.next()?;
            slots -= slots_of(at, &unused[at]);
            unused[at] += &freed.counts();
            slots += slots_of(at, &unused[at]);
            time = time.max(end);
        }
        for (prospect, unused) in prospects.iter_mut().zip(unused) {
            prospect.unused = unused;
        }
        Some(time)
    }

    /// Reserves the nodes that have room at the predicted start, or else the least loaded ones.
    /// Reserved nodes only become emptier, so the next round chooses the same.
    fn reserve(
        &self,
        need: &Need<'a>,
        mut prospects: Vec<Prospect>,
        is_predicted: bool,
    ) -> BTreeMap<usize, Quantities> {
        prospects.sort_by_cached_key(|it| {
            let node = &self.nodes[it.node];
            (need.penalty(node.host).failed, (node.load * 1e9) as i64)
        });
        let (mut spare, mut missing) = (BTreeMap::new(), need.tasks);
        for mut prospect in prospects {
            if is_predicted {
                prospect.slots = prospect.slots.min(need.slots_in(&prospect.unused));
            }
            let tasks = prospect.slots.min(missing);
            if tasks > 0 {
                let left = (0..tasks).fold(prospect.unused, |left, _| left - &need.demand);
                spare.insert(prospect.node, left);
                missing -= tasks;
            }
        }
        spare
    }

    /// Returns whether every node with room is closed to a role.
    fn is_closed_to(&mut self, role: &Role) -> bool {
        let mut position = 0;
        while let Some(node) = self.nodes.next_roomy(&mut position) {
            let mut holds = self.holds.iter().filter(|hold| hold.role == *role);
            let has_loans = !self.nodes[node].vacancy.lending.oversubscribed.is_empty();
            if has_loans || !holds.any(|hold| hold.closed.contains(&node)) {
                return false;
            }
        }
        true
    }
}

//! What a round waits for from frameworks, and what it keeps from them.

use std::collections::BTreeSet;

use caprock_allocator::Booked;
use caprock_jobs::{Index, JobId};
use caprock_model::{AgentId, DurationMs, Quantities, Role};

use super::amounts::Amounts;
use super::profile::own_amounts;
use super::search::Search;
use super::{Round, Verdict};
use crate::faults::{self, Fault};
use crate::job::Job;
use crate::runner::queue::backfill_memory::{Memo, Weight};
use crate::runner::queue::need::{Form, Need};
use crate::task;

/// How long a run waits for a framework to answer an offer, before it evicts or takes a worse
/// agent.
const OFFER_WAIT: DurationMs = DurationMs::from_secs(5);
/// How long a run waits for several offers, before the leader rescinds those that are left.
const GATHER_WAIT: DurationMs = DurationMs::from_secs(20);

impl Need<'_> {
    /// Describes amounts that the run needs on one agent before any framework.
    pub(super) fn booked(&self, amounts: Quantities, form: Form) -> Booked {
        Booked {
            role: self.role.clone(),
            amounts,
            ports: self.fixed_ports.clone(),
            is_borrowed: form == Form::Borrowed,
            precedes_guarantees: true,
            ..Booked::default()
        }
    }
}

impl<'a> Round<'a> {
    /// Records that a job waits for a framework's offer, and returns whether it should still wait.
    pub(super) fn waits_for_offers(&mut self, id: JobId) -> bool {
        self.decisions.backfill_update.outbid.insert(id);
        let since = self.jobs.queue.backfill_memory.outbid_since(id);
        !self.jobs.is_dry_run && since.is_none_or(|since| self.now < since + OFFER_WAIT)
    }

    /// Returns whether a run that fits into what is vacant or offered needs more than one offer.
    pub(super) fn needs_several_offers(&mut self, need: &Need<'a>) -> bool {
        let memo = self
            .jobs
            .queue
            .backfill_memory
            .memo(need.job.id, need.index);
        if need.tasks > 1 || memo.is_some_and(|memo| memo.gathers) {
            return true;
        }
        let (demand, mut position) = (Amounts::of(&need.demand), 0);
        while let Some(node) = self.nodes.next_for(&mut position, need) {
            let node = &self.nodes[node];
            let vacant = Amounts::sum(&node.vacancy.unused);
            let mut offers = node.offers.iter().map(|(_, offer)| Amounts::sum(offer));
            let fits = vacant.covers(demand) || offers.any(|offer| (vacant + offer).covers(demand));
            if fits && need.suits(node.host) {
                return false;
            }
        }
        true
    }

    /// Starts a run on the offers of any framework, once it has waited long enough for them.
    pub(super) fn take_offers(&mut self, search: &mut Search<'a>) -> bool {
        let id = search.need.job.id;
        let since = self.jobs.queue.backfill_memory.outbid_since(id);
        let is_due = since.is_some_and(|since| self.now >= since + GATHER_WAIT);
        let is_due = is_due && !faults::is(Fault::NeverRescind);
        if !is_due || self.decisions.backfill_update.rescinding.contains(&id) {
            return false;
        }
        let holders = self.accounts.holders().iter().cloned().collect();
        let yielding = search.widen(holders);
        let has_started = self.start(search, Form::Regular) == Some(Verdict::Placed);
        search.widen(yielding);
        if let Some(start) = self.decisions.starts.last_mut().filter(|_| has_started) {
            start.takes_any_offer = true;
            self.decisions.backfill_update.rescinding.insert(id);
        }
        has_started
    }

    /// Keeps the booked amounts from the frameworks that the run comes before, and the `headroom`
    /// that it needs beside the guarantees of other roles.
    ///
    /// Roles with a lower share go first, or a long queue would take every freed resource from
    /// them. Once a framework has been behind a booking it stays behind, because its share falls
    /// while the run collects its room. So does one that appears after the run's start was
    /// predicted.
    pub(super) fn bind_frameworks(
        &mut self,
        search: &Search<'a>,
        memo: &mut Memo,
        is_retry: bool,
        mut headroom: Amounts,
    ) {
        let need = &search.need;
        if memo.weight != Weight::Firm {
            return self.bind_for_now(search, memo);
        }
        let before = self
            .jobs
            .queue
            .backfill_memory
            .memo(need.job.id, need.index);
        let is_new = before.is_none_or(|it| it.weight != Weight::Firm);
        let restarts = is_retry && self.jobs.evictions.claimants.contains(&need.job.id);
        let is_firm =
            memo.gathers || search.party.goes_first || (restarts && memo.booking.from.is_some());
        for (role, is_behind) in self.frameworks(&need.role, &need.demand, memo.weight) {
            if is_behind || is_firm {
                memo.ahead.remove(&role);
                memo.behind.insert(role);
            } else if (is_new || memo.booking.from.is_none()) && !memo.behind.contains(&role) {
                memo.ahead.insert(role);
            }
        }
        for (agent, tasks) in &memo.booking.agents {
            let amounts = (0..*tasks).fold(Quantities::new(), |sum, _| sum + &need.demand);
            let amounts = amounts - &own_amounts(need, agent).quantities();
            let part = headroom.zip(Amounts::of(&amounts), i64::min);
            headroom -= part;
            let booked = Booked {
                headroom: part.quantities(),
                exempt: memo.ahead.clone(),
                precedes_guarantees: search.party.is_owed,
                ..need.booked(amounts, Form::Regular)
            };
            self.withhold(agent, booked);
        }
    }

    /// Keeps a later booking from the frameworks that are behind it at present. Bookings that
    /// follow each other on an agent use the same amounts, which are kept only once.
    fn bind_for_now(&mut self, search: &Search<'a>, memo: &Memo) {
        let need = &search.need;
        let frameworks = self.frameworks(&need.role, &need.demand, memo.weight);
        let is_vague = memo.weight == Weight::Follows && memo.booking.from.is_none();
        if is_vague || !frameworks.iter().any(|(_, is_behind)| *is_behind) {
            return;
        }
        let exempt = BTreeSet::from_iter(frameworks.into_iter().filter(|it| !it.1).map(|it| it.0));
        for (agent, _) in &memo.booking.agents {
            let kept = self.decisions.booked.get(agent).into_iter().flatten();
            let kept = kept.filter(|it| it.exempt.is_subset(&exempt));
            let kept = kept.fold(Amounts::default(), |sum, it| sum + Amounts::of(&it.amounts));
            let more =
                (self.peak_during_last_booking(agent) - kept).among(Amounts::of(&need.demand));
            if !more.positive().is_zero() {
                let booked = Booked {
                    exempt: exempt.clone(),
                    precedes_guarantees: search.party.is_owed,
                    ..need.booked(more.quantities(), Form::Regular)
                };
                self.withhold(agent, booked);
            }
        }
    }

    /// Returns the most that is booked on an agent at one time while the newest booking lasts.
    fn peak_during_last_booking(&self, agent: &str) -> Amounts {
        let bookings = &self.backfill.bookings;
        let entries = || {
            let all = self.backfill.agents.get(agent).into_iter().flatten();
            all.filter(|it| !bookings[it.booking].binds_only_own_role)
        };
        let starts = entries().map(|it| bookings[it.booking].from);
        let starts = starts.filter(|at| bookings.last().is_some_and(|it| it.holds_at(*at)));
        starts.fold(Amounts::default(), |peak, at| {
            let held = entries().filter(|it| bookings[it.booking].holds_at(at));
            let sum = held.fold(Amounts::default(), |sum, it| sum + it.amounts);
            peak.zip(sum, i64::max)
        })
    }

    /// Returns the roles of frameworks, each with whether a run with such a booking comes first.
    fn frameworks(&self, role: &Role, demand: &Quantities, weight: Weight) -> Vec<(Role, bool)> {
        let supply = &self.jobs.hosts.supply;
        if !supply.frameworks.is_empty() {
            self.effort.add_each(supply.roles.size(), 2);
        }
        match weight {
            Weight::Firm | Weight::Leads => self.accounts.frameworks(role, demand),
            Weight::Follows => self.future_shares().frameworks(role, demand),
        }
    }

    /// Has the leader keep amounts on an agent from frameworks.
    pub(super) fn withhold(&mut self, agent: &AgentId, booked: Booked) {
        let all = self.decisions.booked.entry(agent.clone()).or_default();
        all.push(booked);
    }

    /// Returns whether the booking of a run would keep anything from a framework.
    pub(super) fn concerns_frameworks(
        &self,
        role: &Role,
        (job, index): (&Job, Index),
        weight: Weight,
    ) -> bool {
        if self.jobs.hosts.supply.frameworks.is_empty() {
            return false;
        }
        let memo = self.jobs.queue.backfill_memory.memo(job.id, index);
        let memo = memo.filter(|it| it.weight == Weight::Firm);
        let frameworks = self.frameworks(role, &task::demand(job.target(index).0), weight);
        let mut frameworks = frameworks.into_iter();
        frameworks
            .any(|(role, is_behind)| is_behind || memo.is_some_and(|it| !it.ahead.contains(&role)))
    }
}

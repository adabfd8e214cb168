//! What a round waits for from frameworks, and what it keeps from them.

use caprock_allocator::Booked;
use caprock_jobs::{Index, JobId};
use caprock_model::{AgentId, DurationMs, Quantities, Role};

use super::amounts::Amounts;
use super::search::Search;
use super::{Round, Verdict};
use crate::job::Job;
use crate::runner::queue::backfill_memory::Memo;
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
        let is_new = self
            .jobs
            .queue
            .backfill_memory
            .memo(need.job.id, need.index)
            .is_none();
        let restarts = is_retry && self.jobs.evictions.claimants.contains(&need.job.id);
        let is_firm = memo.gathers || (restarts && memo.booking.from.is_some());
        for (role, is_behind) in self.accounts.frameworks(&need.role, &need.demand) {
            if is_behind || is_firm {
                memo.ahead.remove(&role);
                memo.behind.insert(role);
            } else if (is_new || memo.booking.from.is_none()) && !memo.behind.contains(&role) {
                memo.ahead.insert(role);
            }
        }
        for (agent, tasks) in &memo.booking.agents {
            let amounts = (0..*tasks).fold(Quantities::new(), |sum, _| sum + &need.demand);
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

    /// Has the leader keep amounts on an agent from frameworks.
    pub(super) fn withhold(&mut self, agent: &AgentId, booked: Booked) {
        let all = self.decisions.booked.entry(agent.clone()).or_default();
        all.push(booked);
    }

    /// Returns whether the booking of a run would keep anything from a framework.
    pub(super) fn concerns_frameworks(&self, role: &Role, (job, index): (&Job, Index)) -> bool {
        if self.jobs.hosts.supply.frameworks.is_empty() {
            return false;
        }
        let memo = self.jobs.queue.backfill_memory.memo(job.id, index);
        let frameworks = self
            .accounts
            .frameworks(role, &task::demand(job.target(index).0));
        let mut frameworks = frameworks.into_iter();
        frameworks
            .any(|(role, is_behind)| is_behind || memo.is_some_and(|it| !it.ahead.contains(&role)))
    }
}

//! Chooses the size of a task that takes a whole agent: that of the agent that has room first. The
//! run then starts, books and is charged like any other of that size.

use std::collections::BTreeMap;
use std::rc::Rc;

use caprock_model::Quantities;

use super::Round;
use super::amounts::Amounts;
use super::booking::Shape;
use super::choice::Choice;
use super::profile::Ask;
use super::search::{Reach, Search};
use crate::cluster::Host;
use crate::runner::queue::need::{Form, Need};

/// The agents that a run could take, by its demand there.
type BySize<'a> = BTreeMap<Quantities, Vec<Host<'a>>>;

#[derive(Default)]
pub(super) struct AgentSizes<'a>(BTreeMap<Shape<'a>, Rc<BySize<'a>>>);

impl<'a> Round<'a> {
    pub(super) fn choose_size(&mut self, search: &mut Search<'a>, may_start: bool) {
        if Amounts::whole(search.need.spec).is_zero() {
            return;
        }
        let sizes = self.sizes_for(&search.need);
        let mut chosen = None;
        if sizes.len() > 1 && may_start {
            chosen = sizes.iter().find_map(|(size, hosts)| {
                let demand = Amounts::of(size);
                hosts
                    .iter()
                    .find(|it| self.nodes.may_have_on(**it, demand))?;
                search.resize(self, size);
                let fits = self.would_fit(search, Form::Regular, Reach::Yielding);
                fits.then_some(size)
            });
        }
        if sizes.len() > 1 && chosen.is_none() && !self.is_over_budget(search.need.job) {
            let before = self.effort.steps();
            chosen = self.earliest_size(search, &sizes);
            self.spent_on_bookings += self.effort.steps() - before;
        }
        let least = search.need.demand.clone();
        search.resize(self, chosen.or(sizes.keys().next()).unwrap_or(&least));
    }

    fn sizes_for(&mut self, need: &Need<'a>) -> Rc<BySize<'a>> {
        let shape = self.shape_of(need);
        let known = self.agent_sizes.0.entry(shape).or_insert_with(|| {
            let mut sizes = BySize::new();
            for host in self.nodes.partitions.hosts(&need.spec.constraints) {
                self.effort.add(1);
                let is_allowed = need.only.is_none_or(|only| only == host.id.as_str())
                    && need.can_start_on(host);
                if let Some(size) = need.demand_on(host).filter(|_| is_allowed) {
                    sizes.entry(size).or_default().push(host);
                }
            }
            Rc::new(sizes)
        });
        Rc::clone(known)
    }

    fn earliest_size<'s>(
        &mut self,
        search: &mut Search<'a>,
        sizes: &'s BySize<'a>,
    ) -> Option<&'s Quantities> {
        let memory = &self.jobs.queue.backfill_memory;
        let memo = memory.memo(search.need.job.id, search.need.index);
        let booked = memo.and_then(|it| it.booking.agents.first());
        let mut options: Vec<(Choice<'a>, &Quantities, bool)> = Vec::new();
        for (size, hosts) in sizes {
            search.resize(self, size);
            let total = Amounts::of(size).times(search.need.tasks);
            let allowed_at = (self.pools(&search.party).iter())
                .try_fold(self.now, |at, it| Some(at.max(it.1.first_fit(total)?)));
            let ask = allowed_at.map(|at| Ask::of(search, at));
            let choice = ask.and_then(|ask| self.gather(&ask, hosts.iter().copied()));
            let is_booked = booked.is_some_and(|(id, _)| hosts.iter().any(|it| it.id == id));
            options.extend(choice.map(|it| (it, size, is_booked)));
        }
        let best = options.iter().min_by_key(|it| it.0.at)?;
        let before = options.iter().find(|it| it.2).zip(memo);
        let kept = before.filter(|(it, memo)| !self.is_worth_moving(memo, &it.0, &best.0));
        Some(kept.map_or(best.1, |(it, _)| it.1))
    }
}

//! Protects the runs behind the end of the plan.
//!
//! It is not known where they will start, so the round assumes the worst for later runs: that on
//! every agent they take as much as they can, as soon as they can. A later run still starts if it
//! ends before that, or uses what they have to leave, such as the CPUs beside the last GPU.
//!
//! This saves no time by itself. It lets the bookings have a budget without starving the runs that
//! get none.

use std::cell::RefCell;
use std::collections::BTreeMap;

use caprock_jobs::spec::constraint::Constraints;
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis, Resources, Role};

use super::Round;
use super::amounts::Amounts;
use super::backfill::{Party, UNKNOWN, usable_in};
use super::keys::Key;
use super::profile::Ask;
use super::search::Search;
use crate::cluster::Host;
use crate::faults::{self, Fault};
use crate::job::Job;
use crate::runner::queue::need::{Form, Need};
use crate::task;

/// The runs of one size.
struct Group<'a> {
    need: Need<'a>,
    /// Whether the cluster is large enough for them.
    is_possible: bool,
    /// The length of the shortest, if any has one.
    shortest: Option<DurationMs>,
    /// The first of each role and priority.
    parties: BTreeMap<(&'a Role, i32), Party<'a>>,
}

/// Groups by their demand, the resources that they take whole, and the number of their tasks.
type Groups<'a> = BTreeMap<(Amounts, Amounts, usize), Group<'a>>;

/// What such runs leave on an agent at one time, and one of them.
struct Limit<'a> {
    at: Millis,
    margin: Amounts,
    party: Party<'a>,
}

#[derive(Default)]
pub(super) struct Unplanned<'a> {
    by_constraints: BTreeMap<&'a [String], (Constraints, Groups<'a>)>,
    /// The limit that last stopped a run on each agent. It usually stops the next one too.
    limits: RefCell<BTreeMap<&'a str, Limit<'a>>>,
}

impl<'a> Round<'a> {
    /// Enters a batch run that cannot start, and for which the plan has no place.
    pub(super) fn leave_unplanned(&mut self, role: &'a Role, run: (&'a Job, Index, Key)) {
        let ((job, index, key), spec) = (run, &run.0.spec);
        let demand = Amounts::of(&task::demand(spec));
        let tasks = if spec.gang { job.runs.len() } else { 1 };
        // Free amounts are not what these runs wait for.
        if job.is_service()
            || spec.resource_pool.is_some()
            || !task::fixed_ports(spec).is_empty()
            || (spec.gang && !self.jobs.queue.is_assembled(job))
            || self.exceeds_limit(role, &demand.times(tasks).quantities())
            || faults::is(Fault::IgnoreBookings)
        {
            return;
        }
        self.effort.add(2);
        let mut all = std::mem::take(&mut self.unplanned.by_constraints);
        let new = || (Constraints::of(&spec.constraints), Groups::new());
        let (_, groups) = all.entry(&spec.constraints).or_insert_with(new);
        let group = groups.entry((demand, Amounts::whole(spec), tasks));
        let group = group.or_insert_with(|| {
            let need = self.need(job, index);
            let attainable = |host: Host<'_>| self.attainable_beside_services(&need, host);
            Group {
                is_possible: tasks == 1 || self.fits_at_last(&need, attainable),
                need,
                shortest: None,
                parties: BTreeMap::new(),
            }
        });
        let length = self.jobs.queue.estimates.length(job);
        group.shortest = group.shortest.into_iter().chain(length.span()).min();
        let party = group.parties.entry((role, spec.priority));
        party.or_insert_with(|| Party {
            job,
            role: role.clone(),
            key,
            length,
            is_owed: false,
            goes_first: false,
        });
        self.unplanned.by_constraints = all;
    }

    /// Returns the groups that an agent is large enough for, each with the size of a task there.
    fn groups_on(&self, host: Host<'a>) -> impl Iterator<Item = (&Group<'a>, Amounts)> {
        let (all, total) = (
            &self.unplanned.by_constraints,
            Amounts::sum(&host.stock.total),
        );
        self.effort.add_each(all.len(), 8);
        let here = all
            .values()
            .filter(move |it| it.0.matches(&host.stock.info));
        let groups = here.flat_map(|(_, groups)| groups);
        groups.filter_map(move |((demand, whole, _), group)| {
            self.effort.add_each(1, 3);
            let size = match whole.is_zero() {
                true => *demand,
                false => Amounts::of(&group.need.demand_on(host)?),
            };
            (group.is_possible && total.covers(size)).then_some((group, size))
        })
    }

    /// Returns whether an earlier run of a role, which has no booking, could use an agent.
    pub(super) fn has_unplanned(&self, role: &Role, host: Host<'a>) -> bool {
        let mut parties = self.groups_on(host).flat_map(|it| it.0.parties.keys());
        parties.any(|(other, _)| *other == role)
    }

    /// Returns a job without a booking that one more task of a run might delay, and from when.
    pub(super) fn delayed_unplanned(
        &self,
        search: &Search<'a>,
        (host, form): (Host<'a>, Form),
        (start, claimed): (Millis, Option<&Resources>),
    ) -> Option<(JobId, Millis)> {
        let run = &search.party;
        if self.unplanned.by_constraints.is_empty() || run.job.is_service() {
            return None;
        }
        let peers = search.trial.iter().filter(|(other, _)| other.id == host.id);
        let own = Amounts::of(&search.need.demand).times(1 + peers.count());
        let binds = |party: &Party<'_>, at: Millis| {
            !run.outranks(party)
                && !run.is_more_urgent(party)
                && !self.could_evict(party, run.job, &run.role, form == Form::Borrowed)
                && !self.passes_follower(run, party, at)
                && claimed.is_none_or(|it| !usable_in(&party.role, it).is_zero())
        };
        let outlasts = |at| self.runs_beyond(run.length, start, (at, false));
        let mut limits = self.unplanned.limits.borrow_mut();
        if let Some(it) = limits.get(host.id.as_str())
            && outlasts(it.at)
            && !it.margin.covers(own)
            && binds(&it.party, it.at)
        {
            return Some((it.party.job.id, it.at));
        }
        let groups = Vec::from_iter(self.groups_on(host));
        groups.first()?;
        let profile = self.profile(&Ask::of(search, self.now), host)?;
        let levels = profile.levels(self.now);
        let opening = |(group, size)| Some((self.opening(group, size, &levels)?, group, size));
        let groups = Vec::from_iter(groups.into_iter().filter_map(opening));
        let mut crossed = levels.iter().filter(|(at, _)| outlasts(*at.max(&start)));
        let limit = crossed.find_map(|&(at, free)| {
            self.effort.add_each(groups.len(), 4);
            let open = groups.iter().filter(|it| it.0 <= at && free.covers(it.2));
            let binding = open.filter_map(|(_, group, size)| {
                Some((group.parties.values().find(|it| binds(it, at))?, *size))
            });
            let (parties, sizes): (Vec<_>, Vec<_>) = binding.unzip();
            let (party, margin) = (
                (*parties.first()?).clone(),
                free - free.most_used_by(&sizes),
            );
            (!margin.covers(own)).then_some(Limit { at, margin, party })
        })?;
        let delayed = (limit.party.job.id, limit.at);
        limits.insert(host.id.as_str(), limit);
        Some(delayed)
    }

    /// Returns the first time at which a task of a group could use an agent with these levels.
    fn opening(
        &self,
        group: &Group<'_>,
        size: Amounts,
        levels: &[(Millis, Amounts)],
    ) -> Option<Millis> {
        // A single task has just failed to start, but a gang needs what is free now too.
        let first = usize::from(group.need.tasks == 1);
        self.effort.add_each(levels.len(), 50);
        (first..levels.len()).find_map(|at| {
            let from = levels[at].0;
            let span = group.shortest.filter(|_| from < UNKNOWN);
            let mut during = (levels[at..].iter())
                .take_while(|(time, _)| span.is_none_or(|span| *time < from + span));
            during.all(|(_, free)| free.covers(size)).then_some(from)
        })
    }
}

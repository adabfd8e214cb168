//! Finds the agent that has room for a task first, without examining all agents for each run.
//!
//! Starts and bookings only make an agent's openings later. What was found earlier in the round is
//! therefore a lower bound, and only the agents with the best bounds are examined again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use caprock_model::{Millis, Resource};

use super::Round;
use super::amounts::Amounts;
use super::booking::{Choice, Shape};
use super::profile::{Ask, Profile};
use crate::cluster::Host;
use crate::runner::queue::need::Form;

/// Runs with equal values here see the same profiles, whatever their sizes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Viewpoint<'a> {
    shape: Shape<'a>,
    form: Form,
    is_owed: bool,
    counts_all_offers: bool,
}

/// The earliest time at which an agent may have room, whether its GPUs would be stranded, and the
/// position of its profile.
type Bound = Reverse<(Millis, bool, usize)>;

struct Survey<'a> {
    profiles: Vec<(Host<'a>, bool, Profile)>,
    by_demand: BTreeMap<Amounts, BinaryHeap<Bound>>,
}

#[derive(Default)]
pub(super) struct Prospects<'a>(BTreeMap<Viewpoint<'a>, Survey<'a>>);

impl<'a> Round<'a> {
    /// Returns whether the room that a run finds on an agent is independent of its role.
    pub(super) fn treats_roles_alike(&self) -> bool {
        let evictions = &self.jobs.evictions;
        let may_reclaim = evictions.lowest_priority().is_some()
            && (evictions.has_borrowers() || self.has_guarantees);
        self.jobs.rules().backfill && !may_reclaim && !self.has_reservations()
    }

    pub(super) fn has_reservations(&self) -> bool {
        *self.has_reservations.get_or_init(|| {
            let mut hosts = self.nodes.partitions.usable().iter();
            !hosts.all(|it| it.stock.total.iter().all(Resource::is_unreserved))
        })
    }

    fn viewpoint(&self, ask: &Ask<'_, 'a>) -> Viewpoint<'a> {
        let mut shape = self.shape(ask.need.job, ask.need.index);
        shape.demand = ask.demand.among(shape.whole);
        if self.has_rival_roles && ask.offers.is_none() && self.treats_roles_alike() {
            shape.role = "";
        }
        Viewpoint {
            shape,
            form: ask.form,
            is_owed: ask.party.is_owed,
            counts_all_offers: ask.offers.is_none(),
        }
    }

    fn survey(&self, ask: &Ask<'_, 'a>) -> Survey<'a> {
        let demand = Amounts::default();
        let any_size = Ask { demand, ..*ask };
        let hosts = self.nodes.partitions.hosts(&ask.need.spec.constraints);
        let profiles = hosts.filter_map(|host| {
            let has_gpus = !host.stock.total.gpus().is_zero();
            Some((host, has_gpus, self.profile(&any_size, host)?))
        });
        Survey {
            profiles: profiles.collect(),
            by_demand: BTreeMap::new(),
        }
    }

    /// Returns the agent that has room for a single task first.
    pub(super) fn earliest_agent(&mut self, ask: &Ask<'_, 'a>) -> Option<Choice<'a>> {
        let viewpoint = self.viewpoint(ask);
        let known = self.prospects.0.remove(&viewpoint);
        let mut survey = known.unwrap_or_else(|| self.survey(ask));
        let bound = |at: usize, (_, has_gpus, profile): &(Host<'a>, bool, Profile)| {
            let strands_gpus = *has_gpus && ask.need.spec.gpus == 0;
            Some(Reverse((profile.first_fit(ask.demand)?, strands_gpus, at)))
        };
        let bounds = survey.by_demand.entry(ask.demand).or_insert_with(|| {
            self.effort.add_each(survey.profiles.len(), 16);
            let all = survey.profiles.iter().enumerate();
            all.filter_map(|(at, it)| bound(at, it)).collect()
        });
        let (mut best, mut examined): (Option<Choice<'a>>, _) = (None, Vec::new());
        while let Some(Reverse((time, _, at))) = bounds.peek().copied()
            && (best.as_ref()).is_none_or(|best| time.max(ask.not_before) < best.at)
        {
            bounds.pop();
            let known = &mut survey.profiles[at];
            let Some(profile) = self.profile(ask, known.0) else {
                continue;
            };
            let here = self.first_opening(ask, known.0, &profile);
            best = best.into_iter().chain(here).min_by_key(|choice| choice.at);
            known.2 = profile;
            examined.extend(bound(at, known));
        }
        bounds.extend(examined);
        self.prospects.0.insert(viewpoint, survey);
        best
    }

    fn first_opening(
        &self,
        ask: &Ask<'_, 'a>,
        host: Host<'a>,
        profile: &Profile,
    ) -> Option<Choice<'a>> {
        let room = (profile, self.entries_on(host));
        let run = (ask.party, ask.form, ask.demand);
        let (at, _) = self
            .openings(room, Some(host), run, ask.not_before)
            .next()?;
        Some(Choice {
            at,
            agents: vec![(host, 1)],
            is_certain: profile.is_certain && at < super::UNKNOWN,
        })
    }
}

//! Finds the agent that has room for a task first, without examining all agents for each run.
//!
//! Starts and bookings only make an agent's openings later. What was found earlier in the round is
//! therefore a lower bound, and only the agents with the best bounds are examined again.
//!
//! Without it, exits cost nearly twice the CPU time, and the budget suffices for a seventh of
//! the bookings. `round` describes the measurement.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use caprock_model::{Millis, Resource};

use super::Round;
use super::amounts::Amounts;
use super::backfill::UNKNOWN;
use super::booking::Shape;
use super::choice::Choice;
use super::profile::{Ask, Profile};
use crate::cluster::Host;
use crate::runner::queue::backfill_memory::Weight;
use crate::runner::queue::need::Form;

/// Runs with equal values here see the same profiles, whatever their sizes and constraints.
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

/// An agent, whether it has GPUs, and its profile when it was last examined.
type Sketch<'a> = (Host<'a>, bool, Profile);

struct Survey<'a> {
    /// An entry for each usable agent, which is filled when a run first needs it.
    sketches: Vec<OnceCell<Option<Box<Sketch<'a>>>>>,
    bounds: BTreeMap<(&'a [String], Amounts), BinaryHeap<Bound>>,
}

#[derive(Default)]
pub(super) struct Prospects<'a>(BTreeMap<Viewpoint<'a>, Survey<'a>>);

impl<'a> Round<'a> {
    /// Returns whether the room that a run finds on an agent is independent of its role.
    fn treats_roles_alike(&self) -> bool {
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
        let mut shape = self.shape_of(ask.need);
        (shape.demand, shape.constraints) = (ask.demand.among(shape.whole), &[]);
        // Such bookings bind only their own role.
        let sees_more = self.backfill.bookings.iter().any(|it| {
            let is_vague = it.weight == Weight::Follows && it.from >= UNKNOWN;
            (is_vague && it.party.role == ask.need.role)
                || (it.binds_only_own_role && !it.is_hidden_from(&ask.need.role))
        });
        if self.has_rival_roles && !sees_more && ask.offers.is_none() && self.treats_roles_alike() {
            shape.role = "";
        }
        Viewpoint {
            shape,
            form: ask.form,
            is_owed: ask.party.is_owed,
            counts_all_offers: ask.offers.is_none(),
        }
    }

    fn sketch(&self, ask: &Ask<'_, 'a>, host: Host<'a>) -> Option<Box<Sketch<'a>>> {
        let demand = Amounts::default();
        let profile = self.profile(&Ask { demand, ..*ask }, host)?;
        Some(Box::new((
            host,
            !host.stock.total.gpus().is_zero(),
            profile,
        )))
    }

    /// Returns the agent that has room for a single task first.
    pub(super) fn earliest_agent(&mut self, ask: &Ask<'_, 'a>) -> Option<Choice<'a>> {
        let viewpoint = self.viewpoint(ask);
        let known = self.prospects.0.remove(&viewpoint);
        let (usable, constraints) = (
            self.nodes.partitions.usable(),
            &ask.need.spec.constraints[..],
        );
        let mut survey = known.unwrap_or_else(|| {
            self.effort.add_each(usable.len(), 100);
            Survey {
                sketches: vec![OnceCell::new(); usable.len()],
                bounds: BTreeMap::new(),
            }
        });
        let bound = |at: usize, (_, has_gpus, profile): &Sketch<'a>| {
            let strands_gpus = *has_gpus && ask.need.spec.gpus == 0;
            Some(Reverse((profile.first_fit(ask.demand)?, strands_gpus, at)))
        };
        let bounds = survey.bounds.entry((constraints, ask.demand));
        let bounds = bounds.or_insert_with(|| {
            let positions = self.nodes.partitions.positions(constraints);
            self.effort.add_each(positions.len(), 16);
            let each = positions.iter().filter_map(|at| {
                let sketch = survey.sketches[*at].get_or_init(|| self.sketch(ask, usable[*at]));
                bound(*at, sketch.as_deref()?)
            });
            each.collect()
        });
        let (mut best, mut examined): (Option<Choice<'a>>, _) = (None, Vec::new());
        while let Some(Reverse((time, _, at))) = bounds.peek().copied()
            && (best.as_ref()).is_none_or(|best| time.max(ask.not_before) < best.at)
        {
            bounds.pop();
            let Some(sketch) = self.sketch(ask, usable[at]) else {
                continue;
            };
            let here = self.first_opening(ask, sketch.0, &sketch.2);
            best = best.into_iter().chain(here).min_by_key(|choice| choice.at);
            examined.extend(bound(at, &sketch));
            survey.sketches[at] = Some(sketch).into();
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
            is_certain: profile.is_certain && at < UNKNOWN,
        })
    }
}

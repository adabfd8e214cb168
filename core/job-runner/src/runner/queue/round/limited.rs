//! Books agents, against its own role only, for a run that waits for that role's limit.
//!
//! Such a run keeps nothing from other roles. The booking of its limit does not protect it from its
//! own role, though: later jobs could spend the rest of the limit on the agents that it will need.

use caprock_model::Millis;

use super::Round;
use super::backfill::{Entry, Reserved, UNKNOWN};
use super::effort::BUDGET;
use super::profile::{Ask, Profile};
use crate::runner::queue::backfill_memory::Weight;
use crate::runner::{Booking, Obstacle};

/// Most of the budget is left to the limits themselves, and to the runs that wait for agents.
const LIMITED_BUDGET: usize = BUDGET / 8;

impl<'a> Round<'a> {
    /// Books the first agents with room once the limit allows a run, which is at `ask.not_before`.
    /// Also returns what the run waits for after that.
    pub(super) fn book_within_role(
        &mut self,
        ask: &Ask<'_, 'a>,
        weight: Weight,
    ) -> Option<(Booking, Option<Obstacle>)> {
        let (need, party) = (ask.need, ask.party);
        // A limit whose time is unknown stops every later job that could be in the way.
        if ask.not_before >= UNKNOWN
            || need.job.is_service()
            || self.spent_on_bookings > LIMITED_BUDGET
        {
            return None;
        }
        let choice = self.search_agents(ask)?;
        let profiles = choice.agents.iter().map(|it| self.profile(ask, it.0));
        let profiles: Vec<Profile> = profiles.collect::<Option<_>>()?;
        let (booking, from) = (self.backfill.bookings.len(), choice.at.min(UNKNOWN));
        let mut cause = None;
        for ((host, tasks), profile) in choice.agents.iter().zip(&profiles) {
            if choice.at > ask.not_before {
                cause = cause.or_else(|| self.cause_on(*host, profile, choice.at));
            }
            let amounts = ask.demand.times(*tasks);
            self.charge_within_role(ask, host.id, from, *tasks);
            let entries = self.backfill.agents.entry(host.id.as_str()).or_default();
            entries.push(Entry {
                booking,
                amounts,
                margin: profile.at(from) - amounts,
            });
        }
        self.backfill.bookings.push(Reserved {
            party: party.clone(),
            form: ask.form,
            from,
            is_overdue: from == UNKNOWN && profiles.iter().any(|it| it.is_overdue),
            is_open_ended: from == UNKNOWN,
            binds_only_own_role: true,
            weight,
            fixed_ports: need.fixed_ports.clone(),
        });
        let agents = choice.agents.iter();
        let booking = Booking {
            job: need.job.id,
            from: (from < UNKNOWN).then_some(from),
            agents: agents.map(|it| (it.0.id.clone(), it.1)).collect(),
            within_role: None,
        };
        Some((booking, cause))
    }

    /// Takes a run's amounts from the margins of its role's earlier bookings of this kind. The
    /// other margins also apply to other roles.
    fn charge_within_role(&mut self, ask: &Ask<'_, 'a>, agent: &str, from: Millis, tasks: usize) {
        let entries = self.backfill.agents.get(agent).into_iter().flatten();
        let crossed = entries.map(|it| it.booking).filter(|it| {
            self.backfill.bookings[*it].binds_only_own_role
                && self.outlasts(ask.party.length, from, *it)
                && self.binds(*it, ask.party, ask.form)
        });
        let crossed = Vec::from_iter(crossed);
        let entries = self.backfill.agents.get_mut(agent).into_iter().flatten();
        for entry in entries.filter(|it| crossed.contains(&it.booking)) {
            entry.margin -= ask.demand.times(tasks);
        }
    }
}

//! Books the earliest room for a run that cannot start, so that it does not starve.
//!
//! A booking has three steps. It *chooses* a time and agents (`choice`), *records* them in the plan
//! for the later runs, and *announces* them to readers, to frameworks and to the next round.

use std::collections::BTreeSet;

use caprock_jobs::spec::Spec;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;

use super::Round;
use super::amounts::Amounts;
use super::backfill::{Entry, Pool, Reserved, UNKNOWN};
use super::choice::Room;
use super::effort::BUDGET;
use super::ends::guess;
use super::profile::{Ask, Profile, own_amounts};
use super::search::Search;
use crate::cluster::Host;
use crate::job::Job;
use crate::runner::queue::backfill_memory::{Memo, Weight};
use crate::runner::queue::classes::Class;
use crate::runner::queue::need::{Form, Need};
use crate::runner::{Booking, Obstacle};
use crate::task;

/// Runs of one shape compete for the same room.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape<'a> {
    pub role: &'a str,
    priority: i32,
    is_preemptible: bool,
    pub demand: Amounts,
    /// The resources that it takes whole.
    pub whole: Amounts,
    pub constraints: &'a [String],
    launch: task::LaunchNeeds,
    /// The job if it is unlike any other, and the run if that is tied to an agent.
    special: Option<(JobId, Option<Index>)>,
}

/// Why a run books room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It waits for tasks to end, or briefly for an offer.
    Wait,
    /// It waits for tasks to end, because a framework keeps the offer that it could have used.
    Bypass,
    /// It needs the offers of frameworks, which are never all answered at the same time.
    Gather,
    /// It is a gang whose next attempt is due at this time.
    Retry(Millis),
}

impl Purpose {
    fn is_retry(self) -> bool {
        matches!(self, Self::Retry(_))
    }
}

/// Why a run has no booking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unbooked {
    /// No room is in sight.
    NoRoom,
    /// It is behind the end of the plan.
    CutOff,
}

impl<'a> Round<'a> {
    pub(super) fn shape(&self, job: &'a Job, index: Index) -> Shape<'a> {
        let is_tied = self.jobs.pin(job, index).is_some();
        self.shape_with(job, job.target(index).0, is_tied.then_some(index))
    }

    pub(super) fn shape_of(&self, need: &Need<'a>) -> Shape<'a> {
        let is_tied = need.only.is_some() || need.own.as_ref().is_some_and(|it| !it.is_empty());
        self.shape_with(need.job, need.spec, is_tied.then_some(need.index))
    }

    fn shape_with(&self, job: &Job, spec: &'a Spec, tied: Option<Index>) -> Shape<'a> {
        let is_special = job.is_service() || Class::is_special(job);
        Shape {
            role: self.jobs.roles.role_of(spec),
            priority: spec.priority,
            is_preemptible: spec.preemptible,
            demand: Amounts::of(&task::demand(spec)),
            whole: Amounts::whole(spec),
            constraints: &spec.constraints,
            launch: task::LaunchNeeds::of(spec),
            special: is_special.then_some((job.id, tied)),
        }
    }

    /// Returns whether the round has no budget left to book room for a job.
    pub(super) fn is_over_budget(&self, job: &Job) -> bool {
        self.spent_on_bookings > if job.is_service() { 2 * BUDGET } else { BUDGET }
    }

    /// Books room for a run, and returns its agents.
    pub(super) fn book(
        &mut self,
        search: &Search<'a>,
        purpose: Purpose,
        weight: Weight,
    ) -> Result<Vec<(Host<'a>, usize)>, Unbooked> {
        self.effort.add(8);
        let mut ask = Ask {
            offers: (purpose == Purpose::Bypass).then_some(&search.yielding),
            form: self.form_to_book(search),
            ..Ask::of(search, self.now)
        };
        if let Purpose::Retry(at) = purpose {
            ask.not_before = at.max(self.now);
        }
        let mut room = self.choose_room(search, &mut ask)?;
        let headroom = self.record_booking(&ask, &room, purpose, weight);
        let mut memo = self.memo_for(&search.need, &room, purpose, weight);
        if !room.has_agents
            && let Some((booking, cause)) = self.book_within_role(&ask, weight)
        {
            memo.booking.within_role = Some(Box::new(booking));
            room.cause = cause.or(room.cause);
        }
        if ask.form == Form::Regular {
            self.bind_frameworks(search, &mut memo, purpose.is_retry(), headroom);
        }
        self.announce_booking(search, &room, memo);
        Ok(room.choice.agents)
    }

    /// Returns since when a run has led the runs of its shape.
    fn leads_since(&self, need: &Need<'_>) -> Millis {
        self.memo_of(need)
            .filter(|it| it.weight != Weight::Follows)
            .map_or(self.now, |it| it.since)
    }

    /// Returns the run's booking in an earlier round.
    pub(super) fn memo_of(&self, need: &Need<'_>) -> Option<&'a Memo> {
        let memory = &self.jobs.queue.backfill_memory;
        memory.memo(need.job.id, need.index)
    }

    /// Enters a booking into the plan. Returns what it needs of the capacity that the guarantees
    /// of other roles leave.
    fn record_booking(
        &mut self,
        ask: &Ask<'_, 'a>,
        room: &Room<'a>,
        purpose: Purpose,
        weight: Weight,
    ) -> Amounts {
        let Ask { need, party, .. } = *ask;
        let from = room.from();
        let booking = self.backfill.bookings.len();
        let of_pools = room.pools.iter().map(|(_, profile)| profile);
        let is_overdue = room.profiles.iter().chain(of_pools).any(|it| it.is_overdue);
        let waited = self.now.since(self.leads_since(need));
        self.backfill.bookings.push(Reserved {
            party: party.clone(),
            form: ask.form,
            from,
            is_overdue: from == UNKNOWN && is_overdue,
            is_open_ended: room.choice.at.max(room.allowed_at) >= guess(waited),
            binds_only_own_role: false,
            weight,
            fixed_ports: need.fixed_ports.clone(),
        });
        let entry = |amounts, profile: &Profile| Entry {
            booking,
            amounts,
            margin: profile.at(from) - amounts,
        };
        for ((host, tasks), profile) in room.choice.agents.iter().zip(&room.profiles) {
            // The profile of a successor includes its own room, which no other run has.
            let own = own_amounts(need, host.id);
            let amounts = (ask.demand.times(*tasks) - own).positive();
            self.charge_agent((party, ask.form), (*host, from), |_| amounts);
            let mut entry = entry(amounts, profile);
            entry.margin -= own;
            let entries = self.backfill.agents.entry(host.id.as_str()).or_default();
            entries.push(entry);
        }
        let total = ask.demand.times(need.tasks);
        if ask.form == Form::Regular {
            self.charge_pools(party, from, total);
        }
        let mut headroom = Amounts::default();
        for (pool, profile) in &room.pools {
            if matches!(pool, Pool::Headroom(_)) {
                // The allocator keeps the unmet guarantee of the run's own role anyway.
                let owed = Amounts::of(&self.accounts.missing(&need.role));
                headroom = (total - owed - profile.released_until(from)).positive();
            }
            // A run that waits for its own limit keeps nothing from other roles.
            if room.has_agents || matches!(pool, Pool::Limit(_)) {
                let entries = self.backfill.pools.entry(pool.clone()).or_default();
                entries.push(entry(total, profile));
            }
        }
        if !self.jobs.rules().backfill && !need.job.is_service() && !purpose.is_retry() {
            self.keep_strict_order(booking, need);
        }
        headroom
    }

    /// Describes a booking for the next round.
    fn memo_for(&self, need: &Need<'_>, room: &Room<'_>, purpose: Purpose, weight: Weight) -> Memo {
        let before = self.memo_of(need).filter(|_| weight == Weight::Firm);
        let agents = room.choice.agents.iter();
        Memo {
            booking: Booking {
                job: need.job.id,
                from: Some(room.from()).filter(|it| *it < UNKNOWN),
                agents: agents.map(|(host, it)| (host.id.clone(), *it)).collect(),
                within_role: None,
            },
            weight,
            since: self.leads_since(need),
            searched_at: room.searched_at,
            ahead: before.map(|it| it.ahead.clone()).unwrap_or_default(),
            behind: before.map(|it| it.behind.clone()).unwrap_or_default(),
            gathers: purpose == Purpose::Gather,
        }
    }

    /// Tells readers, the order of the roles and the next round about a booking.
    fn announce_booking(&mut self, search: &Search<'a>, room: &Room<'a>, memo: Memo) {
        let need = &search.need;
        let last = memo.booking.within_role.as_deref().unwrap_or(&memo.booking);
        let gathers = memo.gathers.then_some(Obstacle::Frameworks);
        let start = last.from.filter(|_| !room.is_contested);
        let start = start.filter(|at| !self.may_be_overtaken(search, room, *at));
        let cause = room.cause.clone().or(gathers);
        match start.and_then(|at| self.may_start_earlier(need, room, at)) {
            Some(job) if matches!(cause, Some(Obstacle::Running(_))) => {
                self.foretell(search, None, Some(Obstacle::Running(job)));
            }
            Some(_) => self.foretell(search, None, cause),
            None => self.foretell(search, start, cause),
        }
        if room.has_agents {
            // Seniority would extend that precedence to all of its role.
            if !search.party.goes_first {
                self.nominate(need);
            }
            if self.has_rival_roles || !self.jobs.hosts.supply.frameworks.is_empty() {
                let shares = (self.with_bookings).get_or_insert_with(|| self.accounts.clone());
                shares.expect(&need.role, &need.total());
            }
        }
        if let Some(forecast) = &mut self.forecast {
            forecast.bookings.push(memo.booking.clone());
        }
        let memos = &mut self.decisions.backfill_update.memos;
        memos.insert((need.job.id, need.index), memo);
    }

    /// Returns a job with a task of unknown length whose end could start a run before its booking.
    /// The booking is then only an upper bound, which a forecast withholds.
    ///
    /// For example, a run books the CPU of a notebook with a limit of 8 hours, although the tasks
    /// on the other CPUs take seconds.
    fn may_start_earlier(&self, need: &Need<'a>, room: &Room<'a>, at: Millis) -> Option<JobId> {
        let is_asked =
            (self.forecast.as_ref()).is_some_and(|it| !it.starts.contains_key(&need.job.id));
        let waits_for_tasks = matches!(
            room.cause,
            Some(Obstacle::Running(_) | Obstacle::Ahead(_) | Obstacle::Limit(_))
        );
        if !is_asked || !waits_for_tasks {
            return None;
        }
        let demand = Amounts::of(&need.demand);
        let most = if need.is_exclusive() { 1 } else { need.tasks };
        let slots_before = |host: Host<'_>| {
            let staying = self
                .ends
                .on(host)
                .filter(|it| (at..UNKNOWN).contains(&it.end));
            let staying = Amounts::sum(staying.flat_map(|it| it.resources.iter()));
            let free = (self.attainable_beside_services(need, host) - staying).positive();
            free.slots(demand).min(most)
        };
        let agents = self.ends.open_ended().iter();
        let mut hosts = agents.filter_map(|id| self.jobs.hosts.get(id));
        let host = hosts.find(|host| need.suits(*host) && slots_before(*host) > 0)?;
        if need.tasks > 1 {
            let suitable = self.jobs.hosts.iter().filter(|host| need.suits(*host));
            if suitable.map(slots_before).sum::<usize>() < need.tasks {
                return None;
            }
        }
        let mut tasks = self.ends.on(host);
        tasks.find(|it| it.is_open_ended()).map(|it| it.job.id)
    }

    /// Returns whether a forecast has to withhold the start of a run, because another role keeps
    /// getting its agents first.
    ///
    /// The plan lets the roles take turns, but free room goes to the lowest share. For example, a
    /// team whose services use most of the cluster is booked behind a few short tasks of another
    /// team. When those start, that team is still the first, and the booking moves back.
    fn may_be_overtaken(&mut self, search: &Search<'a>, room: &Room<'a>, at: Millis) -> bool {
        let (run, id) = (&search.party, search.need.job.id);
        let is_asked = (self.forecast.as_ref()).is_some_and(|it| !it.starts.contains_key(&id));
        if !is_asked || run.is_owed || run.goes_first || self.incumbent == Some(id) {
            return false;
        }
        let mut rivals = BTreeSet::new();
        for (host, _) in &room.choice.agents {
            for entry in self.entries_on(*host) {
                let other = &self.backfill.bookings[entry.booking].party.role;
                if *other != run.role
                    && !rivals.contains(other)
                    && (!self.finished.contains(other) || self.has_unplanned(other, *host))
                {
                    rivals.insert(other.clone());
                }
            }
        }
        rivals.iter().any(|other| {
            let released = self.ends.released_by(&run.role, at).quantities();
            (self.accounts.order_without((&run.role, &released), other)).is_ge()
        })
    }

    /// Lets no later batch run of the role use an agent that this one could use.
    fn keep_strict_order(&mut self, booking: usize, need: &Need<'a>) {
        let shape = self.shape(need.job, need.index);
        let mut strict = std::mem::take(&mut self.backfill.strict);
        match strict
            .iter_mut()
            .find(|(_, it)| self.shape(it.job, it.index) == shape)
        {
            Some((earlier, _)) => *earlier = booking,
            None => strict.push((booking, self.need(need.job, need.index))),
        }
        self.backfill.strict = strict;
    }
}

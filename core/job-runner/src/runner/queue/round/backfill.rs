//! The backfill plan of a round: which run has booked which amounts from when, and whom that binds.
//!
//! A booking has an entry on each of its agents, and in each quota that it needs. The *margin* of
//! an entry is what will still be free there when its run starts. Free amounts shrink only at such
//! starts, so a later run delays nobody if it fits the margin of every entry that it would outlast.
//! A maintenance window is like an entry without any margin.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{DurationMs, Millis, Name, Ranges, Resources, Role, Scalar};

use super::Round;
use super::amounts::Amounts;
use super::keys::Key;
use super::search::Search;
use crate::cluster::Host;
use crate::faults::{self, Fault};
use crate::job::Job;
use crate::runner::Obstacle;
use crate::runner::queue::backfill_memory::Weight;
use crate::runner::queue::estimates::Length;
use crate::runner::queue::need::{Form, Need};

/// The start of a run that waits for a task whose end is unknown. It is after all known times.
pub(super) const UNKNOWN: Millis = Millis(i64::MAX / 2);
/// The end of a service's instance.
pub(super) const NEVER: Millis = Millis(i64::MAX);
/// The longest time for which agents let an evicted task run by default.
const EVICTION: DurationMs = DurationMs::from_secs(30);

/// A waiting run, as far as it matters for who goes first.
#[derive(Clone, Debug)]
pub(super) struct Party<'a> {
    pub job: &'a Job,
    pub role: Role,
    pub key: Key,
    pub length: Length,
    /// Whether it is within its role's guarantee.
    pub is_owed: bool,
    /// Whether it is a successor that goes before all shares and priorities.
    pub goes_first: bool,
}

/// The role and the priority of a run, whether it is owed, and whether it is preemptible. Nothing
/// else about it decides what it [could evict](Round::could_evict).
pub(super) type Standing = (Role, i32, bool, bool);

impl Party<'_> {
    pub fn standing(&self) -> Standing {
        let (role, is_preemptible) = (self.role.clone(), self.job.spec.preemptible);
        (role, self.priority(), self.is_owed, is_preemptible)
    }

    /// Returns whether this run goes before one that the round has served earlier.
    pub fn outranks(&self, other: &Party<'_>) -> bool {
        // A run that can only borrow is served late, but keeps its place.
        let is_ahead = self.key < other.key && self.role == other.role;
        ((self.job.is_service() || is_ahead) && !other.goes_first)
            || self.goes_first
            || (self.is_owed && !other.is_owed)
    }

    /// Returns whether its priority lets it take free room that the other run waits for.
    pub fn is_more_urgent(&self, other: &Party<'_>) -> bool {
        !other.is_owed && !other.goes_first && self.priority() > other.priority()
    }

    fn priority(&self) -> i32 {
        self.key.priority.0
    }
}

/// A run that has booked room.
#[derive(Debug)]
pub(super) struct Reserved<'a> {
    pub party: Party<'a>,
    pub form: Form,
    pub from: Millis,
    /// Whether it waits for a task that has exceeded its estimate.
    pub is_overdue: bool,
    /// Whether it waits for a task with an unknown end that was there before it.
    pub is_open_ended: bool,
    /// Whether it waits for the limit of its top-level role, so that others may take its room.
    pub binds_only_own_role: bool,
    pub weight: Weight,
    pub fixed_ports: Ranges,
}

impl Reserved<'_> {
    /// Returns whether the runs of a role may act as if the booking did not exist.
    pub fn is_hidden_from(&self, role: &Role) -> bool {
        self.binds_only_own_role && role.top_level() != self.party.role.top_level()
    }

    pub fn holds_at(&self, time: Millis) -> bool {
        self.from <= time && self.until().is_none_or(|until| time < until)
    }

    /// Returns when the run gives its room back, if that is known.
    pub fn until(&self) -> Option<Millis> {
        let span = self.party.length.span();
        span.filter(|_| self.from < UNKNOWN)
            .map(|it| self.from + it)
    }
}

/// The part of a booking that is on one agent or in one quota.
#[derive(Debug)]
pub(super) struct Entry {
    pub booking: usize,
    pub amounts: Amounts,
    pub margin: Amounts,
}

/// What quota lets a top-level role take.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pool {
    /// The rest of its limit.
    Limit(Role),
    /// The free resources that no other role's guarantee keeps.
    Headroom(Role),
}

/// The bookings of a round, in the order in which they were made.
#[derive(Default)]
pub(super) struct BackfillPlan<'a> {
    pub bookings: Vec<Reserved<'a>>,
    pub agents: BTreeMap<&'a str, Vec<Entry>>,
    pub pools: BTreeMap<Pool, Vec<Entry>>,
    /// Without backfill: the bookings of batch runs, each with what the run needs.
    pub strict: Vec<(usize, Need<'a>)>,
}

/// The entries of the backfill plan that have kept a run from room which is free now.
#[derive(Clone, Debug, Default)]
pub(super) struct Barrier {
    bookings: BTreeSet<usize>,
    /// The latest start of a maintenance window.
    window: Option<Millis>,
    /// The latest time from which runs without a booking may need the room.
    unplanned: Option<Millis>,
    pub first: Option<Obstacle>,
}

impl<'a> Round<'a> {
    /// Returns whether a waiting run could evict a task of a job in a role.
    pub(super) fn could_evict(
        &self,
        run: &Party<'_>,
        job: &Job,
        role: &str,
        borrows: bool,
    ) -> bool {
        if !job.spec.preemptible {
            return false;
        }
        let is_own = run.role.as_str() == role;
        let is_unprotected = self.guarantee_of(role).is_zero();
        (run.priority() > job.spec.priority && (is_own || is_unprotected))
            || (run.is_owed && is_unprotected)
            || (borrows && !is_own && !run.job.spec.preemptible)
    }

    /// Returns the guarantee that applies to a role.
    pub(super) fn guarantee_of(&self, role: &str) -> Amounts {
        let top = role.split('/').next().unwrap_or(role);
        let usage = self.jobs.hosts.supply.roles.get(top);
        let quota = usage.and_then(|usage| usage.quota.as_ref());
        quota.map_or_else(Amounts::default, |it| Amounts::of(&it.guarantees))
    }

    /// Returns whether a run has to respect a booking. It need not if it outranks the other run, or
    /// if that could evict it.
    pub(super) fn binds(&self, booking: usize, run: &Party<'_>, form: Form) -> bool {
        let other = &self.backfill.bookings[booking];
        // A booking without a start has no end either, so nothing could be booked behind it.
        let is_ignored = other.from >= UNKNOWN
            && run.role != other.party.role
            && (other.weight == Weight::Follows || run.is_more_urgent(&other.party));
        !is_ignored
            && !other.is_hidden_from(&run.role)
            && !run.outranks(&other.party)
            && self.competes(booking, run, form)
    }

    /// Returns whether what a run takes is lost to a booking.
    fn competes(&self, booking: usize, run: &Party<'_>, form: Form) -> bool {
        let booking = &self.backfill.bookings[booking];
        let booker = &booking.party;
        // A loan must not take what another role can use without borrowing.
        if (booking.form, form) == (Form::Borrowed, Form::Regular) && run.role != booker.role {
            return false;
        }
        !self.could_evict(booker, run.job, &run.role, form == Form::Borrowed)
    }

    /// Returns whether a run of another role may start although that delays a booking. If it
    /// cannot, it books behind it, so that the plan promises no room twice.
    ///
    /// Room would stay idle for an unknown time if it could not pass an open-ended one. That ends
    /// when the booking waits only for tasks that have passed it, so it does not starve.
    fn passes(&self, run: &Party<'_>, booking: usize) -> bool {
        let booking = &self.backfill.bookings[booking];
        if run.is_more_urgent(&booking.party) {
            return true;
        }
        if booking.weight == Weight::Follows {
            return self.passes_follower(run, &booking.party, booking.from);
        }
        let booker = &booking.party;
        booking.is_open_ended && !booker.is_owed && !booker.goes_first && run.role != booker.role
    }

    /// Does the same for a run that waits behind an equal one, or has no booking.
    pub(super) fn passes_follower(&self, run: &Party<'_>, other: &Party<'_>, from: Millis) -> bool {
        run.role != other.role
            && (from >= UNKNOWN || self.accounts.order(&run.role, &other.role).is_lt())
    }

    /// Returns whether a task that is launched at `start` may be running when a booking begins.
    pub(super) fn outlasts(&self, length: Length, start: Millis, booking: usize) -> bool {
        let booking = &self.backfill.bookings[booking];
        self.runs_beyond(length, start, (booking.from, booking.is_overdue))
    }

    pub(super) fn runs_beyond(
        &self,
        length: Length,
        start: Millis,
        (from, is_overdue): (Millis, bool),
    ) -> bool {
        let is_trusted = match length {
            _ if !self.jobs.rules().backfill || faults::is(Fault::NeverBackfill) => false,
            Length::Limited(_) => true,
            // Tasks that exceed their estimates must not let more of their kind pass for ever.
            Length::Declared(_) => !is_overdue,
            Length::Measured(_) | Length::Unknown => from < UNKNOWN,
        };
        let span = length.span().filter(|_| is_trusted);
        start <= from && span.is_none_or(|span| start + span > from)
    }

    /// Returns the entries whose margin a run has to fit into, if it is launched at `start`.
    pub(super) fn crossed<'e>(
        &self,
        entries: &'e [Entry],
        (run, form): (&Party<'_>, Form),
        start: Millis,
    ) -> impl Iterator<Item = &'e Entry> {
        entries.iter().filter(move |entry| {
            self.outlasts(run.length, start, entry.booking) && self.binds(entry.booking, run, form)
        })
    }

    pub(super) fn entries_on(&self, host: Host<'_>) -> &[Entry] {
        let entries = self.backfill.agents.get(host.id.as_str());
        entries.map_or(&[], Vec::as_slice)
    }

    /// Returns the start and the end of an agent's maintenance window on the steady clock.
    pub(super) fn window_of(&self, host: Host<'_>) -> Option<(Millis, Millis)> {
        let window = host.stock.maintenance?;
        let end = window
            .end
            .map_or(NEVER, |end| self.jobs.clock.steady_time(end));
        (end > self.now).then(|| (self.jobs.clock.steady_time(window.start), end))
    }

    /// Returns the start of the maintenance window that a task would run into. Work that states no
    /// length only prefers other agents, or a window next month would stop it today.
    pub(super) fn window_hit(
        &self,
        host: Host<'_>,
        length: Length,
        start: Millis,
    ) -> Option<Millis> {
        let (from, until) = self.window_of(host)?;
        let is_hit = start < until && start + length.stated()? > from;
        (is_hit && !faults::is(Fault::IgnoreMaintenance)).then_some(from)
    }

    /// Returns when a task is launched whose room tasks have yet to leave.
    pub(super) fn after_evictions(&self, job: &Job) -> Millis {
        match self.jobs.evictions.claimants.contains(&job.id) {
            true => self.now,
            false => self.now + EVICTION,
        }
    }

    /// Returns whether the backfill plan lets one more task of a run start on an agent, and notes
    /// why not. `claimed` is what the task takes, if that has been chosen.
    pub(super) fn admits(
        &self,
        search: &Search<'a>,
        (host, form): (Host<'a>, Form),
        start: Millis,
        claimed: Option<&Resources>,
    ) -> bool {
        let (run, need) = (&search.party, &search.need);
        if let Some(from) = self.window_hit(host, run.length, start) {
            let mut barrier = search.barrier.borrow_mut();
            barrier.window = barrier.window.max(Some(from));
            (barrier.first).get_or_insert_with(|| Obstacle::Maintenance(host.hostname().into()));
            return false;
        }
        let is_apart = form == Form::Borrowed && !host.stock.vacancy.lending.lends_idle;
        if is_apart || faults::is(Fault::IgnoreBookings) {
            return true;
        }
        let delays = |entry: &&Entry| {
            let booking = &self.backfill.bookings[entry.booking];
            let part = |resources: &Resources| usable_in(&booking.party.role, resources);
            let own = claimed.map_or_else(|| Amounts::of(&need.demand), part);
            let peers = search.trial.iter().filter(|(other, _)| other.id == host.id);
            !entry
                .margin
                .covers(peers.fold(own, |sum, (_, it)| sum + part(it)))
                || booking.fixed_ports.overlaps(&need.fixed_ports)
        };
        let crossed = self.crossed(self.entries_on(host), (run, form), start);
        let mut delayed = crossed.filter(delays).map(|entry| entry.booking);
        let booking = delayed.find(|it| !self.passes(run, *it));
        if let Some(booking) = booking.or_else(|| self.strictly_ahead(run, (host, form)).next()) {
            self.note_barrier(&search.barrier, booking);
            return false;
        }
        let Some((job, from)) = self.delayed_unplanned(search, (host, form), (start, claimed))
        else {
            return true;
        };
        let mut barrier = search.barrier.borrow_mut();
        barrier.unplanned = barrier.unplanned.max(Some(from));
        barrier.first.get_or_insert(Obstacle::Ahead(job));
        false
    }

    /// Without backfill: returns the bookings of the run's role whose runs could use an agent.
    pub(super) fn strictly_ahead(
        &self,
        run: &Party<'_>,
        (host, form): (Host<'_>, Form),
    ) -> impl Iterator<Item = usize> {
        let ahead = self.backfill.strict.iter().filter(move |(booking, need)| {
            need.role == run.role && self.binds(*booking, run, form) && self.could_use(need, host)
        });
        ahead.map(|(booking, _)| *booking)
    }

    /// Returns the ports on an agent that waiting runs need by number.
    pub(super) fn booked_ports(
        &self,
        run: &Party<'_>,
        host: Host<'_>,
        form: Form,
    ) -> Option<Ranges> {
        let crossed = self.crossed(self.entries_on(host), (run, form), self.now);
        let ports = crossed.map(|entry| &self.backfill.bookings[entry.booking].fixed_ports);
        ports
            .filter(|it| !it.is_empty())
            .cloned()
            .reduce(|all, it| all.union(&it))
    }

    fn note_barrier(&self, barrier: &RefCell<Barrier>, booking: usize) {
        let mut barrier = barrier.borrow_mut();
        barrier.bookings.insert(booking);
        let booking = &self.backfill.bookings[booking];
        barrier
            .first
            .get_or_insert(Obstacle::Ahead(booking.party.job.id));
    }

    /// Makes the first job senior if room is idle for it, so that the room was not kept in vain.
    pub(super) fn note_idle_room(&mut self, barrier: &Barrier) {
        let mut bookings = barrier.bookings.iter();
        if bookings.any(|it| Some(self.backfill.bookings[*it].party.job.id) == self.first) {
            self.decisions.backfill_update.senior = self.first;
        }
    }

    /// Returns whether everything in a barrier also stops a task of this length.
    pub(super) fn stops(&self, barrier: &Barrier, length: Length) -> bool {
        let runs_into = |from| length.stated().is_some_and(|span| self.now + span > from);
        let mut bookings = barrier.bookings.iter();
        barrier.window.is_none_or(runs_into)
            && (barrier.unplanned).is_none_or(|it| self.runs_beyond(length, self.now, (it, false)))
            && bookings.all(|it| self.outlasts(length, self.now, *it))
    }

    /// Returns how much of some amounts a role takes from a pool.
    fn draw(&self, pool: &Pool, role: &Role, amounts: Amounts) -> Amounts {
        match pool {
            Pool::Limit(top) | Pool::Headroom(top) if top.as_str() == role.top_level() => amounts,
            Pool::Limit(_) => Amounts::default(),
            Pool::Headroom(_) => (amounts - Amounts::of(&self.accounts.missing(role))).positive(),
        }
    }

    /// Returns what the bookings in quotas leave a run, of the resources of which it needs more.
    pub(super) fn booked_quota(&self, search: &Search<'a>, start: Millis) -> Vec<(Name, Scalar)> {
        let (run, mut short) = (&search.party, Vec::new());
        for (pool, entries) in &self.backfill.pools {
            let total = Amounts::of(&search.need.demand).times(search.need.tasks);
            let drawn = self.draw(pool, &run.role, total);
            for entry in self.crossed(entries, (run, Form::Regular), start) {
                if !entry.margin.covers(drawn)
                    && !self.passes(run, entry.booking)
                    && !faults::is(Fault::IgnoreBookings)
                {
                    self.note_barrier(&search.barrier, entry.booking);
                    short.extend((entry.margin.positive() + total - drawn).short_of(total));
                }
            }
        }
        short
    }

    /// Takes a run's amounts on an agent from the margins of the bookings that it outlasts, also
    /// of those that it outranks.
    pub(super) fn charge_agent(
        &mut self,
        (run, form): (&Party<'_>, Form),
        (host, start): (Host<'_>, Millis),
        amounts: impl Fn(&Role) -> Amounts,
    ) {
        let bookings = self.entries_on(host).iter().map(|entry| entry.booking);
        let crossed: BTreeSet<usize> = bookings
            .filter(|it| self.outlasts(run.length, start, *it) && self.competes(*it, run, form))
            .collect();
        let entries = self.backfill.agents.get_mut(host.id.as_str());
        for entry in entries.into_iter().flatten() {
            if crossed.contains(&entry.booking) {
                entry.margin -= amounts(&self.backfill.bookings[entry.booking].party.role);
            }
        }
    }

    /// Does the same for the amounts that count against quota.
    pub(super) fn charge_pools(&mut self, run: &Party<'_>, start: Millis, amounts: Amounts) {
        let mut pools = std::mem::take(&mut self.backfill.pools);
        for (pool, entries) in &mut pools {
            let drawn = self.draw(pool, &run.role, amounts);
            let crossed = self.crossed(entries, (run, Form::Regular), start);
            let crossed: BTreeSet<usize> = crossed.map(|entry| entry.booking).collect();
            for entry in entries
                .iter_mut()
                .filter(|it| crossed.contains(&it.booking))
            {
                entry.margin -= drawn;
            }
        }
        self.backfill.pools = pools;
    }

    /// Enters a task that this round starts, or has promised room. Call it before the accounts
    /// have the task.
    pub(super) fn note_start(&mut self, run: &Party<'a>, host: Host<'a>, claimed: &Resources) {
        let form = Form::of(claimed);
        if form == Form::Regular || host.stock.vacancy.lending.lends_idle {
            self.charge_agent((run, form), (host, self.now), |role| {
                usable_in(role, claimed)
            });
        }
        if !self.backfill.pools.is_empty() {
            self.charge_pools(run, self.now, charged(claimed));
        }
        self.charge_guarantees(&run.role, host, claimed);
        self.ends.add(self.now, run, host, claimed);
        self.known_pools.clear();
    }
}

/// Returns the part of a task's resources that another job in this role could have used.
pub(super) fn usable_in(role: &Role, resources: &Resources) -> Amounts {
    let entries = resources.iter();
    Amounts::sum(entries.filter(|it| it.is_available_to(role) && !it.is_indivisible()))
}

/// Returns the part of a task's resources that counts against quota.
pub(super) fn charged(resources: &Resources) -> Amounts {
    Amounts::sum(resources.iter().filter(|it| it.counts_against_quota()))
}

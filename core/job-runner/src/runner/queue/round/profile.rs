//! The amounts that will be free for a run over time, on one agent or in one quota.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{DurationMs, Millis, Resource, Resources, Role};

use super::Round;
use super::amounts::{Amounts, UNLIMITED};
use super::backfill::{Entry, NEVER, Party, Pool, Standing, UNKNOWN, charged};
use super::ends::{Basis, Occupant, guess};
use super::search::Search;
use crate::cluster::Host;
use crate::runner::Obstacle;
use crate::runner::queue::need::{Form, Need};

/// The tasks of frameworks count as ending on an agent where one has ended within this time.
/// Elsewhere they may be services, and room that is booked beside them would stay idle for ever.
const TURNOVER: DurationMs = DurationMs::from_secs(15 * 60);
/// Bounds the memory of [`KnownPools`], whose entries have a step for each task.
const KNOWN_POOLS_MAX: usize = 16;

/// What the quotas will allow runs of each standing, apart from the bookings.
pub(super) type KnownPools = BTreeMap<Standing, Vec<(Pool, Profile)>>;

/// A run that looks for room.
pub(super) struct Ask<'s, 'a> {
    pub need: &'s Need<'a>,
    pub party: &'s Party<'a>,
    /// The amounts for one task.
    pub demand: Amounts,
    /// The roles whose offers it can count on; `None` for all.
    pub offers: Option<&'s BTreeSet<Role>>,
    /// It is `Borrowed` if quota allows the run nothing else.
    pub form: Form,
    pub not_before: Millis,
}

impl<'s, 'a> Ask<'s, 'a> {
    pub fn of(search: &'s Search<'a>, not_before: Millis) -> Self {
        Self {
            need: &search.need,
            party: &search.party,
            demand: Amounts::of(&search.need.demand),
            offers: None,
            form: Form::Regular,
            not_before,
        }
    }
}

/// A change of the free amounts.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Step {
    at: Millis,
    change: Amounts,
    cause: Obstacle,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Profile {
    free: Amounts,
    /// The changes, in the order of their times.
    steps: Vec<Step>,
    /// When something other than amounts allows the run, with the cause.
    not_before: (Millis, Option<Obstacle>),
    /// Whether all tasks have time limits.
    pub is_certain: bool,
    pub is_overdue: bool,
}

impl Profile {
    fn new(free: Amounts, now: Millis) -> Self {
        Self {
            free,
            steps: Vec::new(),
            not_before: (now, None),
            is_certain: true,
            is_overdue: false,
        }
    }

    /// Adds the end of a task, at which these amounts become free.
    fn release(&mut self, task: &Occupant<'_>, change: Amounts) {
        if task.end < NEVER && !change.is_zero() {
            self.is_certain &= task.basis == Basis::Certain;
            self.is_overdue |= task.basis == Basis::Overdue;
            self.step(task.end, change, Obstacle::Running(task.job.id));
        }
    }

    fn step(&mut self, at: Millis, change: Amounts, cause: Obstacle) {
        self.steps.push(Step { at, change, cause });
    }

    fn wait_until(&mut self, at: Millis, cause: Obstacle) {
        if at > self.not_before.0 {
            self.not_before = (at, Some(cause));
        }
    }

    /// Returns the amounts that are free at a time.
    pub fn at(&self, time: Millis) -> Amounts {
        let steps = self.steps.iter().take_while(|step| step.at <= time);
        steps.fold(self.free, |free, step| free + step.change)
    }

    /// Returns the free amounts now, and from each change on. All unknown times count as one.
    pub fn levels(&self, now: Millis) -> Vec<(Millis, Amounts)> {
        let (mut levels, mut free) = (vec![(now, self.free)], self.free);
        for step in &self.steps {
            let at = step.at.clamp(now + DurationMs(1), UNKNOWN);
            free += step.change;
            levels.pop_if(|(last, _)| *last == at);
            levels.push((at, free));
        }
        levels
    }

    /// Returns what the tasks of jobs give back until a time.
    pub fn released_until(&self, time: Millis) -> Amounts {
        let steps = self.steps.iter().take_while(|step| step.at <= time);
        let ends = steps.filter(|step| matches!(step.cause, Obstacle::Running(_)));
        ends.fold(Amounts::default(), |sum, step| sum + step.change)
    }

    /// Returns the first time at which the amounts suffice, however briefly.
    pub fn first_fit(&self, demand: Amounts) -> Option<Millis> {
        let (mut free, mut time) = (self.free, self.not_before.0);
        for step in &self.steps {
            if step.at > time && free.covers(demand) {
                break;
            }
            (free, time) = (free + step.change, time.max(step.at));
        }
        free.covers(demand).then_some(time)
    }

    /// Returns what a run that starts at this time has waited for last.
    pub fn cause(&self, time: Millis) -> Option<Obstacle> {
        let mut steps = self.steps.iter().rev();
        let step = steps.find(|step| step.at == time && !step.change.positive().is_zero());
        let other = (self.not_before.1.as_ref()).filter(|_| self.not_before.0 == time);
        step.map(|step| &step.cause).or(other).cloned()
    }
}

impl<'a> Round<'a> {
    /// Returns the regular amounts of an agent that a run could use, and the part of them that
    /// frameworks use. `running` is what the runner knows its own tasks to use.
    fn capacity(&self, need: &Need<'_>, host: Host<'_>, running: Amounts) -> (Amounts, Amounts) {
        let (stock, total) = (host.stock, regular(need, &host.stock.total));
        let offers = stock.offers.iter().map(|it| regular(need, &it.resources));
        let unused = offers.fold(regular(need, &stock.vacancy.unused), |sum, it| sum + it);
        // Either the supply or the runner may have seen the exit of a task first.
        let of_jobs = regular(need, &stock.used_by_jobs).zip(running, i64::max);
        (total, (total - unused - of_jobs).positive())
    }

    /// Returns for how long no task of a framework has ended on an agent, unless that is too long.
    fn turnover(&self, host: Host<'_>) -> Option<DurationMs> {
        let since = self
            .jobs
            .clock
            .running_time(self.now)
            .since(host.stock.released_at?);
        (since < TURNOVER).then_some(since)
    }

    /// Returns the most that a run could get on an agent by waiting for the tasks of jobs.
    pub(super) fn attainable(&self, need: &Need<'_>, host: Host<'_>) -> Amounts {
        let (total, foreign) = self.capacity(need, host, Amounts::default());
        self.turnover(host).map_or(total - foreign, |_| total)
    }

    /// Returns the same without what services use, which costs more to find out.
    pub(super) fn attainable_beside_services(&self, need: &Need<'_>, host: Host<'_>) -> Amounts {
        let services = self.services().get(host.id.as_str());
        let services = services.map_or_else(Amounts::default, |it| regular(need, it));
        self.attainable(need, host) - services + own_amounts(need, host.id)
    }

    /// Returns whether a task of a run fits on an agent without its batch tasks.
    pub(super) fn could_use(&self, need: &Need<'_>, host: Host<'_>) -> bool {
        let amounts = self.attainable_beside_services(need, host);
        amounts.covers(Amounts::of(&need.demand)) && need.suits(host)
    }

    fn is_evictable(&self, run: &Party<'_>, task: &Occupant<'_>) -> bool {
        let (role, form) = (
            self.jobs.roles.role_of(&task.job.spec),
            Form::of(&task.resources),
        );
        !task.is_killed && self.could_evict(run, task.job, role, form == Form::Borrowed)
    }

    /// Returns what will be free for a run on an agent, or `None` if it cannot use the agent.
    pub(super) fn profile(&self, ask: &Ask<'_, 'a>, host: Host<'a>) -> Option<Profile> {
        self.effort.add(1);
        let (need, lends) = (ask.need, host.stock.vacancy.lending.lends_idle);
        let is_suitable =
            need.suits(host) && need.is_apart(host) && (lends || ask.form == Form::Regular);
        if !host.is_usable() || !is_suitable {
            return None;
        }
        let (mut profile, mut running) = (
            Profile::new(Amounts::default(), self.now),
            Amounts::default(),
        );
        for task in self.ends.on(host) {
            let own = regular(need, &task.resources);
            if !task.is_new {
                running += own;
            }
            if !self.is_evictable(ask.party, task) {
                let is_idle = |it: &&Resource| lends && it.is_revocable();
                let held = own + Amounts::sum(task.resources.iter().filter(is_idle));
                profile.free -= held;
                profile.release(task, held);
            }
        }
        let (total, foreign) = self.capacity(need, host, running);
        if !total.covers(ask.demand) {
            return None;
        }
        profile.free += total - foreign + own_amounts(need, host.id);
        if let Some(since) = self.turnover(host).filter(|_| !foreign.is_zero()) {
            profile.step(guess(since), foreign, Obstacle::Frameworks);
        }
        for offer in &host.stock.offers {
            if ask.offers.is_some_and(|roles| !roles.contains(&offer.role)) {
                profile.free -= regular(need, &offer.resources);
            }
        }
        self.add_bookings(&mut profile, (ask.party, ask.form), self.entries_on(host));
        for booking in self.strictly_ahead(ask.party, (host, ask.form)) {
            let ahead = &self.backfill.bookings[booking];
            profile.wait_until(ahead.from, Obstacle::Ahead(ahead.party.job.id));
        }
        (need.fixed_ports.is_empty() || self.awaits_ports(&mut profile, ask, host))
            .then_some(profile)
    }

    /// Subtracts the earlier bookings that bind a run, which completes a profile.
    fn add_bookings(
        &self,
        profile: &mut Profile,
        (run, form): (&Party<'_>, Form),
        entries: &[Entry],
    ) {
        for entry in entries
            .iter()
            .filter(|it| self.binds(it.booking, run, form))
        {
            let booking = &self.backfill.bookings[entry.booking];
            let cause = Obstacle::Ahead(booking.party.job.id);
            profile.step(booking.from, -entry.amounts, cause.clone());
            if let Some(until) = booking.until() {
                profile.step(until, entry.amounts, cause);
            }
        }
        self.effort.add_each(profile.steps.len(), 8);
        profile.steps.sort_by_key(|step| step.at);
    }

    /// Delays a profile until the tasks that use the run's fixed ports have ended. Returns false if
    /// one of these ports is not expected to become free.
    fn awaits_ports(&self, profile: &mut Profile, ask: &Ask<'_, 'a>, host: Host<'a>) -> bool {
        let wanted = &ask.need.fixed_ports;
        let unused = host.unused().regular(&ask.need.role).ports();
        let own = ask.need.own_on(host.id).map(Resources::ports);
        let own = own.unwrap_or_default();
        let mut ports = unused.union(&host.stock.used_by_jobs.ports()).union(&own);
        for task in self.ends.on(host) {
            let held = task.resources.ports().minus(&own);
            if held.overlaps(wanted) && !self.is_evictable(ask.party, task) {
                profile.wait_until(task.end, Obstacle::Running(task.job.id));
            }
            ports = ports.union(&held);
        }
        for entry in self.entries_on(host) {
            let other = &self.backfill.bookings[entry.booking];
            if other.fixed_ports.overlaps(wanted) && self.binds(entry.booking, ask.party, ask.form)
            {
                let until = other.until().unwrap_or(NEVER);
                profile.wait_until(until, Obstacle::Ahead(other.party.job.id));
            }
        }
        ports.contains(wanted) && profile.not_before.0 < NEVER
    }

    /// Returns the times at which the number of tasks that could be launched changes, each with the
    /// new number. `host` is `None` for a quota.
    pub(super) fn openings(
        &self,
        (profile, entries): (&Profile, &[Entry]),
        host: Option<Host<'_>>,
        (run, form, demand): (&Party<'_>, Form, Amounts),
        not_before: Millis,
    ) -> impl Iterator<Item = (Millis, usize)> {
        let first = not_before.max(profile.not_before.0);
        let window = host.and_then(|host| self.window_of(host));
        let starts = entries
            .iter()
            .map(|it| self.backfill.bookings[it.booking].from);
        let starts = starts
            .chain(window.map(|(from, _)| from))
            .filter(|it| *it < UNKNOWN);
        let too_late = starts.filter_map(|from| Some(from - run.length.span()? + DurationMs(1)));
        let changes = profile.steps.iter().map(|step| step.at).chain(too_late);
        let changes = changes.chain(window.map(|(_, until)| until));
        let mut times: Vec<Millis> = changes.filter(|at| first < *at && *at < NEVER).collect();
        times.push(first);
        // The steps are in order already, which only this algorithm exploits.
        times.sort();
        times.dedup();
        let (mut free, mut steps, mut before) = (profile.free, profile.steps.iter().peekable(), 0);
        times.into_iter().filter_map(move |time| {
            while let Some(step) = steps.next_if(|step| step.at <= time) {
                free += step.change;
            }
            let mut slots = free.slots(demand);
            // An unknown time may come soon, but is after every window that has an end.
            let start = match window {
                Some((_, NEVER)) if time >= UNKNOWN => self.now,
                _ => time,
            };
            if host.is_some_and(|host| self.window_hit(host, run.length, start).is_some()) {
                slots = 0;
            }
            if slots > 0 {
                let crossed = self.crossed(entries, (run, form), time);
                slots = crossed.fold(slots, |slots, it| slots.min(it.margin.slots(demand)));
            }
            (std::mem::replace(&mut before, slots) != slots).then_some((time, slots))
        })
    }

    /// Returns the quotas that restrict a run, each with what it will allow.
    pub(super) fn pools(&mut self, run: &Party<'_>) -> Vec<(Pool, Profile)> {
        let mut pools = self.unbooked_pools(run);
        for (pool, profile) in &mut pools {
            let entries = self.backfill.pools.get(pool);
            self.add_bookings(
                profile,
                (run, Form::Regular),
                entries.map_or(&[], Vec::as_slice),
            );
        }
        pools
    }

    /// Returns the pools without the bookings. This examines every task, and each booking asks,
    /// so the result is kept until a task starts.
    fn unbooked_pools(&mut self, run: &Party<'_>) -> Vec<(Pool, Profile)> {
        let standing = run.standing();
        if let Some(known) = self.known_pools.get(&standing) {
            if cfg!(test) {
                assert_eq!(*known, self.derive_pools(run), "stale for {standing:?}");
            }
            return known.clone();
        }
        let pools = self.derive_pools(run);
        if self.known_pools.len() < KNOWN_POOLS_MAX {
            self.known_pools.insert(standing, pools.clone());
        }
        pools
    }

    fn derive_pools(&self, run: &Party<'_>) -> Vec<(Pool, Profile)> {
        let top = Role::from(run.role.top_level());
        let limit = self
            .limit(run, &top)
            .map(|it| (Pool::Limit(top.clone()), it));
        let headroom = self.headroom(run, &top).map(|it| (Pool::Headroom(top), it));
        let mut pools: Vec<_> = limit.into_iter().chain(headroom).collect();
        self.effort.add_each(pools.len() * self.jobs.live.len(), 16);
        for (_, profile) in &mut pools {
            profile.steps.sort_by_key(|step| step.at);
        }
        pools
    }

    fn limit(&self, run: &Party<'_>, top: &Role) -> Option<Profile> {
        let quota = self
            .accounts
            .quota(top)
            .filter(|it| !it.limits.is_empty())?;
        let limit = |name: &str| quota.limits.iter().find(|it| it.0.as_str() == name);
        let limit = Amounts::by_name(|name| limit(name).map_or(UNLIMITED, |it| it.1.0));
        let mut profile = Profile::new(limit, self.now);
        for (role, usage) in &self.jobs.hosts.supply.roles {
            if role.top_level() == top.as_str() {
                let offered = usage.offered.as_ref().map(Amounts::of).unwrap_or_default();
                let others = Amounts::of(&usage.charged) - Amounts::of(&usage.charged_to_jobs);
                profile.free -= (others - offered).positive();
            }
        }
        for task in self
            .ends
            .all()
            .filter(|task| self.top_of(task) == top.as_str())
        {
            if !self.is_evictable(run, task) {
                profile.free -= charged(&task.resources);
                profile.release(task, charged(&task.resources));
            }
        }
        Some(profile)
    }

    fn headroom(&self, run: &Party<'_>, top: &Role) -> Option<Profile> {
        let others = self.accounts.guaranteed().map(|(role, _)| role);
        let others: Vec<&Role> = others.filter(|role| *role != top).collect();
        if run.is_owed || others.is_empty() {
            return None;
        }
        let (mut free, mut kept) = (Amounts::of(&self.accounts.available()), Amounts::default());
        // The tasks of another role add to the headroom only while it exceeds its guarantee.
        let mut excess = BTreeMap::new();
        for role in others {
            let guarantee = self.guarantee_of(role);
            let beyond = Amounts::of(&self.accounts.consumed(role)) - guarantee;
            (free, kept) = (free - (-beyond).positive(), kept + guarantee);
            excess.insert(role.as_str(), beyond.positive());
        }
        let mut tasks: Vec<&Occupant<'_>> = self.ends.all().collect();
        // This makes up for exits that only the supply, or only the runner, has seen.
        for usage in self.jobs.hosts.supply.roles.values() {
            free += Amounts::of(&usage.charged_to_jobs);
        }
        for task in tasks.iter().filter(|task| !task.is_new) {
            free -= charged(&task.resources);
        }
        let free = free.zip(kept, |free, kept| if kept > 0 { free } else { UNLIMITED });
        let mut profile = Profile::new(free, self.now);
        tasks.sort_by_key(|task| task.end);
        for task in tasks {
            let mut freed = charged(&task.resources).among(kept);
            if let Some(excess) = excess.get_mut(self.top_of(task)) {
                freed = freed.zip(*excess, i64::min);
                *excess -= freed;
            }
            match self.is_evictable(run, task) {
                true => profile.free += freed,
                false => profile.release(task, freed),
            }
        }
        // The tasks of frameworks give headroom back too, at times that are unknown.
        let mut used = Amounts::default();
        for (role, usage) in &self.jobs.hosts.supply.roles {
            let offered = usage.offered.as_ref().map(Amounts::of).unwrap_or_default();
            let others = Amounts::of(&usage.charged) - Amounts::of(&usage.charged_to_jobs);
            let mut freed = (others - offered).positive().among(kept);
            if let Some(excess) = excess.get_mut(role.top_level()) {
                freed = freed.zip(*excess, i64::min);
                *excess -= freed;
            }
            used += freed;
        }
        if !used.is_zero() {
            let freed = used.zip(self.ending_in_frameworks(), i64::min);
            profile.step(guess(TURNOVER), freed, Obstacle::Frameworks);
        }
        Some(profile)
    }

    /// Returns the unreserved amounts that frameworks use on the agents where their tasks end.
    fn ending_in_frameworks(&self) -> Amounts {
        let used = |host: Host<'_>| {
            let stock = host.stock;
            let offers = stock.offers.iter().map(|it| charged(&it.resources));
            let unused = offers.fold(charged(&stock.vacancy.unused), |sum, it| sum + it);
            (charged(&stock.total) - unused - charged(&stock.used_by_jobs)).positive()
        };
        *self.ending_in_frameworks.get_or_init(|| {
            let hosts = self.jobs.hosts.iter();
            let hosts = hosts.filter(|it| it.is_usable() && self.turnover(*it).is_some());
            hosts.fold(Amounts::default(), |sum, host| sum + used(host))
        })
    }

    fn top_of(&self, task: &Occupant<'a>) -> &'a str {
        let role = self.jobs.roles.role_of(&task.job.spec);
        role.split('/').next().unwrap_or(role)
    }
}

/// Returns what a successor already has on an agent.
pub(super) fn own_amounts(need: &Need<'_>, agent: &str) -> Amounts {
    let own = need.own_on(agent);
    own.map_or_else(Amounts::default, |it| regular(need, it))
}

/// Returns the part of some resources that a run could use without borrowing.
fn regular(need: &Need<'_>, resources: &Resources) -> Amounts {
    let entries = resources.iter();
    Amounts::sum(entries.filter(|it| !it.is_revocable() && need.can_use(it)))
}

//! Books the earliest room for a run that cannot start, so that it does not starve.
//!
//! The run needs its quota and its agents at the same time. One that waits for its own role's limit
//! keeps nothing from other roles (`limited`). One that would not fit even after all batch tasks
//! books nothing.

use std::collections::BTreeMap;

use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis};

use super::Round;
use super::amounts::Amounts;
use super::backfill::{Entry, Pool, Reserved, UNKNOWN};
use super::effort::BUDGET;
use super::ends::guess;
use super::profile::{Ask, Profile};
use super::search::Search;
use crate::cluster::Host;
use crate::job::Job;
use crate::runner::queue::backfill_memory::{Memo, Weight};
use crate::runner::queue::classes::Class;
use crate::runner::queue::need::{Form, Need};
use crate::runner::{Booking, Obstacle};
use crate::task;

/// How often a booking is compared with all other agents. In a larger cluster the interval grows
/// with each agent, so that the cost of a waiting queue does not.
const SEARCH_INTERVAL: DurationMs = DurationMs::from_secs(1);
const SEARCH_MS_PER_AGENT: i64 = 5;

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

/// Why a run has no booking.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unbooked {
    /// No room is in sight.
    NoRoom,
    /// It is behind the end of the plan.
    CutOff,
}

/// The agents for a run, each with its number of tasks.
pub(super) struct Choice<'a> {
    pub at: Millis,
    pub agents: Vec<(Host<'a>, usize)>,
    /// Whether the time follows from time limits alone.
    pub is_certain: bool,
}

impl Choice<'_> {
    fn without_agents(at: Millis) -> Self {
        Self {
            at,
            agents: Vec::new(),
            is_certain: at < UNKNOWN,
        }
    }
}

impl<'a> Round<'a> {
    pub(super) fn shape(&self, job: &'a Job, index: Index) -> Shape<'a> {
        let spec = job.target(index).0;
        let is_special = job.is_service() || Class::is_special(job);
        Shape {
            role: self.jobs.roles.role_of(spec),
            priority: spec.priority,
            is_preemptible: spec.preemptible,
            demand: Amounts::of(&task::demand(spec)),
            whole: Amounts::whole(spec),
            constraints: &spec.constraints,
            launch: task::LaunchNeeds::of(spec),
            special: is_special.then(|| (job.id, self.jobs.pin(job, index).map(|_| index))),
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
        let (need, party, jobs) = (&search.need, &search.party, self.jobs);
        let memo = jobs.queue.backfill_memory.memo(need.job.id, need.index);
        let (demand, form) = (Amounts::of(&need.demand), self.form_to_book(search));
        let mut ask = Ask {
            offers: (purpose == Purpose::Bypass).then_some(&search.yielding),
            form,
            ..Ask::of(search, self.now)
        };
        if let Purpose::Retry(at) = purpose {
            ask.not_before = at.max(self.now);
        }
        let total = demand.times(need.tasks);
        let pools = if form == Form::Borrowed {
            Vec::new()
        } else {
            self.pools(party)
        };
        let (mut is_limited, mut cause, mut allowed_at) = (false, None, self.now);
        for (pool, profile) in &pools {
            let entries = self.backfill.pools.get(pool).map_or(&[][..], Vec::as_slice);
            let first =
                (self.openings((profile, entries), None, (party, form, total), self.now)).next();
            let Some((at, _)) = first else {
                self.foretell(search, None, self.obstacle_in(pool));
                return Err(Unbooked::NoRoom);
            };
            allowed_at = allowed_at.max(at);
            is_limited |= at > self.now && matches!(pool, Pool::Limit(_));
            if at > ask.not_before {
                (ask.not_before, cause) = (at.min(UNKNOWN), self.obstacle_in(pool));
            }
        }
        // Later runs of its role may have filled the limit, but only until the time that it booked.
        let has_agents = !is_limited || memo.is_some_and(|it| !it.booking.agents.is_empty());
        let chosen = match has_agents {
            true => self.choose_agents(&ask, memo),
            false => {
                let fits =
                    self.fits_at_last(need, |host| self.attainable_beside_services(need, host));
                fits.then(|| (Choice::without_agents(ask.not_before), self.now))
            }
        };
        let Some((choice, searched_at)) = chosen else {
            self.foretell(search, None, None);
            return Err(Unbooked::NoRoom);
        };
        // Earlier runs without a booking may take this room first. A gang books it nevertheless,
        // because it would otherwise have to be protected on all agents.
        let is_contested = choice
            .agents
            .iter()
            .any(|it| self.has_unplanned(&need.role, it.0));
        if is_contested && need.tasks == 1 && !need.job.is_service() {
            return Err(Unbooked::CutOff);
        }
        let from = choice.at.min(UNKNOWN);
        let since = memo.filter(|it| it.weight != Weight::Follows);
        let since = since.map_or(self.now, |it| it.since);
        let profiles = choice
            .agents
            .iter()
            .map(|(host, _)| self.profile(&ask, *host));
        let profiles: Vec<Profile> = profiles.flatten().collect();
        if choice.at > ask.not_before {
            let mut agents = choice.agents.iter().zip(&profiles);
            let last = agents.find_map(|((host, _), it)| self.cause_on(*host, it, choice.at));
            cause = last.or(cause);
        }
        cause = cause.or((purpose == Purpose::Gather).then_some(Obstacle::Frameworks));

        let agents = choice.agents;
        let booking = self.backfill.bookings.len();
        let mut all = profiles
            .iter()
            .chain(pools.iter().map(|(_, profile)| profile));
        self.backfill.bookings.push(Reserved {
            party: party.clone(),
            form,
            from,
            is_overdue: from == UNKNOWN && all.any(|it| it.is_overdue),
            is_open_ended: choice.at.max(allowed_at) >= guess(self.now.since(since)),
            binds_only_own_role: false,
            weight,
            fixed_ports: need.fixed_ports.clone(),
        });
        let entry = |amounts, profile: &Profile| Entry {
            booking,
            amounts,
            margin: profile.at(from) - amounts,
        };
        for ((host, tasks), profile) in agents.iter().zip(&profiles) {
            let amounts = demand.times(*tasks);
            self.charge_agent((party, form), (*host, from), |_| amounts);
            let entries = self.backfill.agents.entry(host.id.as_str()).or_default();
            entries.push(entry(amounts, profile));
        }
        if form == Form::Regular {
            self.charge_pools(party, from, total);
        }
        let mut headroom = Amounts::default();
        for (pool, profile) in pools {
            if matches!(pool, Pool::Headroom(_)) {
                // The allocator keeps the unmet guarantee of the run's own role anyway.
                let owed = Amounts::of(&self.accounts.missing(&need.role));
                headroom = (total - owed - profile.released_until(from)).positive();
            }
            if has_agents || matches!(pool, Pool::Limit(_)) {
                let entries = self.backfill.pools.entry(pool).or_default();
                entries.push(entry(total, &profile));
            }
        }
        let is_retry = matches!(purpose, Purpose::Retry(_));
        if !jobs.rules().backfill && !need.job.is_service() && !is_retry {
            self.keep_strict_order(booking, need);
        }
        let within_role = (!has_agents).then(|| self.book_within_role(&ask, weight));
        let (within_role, later_cause) = within_role.flatten().unzip();
        let start = within_role.as_ref().map_or(Some(from), |it| it.from);
        let cause = later_cause.flatten().or(cause);
        self.foretell(search, start.filter(|_| !is_contested), cause);
        let memo = memo.filter(|_| weight == Weight::Firm);
        let ids = agents.iter().map(|(host, tasks)| (host.id.clone(), *tasks));
        let mut memo = Memo {
            booking: Booking {
                job: need.job.id,
                from: (from < UNKNOWN).then_some(from),
                agents: ids.collect(),
                within_role: within_role.map(Box::new),
            },
            weight,
            since,
            searched_at,
            ahead: memo.map(|it| it.ahead.clone()).unwrap_or_default(),
            behind: memo.map(|it| it.behind.clone()).unwrap_or_default(),
            gathers: purpose == Purpose::Gather,
        };
        if form == Form::Regular {
            self.bind_frameworks(search, &mut memo, is_retry, headroom);
        }
        if has_agents {
            self.nominate(need);
            if self.has_rival_roles || !jobs.hosts.supply.frameworks.is_empty() {
                let shares = (self.with_bookings).get_or_insert_with(|| self.accounts.clone());
                shares.expect(&need.role, &need.total());
            }
        }
        if let Some(forecast) = &mut self.forecast {
            forecast.bookings.push(memo.booking.clone());
        }
        (self.decisions.backfill_update.memos).insert((need.job.id, need.index), memo);
        Ok(agents)
    }

    /// Returns `Borrowed` if quota leaves a run only the idle resources that agents lend.
    fn form_to_book(&self, search: &Search<'a>) -> Form {
        let (need, mut hosts) = (&search.need, self.jobs.hosts.iter());
        let shortages = || {
            self.accounts
                .shortages(&need.role, &need.total(), &search.yielding)
        };
        let borrows = need.job.forms().contains(&Form::Borrowed)
            && !shortages().is_empty()
            && *(self.lends).get_or_init(|| hosts.any(|it| it.stock.vacancy.lending.lends_idle));
        if borrows {
            Form::Borrowed
        } else {
            Form::Regular
        }
    }

    fn obstacle_in(&self, pool: &Pool) -> Option<Obstacle> {
        match pool {
            Pool::Limit(role) => Some(Obstacle::Limit(role.clone())),
            Pool::Headroom(own) => {
                let mut others = self.accounts.guaranteed().map(|(role, _)| role);
                let owed = others.find(|it| *it != own && !self.accounts.missing(it).is_empty());
                owed.cloned().map(Obstacle::Guarantee)
            }
        }
    }

    pub(super) fn cause_on(
        &self,
        host: Host<'_>,
        profile: &Profile,
        at: Millis,
    ) -> Option<Obstacle> {
        let window = self.window_of(host).filter(|(_, until)| *until == at);
        let window = window.map(|_| Obstacle::Maintenance(host.hostname().to_owned()));
        window.or_else(|| profile.cause(at))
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

    /// Returns the agents for a run, and when all agents were last compared for it.
    fn choose_agents(
        &mut self,
        ask: &Ask<'_, 'a>,
        memo: Option<&Memo>,
    ) -> Option<(Choice<'a>, Millis)> {
        let (hosts, now) = (&self.jobs.hosts, self.now);
        let before = memo.and_then(|memo| {
            let agents = memo
                .booking
                .agents
                .iter()
                .filter_map(|(id, _)| hosts.get(id));
            Some((self.gather(ask, agents)?, memo))
        });
        let Some((before, memo)) = before else {
            return Some((self.search_agents(ask)?, now));
        };
        let has_slipped = memo
            .booking
            .from
            .is_some_and(|from| before.at > from.max(now));
        let interval = DurationMs(SEARCH_MS_PER_AGENT * hosts.supply.agents.size() as i64);
        let is_due = now >= memo.searched_at + interval.max(SEARCH_INTERVAL);
        // Half of the budget is left to the runs that have no booking yet.
        if !has_slipped && (!is_due || self.spent_on_bookings > BUDGET / 2) {
            return Some((before, memo.searched_at));
        }
        let other = self.search_agents(ask);
        let better = other.filter(|it| self.is_worth_moving(memo, &before, it));
        Some((better.unwrap_or(before), now))
    }

    /// A move gives up the room that the run has collected. On estimates, it therefore has to gain
    /// more the longer the run has waited, so that wrong ones cannot move it for ever.
    pub(super) fn is_worth_moving(&self, memo: &Memo, from: &Choice<'_>, to: &Choice<'_>) -> bool {
        let wait = |at: Millis| at.since(if at < UNKNOWN { self.now } else { UNKNOWN }).0;
        let gain = wait(from.at) - wait(to.at);
        to.at < from.at && (to.is_certain || gain > self.now.since(memo.since).0 / 2)
    }

    /// Returns the agents that have room for a run first.
    pub(super) fn search_agents(&mut self, ask: &Ask<'_, 'a>) -> Option<Choice<'a>> {
        match (ask.need.only, ask.need.tasks) {
            (Some(only), _) => self.gather(ask, self.jobs.hosts.get(only).into_iter()),
            (None, 1) => self.earliest_agent(ask),
            (None, _) => self.gather(ask, self.nodes.partitions.hosts(&ask.need.spec.constraints)),
        }
    }

    /// Returns the first time at which these agents have room for all tasks of a run.
    pub(super) fn gather(
        &self,
        ask: &Ask<'_, 'a>,
        hosts: impl Iterator<Item = Host<'a>>,
    ) -> Option<Choice<'a>> {
        let need = ask.need;
        let most = if need.is_exclusive() { 1 } else { need.tasks };
        let (mut agents, mut changes) = (Vec::new(), Vec::new());
        for host in hosts {
            let Some(profile) = self.profile(ask, host) else {
                continue;
            };
            let (room, run) = (
                (&profile, self.entries_on(host)),
                (ask.party, ask.form, ask.demand),
            );
            let openings = self.openings(room, Some(host), run, ask.not_before);
            // A single task takes the first opening.
            let openings = openings.take(if need.tasks == 1 { 1 } else { usize::MAX });
            changes.extend(openings.map(|(at, slots)| (at, agents.len(), slots.min(most))));
            agents.push((host, profile.is_certain));
        }
        changes.sort_unstable();
        // This has the number of tasks that fit on each agent, and since when any has.
        let (mut open, mut sum) = (BTreeMap::<usize, (usize, Millis)>::new(), 0);
        let mut groups = changes.chunk_by(|one, other| one.0 == other.0);
        let last = groups.find(|group| {
            for (at, agent, slots) in group.iter().copied() {
                let (before, since) = open.remove(&agent).unwrap_or((0, at));
                sum = sum - before + slots;
                open.extend((slots > 0).then_some((agent, (slots, since))));
            }
            sum >= need.tasks
        })?;
        let mut open = Vec::from_iter(open);
        open.sort_by_key(|(agent, (_, since))| (need.penalty(agents[*agent].0).failed, *since));
        let mut choice = Choice::without_agents(last[0].0);
        let mut missing = need.tasks;
        for (agent, (slots, _)) in open {
            let (tasks, (host, is_certain)) = (slots.min(missing), agents[agent]);
            if tasks > 0 {
                choice.agents.push((host, tasks));
                (choice.is_certain, missing) = (choice.is_certain && is_certain, missing - tasks);
            }
        }
        Some(choice)
    }

    /// Returns whether a run could book agents, at much less cost than booking them.
    pub(super) fn could_book(&self, need: &Need<'a>) -> bool {
        let (job, index) = (need.job, need.index);
        let backfill_memory = &self.jobs.queue.backfill_memory;
        let has_agents = |memo: &Memo| !memo.booking.agents.is_empty();
        if backfill_memory.senior() == Some(job.id)
            && backfill_memory.memo(job.id, index).is_some_and(has_agents)
        {
            return true;
        }
        if self.exceeds_limit(&need.role, &need.total())
            || (job.spec.gang && !self.jobs.queue.is_assembled(job))
        {
            return false;
        }
        self.fits_at_last(need, |host| self.attainable(need, host))
    }

    /// Returns whether all tasks of a run fit, if each agent has these amounts.
    pub(super) fn fits_at_last(
        &self,
        need: &Need<'a>,
        amounts: impl Fn(Host<'_>) -> Amounts,
    ) -> bool {
        let (demand, mut slots) = (Amounts::of(&need.demand), 0);
        let most = if need.is_exclusive() { 1 } else { need.tasks };
        let hosts = self.nodes.partitions.hosts(&need.spec.constraints);
        hosts.filter(|it| need.suits(*it)).any(|host| {
            self.effort.add_each(1, 2);
            slots += amounts(host).slots(demand).min(most);
            slots >= need.tasks
        })
    }
}

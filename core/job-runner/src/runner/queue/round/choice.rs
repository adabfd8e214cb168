//! Chooses the time and the agents of a booking.
//!
//! The run needs its quota and its agents at the same time. One that waits for its own role's limit
//! keeps nothing from other roles (`limited`). One that would not fit even after all batch tasks
//! books nothing.

use std::collections::BTreeMap;

use caprock_model::{DurationMs, Millis};

use super::Round;
use super::amounts::Amounts;
use super::backfill::{Pool, UNKNOWN};
use super::booking::Unbooked;
use super::effort::BUDGET;
use super::profile::{Ask, Profile};
use super::search::Search;
use crate::cluster::Host;
use crate::runner::Obstacle;
use crate::runner::queue::backfill_memory::Memo;
use crate::runner::queue::need::{Form, Need};

/// How often a booking is compared with all other agents. In a larger cluster the interval grows
/// with each agent, so that the cost of a waiting queue does not.
const SEARCH_INTERVAL: DurationMs = DurationMs::from_secs(1);
const SEARCH_MS_PER_AGENT: i64 = 5;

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

/// What a run is going to book.
pub(super) struct Room<'a> {
    pub choice: Choice<'a>,
    /// What will be free on each of the chosen agents, and in each quota that restricts the run.
    pub profiles: Vec<Profile>,
    pub pools: Vec<(Pool, Profile)>,
    /// When all those quotas allow it.
    pub allowed_at: Millis,
    /// It is false while the run waits for its role's limit.
    pub has_agents: bool,
    /// Whether earlier runs without a booking may take the room first.
    pub is_contested: bool,
    /// What the run waits for last.
    pub cause: Option<Obstacle>,
    /// When all agents were last compared for it.
    pub searched_at: Millis,
}

impl Room<'_> {
    /// Returns the start of the booking. All unknown times count as one.
    pub fn from(&self) -> Millis {
        self.choice.at.min(UNKNOWN)
    }
}

impl<'a> Round<'a> {
    /// Finds the earliest room for a run. `ask.not_before` moves to when its quotas allow it.
    pub(super) fn choose_room(
        &mut self,
        search: &Search<'a>,
        ask: &mut Ask<'_, 'a>,
    ) -> Result<Room<'a>, Unbooked> {
        let need = &search.need;
        let pools = match ask.form {
            Form::Regular => self.pools(&search.party),
            Form::Borrowed => Vec::new(),
        };
        let run = (&search.party, ask.form, ask.demand.times(need.tasks));
        let mut is_limited = false;
        let mut cause = None;
        let mut allowed_at = self.now;
        for (pool, profile) in &pools {
            let entries = self.backfill.pools.get(pool).map_or(&[][..], Vec::as_slice);
            let first = self
                .openings((profile, entries), None, run, self.now)
                .next();
            let Some((at, _)) = first else {
                self.foretell(search, None, self.obstacle_in(pool));
                return Err(Unbooked::NoRoom);
            };
            allowed_at = allowed_at.max(at);
            is_limited |= at > self.now && matches!(pool, Pool::Limit(_));
            if at > ask.not_before {
                ask.not_before = at.min(UNKNOWN);
                cause = self.obstacle_in(pool);
            }
        }
        // Later runs of its role may have filled the limit, but only until the time that it booked.
        let memo = self.memo_of(need);
        let has_agents = !is_limited || memo.is_some_and(|it| !it.booking.agents.is_empty());
        let chosen = if has_agents {
            self.choose_agents(ask, memo)
        } else {
            self.fits_at_last(need, |host| self.attainable_beside_services(need, host))
                .then(|| (Choice::without_agents(ask.not_before), self.now))
        };
        let Some((choice, searched_at)) = chosen else {
            self.foretell(search, None, None);
            return Err(Unbooked::NoRoom);
        };
        let hosts = || choice.agents.iter().map(|(host, _)| *host);
        // A gang books contested room nevertheless, because it would otherwise have to be protected
        // on all agents.
        let is_contested = hosts().any(|host| self.has_unplanned(&need.role, host));
        if is_contested && need.tasks == 1 && !need.job.is_service() {
            return Err(Unbooked::CutOff);
        }
        let profiles = Vec::from_iter(hosts().filter_map(|host| self.profile(ask, host)));
        if choice.at > ask.not_before {
            cause = hosts()
                .zip(&profiles)
                .find_map(|(host, it)| self.cause_on(host, it, choice.at))
                .or(cause);
        }
        Ok(Room {
            choice,
            profiles,
            pools,
            allowed_at,
            has_agents,
            is_contested,
            cause,
            searched_at,
        })
    }

    /// Returns `Borrowed` if quota leaves a run only the idle resources that agents lend.
    pub(super) fn form_to_book(&self, search: &Search<'a>) -> Form {
        let (need, mut hosts) = (&search.need, self.jobs.hosts.iter());
        let shortages = || {
            self.accounts
                .shortages(&need.role, &need.total(), &search.yielding)
        };
        let borrows = need.forms().contains(&Form::Borrowed)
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

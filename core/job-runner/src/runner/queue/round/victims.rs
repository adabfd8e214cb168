//! Promises a run the room of tasks that are exiting, and evicts tasks where that is not enough.
//!
//! For each agent it finds the cheapest victims that let one task fit: the lowest priority first,
//! and then the least lost work. The cheapest agent wins. Further victims free quota. Nothing is
//! evicted unless the whole run then fits, under the same rules as a start.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use caprock_allocator::{Accounts, Holder, Vacancy};
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Quantities, Resource, Resources, Role};

use super::Round;
use super::amounts::Amounts;
use super::backfill::charged;
use super::grounds::Ground;
use super::search::Search;
use crate::faults::{self, Fault};
use crate::job::{Eviction, Job};
use crate::runner::queue::need::{Form, Need, Penalty};
use crate::runner::view::reason::{Reader, Reason};

/// How long a new leader waits for missing agents, which may have room, before it evicts.
const SETTLE: DurationMs = DurationMs::from_secs(10);
/// Maximum number of times that one round examines an agent for victims.
const EXAMINATIONS_MAX: usize = 100_000;
/// The usage, as a share of the cluster, at which the lost work of a user counts half.
const LIGHT_USAGE: f64 = 0.01;

/// A preemptible task, or a gang of them.
#[derive(Debug)]
pub(super) struct Victim<'a> {
    pub job: &'a Job,
    pub role: Role,
    /// The run and the number of its first task.
    index: Index,
    number: u32,
    /// The CPU milliseconds that it would lose. Under the fair policy they count less the more its
    /// user has used. The youngest tasks are otherwise those of the users who were just served
    /// first.
    work: i64,
    /// The resources that it would free, each with its node, and their sum.
    tasks: Vec<(usize, Resources)>,
    pub total: Resources,
    pub borrows: bool,
    pub is_reserved: bool,
    pub is_evicted: bool,
}

/// The cluster after the exits that are expected.
pub(super) struct Future<'a> {
    pub accounts: Accounts,
    /// The candidates, the cheapest first.
    victims: Vec<Victim<'a>>,
    by_node: BTreeMap<usize, Vec<usize>>,
    examinations: usize,
}

/// Whether quota needs further victims, their highest priority, and the work that they lose. It is
/// `None` without victims.
type Cost = Option<(bool, i32, i64)>;

/// The nodes on which a task could be promised room, the best first, for each form.
#[derive(Debug, Default)]
pub(super) struct Options(BTreeMap<Form, BTreeSet<Choice>>);

/// The cost, the penalty, the number of tasks that fit, and the node.
type Choice = (Cost, Penalty, usize, usize);

/// The victims of a promise, and the nodes of its tasks.
#[derive(Default)]
struct Promise {
    victims: Vec<(usize, Ground)>,
    tasks: Vec<(usize, Resources)>,
}

impl<'a> Round<'a> {
    /// Finds the victims, and what exiting tasks free. That is all that jobs use on an agent except
    /// for the tasks that stay, so it is right even if the supply has not seen an exit yet.
    fn foresee(&mut self) {
        if self.future.is_some() {
            return;
        }
        let jobs = self.jobs;
        let services = jobs.services.all(&jobs.jobs);
        let instances = services.flat_map(|job| job.live().map(move |it| (job, it.index, it)));
        self.effort.add(jobs.live.len());
        let mut staying: BTreeMap<usize, Resources> = BTreeMap::new();
        let mut victims: Vec<Victim<'a>> = Vec::new();
        for (job, index, live) in jobs.live.batch_tasks(&jobs.jobs).chain(instances) {
            let node = self.nodes.find(&live.agent.id);
            let Some(node) = node.filter(|_| !jobs.places.is_leaving(job, live)) else {
                continue;
            };
            *staying.entry(node).or_default() += &live.resources;
            let role = Role::from(jobs.roles.role_of(&job.spec));
            self.note_loan(&role, &live.resources, true);
            if !job.can_be_victim() {
                continue;
            }
            let gang = victims.pop_if(|it| job.spec.gang && it.job.id == job.id);
            let mut victim = gang.unwrap_or_else(|| Victim::new(job, role, index, live.number));
            let work = live.ran_for(self.now).0 * live.resources.cpus().0 / 1000;
            victim.work += (work as f64 / (1.0 + self.keys.usage(job) / LIGHT_USAGE)) as i64;
            victim.add(node, live.resources.unallocated());
            victims.push(victim);
        }
        let mut accounts = self.accounts.clone();
        for node in self
            .nodes
            .all(None, |host| !host.stock.used_by_jobs.is_empty())
        {
            let used = &self.nodes[node].host.stock.used_by_jobs;
            let leaving = used - &staying.remove(&node).unwrap_or_default();
            for (role, part) in leaving.allocations() {
                accounts.change(&role, &part, Holder::Jobs, false);
            }
            let kept = jobs.hosts.supply.kept_on(self.nodes[node].host.id).iter();
            let collected: Resources = kept.map(|it| &it.missing).sum();
            self.nodes.change(node).leaving = leaving.unallocated() - &collected;
        }
        if self.is_settling() {
            victims.clear();
        }
        victims.sort_by_key(|it| (it.job.spec.priority, it.work));
        let mut by_node: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (at, victim) in victims.iter().enumerate() {
            let nodes: BTreeSet<usize> = victim.tasks.iter().map(|(node, _)| *node).collect();
            nodes
                .into_iter()
                .for_each(|it| by_node.entry(it).or_default().push(at));
        }
        self.future = Some(Future {
            accounts,
            victims,
            by_node,
            examinations: 0,
        });
    }

    fn is_settling(&self) -> bool {
        let since = self.jobs.evictions.since;
        let mut hosts = self.jobs.hosts.iter();
        since.is_none_or(|since| self.now < since + SETTLE)
            && hosts.any(|it| it.silent_since.is_some() || it.accepts_tasks() != it.is_usable())
    }

    fn victims(&self) -> &[Victim<'a>] {
        self.future.as_ref().map_or(&[], |future| &future.victims)
    }

    /// Promises a run room, with as few evictions as possible. Returns false if it does not fit.
    pub(super) fn promise(&mut self, search: &mut Search<'a>) -> bool {
        self.foresee();
        let forms = search.need.forms().iter();
        // Borrowing costs no work, so it goes before any eviction.
        let mut ways = [false, true]
            .into_iter()
            .flat_map(|it| forms.clone().map(move |form| (*form, it)));
        let Some(promise) = ways.find_map(|way| self.try_promise(search, way)) else {
            return false;
        };
        let id = search.need.job.id;
        let is_claimant = self.jobs.evictions.claimants.contains(&id);
        if is_claimant || !promise.victims.is_empty() {
            self.decisions.claimants.insert(id);
        }
        self.book_promise(search, &promise);
        for (victim, ground) in promise.victims {
            let reason = match ground {
                Ground::Guarantee => Reason::EvictedForGuaranteeOf(id, search.need.role.as_str()),
                Ground::Priority => Reason::EvictedForPriorityOf(id),
                Ground::Loan => Reason::EvictedForLender(id),
            };
            self.record(victim, (Some(id), None), reason);
        }
        true
    }

    /// Enters a promise into the backfill plan. If tasks were evicted for the run, no framework
    /// passes it.
    fn book_promise(&mut self, search: &Search<'a>, promise: &Promise) {
        let (need, mut start) = (&search.need, self.now);
        for (node, claimed) in &promise.tasks {
            let host = self.nodes[*node].host;
            if self.forecast.is_some() {
                let exiting = self.ends.on(host).filter(|task| task.is_killed);
                start = exiting.fold(start, |start, task| start.max(task.end));
            }
            self.note_start(&search.party, host, claimed);
            if self.decisions.claimants.contains(&need.job.id) {
                self.withhold(host.id, need.booked(claimed.counts(), Form::of(claimed)));
            }
        }
        self.foretell(search, Some(start), None);
    }

    fn record(&mut self, victim: usize, heir: (Option<JobId>, Option<&Role>), reason: Reason<'_>) {
        let victim = &self.victims()[victim];
        let eviction = Eviction {
            number: victim.number,
            reason: reason.render(self.jobs, Reader::Team(victim.job.spec.team())),
            for_job: heir.0,
            for_role: heir.1.map(Role::to_string),
            by_agent: false,
        };
        let run = (victim.job.id, victim.index);
        self.decisions.evictions.push((run, eviction));
    }

    /// Promises room to all tasks of a run, or changes nothing.
    fn try_promise(&mut self, search: &mut Search<'a>, way: (Form, bool)) -> Option<Promise> {
        let (form, evicts) = way;
        let start = self.after_evictions(search.need.job);
        if form == Form::Regular && !self.booked_quota(search, start).is_empty() {
            return None;
        }
        search.trial.clear();
        let mut options = match search.options.0.remove(&form) {
            Some(options) => options,
            None => self.options(search, form),
        };
        let is_gang = search.need.tasks > 1;
        let before = is_gang.then(|| (options.clone(), search.need.siblings.clone()));
        let mut promise = Promise::default();
        let mut fits = true;
        while fits && promise.tasks.len() < search.need.tasks {
            fits = self.promise_task(search, &mut options, way, &mut promise);
        }
        if !fits && evicts && faults::is(Fault::EvictInVain) {
            let any = self
                .victims()
                .iter()
                .position(|it| it.job.spec.priority < search.need.spec.priority);
            promise
                .victims
                .extend(any.map(|victim| (victim, Ground::Priority)));
            fits = any.is_some();
        }
        if !fits {
            self.undo(&search.need, &promise, (0, 0));
            if let Some(before) = before {
                (options, search.need.siblings) = before;
            }
        }
        search.options.0.insert(form, options);
        fits.then_some(promise)
    }

    /// Takes back the victims and the tasks of a promise, from these positions on.
    fn undo(&mut self, need: &Need<'a>, promise: &Promise, (victims, tasks): (usize, usize)) {
        for (node, claimed) in &promise.tasks[tasks..] {
            self.set_promised(need, *node, claimed, false);
        }
        for (victim, _) in &promise.victims[victims..] {
            self.set_evicted(*victim, false);
        }
    }

    /// Promises room to one more task, on the cheapest node on which quota then allows it.
    fn promise_task(
        &mut self,
        search: &mut Search<'a>,
        options: &mut BTreeSet<Choice>,
        (form, evicts): (Form, bool),
        promise: &mut Promise,
    ) -> bool {
        let tasks = promise.tasks.len();
        let wanted = (tasks + 1..search.need.tasks).fold(search.need.demand.clone(), |sum, _| {
            sum + &search.need.demand
        });
        let mut skipped = Vec::new();
        let mut is_found = false;
        while let Some(listed) = options.pop_first() {
            let node = listed.3;
            // Other promises may have changed the node since it was listed.
            let Some((choice, victims)) = self.examine(search, (form, &wanted), node) else {
                continue;
            };
            if choice != listed {
                options.insert(choice);
                continue;
            }
            skipped.push(choice);
            if !evicts && !victims.is_empty() {
                break;
            }
            let before = promise.victims.len();
            victims
                .iter()
                .for_each(|(victim, _)| self.set_evicted(*victim, true));
            promise.victims.extend(victims);
            let for_room = before..promise.victims.len();
            if let Some(claimed) = self.claim_later(search, (form, evicts, &wanted), node, promise)
            {
                let spared = self.spare(search, (form, &wanted), node, promise, for_room);
                let claimed = spared.unwrap_or(claimed);
                self.set_promised(&search.need, node, &claimed, true);
                let host = self.nodes[node].host;
                search.trial.push((host, claimed.clone()));
                promise.tasks.push((node, claimed));
                search.need.count(host.id, Some(host));
                // An evicted gang has also made room on other nodes.
                let victims = promise.victims[before..]
                    .iter()
                    .map(|it| &self.victims()[it.0]);
                let nodes = victims.flat_map(|it| &it.tasks).map(|(node, _)| *node);
                let cheapest = |node| (None, Penalty::default(), 0, node);
                skipped.extend(nodes.chain([node]).map(cheapest));
                is_found = true;
                break;
            }
            self.undo(&search.need, promise, (before, tasks));
            promise.victims.truncate(before);
        }
        options.extend(skipped);
        is_found
    }

    /// Chooses the resources of a task on a node whose victims were taken, and evicts for quota.
    fn claim_later(
        &mut self,
        search: &Search<'a>,
        (form, evicts, wanted): (Form, bool, &Quantities),
        node: usize,
        promise: &mut Promise,
    ) -> Option<Resources> {
        let need = &search.need;
        let room = need.room(&self.nodes[node].later(&search.yielding), form);
        let claimed = need
            .allot(need.index, self.nodes[node].host, &room)?
            .claimed;
        let charged = claimed.charged();
        let shortages = |round: &Self| {
            let accounts = round
                .future
                .as_ref()
                .map_or(&round.accounts, |it| &it.accounts);
            accounts.shortages(&need.role, &charged, &search.yielding)
        };
        let first = promise.victims.len();
        let mut candidates = 0..if evicts { self.victims().len() } else { 0 };
        loop {
            let shortages = shortages(self);
            if shortages.is_empty() {
                break;
            }
            let short = shortages
                .iter()
                .map(|it| (it.name.clone(), charged.of(&it.name)));
            let short: Quantities = short.collect();
            self.future.as_mut()?.examinations += candidates.len();
            let (victim, ground) = candidates.find_map(|at| {
                let victim = &self.victims()[at];
                let freed = victim.total.charged();
                let helps = shortages
                    .iter()
                    .any(|it| it.is_eased_by(&need.role, &victim.role, &freed));
                let ground = || self.ground((need, form), (wanted, &short), victim, &[]);
                Some((at, helps.then(ground)??))
            })?;
            self.set_evicted(victim, true);
            promise.victims.push((victim, ground));
        }
        // A later victim may have freed enough on its own.
        for at in (first..promise.victims.len()).rev().skip(1) {
            let victim = promise.victims[at].0;
            self.set_evicted(victim, false);
            match shortages(self).is_empty() {
                true => drop(promise.victims.remove(at)),
                false => self.set_evicted(victim, true),
            }
        }
        Some(claimed)
    }

    /// Gives back the victims that were taken for room, if those that were then taken for quota
    /// free enough of it. Returns the task's new resources if it has spared any victim.
    fn spare(
        &mut self,
        search: &Search<'a>,
        (form, wanted): (Form, &Quantities),
        node: usize,
        promise: &mut Promise,
        for_room: Range<usize>,
    ) -> Option<Resources> {
        let for_quota = &promise.victims[for_room.end..];
        if for_quota.is_empty() {
            return None;
        }
        let is_owed = (for_quota.iter()).any(|(_, ground)| matches!(ground, Ground::Guarantee));
        let mut claimed = None;
        for at in for_room.rev() {
            let victim = promise.victims[at].0;
            // With this task, the role might no longer be within its guarantee.
            if is_owed && self.victims()[victim].role.top_level() == search.need.role.top_level() {
                continue;
            }
            self.set_evicted(victim, false);
            match self.claim_later(search, (form, false, wanted), node, promise) {
                Some(resources) => {
                    promise.victims.remove(at);
                    claimed = Some(resources);
                }
                None => self.set_evicted(victim, true),
            }
        }
        claimed
    }

    fn options(&mut self, search: &Search<'a>, form: Form) -> BTreeSet<Choice> {
        let (need, wanted) = (&search.need, search.need.total());
        if self.is_exhausted() {
            return BTreeSet::new();
        }
        let nodes = self.nodes.all(need.only, |host| need.suits(host));
        let choices = nodes
            .into_iter()
            .filter_map(|it| self.examine(search, (form, &wanted), it));
        choices.map(|(choice, _)| choice).collect()
    }

    fn is_exhausted(&self) -> bool {
        (self.future.as_ref()).is_none_or(|future| future.examinations > EXAMINATIONS_MAX)
    }

    /// Returns the cheapest victims that let one task fit on a node.
    fn examine(
        &mut self,
        search: &Search<'a>,
        (form, wanted): (Form, &Quantities),
        at: usize,
    ) -> Option<(Choice, Vec<(usize, Ground)>)> {
        self.future.as_mut()?.examinations += 1;
        self.effort.add(4);
        let (need, node, future) = (&search.need, &self.nodes[at], self.future.as_ref()?);
        let is_open = need.suits(node.host) && need.is_apart(node.host);
        let start = self.after_evictions(need.job);
        if !is_open || !self.admits(search, (node.host, form), start, None) || self.is_exhausted() {
            return None;
        }
        let leaves_guarantees = |freed: Amounts| {
            let taken = Amounts::of(&need.demand) - charged(&node.leaving) - freed;
            form == Form::Borrowed || self.leaves_guarantees(search, node.host, taken.positive())
        };
        let vacancy = node.later(&search.yielding);
        let room = need.room(&vacancy, form);
        let mut short = need.lack(&room);
        let penalty = need.penalty(node.host);
        if short.is_empty() {
            let choice = ((None, penalty, need.slots(&room), at), Vec::new());
            return leaves_guarantees(Amounts::default()).then_some(choice);
        }
        let shortages = future
            .accounts
            .shortages(&need.role, &need.demand, &search.yielding);
        if form == Form::Borrowed {
            short = need.lack(&need.room(&vacancy, Form::Regular));
        }
        let context = ((need, form), (wanted, &short));
        let victims = self.cheapest(context, at, &vacancy)?;
        let all = || victims.iter().map(|(victim, _)| &future.victims[*victim]);
        if !leaves_guarantees(all().fold(Amounts::default(), |sum, it| sum + charged(&it.total))) {
            return None;
        }
        let needs_more = shortages.iter().any(|shortage| {
            !all().any(|it| shortage.is_eased_by(&need.role, &it.role, &it.total.charged()))
        });
        let priority = all().map(|it| it.job.spec.priority).max()?;
        let cost = (needs_more, priority, all().map(|it| it.work).sum());
        Some(((Some(cost), penalty, victims.len(), at), victims))
    }

    /// Takes victims on a node until a task fits, and gives back those that it does not need. One
    /// large victim is taken instead if that loses less.
    fn cheapest(
        &self,
        ((need, form), amounts): ((&Need<'a>, Form), (&Quantities, &Quantities)),
        node: usize,
        vacancy: &Vacancy,
    ) -> Option<Vec<(usize, Ground)>> {
        let future = self.future.as_ref()?;
        let fits = |victims: &mut dyn Iterator<Item = usize>| {
            let mut vacancy = vacancy.clone();
            let tasks = victims.flat_map(|at| &future.victims[at].tasks);
            for (_, resources) in tasks.filter(|(other, _)| *other == node) {
                vacancy.give(resources, Holder::Jobs);
            }
            need.lack(&need.room(&vacancy, form)).is_empty()
        };
        let ground = |at: usize, taken: &[(usize, Ground)]| {
            let taken: Vec<_> = taken.iter().map(|(at, _)| &future.victims[*at]).collect();
            Some((
                at,
                self.ground((need, form), amounts, &future.victims[at], &taken)?,
            ))
        };
        let (candidates, mut taken) = (future.by_node.get(&node)?, Vec::new());
        let helps = |at: &&usize| {
            let mut freed = future.victims[**at].total.iter();
            freed.any(|it| !amounts.1.of(it.name()).is_zero()) || form == Form::Borrowed
        };
        let mut is_enough = false;
        for at in candidates.iter().filter(helps) {
            if let Some(victim) = ground(*at, &taken) {
                taken.push(victim);
                is_enough = fits(&mut taken.iter().map(|it| it.0));
                if is_enough {
                    break;
                }
            }
        }
        for at in (0..taken.len()).rev().skip(1).filter(|_| is_enough) {
            let spared = taken[at].0;
            if fits(&mut taken.iter().map(|it| it.0).filter(|it| *it != spared)) {
                taken.remove(at);
            }
        }
        let cost = |victims: &[(usize, Ground)]| {
            let all = victims.iter().map(|(at, _)| &future.victims[*at]);
            all.fold((i32::MIN, 0), |sum, it| {
                (sum.0.max(it.job.spec.priority), sum.1 + it.work)
            })
        };
        let singles = candidates.iter().filter(|_| !is_enough || taken.len() > 1);
        let single = singles
            .filter_map(|at| ground(*at, &[]))
            .find(|it| fits(&mut [it.0].into_iter()));
        let sets = [is_enough.then_some(taken), single.map(|it| vec![it])];
        sets.into_iter()
            .flatten()
            .min_by_key(|victims| cost(victims))
    }

    fn set_evicted(&mut self, at: usize, is_evicted: bool) {
        let Some(future) = &mut self.future else {
            return;
        };
        let victim = &mut future.victims[at];
        victim.is_evicted = is_evicted;
        for (node, resources) in &victim.tasks {
            let leaving = &mut self.nodes.change(*node).leaving;
            match is_evicted {
                true => *leaving += resources,
                false => *leaving -= resources,
            }
        }
        let (role, total) = (victim.role.clone(), victim.total.clone());
        future
            .accounts
            .change(&role, &total, Holder::Jobs, !is_evicted);
        self.note_loan(&role, &total, !is_evicted);
    }

    fn set_promised(&mut self, need: &Need<'a>, node: usize, claimed: &Resources, is_set: bool) {
        let promised = &mut self.nodes.change(node).promised;
        match is_set {
            true => *promised += claimed,
            false => *promised -= claimed,
        }
        if let Some(future) = &mut self.future {
            future
                .accounts
                .change(&need.role, claimed, Holder::Jobs, is_set);
        }
        self.note_loan(&need.role, claimed, is_set);
    }

    /// Evicts tasks beyond their role's guarantee from the agents that a guaranteed framework can
    /// be offered, until its guarantee is free there.
    fn free_guaranteed_agents(&mut self) {
        for at in 0..self.owed.len() {
            let owed = &self.owed[at];
            let mut short = (-owed.margin).among(owed.missing).positive();
            if short.is_zero() || self.jobs.evictions.lowest_priority().is_none() {
                continue;
            }
            self.foresee();
            let (owed, mut eligible) = (&self.owed[at], BTreeSet::new());
            for node in self.nodes.all(None, |host| owed.includes(host)) {
                short -= charged(&self.nodes[node].leaving);
                eligible.insert(node);
            }
            let owner = owed.role.clone();
            for position in 0..self.victims().len() {
                let victim = &self.victims()[position];
                let here = victim
                    .tasks
                    .iter()
                    .filter(|(node, _)| eligible.contains(node));
                let freed = here.fold(Amounts::default(), |sum, (_, it)| sum + charged(it));
                let is_covered = || {
                    let lacking = (-short).short_of(short.positive()).map(|(name, _)| name);
                    let lacking = lacking.map(|name| (name, 1.0.into())).collect();
                    let standing = self.standing_without(victim, &[]);
                    standing.is_some_and(|it| it.covers(&victim.amounts(), &lacking))
                };
                let is_own = victim.role.top_level() == owner.as_str();
                if victim.is_evicted || is_own || freed.among(short).is_zero() || is_covered() {
                    continue;
                }
                short -= freed;
                self.set_evicted(position, true);
                let reason = Reason::EvictedForRole(owner.as_str());
                self.record(position, (None, Some(&owner)), reason);
            }
        }
    }

    /// Evicts tasks beyond their role's guarantee, until the frameworks that want offers can be
    /// offered their own. The allocator keeps the freed resources for those guarantees.
    pub(super) fn yield_to_frameworks(&mut self) {
        self.free_guaranteed_agents();
        let guaranteed = self
            .accounts
            .guaranteed()
            .filter(|(_, is_wanted)| *is_wanted);
        let owners: Vec<Role> = guaranteed.map(|(role, _)| role.clone()).collect();
        let has_victims = self.jobs.evictions.lowest_priority().is_some();
        if !has_victims || self.accounts.deficit(&owners).is_empty() {
            return;
        }
        self.foresee();
        let deficit = |round: &Self| round.future.as_ref().map(|it| it.accounts.deficit(&owners));
        let mut taken = Vec::new();
        for at in 0..self.victims().len() {
            let (victim, short) = (&self.victims()[at], deficit(self).unwrap_or_default());
            let standing = self.standing_without(victim, &[]);
            let is_covered = standing.is_some_and(|it| it.covers(&victim.amounts(), &short));
            let freed = victim.total.charged().least(&short);
            if victim.is_evicted || is_covered || freed.is_empty() {
                continue;
            }
            let lacks = |role: &&Role| !self.accounts.missing(role).least(&freed).is_empty();
            let owner = owners
                .iter()
                .filter(lacks)
                .find(|it| it.as_str() != victim.role.top_level());
            if let Some(owner) = owner {
                self.set_evicted(at, true);
                taken.push((at, owner));
            }
        }
        let least = deficit(self);
        for (at, owner) in taken.into_iter().rev() {
            self.set_evicted(at, false);
            if deficit(self) != least {
                self.set_evicted(at, true);
                self.record(
                    at,
                    (None, Some(owner)),
                    Reason::EvictedForRole(owner.as_str()),
                );
            }
        }
    }
}

impl<'a> Victim<'a> {
    fn new(job: &'a Job, role: Role, index: Index, number: u32) -> Self {
        Self {
            job,
            role,
            index,
            number,
            work: 0,
            tasks: Vec::new(),
            total: Resources::new(),
            borrows: false,
            is_reserved: false,
            is_evicted: false,
        }
    }

    fn add(&mut self, node: usize, resources: Resources) {
        self.borrows |= resources.iter().any(Resource::is_revocable);
        self.is_reserved |= !resources.iter().all(Resource::is_unreserved);
        self.total += &resources;
        self.tasks.push((node, resources));
    }
}

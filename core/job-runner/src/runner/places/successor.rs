//! Finds room for the next task of an instance, and starts it there before any other run.
//!
//! The room comes from the first of these that suffices: the instance's own place together with
//! vacant resources, offers, tasks that it may evict, and tasks that will end by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_allocator::{Accounts, Booked, Holder, Vacancy};
use caprock_jobs::spec::Spec;
use caprock_jobs::{Index, JobId};
use caprock_leader::quota_allows;
use caprock_model::{AgentId, Millis, Quantities, Resources, Role};

use super::RunId;
use super::rule::keepable;
use super::tenancy::{Next, resources_of};
use crate::cluster::Host;
use crate::job::Eviction;
use crate::runner::queue::need::{Need, Penalty, used_by_batch};
use crate::runner::queue::round::{self, Start};
use crate::runner::{Jobs, runs_of};

type Evictions = Vec<(RunId, Eviction)>;

/// The search for one task.
struct Successor<'a> {
    jobs: &'a Jobs,
    need: Need<'a>,
    /// The resources of the run's tasks that exit first, in allocated form.
    leaving: BTreeMap<AgentId, Resources>,
    /// Those and what the run keeps, in unallocated form, and what both are charged.
    own: BTreeMap<AgentId, Resources>,
    charged: Vec<(Role, Quantities)>,
    accounts: Accounts,
    /// The agent that an earlier search has chosen.
    chosen: Option<&'a AgentId>,
}

impl<'a> Successor<'a> {
    /// Begins a search. If the task `replaces` those of its run, it can count on their resources.
    fn new(jobs: &'a Jobs, run: RunId, spec: &'a Spec, replaces: bool) -> Self {
        let (job, places) = (&jobs.jobs[&run.0], &jobs.places);
        let mut need = Need::for_spec(jobs, job, run.1, spec);
        let tasks = jobs.jobs[run].tasks();
        let tasks = tasks.filter(|it| replaces && !places.is_leaving(job, it));
        let mut leaving = resources_of(job, tasks);
        if replaces {
            need.forget_own_tasks(&jobs.hosts);
        }
        let (mut own, mut charged) = (BTreeMap::<AgentId, Resources>::new(), Vec::new());
        let tenancy = places.tenancies.get(&run);
        for (agent, resources) in &mut leaving {
            // What the leader has seen them free is already kept.
            if tenancy.is_some_and(|it| it.used.contains_key(agent)) {
                *resources -= &*resources - &places.used(agent, run);
            }
            own.insert(agent.clone(), resources.unallocated());
            let by_role = resources.allocations().into_iter();
            charged.extend(by_role.map(|(role, it)| (role, it.charged())));
        }
        let (mut supply, instance) = (Arc::clone(&jobs.hosts.supply), (run.0.0, run.1.0));
        let next = tenancy.and_then(|it| it.next.as_ref());
        for agent in BTreeSet::from_iter(tenancy.iter().flat_map(|it| it.agents())) {
            let mut kept = jobs.hosts.supply.kept_on(agent).iter();
            let Some(kept) = kept.find(|it| it.instance == instance) else {
                continue;
            };
            *own.entry(agent.clone()).or_default() += &kept.taken;
            // What it only collects is charged as well, but quota has yet to allow it.
            let place = tenancy
                .and_then(|it| it.place_on(agent))
                .unwrap_or_default();
            let held = (&place.held - &kept.used).allocations().into_iter();
            let held: BTreeMap<_, _> = held.map(|(role, it)| (role, it.charged())).collect();
            if !place.wanted.is_empty() {
                let supply = Arc::make_mut(&mut supply);
                supply.release(agent, |it| it == instance);
                for (role, amounts) in &held {
                    supply.free -= amounts;
                    if let Some(usage) = supply.roles.get_mut(role) {
                        usage.charged += amounts;
                    }
                }
            }
            charged.extend(held);
        }
        Self {
            jobs,
            need,
            leaving,
            own,
            charged,
            accounts: supply.accounts(),
            chosen: next.map(|it| &it.agent),
        }
    }

    fn suits(&self, host: Host<'_>) -> bool {
        let (need, places) = (&self.need, self.jobs.places.by_agent.get(host.id));
        let is_promised_to_sibling = || {
            let mut instances = places.iter().flat_map(|it| it.keys());
            !self.own.contains_key(host.id) && instances.any(|it| it.0 == need.job.id.0)
        };
        host.is_usable()
            && need.suits(host)
            && need.is_apart(host)
            && !(need.is_exclusive() && need.only.is_none() && is_promised_to_sibling())
    }

    /// Returns the suitable agents, the best first. Its own ones usually end the search.
    fn hosts(&self) -> impl Iterator<Item = Host<'a>> {
        let (need, hosts) = (&self.need, &self.jobs.hosts);
        let own = self.chosen.into_iter().chain(self.own.keys());
        let own = own.filter_map(|id| hosts.get(id));
        let ideal = own.filter(|it| self.suits(*it) && need.penalty(*it) == Penalty::default());
        let ranked = std::iter::once_with(move || {
            let all = hosts.iter().take_while(|_| need.only.is_none());
            let all = all.chain(need.only.and_then(|id| hosts.get(id)));
            let mut all: Vec<Host<'a>> = all.filter(|it| self.suits(*it)).collect();
            all.sort_by_cached_key(|host| {
                let strands_gpus = need.spec.gpus == 0 && !host.stock.total.gpus().is_zero();
                (
                    need.penalty(*host),
                    (
                        self.chosen != Some(host.id),
                        !self.own.contains_key(host.id),
                    ),
                    strands_gpus || host.stock.maintenance.is_some(),
                    -host.stock.vacancy.unused.cpus().0,
                )
            });
            all
        });
        ideal.chain(ranked.flatten())
    }

    /// Returns what the task could use of a vacancy and of its own resources.
    fn room(&self, host: Host<'_>, mut vacancy: Vacancy) -> Resources {
        if let Some(own) = self.own.get(host.id) {
            vacancy.give(own, Holder::Jobs);
        }
        vacancy.regular(&self.need.role)
    }

    /// Chooses the task's resources in a room: its own ones first, and then vacant ones.
    fn select(&self, host: Host<'_>, room: &Resources, accounts: &Accounts) -> Option<Next> {
        let need = &self.need;
        if !need.lack(room).is_empty() {
            return None;
        }
        let mut rest = Booked {
            role: need.role.clone(),
            amounts: need.demand.clone(),
            ports: need.fixed_ports.clone(),
            ..Booked::default()
        };
        let (own, mut all) = (self.room(host, Vacancy::default()), Resources::new());
        for source in [&own, &self.room(host, host.stock.vacancy.clone()), room] {
            let part = rest.needed_from(&(need.usable(source) - &all));
            rest.amounts -= &part.counts();
            rest.ports = rest.ports.minus(&part.ports());
            all += part;
        }
        quota_allows(accounts, (&need.role, &all.charged()), &self.charged).then(|| Next {
            agent: host.id.clone(),
            resources: all.allocated_to(&need.role),
            is_secured: false,
            is_requested: false,
        })
    }

    /// Returns the room for the task, and the tasks that have to be evicted for it.
    fn find(&self, now: Millis) -> Option<(Next, Evictions)> {
        let among = |vacancy: fn(Host<'a>) -> Vacancy| {
            let fit = |host| self.select(host, &self.room(host, vacancy(host)), &self.accounts);
            self.hosts().find_map(fit)
        };
        if let Some(mut next) = among(|host| host.stock.vacancy.clone()) {
            next.is_secured = true;
            return Some((next, Vec::new()));
        }
        let offered = among(Host::unused).map(|next| (next, Vec::new()));
        offered.or_else(|| self.find_after_exits(now))
    }

    fn find_after_exits(&self, now: Millis) -> Option<(Next, Evictions)> {
        let jobs = self.jobs;
        let (services, mut accounts) = (
            jobs.services.used_by_agent(&jobs.jobs),
            self.accounts.clone(),
        );
        for host in jobs.hosts.iter().filter(|host| host.is_usable()) {
            let staying = services.get(host.id.as_str()).cloned().unwrap_or_default();
            for (role, part) in (&host.stock.used_by_jobs - &staying).allocations() {
                accounts.change(&role, &part, Holder::Jobs, false);
            }
            for offer in &host.stock.offers {
                accounts.change(&offer.role, &offer.resources, Holder::Offer, false);
            }
        }
        let fit = |host: Host<'_>| {
            let (stock, kept) = (host.stock, jobs.hosts.supply.kept_on(host.id));
            let mut vacancy = host.unused();
            // The tasks of frameworks may be services, unless one has ended on this agent.
            if stock.released_at.is_some() {
                let taken: Resources = kept.iter().map(|it| &it.taken).sum();
                vacancy.unused = host.empty().unused - &stock.used_by_jobs.unallocated() - &taken;
            }
            vacancy.give(&used_by_batch(host, &services), Holder::Jobs);
            let instance = (self.need.job.id.0, self.need.index.0);
            for earlier in kept.iter().filter(|it| it.instance < instance) {
                vacancy.unused -= &earlier.missing;
            }
            self.select(host, &self.room(host, vacancy), &accounts)
        };
        let chosen = self.chosen.and_then(|id| jobs.hosts.get(id));
        let chosen = chosen.filter(|host| self.suits(*host));
        let collected = chosen.into_iter().chain(self.hosts()).find_map(fit)?;
        let freed = round::evict_for_successor(jobs, now, &self.need, &self.leaving);
        let freed = freed.filter(|(host, _)| self.suits(*host));
        let freed = freed.and_then(|(host, evictions)| Some((fit(host)?, evictions)));
        freed.or(Some((collected, Vec::new())))
    }

    /// Returns the start of the task, if it needs nothing that others have.
    fn start(&self) -> Option<Start> {
        let need = &self.need;
        let task = self.hosts().find_map(|host| {
            let room = self.room(host, host.stock.vacancy.clone());
            let allotment = need.allot(need.index, host, &room)?;
            let wanted = (&need.role, &allotment.claimed.charged());
            let is_allowed = quota_allows(&self.accounts, wanted, &self.charged);
            is_allowed.then(|| (need.index, host.id.clone(), allotment))
        })?;
        Some(Start {
            job: need.job.id,
            role: need.role.clone(),
            tasks: vec![task],
            takes_any_offer: false,
        })
    }
}

impl Jobs {
    /// Secures the resources and the quota with which a run can start `spec` once its tasks have
    /// exited, and returns whether it has them. Otherwise it evicts or collects what it can, for as
    /// long as each evaluation of the service asks again.
    pub(crate) fn secure_place(
        &mut self,
        now: Millis,
        id: JobId,
        index: Index,
        spec: &Arc<Spec>,
    ) -> bool {
        self.reserve(now, (id, index), spec, true) == Some(true)
    }

    /// Returns whether the room for a run's next task is secured, or `None` if there is none.
    fn reserve(
        &mut self,
        now: Millis,
        run: RunId,
        spec: &Spec,
        is_requested: bool,
    ) -> Option<bool> {
        let used = resources_of(&self.jobs[&run.0], self.jobs[run].tasks());
        self.change_tenancy(run, |tenancy| tenancy.used = used);
        let (mut next, evictions) = Successor::new(self, run, spec, true).find(now).unzip();
        let is_secured = next.as_ref().map(|it| it.is_secured);
        self.change_tenancy(run, |tenancy| {
            if let Some(next) = &mut next {
                // Secured room stays so while the supply has yet to show the exit that frees it.
                let place = tenancy.place_on(&next.agent);
                next.is_secured |= place.is_some_and(|it| it.held.contains(&next.resources));
                next.is_requested = is_requested;
            }
            tenancy.next = next;
        });
        for (victim, eviction) in evictions.unwrap_or_default() {
            self.evict_with_gang(now, victim, &eviction);
        }
        is_secured
    }

    /// Starts the queued instances that have a place. Returns what they have taken from the
    /// supply, which does not show their claims yet.
    pub(crate) fn return_to_places(&mut self, now: Millis) -> Vec<(AgentId, Resources)> {
        self.review_outdated_places();
        self.places.waiting.clear();
        let mut taken = Vec::new();
        for run in self.returning() {
            let spec = Arc::clone(self.jobs[&run.0].target(run.1).0);
            if let Some(start) = Successor::new(self, run, &spec, false).start() {
                match self.sizes.may_launch_now(&self.jobs[&run.0], run.1) {
                    true => taken.push(self.launch_in_place(now, run, start)),
                    false => drop(self.places.waiting.insert(run)),
                }
            } else if self.jobs[run].kept().next().is_none()
                && self.reserve(now, run, &spec, false).is_some()
            {
                self.places.waiting.insert(run);
            }
        }
        taken
    }

    fn returning(&self) -> BTreeSet<RunId> {
        let mut runs = BTreeSet::new();
        for job in self.ready_services() {
            let mut ready = self.queue.ready.range(runs_of(job.id));
            if !ready.any(|run| self.has_place(*run)) {
                continue;
            }
            for role in BTreeSet::from_iter(job.specs().map(|spec| self.roles.role_of(spec))) {
                if self.roles.allows(role) && (self.is_dry_run || self.roles.is_subscribed(role)) {
                    let startable = self.startable(job, role).map(|index| (job.id, index));
                    runs.extend(startable.filter(|run| self.has_place(*run)));
                }
            }
        }
        runs
    }

    fn launch_in_place(&mut self, now: Millis, run: RunId, start: Start) -> (AgentId, Resources) {
        let (_, agent, allotment) = &start.tasks[0];
        let (agent, claimed) = (agent.clone(), allotment.claimed.allocated_to(&start.role));
        let beside = resources_of(&self.jobs[&run.0], self.jobs[run].tasks()).remove(&agent);
        let used = beside.unwrap_or_default() + &claimed;
        self.launch_alone(now, start);
        let supply = Arc::make_mut(&mut self.hosts.supply);
        supply.release(&agent, |it| it == (run.0.0, run.1.0));
        let serial = supply.serial;
        supply.change(&agent, &claimed, Holder::Jobs, true);
        supply.serial = serial;
        if let Some(reported) = self.places.reported.get_mut(&agent) {
            reported.retain(|it| it.instance != (run.0.0, run.1.0));
        }
        self.change_tenancy(run, |tenancy| {
            tenancy.next = Some(Next {
                agent: agent.clone(),
                resources: keepable(&used),
                is_secured: true,
                is_requested: false,
            });
            tenancy.is_launching = true;
            tenancy.used.insert(agent.clone(), used);
        });
        (agent, claimed)
    }

    /// Puts back what [`Self::return_to_places`] has taken, because only a granted claim counts.
    pub(crate) fn restore_supply(&mut self, taken: Vec<(AgentId, Resources)>) {
        for (agent, claimed) in taken {
            let supply = Arc::make_mut(&mut self.hosts.supply);
            let serial = supply.serial;
            supply.change(&agent, &claimed, Holder::Jobs, false);
            supply.serial = serial;
        }
    }
}

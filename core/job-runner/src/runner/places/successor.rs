//! Starts the next task of an instance in its place, before any other run.
//!
//! If the place does not suffice, and the rest is not vacant, a round has to find it: see
//! `queue::round::successors`.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_allocator::{Accounts, Booked, Holder, Vacancy};
use caprock_jobs::spec::Spec;
use caprock_jobs::{Index, JobId};
use caprock_leader_api::{Kept, quota_allows};
use caprock_model::{AgentId, Millis, Resources};

use super::RunId;
use super::rule::keepable;
use super::tenancy::{Next, resources_of};
use crate::cluster::Host;
use crate::runner::queue::need::{Need, Penalty};
use crate::runner::queue::round::{Credit, Kind, Start};
use crate::runner::{Jobs, runs_of};

/// The search for one task.
struct Successor<'a> {
    jobs: &'a Jobs,
    need: Need<'a>,
    own: Credit,
    accounts: Accounts,
    /// Whether it may use vacant resources. A larger task competes for them like any new one.
    takes_vacant: bool,
    /// The agent that an earlier search has chosen.
    chosen: Option<&'a AgentId>,
}

impl<'a> Successor<'a> {
    fn new(jobs: &'a Jobs, run: RunId, spec: &'a Spec, kind: Kind) -> Self {
        let mut need = Need::for_spec(jobs, &jobs.jobs[&run.0], run.1, spec);
        if kind == Kind::Requested {
            need.forget_own_tasks(&jobs.hosts);
        }
        Self {
            jobs,
            need,
            own: jobs.credit(run, kind),
            accounts: jobs.hosts.supply.accounts(),
            takes_vacant: jobs.is_no_larger(&jobs.jobs[&run.0], run.1, spec),
            chosen: jobs.places.secured_on(run),
        }
    }

    fn suits(&self, host: Host<'_>) -> bool {
        let (need, places) = (&self.need, self.jobs.places.by_agent.get(host.id));
        let is_promised_to_sibling = || {
            let mut instances = places.iter().flat_map(|it| it.keys());
            !self.own.room.contains_key(host.id) && instances.any(|it| it.0 == need.job.id.0)
        };
        host.is_usable()
            && need.suits(host)
            && need.is_apart(host)
            && !(need.is_exclusive() && need.only.is_none() && is_promised_to_sibling())
    }

    /// Returns the suitable agents, the best first. Its own ones usually end the search.
    fn hosts(&self) -> impl Iterator<Item = Host<'a>> {
        let (need, hosts) = (&self.need, &self.jobs.hosts);
        let own = self.chosen.into_iter().chain(self.own.room.keys());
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
                        !self.own.room.contains_key(host.id),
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
        if let Some(own) = self.own.room.get(host.id) {
            vacancy.give(own, Holder::Jobs);
        }
        vacancy.regular(&self.need.role)
    }

    /// Chooses the task's resources in a room: its own ones first, and then vacant ones.
    fn select(&self, host: Host<'_>, room: &Resources) -> Option<Next> {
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
        let wanted = (&need.role, &all.charged());
        quota_allows(&self.accounts, wanted, &self.own.charged).then(|| Next {
            agent: host.id.clone(),
            resources: all.allocated_to(&need.role),
            is_requested: false,
        })
    }

    /// Returns what the task could use without a round.
    fn present_room(&self, host: Host<'_>) -> Resources {
        let mut vacancy = host.stock.vacancy.clone();
        if !self.takes_vacant {
            // Volumes are never part of a place, although they belong to their instance.
            vacancy.unused = vacancy.unused.persistent_volumes();
        }
        self.room(host, vacancy)
    }

    fn find(&self) -> Option<Next> {
        let mut hosts = self.hosts();
        hosts.find_map(|host| self.select(host, &self.present_room(host)))
    }

    /// Returns whether its place will suffice once the tasks that still use a part have exited.
    fn awaits_place(&self) -> bool {
        let run = (self.need.job.id, self.need.index);
        self.jobs.kept_by(run).any(|(agent, kept)| {
            let host = self.jobs.hosts.get(agent).filter(|it| self.suits(*it));
            host.is_some_and(|host| {
                let mut vacancy = Vacancy::default();
                vacancy.give(&kept.missing, Holder::Jobs);
                self.select(host, &self.room(host, vacancy)).is_some()
            })
        })
    }

    /// Returns the start of the task, if it needs nothing that others have.
    fn start(&self) -> Option<Start> {
        let need = &self.need;
        let task = self.hosts().find_map(|host| {
            let room = self.present_room(host);
            let allotment = need.allot(need.index, host, &room)?;
            let wanted = (&need.role, &allotment.claimed.charged());
            let is_allowed = quota_allows(&self.accounts, wanted, &self.own.charged);
            is_allowed.then(|| (need.index, host.id.clone(), allotment))
        })?;
        Some(Start {
            job: need.job.id,
            role: need.role.clone(),
            tasks: vec![task],
            takes_any_offer: false,
            successor: Some(Kind::Returning),
        })
    }
}

impl Jobs {
    /// Returns what the supply keeps for a run on each agent.
    fn kept_by(&self, run: RunId) -> impl Iterator<Item = (&AgentId, &Kept)> {
        let tenancy = self.places.tenancies.get(&run);
        let agents = BTreeSet::from_iter(tenancy.into_iter().flat_map(|it| it.agents()));
        agents.into_iter().filter_map(move |agent| {
            let mut all = self.hosts.supply.kept_on(agent).iter();
            Some((agent, all.find(|it| it.instance == (run.0.0, run.1.0))?))
        })
    }

    /// Returns the room and the quota that only the next task of a run can count on.
    pub(crate) fn credit(&self, run: RunId, kind: Kind) -> Credit {
        let mut credit = Credit::default();
        if kind == Kind::Plain {
            return credit;
        }
        let (job, places) = (&self.jobs[&run.0], &self.places);
        let tasks = self.jobs[run].tasks().filter(|task| match kind {
            Kind::Requested => !places.is_leaving(job, task),
            Kind::Drained => task.may_serve(),
            Kind::Plain | Kind::Returning => false,
        });
        let tenancy = places.tenancies.get(&run);
        for (agent, mut resources) in resources_of(job, tasks) {
            // What the leader has seen them free is already kept.
            if tenancy.is_some_and(|it| it.used.contains_key(&agent)) {
                resources -= &resources - &places.used(&agent, run);
            }
            let by_role = resources.allocations().into_iter();
            (credit.charged).extend(by_role.map(|(role, it)| (role, it.charged())));
            if kind == Kind::Requested {
                credit
                    .room
                    .insert(agent, resources.unallocated().non_revocable());
            }
        }
        for (agent, kept) in self.kept_by(run).filter(|_| kind != Kind::Drained) {
            *credit.room.entry(agent.clone()).or_default() += &kept.taken;
            credit.charged.extend(kept.charged.iter().cloned());
        }
        credit
    }

    /// Secures the resources and the quota with which a run can start `spec` once its tasks have
    /// exited, and returns whether it has them. Otherwise it asks the queue for them, for as long
    /// as each evaluation of the service asks again.
    pub(crate) fn secure_place(
        &mut self,
        now: Millis,
        id: JobId,
        index: Index,
        spec: &Arc<Spec>,
    ) -> bool {
        let run = (id, index);
        let used = resources_of(&self.jobs[&id], self.jobs[run].tasks());
        self.change_tenancy(run, |tenancy| tenancy.used = used);
        let found = Successor::new(self, run, spec, Kind::Requested).find();
        let is_secured = found.is_some();
        let is_granted = self.queue.requests.is_granted(now, run);
        self.change_tenancy(run, |tenancy| {
            tenancy.next = found.or(tenancy.next.take().filter(|_| is_granted));
            if let Some(next) = &mut tenancy.next {
                next.is_requested = true;
            }
        });
        if self.places.secured_on(run).is_none() {
            self.queue.requests.insert(run, spec);
        }
        is_secured
    }

    /// Adds the room that a round has found for a request to the place of its instance.
    pub(crate) fn grant_place(&mut self, now: Millis, start: &Start) {
        let (index, agent, allotment) = &start.tasks[0];
        let next = Next {
            agent: agent.clone(),
            resources: keepable(&allotment.claimed.allocated_to(&start.role)),
            is_requested: true,
        };
        self.change_tenancy((start.job, *index), |tenancy| tenancy.next = Some(next));
        self.queue.note_grant(now, (start.job, *index));
        self.wake_service(start.job);
    }

    /// Starts the queued instances that have a place. Returns what they have taken from the
    /// supply, which does not show their claims yet.
    pub(crate) fn return_to_places(&mut self, now: Millis) -> Vec<(AgentId, Resources)> {
        self.review_outdated_places();
        self.places.waiting.clear();
        let mut taken = Vec::new();
        for run in self.returning() {
            let spec = Arc::clone(self.jobs[&run.0].target(run.1).0);
            let successor = Successor::new(self, run, &spec, Kind::Returning);
            let Some(start) = successor.start() else {
                let is_down = self.jobs[run].kept().next().is_none();
                let chosen = successor.chosen.and_then(|agent| self.hosts.get(agent));
                if is_down && successor.awaits_place() {
                    self.places.waiting.insert(run);
                } else if is_down && chosen.is_some_and(Host::is_usable) {
                    // That room was secured for another version.
                    self.change_tenancy(run, |tenancy| tenancy.next = None);
                }
                continue;
            };
            if !self.sizes.may_launch_now(&self.jobs[&run.0], run.1) {
                self.places.waiting.insert(run);
                continue;
            }
            let (agent, claimed) = self.launch_in_place(now, start);
            let supply = Arc::make_mut(&mut self.hosts.supply);
            let serial = supply.serial;
            supply.change(&agent, &claimed, Holder::Jobs, true);
            supply.serial = serial;
            taken.push((agent, claimed));
        }
        taken
    }

    fn returning(&self) -> BTreeSet<RunId> {
        let mut runs = BTreeSet::new();
        for job in self.ready_services() {
            let mut ready = self.queue.ready.range(runs_of(job.id));
            if !ready.any(|run| self.has_place(run)) {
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

    /// Launches a task whose resources become part of its place first. Returns them.
    pub(crate) fn launch_in_place(&mut self, now: Millis, start: Start) -> (AgentId, Resources) {
        let (index, agent, allotment) = &start.tasks[0];
        let run = (start.job, *index);
        let (agent, claimed) = (agent.clone(), allotment.claimed.allocated_to(&start.role));
        let beside = resources_of(&self.jobs[&run.0], self.jobs[run].tasks()).remove(&agent);
        let used = beside.unwrap_or_default() + &claimed;
        self.launch_alone(now, start);
        let supply = Arc::make_mut(&mut self.hosts.supply);
        supply.release(&agent, |it| it == (run.0.0, run.1.0));
        if let Some(reported) = self.places.reported.get_mut(&agent) {
            reported.retain(|it| it.instance != (run.0.0, run.1.0));
        }
        self.change_tenancy(run, |tenancy| {
            tenancy.next = Some(Next {
                agent: agent.clone(),
                resources: keepable(&used),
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

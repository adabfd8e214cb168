//! Runs a round when one is due, and turns its decisions into claims, evictions and a demand.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_allocator::Booked;
use caprock_jobs::record::Key;
use caprock_jobs::spec::prologue::slurm::node_name;
use caprock_jobs::timeline::Agent;
use caprock_jobs::{Index, JobId};
use caprock_leader_api::{JobCall, ResourceClaim, Share, Supply};
use caprock_model::job_task::list;
use caprock_model::{AgentId, DurationMs, Millis, Resources, Role, sizes};
use caprock_proto::mesos::v1::offer::{Operation, operation};

use super::lists::Followers;
use super::need::Allotment;
use super::pace::Cause;
use super::round::{self, Kind, Start};
use crate::cluster::Silence;
use crate::faults::{self, Fault};
use crate::runner::Jobs;
use crate::scripts::default_partition;
use crate::task::{self, Gang, Place, Site};

impl Jobs {
    /// Lets a pause follow each costly round. The caller then has to honour [`Jobs::next_tick`].
    pub fn pace_rounds(&mut self) {
        self.queue.pace.is_enabled = true;
    }

    /// Sets the agents and the quotas.
    pub fn set_supply(&mut self, supply: Arc<Supply>) {
        let before = std::mem::replace(&mut self.hosts.supply, supply);
        self.hosts.have_changed |= before.revision != self.hosts.supply.revision;
        self.queue
            .wake_if(before.serial != self.hosts.supply.serial);
        self.withhold_places();
    }

    /// Sets the agents without contact. The caller does that regularly, so it also makes a round
    /// due for whatever depends on the time alone.
    pub fn set_silence(&mut self, silence: Silence) {
        self.hosts.have_changed |= self.hosts.silence != silence;
        self.queue.wake_if(self.hosts.silence != silence);
        (self.hosts.silence, self.queue.is_stale) = (silence, true);
    }

    /// Returns whether waiting runs have not seen this supply.
    pub(crate) fn waits_for(&self, supply: &Supply) -> bool {
        self.queue.is_open() && !self.queue.is_empty() && supply.serial != self.hosts.supply.serial
    }

    /// Places the queue if anything has changed since the last round.
    pub(crate) fn place_queue(&mut self, now: Millis) {
        if self.queue.next_round(now).is_none_or(|at| at > now) {
            return;
        }
        self.queue.is_stale = false;
        if self.defers_round(now) {
            return;
        }
        self.queue.pace.note_round(now, DurationMs::ZERO);
        if self.queue.is_empty() && self.evictions.lowest_priority().is_none() {
            self.queue.set_due(false);
            return self.announce(BTreeMap::new(), true);
        }
        let returned = self.return_to_places(now);
        let decisions = round::run(self, now);
        self.restore_supply(returned);
        (self.queue.backfill_memory).adopt(now, decisions.backfill_update, decisions.is_cut);
        self.queue.pace.note_round(now, decisions.cost);
        let is_complete = self.launch_all(now, decisions.starts) && !decisions.is_cut;
        self.store_senior();
        let mut booked = decisions.booked;
        if decisions.is_cut {
            self.evictions.claimants.extend(decisions.claimants);
            booked.extend(self.queue.booked());
        } else {
            self.evictions.claimants = decisions.claimants;
        }
        // A role that the framework does not have yet is placed when it has been added.
        let lacks_roles = self.add_roles();
        self.queue.set_due(!is_complete || lacks_roles);
        self.announce(booked, is_complete);
        for (run, eviction) in decisions.evictions {
            self.evict_with_gang(now, run, &eviction);
        }
    }

    /// Returns the senior job in the log, if it still waits.
    pub(crate) fn stored_senior(&self) -> Option<JobId> {
        self.common.senior.filter(|id| self.queue.has_ready(*id))
    }

    /// Keeps the room that the senior job has collected through a failover. While one role waits
    /// alone, that needs no write: a new leader finds the same job.
    fn store_senior(&mut self) {
        let senior = self.senior().filter(|id| self.queue.has_ready(*id));
        let stored = self.stored_senior();
        if senior != stored && (stored.is_some() || self.waiting_roles().len() > 1) {
            self.common.senior = senior;
            self.changed.insert(Key::Common);
        }
    }

    /// Returns whether the round that is due runs later. New jobs may start in the meantime.
    fn defers_round(&mut self, now: Millis) -> bool {
        let pace = &mut self.queue.pace;
        if !pace.is_enabled || self.is_dry_run {
            return false;
        }
        let cause = match self.queue.is_due {
            _ if self.live.len() < pace.tasks => Cause::Work,
            true => Cause::Change,
            false => Cause::Time,
        };
        pace.request(now, cause);
        pace.tasks = self.live.len();
        let waiting = self.queue.ready.len().saturating_sub(round::PLAN_DEPTH);
        pace.estimate_first_round(waiting, self.hosts.supply.agents.size());
        let is_paused = |jobs: &Self| jobs.queue.pace.next_round().is_some_and(|at| at > now);
        if !is_paused(self) && waiting == 0 {
            return false;
        }
        if self.queue.pace.answers_first(now) {
            self.queue.wake();
            return true;
        }
        let has_started = self.start_arrivals(now);
        self.queue.set_due(false);
        // A round needs a supply that shows these starts.
        has_started || is_paused(self)
    }

    /// Starts the new jobs that compete with no waiting one. Returns whether there are any.
    fn start_arrivals(&mut self, now: Millis) -> bool {
        let Some(arrivals) = self.queue.pace.take_arrivals() else {
            self.queue.pace.request(now, Cause::Work);
            return false;
        };
        let mut uncontested = self.queue.pace.uncontested.take();
        let (starts, has_waiting) = round::express::run(self, now, &arrivals, &mut uncontested);
        self.queue.pace.uncontested = uncontested;
        let has_started = !starts.is_empty();
        if !self.launch_all(now, starts) || has_waiting {
            self.queue.pace.request(now, Cause::Work);
        }
        has_started
    }

    /// Launches as many runs as fit into this step. Returns whether that is all of them.
    fn launch_all(&mut self, now: Millis, starts: Vec<Start>) -> bool {
        let mut claims = Claims {
            followers: self.plan_lists(&starts),
            ..Claims::default()
        };
        let is_complete = starts.into_iter().all(|start| {
            if start.successor == Some(Kind::Requested) {
                self.grant_place(now, &start);
                return true;
            }
            let first = self.jobs.get(&start.job).zip(start.tasks.first());
            let fits = first.is_some_and(|(job, task)| self.sizes.may_launch_now(job, task.0));
            if fits && matches!(start.successor, Some(Kind::Drained | Kind::Returning)) {
                // The leader allows the quota of a place, even beyond a limit.
                self.launch_in_place(now, start);
            } else if fits {
                self.launch(now, start, &mut claims);
            }
            fits
        });
        let claims = claims.all.into_iter().map(JobCall::Claim);
        self.outbox.claims.extend(claims);
        self.queue.pace.tasks = self.live.len();
        is_complete
    }

    /// Tells the leader what the queue waits for, unless it knows that.
    fn announce(&mut self, booked: BTreeMap<AgentId, Vec<Booked>>, has_seen_all: bool) {
        let (roles, seen) = (self.waiting_roles(), self.hosts.supply.serial);
        let demand = (self.queue).announce(roles, booked, has_seen_all.then_some(seen));
        self.outbox.claims.extend(demand.map(JobCall::Demand));
    }

    /// Launches a start in a claim of its own.
    pub(crate) fn launch_alone(&mut self, now: Millis, start: Start) {
        let mut claims = Claims::default();
        self.launch(now, start, &mut claims);
        (self.outbox.claims).extend(claims.all.into_iter().map(JobCall::Claim));
    }

    fn launch(&mut self, now: Millis, start: Start, claims: &mut Claims) {
        let job = &mut self.jobs[&start.job];
        let (is_gang, mut gang) = (job.spec.gang, Gang::default());
        if is_gang {
            let number = job.attempt().number;
            job.runs.iter_mut().for_each(|run| run.ended = number);
            for (_, agent, allotment) in &start.tasks {
                let host = self.hosts.get(agent).expect("the round has chosen it");
                let port = task::first_port(&job.spec, &allotment.resources);
                gang.add(host.address(), port);
            }
        }
        let count = start.tasks.len() - usize::from(is_gang && faults::is(Fault::SplitGangs));
        let at = claims.position_of(&start, is_gang);
        for (index, agent, allotment) in start.tasks.into_iter().take(count) {
            let run = (start.job, index);
            let share = claims.all[at].shares.entry(agent.clone()).or_default();
            if let Some(followers) = claims.followers.remove(&run) {
                self.launch_list(now, run, &followers, (&agent, share), allotment);
            } else {
                let company = if is_gang {
                    Company::Gang(&gang)
                } else {
                    Company::None
                };
                self.launch_task(now, run, (&agent, share), allotment, company);
            }
        }
    }

    /// Adds a task, and those that follow it in its resources, to the share of their agent.
    fn launch_list(
        &mut self,
        now: Millis,
        (id, index): (JobId, Index),
        followers: &[Index],
        (agent, share): (&AgentId, &mut Share),
        allotment: Allotment,
    ) {
        let first = task::id(&self.jobs[&id].spec, &self.next_place(id, index)).to_string();
        let (list, resources) = (Company::List(&first), allotment.resources.clone());
        self.launch_task(now, (id, index), (agent, share), allotment, list);
        for index in followers {
            if self.sizes.may_launch_now(&self.jobs[&id], *index) {
                let allotment = Allotment {
                    claimed: Resources::new(),
                    resources: resources.clone(),
                    volumes: Default::default(),
                };
                self.launch_task(now, (id, *index), (agent, share), allotment, list);
            }
        }
    }

    fn next_place(&self, job: JobId, index: Index) -> Place {
        let run = &self.jobs[(job, index)];
        let mut number = (run.next_number()).max(self.quarantine.lowest_task_number(job));
        // The log keeps nothing of an evicted task that was returned, except its eviction.
        if let Some(eviction) = run.eviction.as_ref().filter(|_| !self.jobs[&job].spec.gang) {
            number = number.max(eviction.number.saturating_add(1));
        }
        Place { job, index, number }
    }

    /// Adds the task of a run to the share of its agent.
    fn launch_task(
        &mut self,
        now: Millis,
        (id, index): (JobId, Index),
        (agent, share): (&AgentId, &mut Share),
        allotment: Allotment,
        company: Company<'_>,
    ) {
        let (job, place) = (&self.jobs[&id], self.next_place(id, index));
        let host = self.hosts.get(agent).expect("the round has chosen it");
        let spec = Arc::clone(job.target(index).0);
        let at = Agent {
            id: agent.to_string(),
            address: host.stock.address.to_string(),
        };
        let Allotment {
            claimed,
            resources,
            volumes,
        } = allotment;
        let site = Site {
            agent: Some(&host.stock.info),
            gang: match company {
                Company::Gang(gang) => Some(gang),
                Company::None | Company::List(_) => None,
            },
        };
        let stamps = self.secrets.stamps(&spec);
        let mut info = task::info(job, &place, agent, &resources, stamps, site);
        task::add_routes(&mut info, &spec);
        if let Company::List(first) = company {
            list::add_task(&mut info, first);
        }
        if spec.slurm.is_some() {
            task::add_variables(&mut info, &[node_name(host.hostname())]);
            task::add_variables(&mut info, default_partition(&host.stock.info).as_slice());
        }
        let (mut live, operation) = if spec.sidecars.is_empty() {
            info.resources.extend(volumes.resources);
            self.sizes.count_launch(job, sizes::of(&info));
            let live = task::live((&info, &Resources::new()), &place, at, now);
            let task_infos = vec![info];
            (live, launch(operation::Launch { task_infos }))
        } else {
            let run = (job, &place, self.framework_id());
            let group = task::group::launch(run, info, &resources, volumes.resources, site);
            let Some(group) = group else { return };
            let Some((main, sidecars)) = group.task_group.tasks.split_last() else {
                return;
            };
            let sidecars =
                (sidecars.iter()).fold(Resources::new(), |sum, it| sum + &task::resources_of(it));
            let live = task::live((main, &sidecars), &place, at, now);
            self.sizes.count_launch(job, sizes::of(&group));
            (live, launch_group(group))
        };
        share.resources += claimed;
        share.operations.extend(volumes.operations);
        share.operations.push(operation);
        if spec.is_stateful() {
            let instance = (&*spec, index, self.roles.role_of(&spec));
            (self.services.volumes).bind(&self.hosts, instance, agent, &mut self.changed);
        }
        self.dequeue(id, index);
        self.live.insert((id, index));
        self.evictions.note_task(id, &live);
        self.queue.lists.join(index, &mut live);
        let run = &mut self.jobs[(id, index)];
        run.tasks.start(live);
        run.not_before = None;
        // The next step knows whether the claim was granted, and gives an instance its place.
        self.wake_service(id);
    }

    /// Queues the runs of a claim again that the leader has refused. None of its tasks exists, so
    /// their IDs stay unused. The next round waits until the supply has changed.
    pub fn claim_refused(&mut self, tasks: &[String]) {
        let was_due = self.queue.is_due;
        for id in tasks
            .iter()
            .filter(|_| !faults::is(Fault::IgnoreRefusedClaims))
        {
            let Some(Place { job, index, .. }) = self.jobs.place(id) else {
                continue;
            };
            self.wake_service(job);
            if let Some((_, true)) = self.remove_task((job, index), id, None) {
                self.make_ready(job, index);
            }
        }
        self.announce(self.queue.booked(), true);
        self.queue.set_due(was_due);
    }
}

/// The other tasks that a launch depends on.
#[derive(Clone, Copy)]
enum Company<'a> {
    None,
    Gang(&'a Gang),
    /// The list that begins with this task.
    List(&'a str),
}

/// The claims of one round. Single tasks share one with the others of their role on their agent.
#[derive(Default)]
struct Claims {
    all: Vec<ResourceClaim>,
    shared: BTreeMap<(Role, AgentId), usize>,
    followers: Followers,
}

impl Claims {
    /// Returns which claim a start belongs to, and adds that if necessary.
    fn position_of(&mut self, start: &Start, is_gang: bool) -> usize {
        let agent = start
            .tasks
            .first()
            .filter(|_| !is_gang && !start.takes_any_offer)
            .map(|it| it.1.clone());
        let at = match agent {
            Some(agent) => *self
                .shared
                .entry((start.role.clone(), agent))
                .or_insert(self.all.len()),
            None => self.all.len(),
        };
        if at == self.all.len() {
            self.all.push(ResourceClaim {
                role: start.role.clone(),
                shares: BTreeMap::new(),
                takes_any_offer: start.takes_any_offer,
            });
        }
        at
    }
}

fn launch(launch: operation::Launch) -> Operation {
    Operation {
        r#type: Some(operation::Type::Launch as i32),
        launch: Some(launch),
        ..Operation::default()
    }
}

fn launch_group(group: operation::LaunchGroup) -> Operation {
    Operation {
        r#type: Some(operation::Type::LaunchGroup as i32),
        launch_group: Some(group),
        ..Operation::default()
    }
}

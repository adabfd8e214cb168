//! Describes the cluster and the placement rules of jobs to the queue.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{DurationMs, Millis, Quantities, Ranges};

use super::Jobs;
use super::borrowing;
use super::fairness::Shares;
use super::guarantees::Ledger;
use super::offers::Room;
use super::ready::Head;
use super::usage::{Usage, Used};
use crate::cluster::{Host, Quota};
use crate::constraint::Constraints;
use crate::job::{Index, Job, JobId};
use crate::queue::{self, Item, Node, Penalty, Placement, QuotaFit};
use crate::spec::Spec;
use crate::task;

/// How long a run waits for an offer from a better agent than the ones on offer. Offers for
/// different agents do not always arrive together.
const PREFERENCE_TIMEOUT: DurationMs = DurationMs::from_secs(5);

/// What to do with a round of offers.
#[derive(Debug, Default)]
pub(super) struct Chosen {
    /// The runs that can start, each with the position of its offer.
    pub starts: Vec<(JobId, Index, usize)>,
    pub gathers: Gathers,
}

/// A gang, and the positions of the offers to hold for it.
pub(super) type Gathers = Option<(JobId, BTreeSet<usize>)>;

/// The resources on which runs are placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    Regular,
    Revocable,
}

/// The placement rules of one version of a job, and where the job's tasks are.
struct JobRules<'a> {
    job: &'a Job,
    spec: &'a Spec,
    constraints: Constraints,
    fixed_ports: Ranges,
    /// Agents with any task of the job, including tasks that are being replaced.
    occupied: BTreeSet<&'a str>,
    /// The agents that hold the volumes of an instance that has no task at present. The instance
    /// will start there again.
    awaited: BTreeSet<&'a str>,
    /// The number of remaining tasks on each agent. The next field counts them by `spread` value.
    by_agent: BTreeMap<&'a str, u32>,
    by_value: BTreeMap<&'a str, u32>,
}

impl<'a> JobRules<'a> {
    fn new(jobs: &'a Jobs, job: &'a Job, spec: &'a Spec) -> Self {
        let mut rules = Self {
            job,
            spec,
            constraints: Constraints::of(&spec.constraints),
            fixed_ports: task::fixed_ports(spec),
            occupied: BTreeSet::new(),
            awaited: BTreeSet::new(),
            by_agent: BTreeMap::new(),
            by_value: BTreeMap::new(),
        };
        if rules.spreads() || spec.one_per_agent {
            for (index, run) in job.wanted_runs() {
                let agent = match (&run.live, jobs.binding_claim(spec, index)) {
                    (Some(live), _) => &live.agent.id,
                    (None, Some(claim)) => {
                        rules.awaited.insert(&claim.agent);
                        &claim.agent
                    }
                    (None, None) => continue,
                };
                rules.count(agent, jobs.hosts.get(agent));
            }
            rules.occupied = job.live().map(|live| live.agent.id.as_str()).collect();
        }
        rules
    }

    fn spreads(&self) -> bool {
        self.job.is_service() || self.spec.spread.is_some()
    }

    fn value_of(&self, host: &'a Host) -> Option<&'a str> {
        let attribute = self.spec.spread.as_ref()?;
        host.attributes.get(attribute).map(String::as_str)
    }

    fn count(&mut self, agent: &'a str, host: Option<&'a Host>) {
        self.occupied.insert(agent);
        *self.by_agent.entry(agent).or_default() += 1;
        if let Some(value) = host.and_then(|host| self.value_of(host)) {
            *self.by_value.entry(value).or_default() += 1;
        }
    }
}

/// The cluster during one round of offers. `hosts` is parallel to the queue's nodes.
pub(super) struct Round<'a> {
    jobs: &'a Jobs,
    now: Millis,
    pub hosts: Vec<(&'a str, &'a Host)>,
    /// The offer of each of these agents, if there is one.
    rooms: Vec<Option<&'a Room>>,
    pub role: &'a str,
    pub pass: Pass,
    pub usage: Usage<'a>,
    /// The quota of the role of the offers, and what the tasks in that role use.
    quota: Option<&'a Quota>,
    used: Used,
    rules: BTreeMap<(JobId, u32), JobRules<'a>>,
    shares: Option<Shares<'a>>,
    /// Whether runs start only within the quota. Real offers are already limited by it.
    pub checks_quota: bool,
    /// The guarantees of all roles. It is empty for real offers, for the same reason.
    pub ledger: Ledger<'a>,
}

impl Round<'_> {
    /// Returns whether the quota and the guarantees of other roles let a run start now.
    pub fn admits(&self, item: &Item) -> bool {
        self.pass == Pass::Revocable
            || (self.quota(item) == QuotaFit::Now && self.ledger.withheld(&item.total()).is_none())
    }

    /// Predicts what one task of a run would use on a node.
    fn usage_on(&self, item: &Item, node: usize) -> Used {
        let (agent, host) = self.hosts[node];
        let load = self.usage.on(agent);
        let mut used = Used::default();
        if self.pass == Pass::Revocable {
            let chosen = borrowing::chosen(&load.free_on(host), &load.revocable_on(host));
            used.borrowed = chosen.unwrap_or_default().least(&item.demand);
        }
        used.all = item.demand.clone() - &used.borrowed;
        if host.reservations.is_some() {
            let reserved = host.total.clone() - &host.foreign - &host.unreserved();
            used.reserved = (reserved - &load.reserved).least(&used.all);
        }
        if item.service {
            used.services.clone_from(&used.all);
        }
        used
    }

    /// Adds or removes tasks of a role on a node.
    pub fn change(&mut self, role: &str, node: usize, by: &Used, is_added: bool) {
        self.usage
            .agents
            .entry(self.hosts[node].0)
            .or_default()
            .change(by, is_added);
        self.ledger.change(role, by, is_added);
        if role == self.role {
            self.used.change(by, is_added);
        }
    }
}

impl Placement for Round<'_> {
    fn allows(&self, item: &Item, node: usize) -> bool {
        let (agent, host) = self.hosts[node];
        if (self.checks_quota && !self.admits(item))
            || self
                .jobs
                .is_earmarked_for_others(agent, (self.role, self.pass), item)
        {
            return false;
        }
        if !host.accepts_tasks() || !item.constrained {
            return host.accepts_tasks();
        }
        self.rules
            .get(&(item.job, item.version))
            .is_some_and(|rules| {
                let is_exclusive = rules.spec.one_per_agent || rules.spec.every_agent;
                let would_displace = (is_exclusive || !rules.fixed_ports.is_empty())
                    && item.only.is_none()
                    && rules.awaited.contains(agent);
                rules.constraints.matches(&host.attributes)
                    && !would_displace
                    && rules.spec.resource_pool.is_none_or(|pool| {
                        let offered = self.rooms[node].map(|it| pool.select(&it.free).counts());
                        let amounts = offered.unwrap_or_else(|| host.pool(self.role, pool));
                        amounts.contains(&task::demand(rules.spec))
                    })
                    && !(is_exclusive && rules.occupied.contains(agent))
                    && self.usage.has_ports(agent, host, &rules.fixed_ports)
            })
    }

    fn penalty(&self, item: &Item, node: usize) -> Penalty {
        let (agent, host) = self.hosts[node];
        let mut penalty = Penalty::default();
        let Some(rules) = self.rules.get(&(item.job, item.version)) else {
            return penalty;
        };
        // A single crash does not justify violating the spread of a service.
        let run = rules.job.runs.get(item.index as usize);
        if let Some(run) = run.filter(|run| !item.service || run.failures > 1) {
            let position = run.failed_on.iter().position(|failed| failed == agent);
            penalty.failed = position.map_or(0, |position| position + 1);
        }
        if rules.spec.spread.is_some() {
            let count = |value| rules.by_value.get(value).copied().unwrap_or(0);
            penalty.same_attribute = rules.value_of(host).map_or(u32::MAX, count);
        }
        if rules.spreads() {
            penalty.same_agent = rules.by_agent.get(agent).copied().unwrap_or(0);
        }
        penalty
    }

    fn may_wait(&self, item: &Item) -> bool {
        let run = self.jobs.run(item.job, item.index);
        let waited = run.and_then(|run| Some(self.now - run.considered_at?));
        waited.is_some_and(|waited| (DurationMs::ZERO..PREFERENCE_TIMEOUT).contains(&waited))
    }

    fn just_freed(&self, node: usize) -> Option<&Quantities> {
        let (until, freed) = self.jobs.freed.get(self.hosts[node].0)?;
        (self.now < *until && self.pass == Pass::Regular).then_some(freed)
    }

    fn may_gather(&self) -> bool {
        self.jobs.may_gather(self.now)
    }

    fn quota(&self, item: &Item) -> QuotaFit {
        let exceeds = |used| {
            self.quota
                .filter(|_| self.pass == Pass::Regular)
                .is_some_and(|it| it.exceeded(used, &item.total()).is_some())
        };
        let Used { all, services, .. } = &self.used;
        match (exceeds(all), exceeds(services)) {
            (false, _) => QuotaFit::Now,
            (true, false) => QuotaFit::Later,
            (true, true) => QuotaFit::Never,
        }
    }

    fn usage(&self, item: &Item) -> f64 {
        self.shares.as_ref().map_or(0.0, |it| it.share(item.owner))
    }

    fn placed(&mut self, item: &Item, node: usize) {
        let (agent, host) = self.hosts[node];
        self.change(self.role, node, &self.usage_on(item, node), true);
        if let Some(shares) = self.shares.as_mut().filter(|_| !item.service) {
            shares.note_launch(item.owner, &item.demand);
        }
        if let Some(rules) = self.rules.get_mut(&(item.job, item.version)) {
            rules.count(agent, Some(host));
            let ports = rules.fixed_ports.iter();
            let ports = ports.flat_map(|(first, last)| first..=last);
            self.usage.ports.extend(ports.map(|port| (agent, port)));
        }
    }
}

impl Jobs {
    /// Chooses offers for runs. Returns `None` if a run that the head leaves out might start.
    pub(super) fn place(
        &self,
        now: Millis,
        (role, pass): (&str, Pass),
        Head { runs, cuts }: &Head,
        rooms: &[Room],
    ) -> Option<Chosen> {
        if runs.is_empty() {
            return Some(Chosen::default());
        }
        let hosts = self.hosts_for(role);
        let mut offered = BTreeMap::new();
        for (at, room) in rooms.iter().enumerate() {
            offered.entry(&room.offer.agent_id.value).or_insert(at);
        }
        let room_of = |agent: &String| offered.get(agent).map(|at| &rooms[*at]);
        let (mut round, mut nodes, mut items) =
            self.prepare(now, (role, pass, &hosts), runs, room_of);
        let mut marked = 0;
        for item in &mut items {
            if cuts.contains(&(item.job, item.index)) {
                (item.is_cut, item.demand) = (true, self.smallest.clone().unwrap_or_default());
                marked += 1;
            }
        }
        let planned = queue::plan(self.common.rules, now, &items, &mut nodes, &mut round);
        // A run that is tied to a missing agent has no item, so it cannot mark a cut.
        if planned.is_incomplete || marked < cuts.len() {
            return None;
        }
        let room = |node: &usize| offered.get(&round.hosts[*node].0.to_owned()).copied();
        let mut starts = Vec::new();
        for tasks in planned.starts.chunk_by(|one, other| one.0 == other.0) {
            for (rank, (item, node)) in (0..).zip(tasks) {
                let Item { job, index, .. } = items[*item];
                starts.extend(room(node).map(|room| (job, index + rank, room)));
            }
        }
        let gathers = planned
            .gathers
            .map(|(item, wanted)| (items[item].job, wanted.iter().filter_map(room).collect()));
        Some(Chosen { starts, gathers })
    }

    /// Describes the cluster and the runs of a role to the queue. The items are sorted.
    pub(super) fn prepare<'a>(
        &'a self,
        now: Millis,
        (role, pass, hosts): (&'a str, Pass, &'a [(&String, Cow<'_, Host>)]),
        runs: &[(JobId, Index)],
        room_of: impl Fn(&String) -> Option<&'a Room>,
    ) -> (Round<'a>, Vec<Node>, Vec<Item>) {
        let usage = Usage::of(self);
        let mut round = Round {
            jobs: self,
            now,
            hosts: Vec::new(),
            rooms: Vec::new(),
            role,
            quota: self.quotas.get(role),
            used: usage.total(role),
            pass,
            ledger: match self.planning {
                true => Ledger::new(self, &usage, role),
                false => Ledger::default(),
            },
            usage,
            rules: BTreeMap::new(),
            checks_quota: self.planning,
            shares: Shares::of(self, now),
        };
        let mut ends = self.expected_ends();
        let mut nodes = Vec::new();
        for (agent, host) in hosts {
            let room = room_of(agent);
            let free = room.map(|room| room.free.counts()).unwrap_or_default();
            let (unused, attainable) = match (pass, round.usage.on(agent)) {
                (Pass::Regular, _) => round.usage.free_on(agent, host),
                (Pass::Revocable, used) => {
                    (used.room_on(host, pass), used.lasting().room_on(host, pass))
                }
            };
            nodes.push(Node {
                withheld: unused - &free,
                free,
                offered: room.is_some(),
                total: host.total.clone(),
                attainable,
                ends: ends.remove(agent.as_str()).unwrap_or_default(),
            });
            round.rooms.push(room);
            round.hosts.push((agent.as_str(), &**host));
        }
        let mut items = Vec::new();
        for (id, index) in runs {
            let Some(job) = self.jobs.get(id) else {
                continue;
            };
            let (spec, version) = job.target(*index);
            let rules = round.rules.entry((*id, version));
            let rules = rules.or_insert_with(|| JobRules::new(self, job, spec));
            let pin = self.pin(job, *index);
            let node = |pin: &String| round.hosts.binary_search_by_key(&pin.as_str(), |h| h.0);
            let Ok(only) = pin.map(node).transpose() else {
                continue;
            };
            let run = job.runs.get(*index as usize);
            items.push(Item {
                job: *id,
                index: *index,
                version,
                priority: spec.priority,
                owner: round.shares.as_mut().map_or(0, |it| it.owner(job.owner())),
                expected: self.expected(*id).filter(|_| !job.is_service()),
                demand: self.demand(spec, *index),
                service: job.is_service(),
                replacement: run.is_some_and(|run| run.previous.is_some()),
                constrained: !spec.constraints.is_empty()
                    || !rules.fixed_ports.is_empty()
                    || spec.one_per_agent
                    || spec.resource_pool.is_some()
                    || only.is_some(),
                only,
                gang: if spec.gang { job.runs.len() } else { 0 },
                is_cut: false,
                exclusive: spec.one_per_agent || !rules.fixed_ports.is_empty(),
            });
        }
        queue::sort(self.common.rules.order, self.typical(), &mut items);
        (round, nodes, items)
    }

    /// Returns the agents with the resources that a role can use.
    pub(super) fn hosts_for(&self, role: &str) -> Vec<(&String, Cow<'_, Host>)> {
        let is_default = role == self.default_role();
        let hosts = self.hosts.iter().map(|(agent, host)| match is_default {
            true => (agent, Cow::Borrowed(host)),
            false => (agent, host.for_role(role)),
        });
        hosts.collect()
    }

    /// Returns the only agent on which a run can start, if it is tied to one.
    pub(super) fn pin<'a>(&'a self, job: &'a Job, index: Index) -> Option<&'a String> {
        let claim = self.binding_claim(job.target(index).0, index);
        job.pins.get(index as usize).or(claim.map(|it| &it.agent))
    }

    /// Returns when the running batch tasks are expected to free their resources, by agent.
    fn expected_ends(&self) -> BTreeMap<&str, Vec<(Millis, Quantities)>> {
        let mut ends: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        if !self.common.rules.backfill {
            return ends;
        }
        for (id, index) in &self.live {
            let live = self.run(*id, *index).and_then(|run| run.live.as_ref());
            let expected = self.expected(*id).filter(|_| !self.services.contains(id));
            if let (Some(live), Some(expected)) = (live, expected) {
                let end = live.running_since.unwrap_or(live.launched_at) + expected;
                let here = ends.entry(&live.agent.id).or_default();
                here.push((end, live.resources.clone()));
            }
        }
        ends
    }

    /// Returns whether the rules of a service let a new instance start before an old one stops.
    pub(super) fn can_overlap(&self, job: &Job) -> bool {
        let rules = JobRules::new(self, job, &job.spec);
        if job.spec.every_agent {
            return false;
        }
        if !job.spec.one_per_agent && rules.fixed_ports.is_empty() {
            return true;
        }
        // An agent whose instance is about to exit will be free for the next replacement.
        let runs = job.runs.iter();
        let staying = runs.flat_map(|run| run.live.iter().chain(&run.previous));
        let staying: BTreeSet<&String> = staying.map(|live| &live.agent.id).collect();
        let hosts = self.hosts_for(self.role_of(&job.spec));
        hosts.iter().any(|(agent, host)| {
            host.accepts_tasks()
                && rules.constraints.matches(&host.attributes)
                && host.ports.contains(&rules.fixed_ports)
                && !staying.contains(agent)
        })
    }
}

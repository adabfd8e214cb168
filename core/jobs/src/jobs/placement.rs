//! Describes the cluster and the placement rules of jobs to the queue.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{DurationMs, Millis, Quantities, Ranges};

use super::Jobs;
use super::offers::Room;
use crate::cluster::Host;
use crate::constraint::Constraints;
use crate::job::{Index, Job, JobId, Live};
use crate::queue::{self, Item, Node, Penalty, Placement, QuotaFit};
use crate::task;

/// How long a run waits for an offer from a better agent than the ones on offer. Offers for
/// different agents do not always arrive together.
const PREFERENCE_TIMEOUT: DurationMs = DurationMs::from_secs(5);

/// What the runner's own tasks use, on one agent or in total.
#[derive(Clone, Debug, Default)]
pub(super) struct Used {
    pub all: Quantities,
    /// The part of `all` that is not freed by waiting.
    pub services: Quantities,
}

/// The resources and ports that the runner's tasks use.
#[derive(Debug, Default)]
pub(super) struct Usage<'a> {
    pub total: Used,
    agents: BTreeMap<&'a str, Used>,
    ports: BTreeSet<(&'a str, u64)>,
}

impl<'a> Usage<'a> {
    pub fn of(jobs: &'a Jobs) -> Self {
        let mut usage = Self::default();
        for (id, index) in &jobs.live {
            let live = jobs.run(*id, *index).and_then(|run| run.live.as_ref());
            if let Some(live) = live.filter(|_| !jobs.services.contains(id)) {
                usage.add(live, false);
            }
        }
        let services = jobs.services.iter().filter_map(|id| jobs.jobs.get(id));
        for live in services.flat_map(Job::live) {
            usage.add(live, true);
        }
        usage
    }

    fn add(&mut self, live: &'a Live, is_service: bool) {
        let agent = live.agent.id.as_str();
        for used in [&mut self.total, self.agents.entry(agent).or_default()] {
            used.all += &live.resources;
            if is_service {
                used.services += &live.resources;
            }
        }
        self.ports
            .extend(live.ports.iter().map(|port| (agent, *port)));
    }

    /// What is free on an agent now, and what will be free when its batch tasks have finished.
    pub fn free_on(&self, agent: &str, host: &Host) -> (Quantities, Quantities) {
        let ours = host.total.clone() - &host.foreign;
        match self.agents.get(agent) {
            Some(used) => (ours.clone() - &used.all, ours - &used.services),
            None => (ours.clone(), ours),
        }
    }

    /// Whether an agent has these ports and nothing uses them.
    pub fn has_ports(&self, agent: &str, host: &Host, ports: &Ranges) -> bool {
        let mut numbers = ports.iter().flat_map(|(first, last)| first..=last);
        host.ports.contains(ports) && !numbers.any(|port| self.ports.contains(&(agent, port)))
    }
}

/// The placement rules of one job, and where its tasks are.
struct JobRules<'a> {
    job: &'a Job,
    constraints: Constraints,
    fixed_ports: Ranges,
    /// Agents with any task of the job, including tasks that are being replaced.
    occupied: BTreeSet<&'a str>,
    /// Numbers of the tasks that stay, by agent and by the value of the `spread` attribute.
    by_agent: BTreeMap<&'a str, u32>,
    by_value: BTreeMap<&'a str, u32>,
}

impl<'a> JobRules<'a> {
    fn new(jobs: &'a Jobs, job: &'a Job) -> Self {
        let mut rules = Self {
            job,
            constraints: Constraints::of(&job.spec.constraints),
            fixed_ports: task::fixed_ports(&job.spec),
            occupied: BTreeSet::new(),
            by_agent: BTreeMap::new(),
            by_value: BTreeMap::new(),
        };
        if rules.spreads() || job.spec.one_per_agent {
            rules.occupied = job.live().map(|live| live.agent.id.as_str()).collect();
            for live in job.runs.iter().filter_map(|run| run.live.as_ref()) {
                rules.count(&live.agent.id, jobs.hosts.get(&live.agent.id));
            }
        }
        rules
    }

    fn spreads(&self) -> bool {
        self.job.is_service() || self.job.spec.spread.is_some()
    }

    fn value_of(&self, host: &'a Host) -> Option<&'a str> {
        let attribute = self.job.spec.spread.as_ref()?;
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
struct Round<'a> {
    jobs: &'a Jobs,
    now: Millis,
    hosts: Vec<(&'a str, &'a Host)>,
    usage: Usage<'a>,
    rules: BTreeMap<JobId, JobRules<'a>>,
}

impl Placement for Round<'_> {
    fn allows(&self, item: &Item, node: usize) -> bool {
        let (agent, host) = self.hosts[node];
        if !host.accepts_tasks() || !item.constrained {
            return host.accepts_tasks();
        }
        self.rules.get(&item.job).is_some_and(|rules| {
            let spec = &rules.job.spec;
            let is_exclusive = spec.one_per_agent || spec.every_agent;
            rules.constraints.matches(&host.attributes)
                && !(is_exclusive && rules.occupied.contains(agent))
                && self.usage.has_ports(agent, host, &rules.fixed_ports)
        })
    }

    fn penalty(&self, item: &Item, node: usize) -> Penalty {
        let (agent, host) = self.hosts[node];
        let mut penalty = Penalty::default();
        let Some(rules) = self.rules.get(&item.job) else {
            return penalty;
        };
        // One crash is no reason to give up the spread of a service.
        let run = rules.job.runs.get(item.index as usize);
        if let Some(run) = run.filter(|run| !item.service || run.failures > 1) {
            let position = run.failed_on.iter().position(|failed| failed == agent);
            penalty.failed = position.map_or(0, |position| position + 1);
        }
        if rules.job.spec.spread.is_some() {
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

    fn quota(&self, item: &Item) -> QuotaFit {
        let exceeds = |used| self.jobs.quota.exceeded(used, &item.demand).is_some();
        let Used { all, services } = &self.usage.total;
        match (exceeds(all), exceeds(services)) {
            (false, _) => QuotaFit::Now,
            (true, false) => QuotaFit::Later,
            (true, true) => QuotaFit::Never,
        }
    }

    fn placed(&mut self, item: &Item, node: usize) {
        let (agent, host) = self.hosts[node];
        self.usage.total.all += &item.demand;
        if item.service {
            self.usage.total.services += &item.demand;
        }
        if let Some(rules) = self.rules.get_mut(&item.job) {
            rules.count(agent, Some(host));
            let ports = rules.fixed_ports.iter();
            let ports = ports.flat_map(|(first, last)| first..=last);
            self.usage.ports.extend(ports.map(|port| (agent, port)));
        }
    }
}

impl Jobs {
    /// Chooses offers for runs. Returns each run that can start with the position of its offer.
    pub(super) fn place(
        &self,
        now: Millis,
        runs: &[(JobId, Index)],
        rooms: &[Room],
    ) -> Vec<(JobId, Index, usize)> {
        if runs.is_empty() {
            return Vec::new();
        }
        let mut round = Round {
            jobs: self,
            now,
            hosts: Vec::new(),
            usage: Usage::of(self),
            rules: BTreeMap::new(),
        };
        let mut offered = BTreeMap::new();
        for (at, room) in rooms.iter().enumerate() {
            offered.entry(&room.offer.agent_id.value).or_insert(at);
        }
        let mut ends = self.expected_ends();
        let mut nodes = Vec::new();
        for (agent, host) in &self.hosts {
            let room = offered.get(agent).map(|at| &rooms[*at]);
            let free = room.map(|room| room.free.counts()).unwrap_or_default();
            let (unused, attainable) = round.usage.free_on(agent, host);
            nodes.push(Node {
                withheld: unused - &free,
                free,
                offered: room.is_some(),
                total: host.total.clone(),
                attainable,
                ends: ends.remove(agent.as_str()).unwrap_or_default(),
            });
            round.hosts.push((agent.as_str(), host));
        }
        let mut items = Vec::new();
        for (id, index) in runs {
            let Some(job) = self.jobs.get(id) else {
                continue;
            };
            let rules = round.rules.entry(*id);
            let rules = rules.or_insert_with(|| JobRules::new(self, job));
            let spec = &job.spec;
            let pin = job.pins.get(*index as usize);
            let node = |pin: &String| round.hosts.binary_search_by_key(&pin.as_str(), |h| h.0);
            let Ok(only) = pin.map(node).transpose() else {
                continue;
            };
            let run = job.runs.get(*index as usize);
            items.push(Item {
                job: *id,
                index: *index,
                priority: spec.priority,
                expected: self.expected(*id).filter(|_| !job.is_service()),
                demand: task::demand(spec),
                service: job.is_service(),
                replacement: run.is_some_and(|run| run.previous.is_some()),
                constrained: !spec.constraints.is_empty()
                    || !rules.fixed_ports.is_empty()
                    || spec.one_per_agent
                    || spec.every_agent,
                only,
            });
        }
        queue::sort(self.common.rules.order, self.typical(), &mut items);
        let starts = queue::plan(self.common.rules, now, &items, &mut nodes, &mut round);
        let start = |(item, node): (usize, usize)| {
            let room = offered.get(&round.hosts[node].0.to_owned())?;
            Some((items[item].job, items[item].index, *room))
        };
        starts.into_iter().filter_map(start).collect()
    }

    /// When the running batch tasks are expected to free their resources, by agent.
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

    /// Whether the rules of a service let a new instance start before an old one stops.
    pub(super) fn can_overlap(&self, job: &Job) -> bool {
        let rules = JobRules::new(self, job);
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
        self.hosts.iter().any(|(agent, host)| {
            host.accepts_tasks()
                && rules.constraints.matches(&host.attributes)
                && host.ports.contains(&rules.fixed_ports)
                && !staying.contains(agent)
        })
    }
}

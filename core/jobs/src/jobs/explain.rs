//! Explains why a queued run does not start.

use std::borrow::Cow;
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{Quantities, Ranges};

use super::guarantees::Ledger;
use super::placement::Pass;
use super::usage::{Usage, Used};
use super::{Jobs, runs_of};
use crate::cluster::{Host, HostState};
use crate::constraint::Constraints;
use crate::job::{Job, JobId};
use crate::queue::{Item, Order};
use crate::task;

/// Jobs with equal values here wait for the same reason.
type Shape = (Quantities, Ranges, Vec<String>, String);
/// Why no agent suits a run, as an error, or else what the suitable agents lack at present.
type Finding = Result<String, String>;
type Hosts<'a> = Vec<(&'a String, Cow<'a, Host>)>;
/// The usage of the users who wait in each role and at each priority.
type Rivals<'a> = BTreeMap<(&'a str, i32), BTreeMap<&'a str, f64>>;

/// Explains any number of jobs, and examines the agents once for each shape of job.
pub(crate) struct Explainer<'a> {
    jobs: &'a Jobs,
    usage: OnceCell<Usage<'a>>,
    known: RefCell<BTreeMap<(Shape, bool), Finding>>,
    rivals: OnceCell<Rivals<'a>>,
    victims: OnceCell<BTreeMap<JobId, BTreeMap<JobId, usize>>>,
}

impl<'a> Explainer<'a> {
    pub fn new(jobs: &'a Jobs) -> Self {
        Self {
            jobs,
            usage: OnceCell::new(),
            known: RefCell::default(),
            rivals: OnceCell::new(),
            victims: OnceCell::new(),
        }
    }

    /// Returns the reason why the runner cannot launch any task.
    pub fn trouble(&self) -> Option<String> {
        Some(self.jobs.trouble.clone()).filter(|trouble| !trouble.is_empty())
    }

    /// Explains why a job is waiting, or returns `None` if it has no run that is ready to start.
    pub fn why_waiting(&self, job: &Job) -> Option<String> {
        let (_, index) = self.jobs.ready.range(runs_of(job.id)).next()?;
        if let Some(trouble) = self.trouble() {
            return Some(trouble);
        }
        let spec = job.target(*index).0;
        if spec.gang && !self.jobs.is_assembled(job) {
            let mut runs = job.runs.iter();
            let eviction = runs.find_map(|run| run.eviction_of(run.live.as_ref()?))?;
            return Some(format!(
                "{}; waiting for its tasks to exit",
                eviction.reason
            ));
        }
        if let Some(victims) = self
            .victims
            .get_or_init(|| self.jobs.victims())
            .get(&job.id)
        {
            let each = victims
                .iter()
                .map(|(id, tasks)| format!("{tasks} of job {id}"));
            let each = each.collect::<Vec<_>>().join(", ");
            return Some(format!("waiting for evicted tasks to exit: {each}"));
        }
        if let Some(full) = self.jobs.lack_of_space(job) {
            return Some(full.to_string());
        }
        if self.jobs.free_slots(job) == 0 {
            return Some(format!("max_running allows {} at a time", spec.max_running));
        }
        if self.jobs.waits_for_exits(job) || job.waits_for_exit(*index) {
            return Some("waiting for an earlier instance to exit (stop_first)".to_owned());
        }
        if let Some(problem) = self.jobs.role_problem(spec) {
            return Some(problem);
        }
        let shape = (
            self.jobs.demand(spec, *index),
            task::fixed_ports(spec),
            spec.constraints.clone(),
            self.jobs.role_of(spec).to_owned(),
        );
        if let Some(claim) = self.jobs.binding_claim(spec, *index) {
            let cause = match self.jobs.hosts.get(&claim.agent) {
                Some(host) if host.accepts_tasks() => {
                    self.describe(job, self.examine(job, Some(&claim.agent), &shape))
                }
                Some(host) if host.silent_since.is_none() => why_unavailable(host),
                None => format!(
                    "that agent was removed; if it has joined again and 'caprock volume list' \
                     shows the volumes as unclaimed, 'caprock volume adopt' restores them; if the \
                     data is lost, 'caprock job detach {} {index}' starts the instance elsewhere \
                     with empty volumes",
                    spec.name
                ),
                Some(_) => format!(
                    "the instance starts when that agent returns; if its data is lost, 'caprock \
                     job detach {} {index}' starts it elsewhere with empty volumes",
                    spec.name
                ),
            };
            let hostname = &claim.hostname;
            return Some(format!(
                "instance {index} has its volumes on {hostname}: {cause}"
            ));
        }
        if spec.gang || spec.one_per_agent || spec.every_agent || spec.resource_pool.is_some() {
            let pin = job.pins.get(*index as usize);
            return Some(self.describe(job, self.examine(job, pin, &shape)));
        }
        let mut known = self.known.borrow_mut();
        let reason = known.entry((shape, job.may_borrow()));
        let reason = reason.or_insert_with_key(|(shape, _)| self.examine(job, None, shape));
        Some(self.describe(job, reason.clone()))
    }

    /// Adds the job's place in the queue to a finding, if that matters.
    fn describe(&self, job: &Job, finding: Finding) -> String {
        match finding.map(|lack| (lack, self.users_ahead(job))) {
            Err(text) | Ok((text, 0)) => text,
            Ok((lack, 1)) => format!("{lack}; 1 user with less recent usage goes first"),
            Ok((lack, users)) => format!("{lack}; {users} users with less recent usage go first"),
        }
    }

    /// Returns how many users the fair policy serves before the owner of a batch job.
    fn users_ahead(&self, job: &Job) -> usize {
        let jobs = self.jobs;
        if jobs.rules().order != Order::Fair || job.is_service() {
            return 0;
        }
        let rivals = self.rivals.get_or_init(|| {
            let (usage, mut rivals) = (jobs.usage(), Rivals::new());
            for job in jobs.lanes.all().filter_map(|id| jobs.jobs.get(&id)) {
                let users = rivals.entry((jobs.role_of(&job.spec), job.spec.priority));
                let share = usage.get(job.owner()).copied().unwrap_or(0.0);
                users.or_default().insert(job.owner(), share);
            }
            rivals
        });
        let users = rivals.get(&(jobs.role_of(&job.spec), job.spec.priority));
        users.map_or(0, |users| {
            let own = users.get(job.owner());
            users.values().filter(|share| Some(*share) < own).count()
        })
    }

    fn examine(&self, job: &Job, pin: Option<&String>, shape: &Shape) -> Finding {
        let hosts = self.suitable_hosts(job, pin, shape)?;
        match job.spec.gang {
            true => self.lack_of_gang(job, &hosts, shape),
            false => Ok(self.lack(job, &hosts, shape)),
        }
    }

    /// Names what keeps a gang from starting on agents that suit its tasks.
    fn lack_of_gang(
        &self,
        job: &Job,
        hosts: &Hosts<'_>,
        (demand, ports, _, role): &Shape,
    ) -> Finding {
        let usage = self.usage.get_or_init(|| Usage::of(self.jobs));
        let item = Item {
            demand: demand.clone(),
            gang: job.runs.len(),
            exclusive: job.spec.one_per_agent || !ports.is_empty(),
            ..Item::default()
        };
        let (mut unused, mut attainable) = (0, 0);
        for (agent, host) in hosts {
            let free = usage.free_on(agent, host);
            let lent = |used: &Used| match job.may_borrow() {
                true => item.slots(&used.room_on(host, Pass::Revocable)),
                false => 0,
            };
            unused += item.slots(&free.0).max(lent(usage.on(agent)));
            attainable += item.slots(&free.1).max(lent(&usage.on(agent).lasting()));
        }
        let needs = format!("the gang needs room for {} tasks at once", item.gang);
        if attainable < item.gang {
            return Err(format!(
                "{needs}, but the agents have room for {attainable} even without other batch tasks"
            ));
        }
        if let Some(quota) = self.exceeded_quota(role, &item.total()) {
            return Ok(quota);
        }
        Ok(match unused < item.gang {
            true => format!("{needs}, and the agents have room for {unused}"),
            false => self.withheld(role, &item.total()).unwrap_or_else(|| {
                "waiting for earlier jobs in the queue, or for offers for the whole gang".to_owned()
            }),
        })
    }

    /// Applies one condition after the other, and names the first that leaves no agent.
    fn suitable_hosts(
        &self,
        job: &Job,
        pin: Option<&String>,
        shape: &Shape,
    ) -> Result<Hosts<'a>, String> {
        let (demand, ports, constraints, role) = shape;
        let usage = self.usage.get_or_init(|| Usage::of(self.jobs));
        let mut hosts = self.jobs.hosts_for(role);
        let mut leaves_none = |keep: &dyn Fn(&String, &Host) -> bool| {
            hosts.retain(|(agent, host)| keep(agent, host));
            hosts.is_empty()
        };
        if leaves_none(&|agent, _| pin.is_none_or(|pin| pin == agent)) {
            return Err("there is no agent".to_owned());
        }
        let parsed = Constraints::of(constraints);
        if leaves_none(&|_, host| parsed.matches(&host.attributes)) {
            let constraints = constraints.join("' and '");
            return Err(format!("no agent matches the constraints '{constraints}'"));
        }
        let lends = |host: &Host| {
            Used::default()
                .room_on(host, Pass::Revocable)
                .contains(demand)
        };
        if leaves_none(&|_, host| host.total.contains(demand) || (job.may_borrow() && lends(host)))
        {
            return Err(format!("no agent is large enough for {demand}"));
        }
        if let Some(pool) = job.spec.resource_pool
            && leaves_none(&|_, host| host.pool(role, pool).contains(demand))
        {
            return Err(format!(
                "no agent has {demand} in the job's resource_pool for role '{role}'"
            ));
        }
        let unhealthy = OnceCell::new();
        if leaves_none(&|_, host| {
            if !host.conditions.is_empty() {
                unhealthy.get_or_init(|| {
                    format!(
                        "; {} has {}",
                        host.hostname(),
                        host.conditions.join(" and ")
                    )
                });
            }
            host.accepts_tasks()
        }) {
            let example = unhealthy.into_inner().unwrap_or_default();
            return Err(format!(
                "every suitable agent is draining, deactivated, unhealthy or unreachable{example}"
            ));
        }
        if job.spec.one_per_agent {
            let occupied: BTreeSet<&String> = job.live().map(|live| &live.agent.id).collect();
            if leaves_none(&|agent, _| !occupied.contains(agent)) {
                return Err("every suitable agent already runs one task (one_per_agent)".to_owned());
            }
        }
        if leaves_none(&|agent, host| usage.has_ports(agent, host, ports)) {
            return Err(format!(
                "no agent has the ports {ports} free; they must be within an agent's 'ports' \
                 resource"
            ));
        }
        Ok(hosts)
    }

    fn exceeded_quota(&self, role: &str, demand: &Quantities) -> Option<String> {
        let quota = self.jobs.quotas.get(role)?;
        let used = self
            .usage
            .get_or_init(|| Usage::of(self.jobs))
            .total(role)
            .all;
        let (name, limit) = quota.exceeded(&used, demand)?;
        let used = used.of(name) + quota.foreign.of(name);
        Some(format!(
            "the quota of role '{}' limits {name} to {limit}: {used} in use, {} needed",
            quota.role,
            demand.of(name)
        ))
    }

    fn withheld(&self, role: &str, demand: &Quantities) -> Option<String> {
        let usage = self.usage.get_or_init(|| Usage::of(self.jobs));
        let (name, owner) = Ledger::new(self.jobs, usage, role).withheld(demand)?;
        Some(format!(
            "the guarantee of role '{owner}' keeps the free {name} unused"
        ))
    }

    /// Names what keeps a run from starting on agents that suit it.
    fn lack(&self, job: &Job, hosts: &Hosts<'_>, (demand, _, _, role): &Shape) -> String {
        let usage = self.usage.get_or_init(|| Usage::of(self.jobs));
        let other = "waiting for earlier jobs in the queue, or for an offer";
        let mut lent = hosts
            .iter()
            .map(|(agent, host)| usage.on(agent).room_on(host, Pass::Revocable));
        if job.may_borrow() && lent.any(|room| room.contains(demand)) {
            return other.to_owned();
        }
        if let Some(quota) = self.exceeded_quota(role, demand) {
            return quota;
        }
        let mut lacking = BTreeSet::new();
        for (agent, host) in hosts {
            let (free, _) = usage.free_on(agent, host);
            if free.contains(demand) {
                return self
                    .withheld(role, demand)
                    .unwrap_or_else(|| other.to_owned());
            }
            let short = demand
                .iter()
                .filter(|(name, amount)| free.of(name) < *amount);
            lacking.extend(short.map(|(name, _)| name.as_str()));
        }
        let lacking = Vec::from_iter(lacking).join(", ");
        format!("no agent has room for {demand}: not enough free {lacking}")
    }
}

/// Explains why a connected agent does not start the instance whose volumes it holds.
fn why_unavailable(host: &Host) -> String {
    let hostname = host.hostname();
    match host.state {
        HostState::Active => format!(
            "that agent has {}; the instance starts when the agent is healthy again (see 'caprock \
             agent status {hostname}')",
            host.conditions.join(" and ")
        ),
        HostState::Inactive | HostState::Draining => format!(
            "that agent is drained or deactivated; 'caprock agent reactivate {hostname}' starts \
             the instance again with its data"
        ),
    }
}

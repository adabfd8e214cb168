//! Explains why a queued run does not start.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use caprock_allocator::{Accounts, Holder};
use caprock_jobs::queue::Order;
use caprock_jobs::{Index, JobId};
use caprock_leader_api::AgentState;
use caprock_model::{Quantities, Ranges, Resources, Role};

use super::reason::{Reader, Reason};
use super::samples::Samples;
use crate::cluster::Host;
use crate::job::Job;
use crate::runner::places::holders::Holders;
use crate::runner::queue::need::{Form, Need, used_by_batch};
use crate::runner::queue::outlook::{Obstacle, Outlook, Outlooks};
use crate::runner::{Jobs, runs_of};
use crate::task::LaunchNeeds;

/// Jobs of one role with equal values here wait for the same reason.
type Shape = (
    Quantities,
    [Ranges; 2],
    Vec<String>,
    LaunchNeeds,
    [bool; 3],
    usize,
);
/// Why no agent suits a run, as an error, or else what the suitable agents lack at present. They
/// lack nothing if only the backfill plan keeps the run from starting.
type Finding = Result<Option<String>, String>;
/// The usage of the users who wait in each role and at each priority.
type Rivals<'a> = BTreeMap<(&'a str, i32), BTreeMap<Cow<'a, str>, f64>>;

/// Explains any number of jobs, and examines the agents once for each shape of job.
pub(crate) struct Explainer<'a> {
    jobs: &'a Jobs,
    reader: Reader<'a>,
    /// Whether it omits why batch jobs wait for resources.
    is_brief: bool,
    pub samples: Samples<'a>,
    outlooks: Outlooks<'a>,
    accounts: OnceCell<Accounts>,
    services: OnceCell<BTreeMap<&'a str, Resources>>,
    known: RefCell<BTreeMap<(Role, Shape), Finding>>,
    /// What the unreserved resources lack for each shape, whatever its role and its quota.
    unreserved: RefCell<BTreeMap<Shape, Finding>>,
    rivals: OnceCell<Rivals<'a>>,
    victims: OnceCell<BTreeMap<JobId, BTreeMap<JobId, usize>>>,
}

impl<'a> Explainer<'a> {
    pub fn new(jobs: &'a Jobs) -> Self {
        Self {
            jobs,
            reader: Reader::Cluster,
            is_brief: false,
            samples: Samples::default(),
            outlooks: Outlooks::new(jobs),
            accounts: OnceCell::new(),
            services: OnceCell::new(),
            known: RefCell::default(),
            unreserved: RefCell::default(),
            rivals: OnceCell::new(),
            victims: OnceCell::new(),
        }
    }

    /// Leaves the roles and jobs that a reader may not see unnamed.
    pub fn for_reader(self, reader: Reader<'a>) -> Self {
        Self { reader, ..self }
    }

    /// Omits why batch jobs wait for resources, which is most of the cost of a long list.
    pub fn brief(mut self) -> Self {
        self.is_brief = true;
        self
    }

    /// Renders a reason that involves another owner's role or job.
    pub fn say(&self, reason: Reason<'_>) -> String {
        reason.render(self.jobs, self.reader)
    }

    /// Returns what a job can expect, or `None` if it has no run that is ready to start.
    pub fn outlook(&self, job: &Job) -> Option<Outlook> {
        if self.jobs.mode.is_copy {
            return None;
        }
        self.outlooks.of(job.id)
    }

    pub fn may_name_job(&self, id: JobId) -> bool {
        self.reader.sees_job(self.jobs, id)
    }

    pub fn may_name_role(&self, role: &str) -> bool {
        self.reader.sees_role(self.jobs, role)
    }

    /// Returns the time of the runner's last tick.
    pub fn now(&self) -> caprock_model::Millis {
        self.jobs.clock.now()
    }

    /// Returns the reason why the runner cannot launch any task.
    pub fn trouble(&self) -> Option<String> {
        Some(self.jobs.mode.trouble.clone()).filter(|trouble| !trouble.is_empty())
    }

    /// Explains what a restore keeps a job from doing.
    pub fn why_quarantined(&self, job: &Job) -> Option<String> {
        self.jobs.quarantine.why_job_is_quarantined(job)
    }

    /// Explains why the successor of a running instance could not start.
    pub fn why_no_place(&self, job: &Job, index: Index) -> String {
        self.jobs.why_no_place(job, index)
    }

    /// Explains why a job is waiting, or returns `None` if none of its runs waits for a place.
    pub fn why_waiting(&self, job: &Job) -> Option<String> {
        if self.jobs.mode.is_copy || (self.is_brief && !job.is_service()) {
            return None;
        }
        let Some((_, index)) = self.jobs.queue.ready.range(runs_of(job.id)).next() else {
            return self.jobs.why_stop_waits(job);
        };
        if let Some(trouble) = self.trouble() {
            return Some(trouble);
        }
        let spec = job.target(index).0;
        if spec.is_stand_in() && (job.fallback.is_some() || job.pending.is_some()) {
            let turn = || format!("instance {index} starts when the update reaches it");
            return Some(self.jobs.why_stop_waits(job).unwrap_or_else(turn));
        }
        if let Some(lacking) = self.jobs.lacking_files(job, index) {
            return Some(lacking.to_string());
        }
        if let Some(reason) = self.jobs.quarantine.why_instance_is_quarantined(
            (job, index),
            &self.jobs.services,
            &self.jobs.hosts,
        ) {
            return Some(reason);
        }
        if let Some(reason) = self.jobs.why_overlap_is_quarantined(job) {
            return Some(reason);
        }
        if let Some((index, _)) = job.uncounted_failure() {
            return Some(format!(
                "task {index} has failed; waiting briefly for task 0 to exit"
            ));
        }
        if spec.gang && !self.jobs.queue.is_assembled(job) {
            let attempt = job.attempt();
            let eviction = attempt.cause.filter(|_| !attempt.placement.is_empty())?;
            return Some(format!(
                "{}; waiting for its tasks to exit",
                eviction.reason
            ));
        }
        if let Some(victims) = self
            .victims
            .get_or_init(|| (self.jobs.evictions).victims(&self.jobs.jobs, &self.jobs.live))
            .get(&job.id)
        {
            return Some(self.say(Reason::Evicting(victims)));
        }
        if let Some(full) = self.jobs.sizes.lack_of_space(job).of_run(job, index) {
            return Some(full.to_string());
        }
        if self.jobs.live.free_slots(job) == 0 {
            return Some(format!("max_running allows {} at a time", spec.max_running));
        }
        if self.jobs.jobs.waits_for_exits(job) || job.waits_for_exit(index) {
            return Some("waiting for an earlier instance to exit (stop_first)".to_owned());
        }
        if let Some(problem) = self.jobs.roles.problem(spec) {
            return Some(problem);
        }
        // The supply shows the instance's own place as taken. If the previous version has started
        // there again, the place says nothing about the update.
        let is_down = job.runs[index.position()].kept().next().is_none();
        let secured = (self.jobs.places.secured_on((job.id, index))).filter(|_| is_down);
        if let Some(host) = secured.and_then(|agent| self.jobs.hosts.get(agent))
            && host.is_usable()
        {
            let hostname = host.hostname();
            return Some(format!("instance {index} is about to start on {hostname}"));
        }
        let need = Need::new(self.jobs, job, index);
        if let Some(reason) = self.why_waiting_at_volumes(job, index, &need) {
            return Some(reason);
        }
        if let Some(host) = need.excluded.iter().find_map(|id| self.jobs.hosts.get(id)) {
            return Some(format!(
                "waiting for another agent, because a task could not start on {}",
                host.hostname()
            ));
        }
        let is_special = (spec.one_per_agent && !spec.gang)
            || spec.every_agent
            || self.jobs.places.has_any((job.id, index));
        let is_special = is_special || need.may_exceed_limit(self.jobs);
        if is_special || spec.resource_pool.is_some() || !need.without_its_ports.is_empty() {
            return Some(self.describe(job, self.examine(&need)));
        }
        let shape = (
            need.demand.clone(),
            [need.fixed_ports.clone(), need.foreign_ports.clone()],
            spec.constraints.clone(),
            need.launch.clone(),
            [spec.preemptible, spec.gang, spec.one_per_agent],
            need.tasks,
        );
        let mut known = self.known.borrow_mut();
        let finding = known.entry((need.role.clone(), shape));
        let finding = finding.or_insert_with_key(|(_, shape)| self.examine_shape(&need, shape));
        Some(self.describe(job, finding.clone()))
    }

    /// Has the same result as [`Self::examine`]. Roles without reservations find the same room on
    /// each agent, so the agents of a full cluster are examined once for all of them.
    fn examine_shape(&self, need: &Need<'_>, shape: &Shape) -> Finding {
        if need.spec.gang || self.samples.has_reservations(self.jobs, &need.role) {
            return self.examine(need);
        }
        let mut known = self.unreserved.borrow_mut();
        let finding = known.entry(shape.clone()).or_insert_with(|| {
            let hosts = self.suitable_hosts(need)?;
            Ok(self
                .lack_of_room(need, &hosts)
                .filter(|_| !can_borrow(need, &hosts)))
        });
        let Some(lack) = finding.clone()? else {
            return self.examine(need);
        };
        let quota = self.accounts().quota(&need.role);
        Ok(quota
            .and_then(|_| self.shortage(need, &[]).0)
            .or(Some(lack)))
    }

    /// Explains why an instance does not start on the agent that has its volumes, if any has.
    fn why_waiting_at_volumes(&self, job: &Job, index: Index, need: &Need<'_>) -> Option<String> {
        let spec = job.target(index).0;
        let binding = self
            .jobs
            .services
            .volumes
            .binding(&self.jobs.hosts, spec, index)?;
        let cause = match self.jobs.hosts.get(&binding.agent) {
            Some(host) if host.accepts_tasks() => self.describe(job, self.examine(need)),
            Some(host) if host.silent_since.is_none() => why_unavailable(host),
            None => format!(
                "that agent was removed; after maintenance, 'caprock maintenance finish {}' lets \
                 it return; if it has joined again and 'caprock volume list' shows the volumes as \
                 unclaimed, 'caprock volume adopt' restores them; if the data is lost, 'caprock \
                 job detach {} {index}' starts the instance elsewhere with empty volumes",
                binding.hostname, spec.name
            ),
            Some(_) => format!(
                "the instance starts when that agent returns; if its data is lost, 'caprock \
                 job detach {} {index}' starts it elsewhere with empty volumes",
                spec.name
            ),
        };
        let hostname = &binding.hostname;
        Some(format!(
            "instance {index} has its volumes on {hostname}: {cause}"
        ))
    }

    /// Adds the job's place in the queue to a finding, if that matters.
    fn describe(&self, job: &Job, finding: Finding) -> String {
        let finding = finding.map(|lack| lack.unwrap_or_else(|| self.obstacle(job)));
        match finding.map(|lack| (lack, self.users_ahead(job))) {
            Err(text) | Ok((text, 0)) => text,
            Ok((lack, 1)) => format!("{lack}; 1 user with less recent usage goes first"),
            Ok((lack, users)) => format!("{lack}; {users} users with less recent usage go first"),
        }
    }

    /// Names what the backfill plan has in the way of a job that fits into the free resources.
    fn obstacle(&self, job: &Job) -> String {
        let outlook = self.outlook(job);
        match outlook.and_then(|it| it.obstacle) {
            Some(Obstacle::Ahead(id)) => self.say(Reason::BookedBy(id)),
            Some(Obstacle::Guarantee(role)) => self.say(Reason::KeptFor(role.as_str())),
            Some(Obstacle::Maintenance(hostname)) => {
                format!("it would not finish before the maintenance of {hostname}")
            }
            Some(Obstacle::Running(_) | Obstacle::Limit(_) | Obstacle::Frameworks) | None => {
                "waiting to be placed".to_owned()
            }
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
            let waiting = jobs.queue.batch.values().flat_map(|it| it.lanes.all());
            for job in waiting.filter_map(|id| jobs.jobs.get(&id)) {
                let users = rivals.entry((jobs.roles.role_of(&job.spec), job.spec.priority));
                let share = usage.get(&*job.member()).copied().unwrap_or(0.0);
                users.or_default().insert(job.member(), share);
            }
            rivals
        });
        let users = rivals.get(&(jobs.roles.role_of(&job.spec), job.spec.priority));
        users.map_or(0, |users| {
            let own = users.get(&*job.member());
            users.values().filter(|share| Some(*share) < own).count()
        })
    }

    fn examine(&self, need: &Need<'_>) -> Finding {
        let hosts = self.suitable_hosts(need)?;
        match need.spec.gang {
            true => self.lack_of_gang(need, &hosts),
            false => Ok(self.lack(need, &hosts)),
        }
    }

    fn accounts(&self) -> &Accounts {
        self.accounts
            .get_or_init(|| self.jobs.hosts.supply.accounts())
    }

    /// Names what keeps a gang from starting on agents that suit its tasks.
    fn lack_of_gang(&self, need: &Need<'_>, hosts: &[Host<'_>]) -> Finding {
        let services = self
            .services
            .get_or_init(|| self.jobs.services.used_by_agent(&self.jobs.jobs));
        let (mut unused, mut attainable) = (0, 0);
        for host in hosts {
            let mut vacancy = host.unused();
            unused += need.slots_on(&vacancy);
            vacancy.give(&used_by_batch(*host, services), Holder::Jobs);
            attainable += need.slots_on(&vacancy);
        }
        let needs = format!("the gang needs room for {} tasks at once", need.tasks);
        if attainable < need.tasks {
            return Err(format!(
                "{needs}, but the agents have room for {attainable} even without other batch tasks"
            ));
        }
        let (limit, headroom) = self.shortage(need, hosts);
        Ok(limit.or_else(|| match unused < need.tasks {
            true => Some(self.name_holders(
                format!("{needs}, and the agents have room for {unused}"),
                &self.jobs.holders_of_room(need, |_, _| true),
            )),
            false => headroom.or_else(|| self.rival(need, hosts)),
        }))
    }

    /// Returns a clause about an agent that does not offer its GPUs, if the run needs GPUs.
    fn unoffered_gpus(&self, need: &Need<'_>, suits: impl Fn(Host<'_>) -> bool) -> String {
        if need.spec.gpus == 0 {
            return String::new();
        }
        let mut all = self.samples.unoffered_gpus(self.jobs).iter();
        let found = all.find(|(host, _)| suits(*host));
        found.map_or_else(String::new, |(host, reason)| {
            format!("; {}: {reason}", host.hostname())
        })
    }

    /// Applies one condition after the other, and names the first that leaves no agent.
    fn suitable_hosts(&self, need: &Need<'_>) -> Result<Vec<Host<'a>>, String> {
        let (spec, demand, role) = (need.spec, &need.demand, &need.role);
        let mut hosts = self.samples.for_run(self.jobs, need);
        let mut leaves_none = |keep: &dyn Fn(Host<'_>) -> bool| {
            hosts.retain(|host| keep(*host));
            hosts.is_empty()
        };
        if leaves_none(&|host| need.only.is_none_or(|only| only == host.id.as_str())) {
            return Err("there is no agent".to_owned());
        }
        if leaves_none(&|host| need.constraints.matches(&host.stock.info)) {
            let constraints = spec.constraints.join("' and '");
            // An agent describes only the GPUs that it offers.
            let hint = self.unoffered_gpus(need, |_| true);
            return Err(format!(
                "no agent matches the constraints '{constraints}'{hint}"
            ));
        }
        let is_large =
            |host: Host<'_>, form| need.room(&host.empty(), form).counts().contains(demand);
        if leaves_none(&|host| need.job.forms().iter().any(|form| is_large(host, *form))) {
            let hint = self.unoffered_gpus(need, |host| need.constraints.matches(&host.stock.info));
            return Err(format!("no agent is large enough for {demand}{hint}"));
        }
        if let Some(pool) = spec.resource_pool
            && leaves_none(&|host| {
                pool.select(&host.empty().regular(role))
                    .counts()
                    .contains(demand)
            })
        {
            return Err(format!(
                "no agent has {demand} in the job's resource_pool for role '{role}'"
            ));
        }
        let unhealthy = OnceCell::new();
        if leaves_none(&|host| {
            if let conditions @ [_, ..] = &host.stock.conditions[..] {
                unhealthy.get_or_init(|| {
                    format!("; {} has {}", host.hostname(), conditions.join(" and "))
                });
            }
            host.is_usable()
        }) {
            let example = unhealthy.into_inner().unwrap_or_default();
            return Err(format!(
                "every suitable agent is draining, deactivated, unhealthy or unreachable{example}"
            ));
        }
        let broken = OnceCell::new();
        if leaves_none(&|host| {
            let problem = need.why_not_on(host);
            if let Some(problem) = problem {
                broken.get_or_init(|| format!("{}: {problem}", host.hostname()));
            }
            problem.is_none()
        }) {
            let example = broken.into_inner().unwrap_or_default();
            return Err(format!(
                "no suitable agent can start its container; {example}"
            ));
        }
        if spec.one_per_agent && leaves_none(&|host| need.is_apart(host)) {
            return Err("every suitable agent already runs one task (one_per_agent)".to_owned());
        }
        let ports = &need.fixed_ports;
        if ports.is_empty() {
            return Ok(hosts);
        }
        if leaves_none(&|host| host.empty().regular(role).ports().contains(ports)) {
            return Err(format!(
                "no agent has the ports {ports} free; they must be within an agent's 'ports' \
                 resource"
            ));
        }
        let keeper = Cell::new(None);
        let is_open = |host: Host<'_>| {
            let found = need.without_its_ports.get(host.id.as_str());
            found.inspect(|id| keeper.set(Some(**id))).is_none()
        };
        if leaves_none(&is_open)
            && let Some(id) = keeper.get()
        {
            return Err(self.say(Reason::PortsKeptFor(ports, id)));
        }
        if leaves_none(&|host| host.unused().regular(role).ports().contains(ports)) {
            let holders =
                (self.jobs).holders_of_room(need, |_, it| it.taken.ports().overlaps(ports));
            let cause = if holders.is_empty() {
                "other tasks use them".to_owned()
            } else {
                self.say(Reason::KeptBy(&holders))
            };
            return Err(format!("no agent has the ports {ports} free; {cause}"));
        }
        Ok(hosts)
    }

    /// Describes the limit that a run exceeds, and the guarantee that keeps resources from it.
    fn shortage(&self, need: &Need<'_>, hosts: &[Host<'_>]) -> (Option<String>, Option<String>) {
        let (accounts, role) = (self.accounts(), &need.role);
        // The role's reservations are charged already.
        let reserved = hosts
            .iter()
            .map(|host| host.unused().regular(role).reserved().counts());
        let total = need.total();
        let wanted = reserved.fold(total.clone(), |wanted, it| wanted - &it);
        let shortages = accounts.shortages(role, &wanted, &accounts.yielding(role, &total));
        let mut limits =
            (shortages.iter()).filter(|it| it.is_limit && !need.may_exceed_limit(self.jobs));
        let limit = limits.find_map(|it| {
            let (name, limit) = accounts.quota(role)?.limits.get_key_value(&it.name)?;
            let text = format!(
                "the quota of role '{}' limits {name} to {limit}: {} in use, {} needed",
                role.top_level(),
                accounts.consumed(role).of(name),
                total.of(name)
            );
            Some(self.name_holders(text, &self.jobs.holders_of_quota(need)))
        });
        let headroom = shortages.iter().find_map(|it| {
            let others = accounts.guaranteed().map(|(other, _)| other);
            let mut others = others.filter(|other| other.as_str() != role.top_level());
            let owner = others.find(|other| !accounts.missing(other).of(&it.name).is_zero())?;
            let (role, resource) = (owner.as_str(), it.name.as_str());
            Some(self.say(Reason::Guarantee { role, resource }))
        });
        (limit, headroom)
    }

    /// Names the framework that comes first, for a run that fits into what no task uses.
    fn rival(&self, need: &Need<'_>, hosts: &[Host<'_>]) -> Option<String> {
        let yielding = self.accounts().yielding(&need.role, &need.demand);
        let (mut slots, mut holder) = (0, None);
        for host in hosts {
            let mut vacancy = host.stock.vacancy.clone();
            for offer in &host.stock.offers {
                match yielding.contains(&offer.role) {
                    true => vacancy.give(&offer.resources.unallocated(), Holder::Offer),
                    false => holder = Some(&offer.role),
                }
            }
            slots += need.slots_on(&vacancy);
        }
        let role = holder.filter(|_| slots < need.tasks)?;
        Some(self.say(Reason::OfferedTo(role.as_str())))
    }

    /// Adds the services that keep resources to the description of a shortage.
    fn name_holders(&self, text: String, holders: &Holders) -> String {
        if holders.is_empty() {
            return text;
        }
        format!("{text}; {}", self.say(Reason::KeptBy(holders)))
    }

    /// Names the resources that these agents lack for a run, and the services that keep some.
    fn lack_of_room(&self, need: &Need<'_>, hosts: &[Host<'_>]) -> Option<String> {
        let text = lacking_resources(need, hosts)?;
        let holders = self.jobs.holders_of_room(need, |host, kept| {
            let (lack, taken) = (lack_on(need, host, Form::Regular), kept.taken.counts());
            lack.iter().any(|(name, _)| !taken.of(name).is_zero())
        });
        Some(self.name_holders(text, &holders))
    }

    /// Names what keeps a run from starting on agents that suit it.
    fn lack(&self, need: &Need<'_>, hosts: &[Host<'_>]) -> Option<String> {
        if can_borrow(need, hosts) {
            return self.rival(need, hosts);
        }
        let (limit, headroom) = self.shortage(need, hosts);
        limit
            .or_else(|| self.lack_of_room(need, hosts))
            .or(headroom)
            .or_else(|| self.rival(need, hosts))
    }
}

fn lack_on(need: &Need<'_>, host: Host<'_>, form: Form) -> Quantities {
    need.lack(&need.room(&host.unused(), form))
}

/// Returns whether a run fits into what one of these agents lends.
fn can_borrow(need: &Need<'_>, hosts: &[Host<'_>]) -> bool {
    need.job.forms().contains(&Form::Borrowed)
        && (hosts.iter()).any(|host| lack_on(need, *host, Form::Borrowed).is_empty())
}

/// Names the resources that these agents lack for a run, unless one of them has room.
fn lacking_resources(need: &Need<'_>, hosts: &[Host<'_>]) -> Option<String> {
    let mut lacking = BTreeSet::new();
    for host in hosts {
        let lack = lack_on(need, *host, Form::Regular);
        if lack.is_empty() {
            return None;
        }
        lacking.extend(lack.iter().map(|(name, _)| name.to_string()));
    }
    let lacking = Vec::from_iter(lacking).join(", ");
    Some(format!(
        "no agent has room for {}: not enough free {lacking}",
        need.demand
    ))
}

/// Explains why a connected agent does not start the instance whose volumes it holds.
fn why_unavailable(host: Host<'_>) -> String {
    let hostname = host.hostname();
    match host.stock.state {
        AgentState::Active => format!(
            "that agent has {}; the instance starts when the agent is healthy again (see 'caprock \
             agent status {hostname}')",
            host.stock.conditions.join(" and ")
        ),
        AgentState::Down => format!(
            "that machine is down for maintenance; the instance starts again with its data when \
             the agent returns after 'caprock maintenance finish {hostname}'"
        ),
        AgentState::Inactive | AgentState::Draining => format!(
            "that agent is drained or deactivated; 'caprock agent reactivate {hostname}' starts \
             the instance again with its data"
        ),
    }
}

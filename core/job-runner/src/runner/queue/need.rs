//! What the task of a run needs, and whether an agent has it. Rounds, dry runs and explanations all
//! decide that here.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use caprock_allocator::{Holder, Vacancy};
use caprock_jobs::spec::Spec;
use caprock_jobs::spec::constraint::{Constraints, attribute};
use caprock_jobs::timeline::EndReason;
use caprock_jobs::{Index, JobId};
use caprock_model::lending::as_revocable;
use caprock_model::{AgentId, Name, Quantities, Ranges, Resource, Resources, Role, Scalar};

use crate::cluster::{Host, Hosts};
use crate::faults::{self, Fault};
use crate::job::Job;
use crate::runner::services::Services;
use crate::runner::{JobTable, Jobs};
use crate::task::{self, volumes};

/// The resources on which a task runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    Regular,
    /// At least its CPUs or its memory are revocable.
    Borrowed,
}

impl Form {
    pub fn of(resources: &Resources) -> Self {
        match resources.iter().any(Resource::is_revocable) {
            true => Self::Borrowed,
            false => Self::Regular,
        }
    }
}

/// How undesirable an agent is for a run. Earlier fields weigh more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Penalty {
    /// Higher the more recently the run failed on this agent.
    pub failed: usize,
    /// The tasks of the job on agents with the same value of the `spread` attribute.
    pub same_attribute: u32,
    /// The tasks of the job on this agent.
    pub same_agent: u32,
}

/// The exact resources of one task.
#[derive(Debug)]
pub(crate) struct Allotment {
    /// What it takes from the agent, in unallocated form.
    pub claimed: Resources,
    /// The task's resources other than volumes, in allocated form.
    pub resources: Resources,
    pub volumes: volumes::Taken,
}

/// Where the tasks of a job are.
#[derive(Clone, Debug, Default)]
pub(crate) struct Siblings<'a> {
    /// The agents with any task of the job, including tasks that are being replaced.
    occupied: BTreeSet<&'a str>,
    /// The agents that hold the volumes of an instance that has no task at present. The instance
    /// will start there again.
    awaited: BTreeSet<&'a str>,
    /// The number of remaining tasks on each agent, and for each `spread` value.
    by_agent: BTreeMap<&'a str, u32>,
    by_value: BTreeMap<Cow<'a, str>, u32>,
}

/// The instances of services with `every_agent` on each agent. No agent is ever without them.
#[derive(Debug)]
pub(crate) struct Residents<'a>(BTreeMap<&'a str, Vec<(&'a Job, Index)>>);

impl<'a> Residents<'a> {
    pub fn of(jobs: &'a Jobs) -> Rc<Self> {
        let mut all: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        let services = jobs.services.all(&jobs.jobs);
        for job in services.filter(|job| job.spec.every_agent) {
            for (index, agent) in Index::all().zip(&job.pins) {
                all.entry(agent).or_default().push((job, index));
            }
        }
        Rc::new(Self(all))
    }
}

/// The needs of one run, or of a whole gang.
#[derive(Debug)]
pub(crate) struct Need<'a> {
    pub job: &'a Job,
    pub spec: &'a Spec,
    pub role: Role,
    pub index: Index,
    /// The amounts for one task, including the number of its ports.
    pub demand: Quantities,
    /// The number of tasks that have to start together.
    pub tasks: usize,
    /// The only agent that it can run on.
    pub only: Option<&'a str>,
    /// Set for a successor in its instance's place: what it has on each agent, in unallocated form.
    pub own: Option<BTreeMap<AgentId, Resources>>,
    pub fixed_ports: Ranges,
    /// The ports that are assigned to other teams.
    pub foreign_ports: Ranges,
    /// The automatic ports that its instance keeps, by agent.
    own_ports: BTreeMap<&'a str, Ranges>,
    /// The agents on which a service of another team keeps one of the fixed ports, and its ID.
    pub without_its_ports: BTreeMap<&'a str, JobId>,
    /// Whether its volumes have yet to be renamed, after a move to another team.
    awaits_volumes: bool,
    pub constraints: Constraints,
    pub launch: task::LaunchNeeds,
    hosts: &'a Hosts,
    /// Whether an agent that could take it has the features for its launch.
    has_equipped_agent: OnceCell<bool>,
    pub siblings: Siblings<'a>,
    /// The agents on which earlier attempts have failed, the oldest first.
    avoided: Vec<&'a str>,
    /// The agents on which tasks of the job could not start.
    pub excluded: BTreeSet<&'a str>,
    /// The size of the agents that it uses, in the resources that it takes whole.
    whole: Option<Quantities>,
    /// Set if it takes any resource whole.
    residents: Option<Rc<Residents<'a>>>,
}

impl Job {
    /// Returns the forms of resources that the job's tasks may use, the preferred one first.
    pub(crate) fn forms(&self) -> &'static [Form] {
        match self.spec.preemptible && self.spec.resource_pool.is_none() {
            true => &[Form::Regular, Form::Borrowed],
            false => &[Form::Regular],
        }
    }
}

impl<'a> Need<'a> {
    pub fn new(jobs: &'a Jobs, job: &'a Job, index: Index) -> Self {
        Self::for_spec(jobs, job, index, job.target(index).0)
    }

    /// Describes a task with this specification, which need not be that of the run's next one.
    pub fn for_spec(jobs: &'a Jobs, job: &'a Job, index: Index, spec: &'a Spec) -> Self {
        let mut need = Self::least(jobs, (job, index, spec), || Residents::of(jobs));
        need.grow_to_an_agent(jobs);
        need
    }

    /// Does the same, but leaves a run that takes whole agents at the amounts that it states.
    pub fn least(
        jobs: &'a Jobs,
        (job, index, spec): (&'a Job, Index, &'a Spec),
        residents: impl FnOnce() -> Rc<Residents<'a>>,
    ) -> Self {
        let mut need = Self {
            job,
            spec,
            role: jobs.roles.role_of(spec).into(),
            index,
            demand: task::demand(spec),
            tasks: if spec.gang { job.runs.len() } else { 1 },
            only: None,
            own: None,
            fixed_ports: task::fixed_ports(spec),
            // A job has a fixed port of another team only if an administrator has moved it.
            foreign_ports: (jobs.teams.ports_of_others(spec.team()))
                .minus(&task::fixed_ports(spec)),
            own_ports: BTreeMap::new(),
            without_its_ports: BTreeMap::new(),
            awaits_volumes: false,
            constraints: Constraints::of(&spec.constraints),
            launch: task::LaunchNeeds::of(spec),
            hosts: &jobs.hosts,
            has_equipped_agent: OnceCell::new(),
            siblings: Siblings::default(),
            avoided: Vec::new(),
            excluded: jobs.excluded_agents(job),
            whole: None,
            residents: spec.whole_resources().next().map(|_| residents()),
        };
        need.without_its_ports =
            jobs.services
                .agents_with_kept_ports(&jobs.jobs, job, &need.fixed_ports);
        // A gang starts only when none of its tasks is left.
        if (need.spreads() || spec.one_per_agent) && !spec.gang {
            // Without volumes, only a run that has a task is on an agent.
            let all = job.used_runs().take_while(|_| spec.is_stateful());
            let placed = job.placed_runs().take_while(|_| !spec.is_stateful());
            for (index, run) in all.chain(placed) {
                let agent = match (
                    run.live(),
                    jobs.services.volumes.binding(&jobs.hosts, spec, index),
                ) {
                    (Some(live), _) => &live.agent.id,
                    (None, Some(binding)) => {
                        need.siblings.awaited.insert(&binding.agent);
                        &binding.agent
                    }
                    (None, None) => continue,
                };
                need.count(agent, jobs.hosts.get(agent));
            }
            need.siblings.occupied = job.live().map(|live| live.agent.id.as_str()).collect();
        }
        need.turn_to(jobs, index);
        need
    }

    /// Returns the demand on an agent of a run that takes all that the residents leave, or `None`
    /// if that is too little.
    pub fn demand_on(&self, host: Host<'_>) -> Option<Quantities> {
        let usable = |all: &Resources| all.filter(|it| !it.is_revocable() && self.can_use(it));
        let (mut left, least) = (usable(&host.stock.total).counts(), task::demand(self.spec));
        let residents = self.residents.as_ref()?.0.get(host.id.as_str());
        let others = residents.into_iter().flatten();
        for (job, index) in others.filter(|(job, _)| job.id != self.job.id) {
            let run = job.runs.get(index.position());
            // An instance that is about to start, or to restart, needs its room too.
            let held = match run.and_then(|run| run.tasks().next()) {
                Some(task) => usable(&task.resources).counts(),
                None => task::demand(job.target(*index).0),
            };
            if left.contains(&held) {
                left -= &held;
            }
        }
        let size = least.clone() - &self.whole_part(&least) + &self.whole_part(&left);
        left.contains(&least).then_some(size)
    }

    /// Restricts such a run to the agents on which it has this demand. Returns whether that is new.
    pub fn resize(&mut self, demand: &Quantities) -> bool {
        let size = self.whole_part(demand);
        self.demand = self.demand.clone() - &self.whole_part(&self.demand) + &size;
        self.whole.replace(size) != self.whole
    }

    fn whole_part(&self, amounts: &Quantities) -> Quantities {
        let names = self.spec.whole_resources();
        names.map(|it| (Name::from(it), amounts.get(it))).collect()
    }

    /// Gives a run that takes whole agents a plausible size, for callers that have no plan. It
    /// prefers an agent that is free.
    fn grow_to_an_agent(&mut self, jobs: &Jobs) {
        if self.residents.is_none() {
            return;
        }
        let hosts = jobs.hosts.iter();
        let hosts =
            hosts.filter(|it| it.accepts_tasks() && self.constraints.matches(&it.stock.info));
        let hosts = hosts.filter(|it| self.can_start_on(*it));
        let sizes = hosts.filter_map(|host| {
            let size = self.demand_on(host)?;
            let is_busy = !host.unused().regular(&self.role).counts().contains(&size);
            Some((is_busy, size))
        });
        let size = sizes.min().map_or_else(|| self.demand.clone(), |it| it.1);
        self.resize(&size);
    }

    /// Describes another run of the same job and version.
    pub fn turn_to(&mut self, jobs: &'a Jobs, index: Index) {
        let job = self.job;
        self.index = index;
        self.own_ports = jobs.places.ports_to_reuse(job, index);
        let binding = jobs.services.volumes.binding(&jobs.hosts, self.spec, index);
        let pin = job.pins.get(index.position());
        self.only = pin.or(binding.map(|it| &it.agent)).map(String::as_str);
        if self.spec.is_stateful() {
            self.demand = jobs.services.volumes.demand(&jobs.hosts, self.spec, index);
            self.awaits_volumes = binding.is_some_and(|it| it.former.is_some());
        }
        // A single crash does not justify violating the spread of a service, but a failed launch
        // would be repeated.
        let run = job.runs.get(index.position()).filter(|run| {
            let last = run.attempts.last().map(|it| it.cause.reason);
            !job.is_service() || run.failures > 1 || last == Some(EndReason::LaunchFailure)
        });
        self.avoided = match self.spec.gang {
            true => job.attempt().avoided,
            false => run
                .iter()
                .flat_map(|it| &it.failed_on)
                .map(String::as_str)
                .collect(),
        };
    }

    /// Returns the forms that the task may use. A place has only regular resources.
    pub fn forms(&self) -> &'static [Form] {
        match self.own {
            Some(_) => &[Form::Regular],
            None => self.job.forms(),
        }
    }

    /// Returns what a successor already has on an agent.
    pub fn own_on(&self, agent: &str) -> Option<&Resources> {
        self.own.as_ref()?.get(agent)
    }

    /// Returns the amounts for all tasks.
    pub fn total(&self) -> Quantities {
        (1..self.tasks).fold(self.demand.clone(), |sum, _| sum + &self.demand)
    }

    /// Returns whether an agent can take only one task of the job.
    pub fn is_exclusive(&self) -> bool {
        self.spec.one_per_agent || self.spec.every_agent || !self.fixed_ports.is_empty()
    }

    fn spreads(&self) -> bool {
        self.job.is_service() || self.spec.spread.is_some()
    }

    fn value_of(&self, host: Host<'a>) -> Option<Cow<'a, str>> {
        attribute(&host.stock.info, self.spec.spread.as_ref()?)
    }

    /// Records a task of the job on an agent.
    pub fn count(&mut self, agent: &'a str, host: Option<Host<'a>>) {
        if !self.spreads() && !self.is_exclusive() {
            return;
        }
        self.siblings.occupied.insert(agent);
        *self.siblings.by_agent.entry(agent).or_default() += 1;
        if let Some(value) = host.and_then(|host| self.value_of(host)) {
            *self.siblings.by_value.entry(value).or_default() += 1;
        }
    }

    /// Stops counting the tasks of this run, because they exit before its next one starts.
    pub fn forget_own_tasks(&mut self, hosts: &'a Hosts) {
        let runs = Index::all().zip(&self.job.runs);
        let others = runs.filter(|(index, _)| *index != self.index);
        let others = others.flat_map(|(_, run)| run.tasks());
        self.siblings.occupied = others.map(|it| it.agent.id.as_str()).collect();
        if let Some(live) = self.job.runs[self.index.position()].live() {
            let value = hosts.get(&live.agent.id).and_then(|it| self.value_of(it));
            let by_value = value.and_then(|it| self.siblings.by_value.get_mut(&it));
            let by_agent = self.siblings.by_agent.get_mut(live.agent.id.as_str());
            for count in by_agent.into_iter().chain(by_value) {
                *count = count.saturating_sub(1);
            }
        }
    }

    /// Returns false if a launch on this agent is expected to fail.
    pub fn can_start_on(&self, host: Host<'_>) -> bool {
        !self.excluded.contains(host.id.as_str()) && self.why_not_on(host).is_none()
    }

    /// Returns what an agent reports that keeps the launch away from it. A missing feature does so
    /// only if another agent has it, because waiting would otherwise never end.
    pub fn why_not_on<'h>(&self, host: Host<'h>) -> Option<&'h str> {
        if let Some(problem) = self.launch.problem_on(host.stock) {
            return Some(problem);
        }
        let missing = self.launch.missing_on(host.stock)?;
        let is_equipped = |other: Host<'_>| {
            let fits = |form: &Form| {
                let room = self.room(&other.empty(), *form);
                room.counts().contains(&task::demand(self.spec))
            };
            self.launch.missing_on(other.stock).is_none()
                && self.constraints.matches(&other.stock.info)
                && self.job.forms().iter().any(fits)
        };
        let find = || self.hosts.iter().any(is_equipped);
        let has_choice = self.only.is_none() && *self.has_equipped_agent.get_or_init(find);
        has_choice.then_some(missing.reason.as_str())
    }

    /// Returns whether the job's constraints and volumes allow an agent.
    pub fn suits(&self, host: Host<'_>) -> bool {
        let would_displace = self.is_exclusive()
            && self.only.is_none()
            && self.siblings.awaited.contains(host.id.as_str());
        self.only.is_none_or(|only| only == host.id.as_str())
            && !would_displace
            && self.can_start_on(host)
            && !self.without_its_ports.contains_key(host.id.as_str())
            && (self.whole.as_ref()).is_none_or(|size| {
                self.demand_on(host)
                    .is_some_and(|it| self.whole_part(&it) == *size)
            })
            && (self.constraints.matches(&host.stock.info) || faults::is(Fault::IgnoreConstraints))
    }

    /// Returns whether the job's other tasks allow one more on an agent.
    pub fn is_apart(&self, host: Host<'_>) -> bool {
        let is_single = self.spec.one_per_agent || self.spec.every_agent;
        !(is_single && self.siblings.occupied.contains(host.id.as_str()))
    }

    pub fn penalty(&self, host: Host<'a>) -> Penalty {
        let position = self.avoided.iter().rposition(|it| *it == host.id.as_str());
        let mut penalty = Penalty {
            failed: position.map_or(0, |position| position + 1),
            ..Penalty::default()
        };
        if self.spec.spread.is_some() {
            let count = |value| self.siblings.by_value.get(&value).copied().unwrap_or(0);
            penalty.same_attribute = self.value_of(host).map_or(u32::MAX, count);
        }
        if self.spreads() {
            let here = self.siblings.by_agent.get(host.id.as_str());
            penalty.same_agent = here.copied().unwrap_or(0);
        }
        penalty
    }

    /// Returns the part of a vacancy that a task could use in one form. A task cannot mix both
    /// forms of one resource, so it borrows each resource of which enough is lent.
    pub fn room(&self, vacancy: &Vacancy, form: Form) -> Resources {
        let regular = vacancy.regular(&self.role);
        if form == Form::Regular {
            return regular;
        }
        let lent = vacancy.revocable();
        let suffices = |(name, amount): &(&Name, Scalar)| {
            let needed = self.demand.of(name);
            !needed.is_zero() && *amount >= needed
        };
        let lent = lent.iter().filter(suffices);
        let lent: Quantities = lent.map(|(name, it)| (name.clone(), it)).collect();
        match lent.get("cpus").is_zero() && lent.get("mem").is_zero() {
            true => Resources::new(),
            false => regular.filter(|it| lent.of(it.name()).is_zero()) + &as_revocable(&lent),
        }
    }

    /// Returns whether a task could use an entry of an agent's resources, once it is free.
    pub fn can_use(&self, entry: &Resource) -> bool {
        entry.is_available_to(&self.role)
            && !entry.is_indivisible()
            && !entry.is_shared()
            && (self.spec.resource_pool).is_none_or(|pool| pool.includes(entry))
    }

    /// Returns the part of a room from which a task can take anything but its volumes.
    pub fn usable(&self, room: &Resources) -> Resources {
        let divisible = task::without_ports(task::divisible(room), &self.foreign_ports);
        match self.spec.resource_pool {
            Some(pool) => pool.select(&divisible),
            None => divisible,
        }
    }

    /// Returns the amounts that one task lacks in a room. A fixed port that is taken counts as one.
    pub fn lack(&self, room: &Resources) -> Quantities {
        let usable = self.usable(room);
        let mut lack = self.demand.clone() - &usable.counts();
        if !self.fixed_ports.is_empty() && !usable.ports().contains(&self.fixed_ports) {
            lack.put("ports".into(), 1.0.into());
        }
        lack
    }

    /// Returns how many of the tasks fit into a room.
    pub fn slots(&self, room: &Resources) -> usize {
        let usable = self.usable(room);
        match self.fixed_ports.is_empty() || usable.ports().contains(&self.fixed_ports) {
            true => self.slots_in(&usable.counts()),
            false => 0,
        }
    }

    /// Returns how many of the tasks fit into these amounts.
    pub fn slots_in(&self, amounts: &Quantities) -> usize {
        let each = self
            .demand
            .iter()
            .map(|(name, it)| amounts.of(name).0 / it.0);
        let times = each
            .min()
            .map_or(usize::MAX, |it| usize::try_from(it).unwrap_or(0));
        times.min(if self.is_exclusive() { 1 } else { self.tasks })
    }

    /// Returns how many of the tasks fit into a vacancy in the best form.
    pub fn slots_on(&self, vacancy: &Vacancy) -> usize {
        let forms = self.job.forms().iter();
        let each = forms.map(|form| self.slots(&self.room(vacancy, *form)));
        each.max().unwrap_or(0)
    }

    /// Chooses the resources of the task with this index in a room on an agent.
    pub fn allot(&self, index: Index, host: Host<'_>, room: &Resources) -> Option<Allotment> {
        if self.awaits_volumes {
            return None;
        }
        let room = task::without_ports(room.allocated_to(&self.role), &self.foreign_ports);
        let (mut free, mut vacant) = (task::divisible(&room), room.persistent_volumes());
        let before = &free + &vacant;
        let instance = (self.spec, index, self.role.as_str());
        let volumes = volumes::take(instance, &host.stock.total, &mut vacant, &mut free)?;
        let failures = self.job.runs.get(index.position())?.failures;
        let mut spec = Cow::Borrowed(self.spec);
        if self.whole.is_some() {
            spec.to_mut().cpus = self.demand.get("cpus").to_f64();
            spec.to_mut().mem.0 = self.demand.get("mem").to_f64();
            let gpus = self.demand.get("gpus").0 / 1000;
            spec.to_mut().gpus = u32::try_from(gpus).ok()?;
        }
        let own = self.own_ports.get(host.id.as_str());
        let own = own.cloned().unwrap_or_default();
        let of_agent = (&host.stock.total, &host.stock.freed_ports);
        let resources = task::take(&mut free, &spec, failures, of_agent, &own)?;
        Some(Allotment {
            claimed: (before - &free - &vacant).unallocated(),
            resources,
            volumes,
        })
    }
}

impl Host<'_> {
    /// Returns what no task uses: the vacancy together with all offers.
    pub(crate) fn unused(self) -> Vacancy {
        let mut vacancy = self.stock.vacancy.clone();
        for offer in &self.stock.offers {
            vacancy.give(&offer.resources.unallocated(), Holder::Offer);
        }
        vacancy
    }

    /// Returns the vacancy that the agent would have without any task.
    pub(crate) fn empty(self) -> Vacancy {
        Vacancy {
            unused: self.stock.total.non_revocable(),
            lending: self.stock.vacancy.lending.clone(),
            ..Vacancy::default()
        }
    }
}

impl Services {
    /// Returns what the instances of services use on each agent, in allocated form. They do not
    /// finish, so waiting does not free it.
    pub fn used_by_agent<'a>(&'a self, jobs: &'a JobTable) -> BTreeMap<&'a str, Resources> {
        let tasks = self.all(jobs).flat_map(Job::live);
        let mut used: BTreeMap<&str, Resources> = BTreeMap::new();
        for task in tasks {
            *used.entry(&task.agent.id).or_default() += &task.resources;
        }
        used
    }
}

impl Jobs {
    /// Returns the only agent on which a run can start, if it is tied to one.
    pub(crate) fn pin<'a>(&'a self, job: &'a Job, index: Index) -> Option<&'a String> {
        let binding = self
            .services
            .volumes
            .binding(&self.hosts, job.target(index).0, index);
        job.pins
            .get(index.position())
            .or(binding.map(|it| &it.agent))
    }
}

/// Returns what batch tasks use on an agent, in unallocated form.
pub(crate) fn used_by_batch(host: Host<'_>, services: &BTreeMap<&str, Resources>) -> Resources {
    match services.get(host.id.as_str()) {
        Some(services) => (&host.stock.used_by_jobs - services).unallocated(),
        None => host.stock.used_by_jobs.unallocated(),
    }
}

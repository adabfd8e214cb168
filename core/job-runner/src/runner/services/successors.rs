//! Says why the successor of an instance cannot start: to refuse a request that could never
//! succeed, and to explain a stop that waits.

use std::collections::BTreeSet;

use caprock_jobs::Index;
use caprock_jobs::spec::Spec;
use caprock_model::{Quantities, Role, Scalar};

use crate::cluster::Host;
use crate::job::{Job, Live, Phase};
use crate::runner::Jobs;
use crate::runner::queue::need::Need;
use crate::task;

/// Examines the next instances of a service, with a definition that it may not have yet.
pub(crate) struct SuccessorCheck<'a> {
    jobs: &'a Jobs,
    need: Need<'a>,
}

/// Why an instance could not start even on an empty agent.
pub(crate) struct Misfit {
    /// The field of the definition that has to change.
    pub field: &'static str,
    pub text: String,
}

impl<'a> SuccessorCheck<'a> {
    pub fn new(jobs: &'a Jobs, job: &'a Job, spec: &'a Spec) -> Self {
        let mut need = Need::for_spec(jobs, job, Index::MIN, spec);
        need.demand = task::demand(spec);
        Self { jobs, need }
    }

    fn matches(&self, host: Host<'_>) -> bool {
        self.need.constraints.matches(&host.stock.info)
    }

    fn lack_on(&self, host: Host<'_>) -> Quantities {
        self.need.lack(&host.empty().regular(&self.need.role))
    }

    fn fits(&self, host: Host<'_>) -> bool {
        self.matches(host) && self.lack_on(host).is_empty()
    }

    /// Returns whether another agent could take the place of a task's, once it has room.
    pub fn could_leave(&self, task: &Live) -> bool {
        let siblings = self.need.job.live().filter(|_| self.need.is_exclusive());
        let taken: BTreeSet<&str> = siblings.chain([task]).map(|it| &*it.agent.id).collect();
        let mut hosts = self.jobs.hosts.iter();
        hosts.any(|host| !taken.contains(host.id.as_str()) && self.fits(host))
    }

    /// Returns the agent to which a run stays tied.
    fn home(&self, index: Index) -> Option<Host<'a>> {
        let (jobs, spec) = (self.jobs, self.need.spec);
        let host = jobs.hosts.get(jobs.pin(self.need.job, index)?)?;
        let is_tied = match spec.every_agent {
            true => self.matches(host),
            false => spec.is_stateful(),
        };
        is_tied.then_some(host)
    }

    /// Examines the agent to which a run is tied, or else all agents.
    fn misfit(&self, home: Option<Host<'_>>) -> Option<Misfit> {
        let others = self.jobs.hosts.iter().take_while(|_| home.is_none());
        let mut matching = others.chain(home).filter(|it| self.matches(*it)).peekable();
        let Some(first) = matching.peek().copied() else {
            let constraints = self.need.spec.constraints.join("' and '");
            let text = match home.map(Host::hostname) {
                Some(name) => format!("its volumes are on {name}, which fails '{constraints}'"),
                None => format!("no agent matches '{constraints}'"),
            };
            let field = "constraints";
            return Some(Misfit { field, text });
        };
        if matching.any(|host| self.fits(host)) {
            return None;
        }
        let (lack, ports) = (self.lack_on(first), &self.need.fixed_ports);
        let mut fields = ["cpus", "mem", "disk", "gpus", "ports"].into_iter();
        let (field, wanted) = match fields.find(|it| !lack.get(it).is_zero()) {
            Some("ports") if !ports.is_empty() => ("named_ports", format!("the ports {ports}")),
            field => (field.unwrap_or("resources"), self.need.demand.to_string()),
        };
        let text = match home.map(Host::hostname) {
            Some(name) => {
                format!("it has to run on {name}, whose resources do not include {wanted}")
            }
            None => format!("no agent's resources include {wanted}"),
        };
        Some(Misfit { field, text })
    }

    /// Finds an instance that is tied to its agent, and that could never start with the definition.
    /// Other instances can wait for an agent that joins later.
    pub fn find_misfit(&self) -> Option<Misfit> {
        let (job, spec) = (self.need.job, self.need.spec);
        if !job.is_service() || job.phase != Phase::Active || !self.jobs.hosts.are_known {
            return None;
        }
        let present = Self::new(self.jobs, job, job.proven().0);
        let runs = job.used_runs().map(|(index, _)| index);
        let runs = runs.filter(|index| spec.every_agent || index.0 < spec.count);
        let mut runs = runs.filter(|it| present.home(*it).is_some_and(|host| present.fits(host)));
        runs.find_map(|index| {
            let home = self.home(index);
            let misfit = self.misfit(home);
            let Misfit { field, text } = misfit.filter(|_| home.is_some() || spec.every_agent)?;
            let text = format!("instance {index} could not start again: {text}");
            Some(Misfit { field, text })
        })
    }

    /// Describes the limit that these runs would exceed, even with all tasks that they may evict.
    pub fn exceeded_limit(&self, runs: &[Index]) -> Option<String> {
        let (
            jobs,
            Need {
                job, spec, role, ..
            },
        ) = (self.jobs, &self.need);
        let mut each = self.need.demand.clone();
        let is_moving = spec.team() != job.spec.team();
        for (.., size) in spec.persistent_volumes().filter(|_| is_moving) {
            each.put("disk".into(), Scalar::from_f64(size.0));
        }
        let total = runs.iter().fold(Quantities::new(), |sum, _| sum + &each);
        let own = runs.iter().filter_map(|it| job.runs.get(it.position()));
        let victims = jobs.live.batch_tasks(&jobs.jobs);
        let victims =
            victims.filter(|it| it.0.can_be_victim() && it.0.spec.priority < spec.priority);
        let leaving = own
            .flat_map(|run| run.tasks())
            .chain(victims.map(|it| it.2));
        let freed = leaving.map(|task| {
            let shares_quota = |it: &Role| it.top_level() == role.top_level();
            let resources = &task.resources;
            resources
                .filter(|it| it.allocation().is_some_and(shares_quota))
                .charged()
        });
        // The role's reservations are charged already.
        let unused = jobs.hosts.iter().map(|host| host.unused().regular(role));
        let covered = freed.chain(unused.map(|it| it.reserved().counts()));
        let wanted = covered.fold(total.clone(), |wanted, it| wanted - &it);
        let accounts = jobs.hosts.supply.accounts();
        let holders = accounts.holders().iter().cloned().collect();
        let shortages = accounts.shortages(role, &wanted, &holders);
        let name = &shortages.iter().find(|it| it.is_limit)?.name;
        Some(format!(
            "the quota of role '{}' limits {name} to {}: {} in use, {} needed",
            role.top_level(),
            accounts.quota(role)?.limits.get(name)?,
            accounts.consumed(role).of(name),
            total.of(name)
        ))
    }

    fn why_no_place(&self, index: Index) -> String {
        let home = self.home(index);
        let is_open = |host: Host<'_>| host.accepts_tasks() && self.fits(host);
        let unavailable = "is draining, deactivated, unhealthy or unreachable";
        match (self.misfit(home), home) {
            (Some(misfit), _) => misfit.text,
            (None, Some(host)) if !is_open(host) => format!("{} {unavailable}", host.hostname()),
            (None, None) if !self.jobs.hosts.iter().any(is_open) => {
                format!("every suitable agent {unavailable}")
            }
            (None, _) => self.exceeded_limit(&[index]).unwrap_or_else(|| {
                let place = home.map_or("a suitable agent", Host::hostname);
                let (volumes, ports) = (&self.jobs.services.volumes, &self.need.fixed_ports);
                let demand = volumes.demand(&self.jobs.hosts, self.need.spec, index);
                let ports = match ports.is_empty() {
                    true => String::new(),
                    false => format!(", including the ports {ports}"),
                };
                format!("waiting for {demand} to be free on {place}{ports}")
            }),
        }
    }
}

impl Jobs {
    /// Explains the first stop of a service that waits for the place of a successor.
    pub(crate) fn why_stop_waits(&self, job: &Job) -> Option<String> {
        let index = job.runs_without_a_place().next();
        let index = index.filter(|_| job.phase == Phase::Active)?;
        Some(format!(
            "instance {index} is not replaced until its successor can start: {}",
            self.why_no_place(job, index)
        ))
    }

    pub(crate) fn why_no_place(&self, job: &Job, index: Index) -> String {
        let spec = match job.may_join(index) {
            true => &job.spec,
            false => job.goal(index).0,
        };
        SuccessorCheck::new(self, job, spec).why_no_place(index)
    }
}

//! Keeps jobs from the host names and ports that belong to other teams.

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_model::Ranges;
use caprock_model::team::{self, Teams};

use crate::job::Job;
use crate::runner::services::Services;
use crate::runner::{JobTable, Jobs, Refusal};
use crate::task;

/// Rejects a job with a host name or a port that is assigned to another team. That team is not
/// named, because the caller may not be allowed to see it.
pub(crate) fn check_assignments(spec: &Spec, teams: &Teams) -> Result<(), Refusal> {
    foreign_use(teams, spec).map_or(Ok(()), |used| {
        Err(Refusal::Conflict(format!(
            "job '{}': the {used} is assigned to another team: choose another, or ask an \
             administrator to assign it to yours",
            spec.name
        )))
    })
}

impl Services {
    /// Returns the agents on which an earlier service of another team keeps one of the job's fixed
    /// ports, each with that service. If it runs on every agent, it needs its port after a restart.
    /// An update keeps the ports that it is waiting for, too.
    pub fn agents_with_kept_ports<'a>(
        &'a self,
        jobs: &'a JobTable,
        job: &Job,
        ports: &Ranges,
    ) -> BTreeMap<&'a str, JobId> {
        if ports.is_empty() {
            return BTreeMap::new();
        }
        let keeps = |other: &&Job| {
            other.id < job.id
                && other.spec.team() != job.spec.team()
                && task::fixed_ports(&other.spec).overlaps(ports)
        };
        let keepers = self.all(jobs).filter(keeps);
        let instances = keepers.flat_map(|other| {
            let runs = other.pins.iter().zip(&other.runs);
            runs.map(|(agent, run)| (agent.as_str(), run, other.id))
        });
        // An instance that has never started may be unable to use its agent.
        let started =
            instances.filter(|(_, run, _)| !run.attempts.is_empty() || run.live().is_some());
        let kept = started.map(|(agent, _, id)| (agent, id));
        kept.chain(self.agents_with_awaited_ports(jobs, job, ports))
            .collect()
    }
}

impl Jobs {
    /// Reports the teams of the registry. Call this before each step.
    pub fn set_teams(&mut self, teams: &Arc<Teams>) {
        if !Arc::ptr_eq(&self.teams, teams) {
            self.teams = Arc::clone(teams);
            self.queue.wake();
        }
    }

    /// Asks for the assignment that has to follow the move of a job, if any.
    pub(crate) fn warning_after_move(&self, id: JobId) -> Option<String> {
        let used = foreign_use(&self.teams, &self.jobs[&id].spec)?;
        Some(format!(
            "the job keeps the {used}, but cannot be updated while that is assigned to another \
             team: change the assignment with 'caprock team update'"
        ))
    }

    /// Returns a job that could no longer run if the teams were changed to these, and what it uses.
    pub fn displaced_by(&self, teams: &Teams) -> Option<(JobId, String, String)> {
        let mut unfinished = self.jobs.unfinished();
        unfinished.find_map(|job| {
            let is_new = |spec: &&Arc<Spec>| foreign_use(&self.teams, spec).is_none();
            let mut specs = job.specs().filter(is_new);
            let used = specs.find_map(|spec| foreign_use(teams, spec))?;
            Some((job.id, job.spec.qualified_name(), used))
        })
    }
}

/// Describes a host name or a port of a job that is assigned to another team.
fn foreign_use(teams: &Teams, spec: &Spec) -> Option<String> {
    let own = spec.team().unwrap_or(team::DEFAULT);
    let mut hosts = spec.routes().iter().filter_map(|it| it.host.as_deref());
    if let Some(host) = hosts.find(|host| teams.of_host(host).is_some_and(|it| it != own)) {
        return Some(format!("host name '{host}'"));
    }
    let foreign = teams.ports_of_others(spec.team());
    let fixed = spec.named_ports.values().filter_map(|port| port.fixed());
    let mut ports = fixed.chain(spec.routes().iter().filter_map(|route| route.tcp));
    let is_foreign = |port: u64| foreign.iter().any(|it| (it.0..=it.1).contains(&port));
    let port = ports.find(|port| is_foreign((*port).into()))?;
    Some(format!("port {port}"))
}

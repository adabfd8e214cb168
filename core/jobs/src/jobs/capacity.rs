//! Predicts whether an instance of a service could start, without waiting for offers.

use caprock_model::Ranges;

use super::Jobs;
use super::usage::Usage;
use crate::cluster::Host;
use crate::constraint::Constraints;
use crate::job::{Index, Job, Live};
use crate::spec::Spec;
use crate::task;

/// The needs of one run, and what the cluster's tasks use.
pub(super) struct Capacity<'a> {
    jobs: &'a Jobs,
    job: &'a Job,
    index: Index,
    constraints: Constraints,
    usage: Usage<'a>,
}

impl<'a> Capacity<'a> {
    pub fn new(jobs: &'a Jobs, job: &'a Job, index: Index) -> Self {
        Self {
            jobs,
            job,
            index,
            constraints: Constraints::of(&job.target(index).0.constraints),
            usage: Usage::of(jobs),
        }
    }

    /// Returns whether the run could start on an agent once the agent's `leaving` tasks had exited.
    pub fn has_room(&self, agent: &String, host: &Host, leaving: &[&Live]) -> bool {
        let (jobs, spec) = (self.jobs, self.job.target(self.index).0);
        let role = jobs.role_of(spec);
        let (host, demand) = (host.for_role(role), jobs.demand(spec, self.index));
        let (mut free, mut used) = (
            self.usage.free_on(agent, &host).0,
            self.usage.total(role).all,
        );
        let mut ports = task::fixed_ports(spec);
        for task in leaving {
            free += &task.resources;
            used -= &task.resources;
            ports = ports.minus(&Ranges::new(task.ports.iter().map(|port| (*port, *port))));
        }
        let mut neighbours = self.job.live().filter(|task| task.agent.id == *agent);
        let quota = jobs.quotas.get(role);
        host.accepts_tasks()
            && jobs
                .pin(self.job, self.index)
                .is_none_or(|pin| pin == agent)
            && self.constraints.matches(&host.attributes)
            && free.contains(&demand)
            && spec
                .resource_pool
                .is_none_or(|pool| host.pool(role, pool).contains(&demand))
            && self.usage.has_ports(agent, &host, &ports)
            && quota.is_none_or(|quota| quota.exceeded(&used, &demand).is_none())
            && (!spec.one_per_agent || neighbours.nth(leaving.len()).is_none())
    }
}

impl Jobs {
    /// Returns whether the rules of a job allow this many instances on the active agents.
    pub(super) fn has_agents_for(&self, spec: &Spec, instances: usize) -> bool {
        let ports = task::fixed_ports(spec);
        if !spec.one_per_agent && ports.is_empty() {
            return true;
        }
        let constraints = Constraints::of(&spec.constraints);
        let hosts = self.hosts_for(self.role_of(spec));
        let suitable = hosts.iter().filter(|(_, host)| {
            host.accepts_tasks()
                && constraints.matches(&host.attributes)
                && host.ports.contains(&ports)
        });
        suitable.count() >= instances
    }
}

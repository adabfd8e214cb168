//! The reasons that involve another owner's role or job. They are values, and become text only for
//! a reader, who may not be allowed to see that role or job.

use std::collections::BTreeMap;

use caprock_access::Rights;
use caprock_jobs::JobId;
use caprock_model::{Quantities, Ranges};

use crate::runner::Jobs;
use crate::runner::places::holders::Holders;

/// The number of services that a reason names as holders.
const HOLDERS_MAX: usize = 3;

/// For whom a reason is written.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reader<'a> {
    /// The cluster itself, from which nothing is hidden.
    Cluster,
    /// The caller of a request.
    Caller(&'a Rights),
    /// The members of a team. A text that is stored with a job is written for the job's team.
    Team(Option<&'a str>),
}

impl Reader<'_> {
    pub fn sees_role(self, jobs: &Jobs, role: &str) -> bool {
        match self {
            Self::Cluster => true,
            Self::Caller(rights) => rights.sees_role(role),
            Self::Team(team) => jobs.teams.of_role(role) == team,
        }
    }

    /// A job that has left the history is shown only to readers who see all jobs.
    pub fn sees_job(self, jobs: &Jobs, id: JobId) -> bool {
        match (self, jobs.spec(id)) {
            (Self::Cluster, _) => true,
            (Self::Caller(rights), Some(spec)) => rights.sees_job(spec.owner()),
            (Self::Caller(rights), None) => rights.sees_everything(),
            (Self::Team(team), spec) => spec.is_some_and(|it| it.team() == team),
        }
    }
}

/// Why a job waits, or why its tasks were evicted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reason<'a> {
    /// The guarantee of a role keeps a free resource unused.
    Guarantee { role: &'a str, resource: &'a str },
    /// The unused resources are offered to a framework in this role.
    OfferedTo(&'a str),
    /// A job that is ahead in the queue has booked the free resources.
    BookedBy(JobId),
    /// The free resources are the only ones that the frameworks of this role can be offered.
    KeptFor(&'a str),
    /// A service that runs on every agent keeps one of these ports.
    PortsKeptFor(&'a Ranges, JobId),
    /// Services keep these amounts for instances that do not use them now.
    KeptBy(&'a Holders),
    /// The numbers of tasks, by job, that were evicted and have not exited.
    Evicting(&'a BTreeMap<JobId, usize>),
    /// Tasks were evicted for a job.
    EvictedFor(JobId),
    /// A task was evicted for a job with a higher priority.
    EvictedForPriorityOf(JobId),
    /// A task was evicted for a job that needs the resources which it had borrowed.
    EvictedForLender(JobId),
    /// A task was evicted for a job, whose role needs its guarantee.
    EvictedForGuaranteeOf(JobId, &'a str),
    /// A task was evicted for the frameworks of a role.
    EvictedForRole(&'a str),
}

impl Reason<'_> {
    /// Returns the text for a reader.
    pub fn render(self, jobs: &Jobs, reader: Reader<'_>) -> String {
        let role = |name: &str| match reader.sees_role(jobs, name) {
            true => format!("role '{name}'"),
            false => "another role".to_owned(),
        };
        let job = |id: JobId| match reader.sees_job(jobs, id) {
            true => format!("job {id}"),
            false => "a job of another owner".to_owned(),
        };
        match self {
            Self::Guarantee {
                role: name,
                resource,
            } => {
                format!(
                    "the guarantee of {} keeps the free {resource} unused",
                    role(name)
                )
            }
            Self::OfferedTo(name) => format!(
                "the unused resources are offered to a framework in {}, which is within its fair \
                 share",
                role(name)
            ),
            Self::BookedBy(id) => format!("the free resources are booked for {}", job(id)),
            Self::KeptFor(name) => {
                format!(
                    "the free resources are kept for the guarantee of {}",
                    role(name)
                )
            }
            Self::PortsKeptFor(ports, id) if jobs.spec(id).is_some_and(|it| !it.every_agent) => {
                format!(
                    "no agent has the ports {ports} free; one is kept for the update of {}",
                    job(id)
                )
            }
            Self::PortsKeptFor(ports, id) => format!(
                "no agent has the ports {ports} free; one is kept for {}, which runs on every \
                 agent: choose other ports",
                job(id)
            ),
            Self::KeptBy(holders) => {
                let describe = |(id, amounts): (&JobId, &Quantities)| match jobs
                    .spec(*id)
                    .filter(|_| reader.sees_job(jobs, *id))
                {
                    Some(spec) => format!("{amounts} for job {id} ({})", spec.qualified_name()),
                    None => format!("{amounts} for {}", job(*id)),
                };
                let mut each = Vec::from_iter(holders.iter().take(HOLDERS_MAX).map(describe));
                if holders.len() > HOLDERS_MAX {
                    each.push("more in 'caprock usage --now'".to_owned());
                }
                format!(
                    "kept for instances that are down or being replaced: {}",
                    each.join(", ")
                )
            }
            Self::Evicting(victims) => {
                let each = victims.iter();
                let each = each.map(|(id, tasks)| format!("{tasks} of {}", job(*id)));
                format!(
                    "waiting for evicted tasks to exit: {}",
                    Vec::from_iter(each).join(", ")
                )
            }
            Self::EvictedFor(id) => format!("evicted for {}", job(id)),
            Self::EvictedForPriorityOf(id) => {
                format!("evicted for {}, which has a higher priority", job(id))
            }
            Self::EvictedForLender(id) => format!(
                "evicted for {}, which needs the borrowed resources",
                job(id)
            ),
            Self::EvictedForGuaranteeOf(id, name) if reader.sees_role(jobs, name) => {
                format!(
                    "evicted for {}, whose {} needs its guarantee",
                    job(id),
                    role(name)
                )
            }
            Self::EvictedForGuaranteeOf(id, _) => {
                format!("evicted for {}, whose role needs its guarantee", job(id))
            }
            Self::EvictedForRole(name) => format!("evicted for the guarantee of {}", role(name)),
        }
    }
}

//! Decides whether a new instance of a service can run beside the one that it replaces.

use std::collections::BTreeSet;

use caprock_jobs::Index;

use crate::faults::{self, Fault};
use crate::job::{Job, Live, Run};
use crate::runner::Jobs;
use crate::task;

/// What the rules of a service allow on the present agents.
pub(super) struct Overlap<'a> {
    job: &'a Job,
    /// Set if an agent can take only one instance.
    agents: Option<Agents<'a>>,
}

/// The active agents that match a service.
struct Agents<'a> {
    ids: BTreeSet<&'a str>,
    /// How many of them remain when each instance has one.
    spare: usize,
    /// Whether one of them has no instance now, or only one that is exiting.
    has_free: bool,
}

impl Job {
    /// Returns whether a task has to exit before its successor starts, on whichever agent.
    pub(crate) fn never_overlaps(&self, index: Index, task: &Live) -> bool {
        (task.has_volumes && self.goal(index).0.is_stateful())
            || self.spec.every_agent
            || (self.stops_first() && !task.overdue && !faults::is(Fault::OverlapWriters))
    }
}

impl<'a> Overlap<'a> {
    pub fn new(jobs: &'a Jobs, job: &'a Job) -> Self {
        let is_exclusive = job.spec.one_per_agent || !task::fixed_ports(&job.spec).is_empty();
        let agents = (is_exclusive && !job.spec.every_agent).then(|| {
            let hosts = jobs
                .hosts
                .agents_for(&job.spec, jobs.roles.role_of(&job.spec));
            let ids: BTreeSet<&str> = hosts.map(|host| host.id.as_str()).collect();
            let is_elsewhere = |run: &Run| run.kept().any(|it| !ids.contains(it.agent.id.as_str()));
            let inside = job.used_runs().filter(|(_, run)| !is_elsewhere(run));
            let staying =
                (job.runs.iter()).flat_map(|run| run.live().into_iter().chain(run.previous()));
            let taken: BTreeSet<&str> = staying.map(|it| it.agent.id.as_str()).collect();
            let spare = ids.len().saturating_sub(inside.count());
            let has_free = !ids.is_subset(&taken);
            Agents {
                ids,
                spare,
                has_free,
            }
        });
        Self { job, agents }
    }

    /// Returns whether a task has to exit before the next task of its run starts.
    pub fn must_stop_first(&self, index: Index, task: &Live) -> bool {
        let job = self.job;
        let holds_agent = |it: &Agents<'_>| !it.has_free && it.ids.contains(task.agent.id.as_str());
        job.never_overlaps(index, task)
            || (job.forces_update() && task.version != job.version && job.can_stay(index, task))
            || (faults::is(Fault::StopBeforeReplacing) && !task.overdue)
            || self.scarce_agents(index).is_some_and(holds_agent)
    }

    /// Returns whether a run can start the proven version beside the new one.
    pub fn allows_cover(&self, index: Index) -> bool {
        self.allows_both_versions() && self.scarce_agents(index).is_none()
    }

    /// Returns whether the proven version may start again after the new one has, given an agent.
    pub fn allows_both_versions(&self) -> bool {
        let (job, old) = (self.job, self.job.proven().0);
        // A forced update stops an instance before its successor has all of its room. The proven
        // version would only take that room back.
        !job.stops_first()
            && !job.forces_update()
            && !job.spec.every_agent
            && !old.service.as_ref().is_some_and(|it| it.stop_first)
            && !old.is_stateful()
    }

    /// Returns the agents if none is spare for this run. Each earlier canary keeps one.
    fn scarce_agents(&self, index: Index) -> Option<&Agents<'a>> {
        let kept = index.position().min(self.job.canaries());
        self.agents.as_ref().filter(|it| it.spare <= kept)
    }
}

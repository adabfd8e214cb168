//! The fixed ports that an update gives up or takes over.
//!
//! A service keeps its ports until its update is complete, so that it can be rolled back. Updates
//! that wait for each other's ports could therefore never finish, and are refused.

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;
use caprock_jobs::spec::Spec;
use caprock_model::Ranges;

use crate::job::{Job, Phase, Run};
use crate::runner::requests::submit::invalid;
use crate::runner::services::Services;
use crate::runner::{JobTable, Jobs, Refusal};
use crate::task::fixed_ports;

impl Job {
    /// Returns the fixed ports that the service gives up when an update to `spec` is complete.
    fn outgoing_ports(&self, spec: &Spec) -> Ranges {
        fixed_ports(self.proven().0).minus(&fixed_ports(spec))
    }

    /// Returns the fixed ports of earlier versions that the current one does not have.
    pub(crate) fn former_ports(&self) -> Ranges {
        let versions = self.history.values().map(|it| fixed_ports(&it.spec));
        let all = versions.fold(Ranges::default(), |all, it| all.union(&it));
        all.minus(&fixed_ports(&self.spec))
    }

    /// Returns the fixed ports that an instance gives up when its task exits: those of earlier
    /// versions, except what a rollback needs.
    pub(crate) fn spare_ports(&self) -> Ranges {
        self.former_ports().minus(&self.outgoing_ports(&self.spec))
    }
}

impl Services {
    /// Returns the agents on which an update in progress adds one of a job's fixed ports, each with
    /// its service. Another service frees such a port on all agents at once, but the update takes
    /// it one instance at a time, so a waiting job would get it on the others.
    pub fn agents_with_awaited_ports<'a>(
        &'a self,
        jobs: &'a JobTable,
        job: &Job,
        ports: &Ranges,
    ) -> Vec<(&'a str, JobId)> {
        // A service that has run may be the holder of the port, and needs it to restart.
        let has_run = |run: &Run| run.live().is_some() || !run.attempts.is_empty();
        if job.is_service() && job.runs.iter().any(has_run) {
            return Vec::new();
        }
        let adds_port = |other: &&Job| {
            let added = fixed_ports(&other.spec).minus(&fixed_ports(other.proven().0));
            other.id != job.id && added.overlaps(ports)
        };
        let updates = self.all(jobs).filter(|it| it.fallback.is_some());
        updates
            .filter(adds_port)
            .flat_map(|other| other.live().map(|it| (it.agent.id.as_str(), other.id)))
            .collect()
    }
}

/// An update that gives up fixed ports.
struct Update<'a> {
    spec: &'a Spec,
    outgoing: Ranges,
    agents: BTreeSet<&'a str>,
}

impl<'a> Update<'a> {
    fn of(job: &'a Job, spec: &'a Spec) -> Option<Self> {
        let outgoing = job.outgoing_ports(spec);
        (job.phase == Phase::Active && !outgoing.is_empty()).then(|| Self {
            spec,
            outgoing,
            agents: job.live().map(|it| it.agent.id.as_str()).collect(),
        })
    }

    /// Only one team is considered, because the refusal names the other service.
    fn waits_for(&self, other: &Self) -> bool {
        self.spec.team() == other.spec.team()
            && other.outgoing.overlaps(&fixed_ports(self.spec))
            && !self.agents.is_disjoint(&other.agents)
    }
}

/// Returns an update that waits for this one, while this one waits for it, directly or not.
fn find_cycle<'a>(updates: &'a BTreeMap<JobId, Update<'a>>, id: JobId) -> Option<&'a Spec> {
    let first = updates.get(&id)?;
    let (mut seen, mut waiting) = (BTreeSet::from([id]), vec![first]);
    while let Some(one) = waiting.pop() {
        if one.waits_for(first) {
            return Some(one.spec);
        }
        for (id, other) in updates {
            if one.waits_for(other) && seen.insert(*id) {
                waiting.push(other);
            }
        }
    }
    None
}

impl Jobs {
    /// Refuses definitions with which services would wait for each other's fixed ports. Updates in
    /// progress count too.
    pub(crate) fn check_port_exchange(
        &self,
        wanted: &BTreeMap<JobId, &Spec>,
    ) -> Result<(), Refusal> {
        if wanted.values().all(|spec| fixed_ports(spec).is_empty()) {
            return Ok(());
        }
        let updates = self.services.all(&self.jobs).filter_map(|job| {
            let stored = job.pending.as_deref().unwrap_or(&*job.spec);
            let spec = wanted.get(&job.id).copied().unwrap_or(stored);
            Some((job.id, Update::of(job, spec)?))
        });
        let updates: BTreeMap<JobId, Update<'_>> = updates.collect();
        for (id, spec) in wanted {
            if let Some(other) = find_cycle(&updates, *id) {
                let text = format!(
                    "'{0}' and '{1}' would wait for each other's fixed ports, because a service \
                     keeps its ports until its update is complete: give '{0}' an unused port now, \
                     and its final port when the other updates are complete",
                    spec.name, other.name
                );
                return Err(invalid(spec, "named_ports", text));
            }
        }
        Ok(())
    }
}

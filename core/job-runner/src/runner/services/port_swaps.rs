//! Lets the updates of several services exchange fixed ports.
//!
//! Each instance would wait for a port that the other one keeps. So their stops disregard those
//! ports, and wait for each other instead. A port that only passes from one service to another
//! needs none of this: it becomes free when the first update is complete.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_jobs::spec::{NamedPorts, Port, Spec};
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis, Ranges};

use super::capacity::Capacity;
use crate::job::{Job, Phase};
use crate::runner::Jobs;
use crate::task::fixed_ports;

/// How soon the other services of a swap are evaluated, so that they notice it.
const NOTICE: DurationMs = DurationMs::from_secs(1);

/// The part of a swap that takes place on one agent.
struct Swap {
    agent: String,
    /// The ports that the other services still use there.
    ports: Ranges,
    /// Their instances that have not been stopped yet.
    running: Vec<(JobId, Index)>,
}

impl Job {
    /// Returns the fixed ports that the update in progress gives up.
    fn outgoing_ports(&self) -> Ranges {
        fixed_ports(self.proven().0).minus(&fixed_ports(&self.spec))
    }

    /// Returns the fixed ports of earlier versions that the current one does not have.
    pub(crate) fn former_ports(&self) -> Ranges {
        let versions = self.history.values().map(|it| fixed_ports(&it.spec));
        let all = versions.fold(Ranges::default(), |all, it| all.union(&it));
        all.minus(&fixed_ports(&self.spec))
    }
}

impl Jobs {
    /// Returns the services whose ports an update waits for, if they wait for its ports in turn.
    /// Another team cannot take part, because a swap puts the rollback at risk.
    fn swap_partners(&self, job: &Job) -> BTreeSet<JobId> {
        if job.fallback.is_none() || job.outgoing_ports().is_empty() {
            return BTreeSet::new();
        }
        let (mut awaited, mut waiting) = (BTreeSet::new(), vec![job]);
        while let Some(one) = waiting.pop() {
            let wanted = fixed_ports(&one.spec);
            for other in self.services.all(&self.jobs) {
                if other.phase == Phase::Active
                    && other.spec.team() == job.spec.team()
                    && other.outgoing_ports().overlaps(&wanted)
                    && awaited.insert(other.id)
                {
                    waiting.push(other);
                }
            }
        }
        if !awaited.remove(&job.id) {
            awaited.clear();
        }
        awaited
    }

    /// Returns whether the update of a service exchanges fixed ports with other updates.
    pub(crate) fn swaps_ports(&self, job: &Job) -> bool {
        !self.swap_partners(job).is_empty()
    }

    /// Returns the fixed ports that an instance gives up when its task exits: those of earlier
    /// versions, except what a rollback needs. In a swap, that goes to the other services.
    pub(crate) fn spare_ports(&self, job: &Job, index: Index) -> Ranges {
        if job.has_joined(index) && self.swaps_ports(job) {
            job.former_ports()
        } else {
            job.former_ports().minus(&job.outgoing_ports())
        }
    }

    /// Returns the swap that an instance needs to start `spec`, if it needs one.
    fn swap_of(&self, job: &Job, index: Index, spec: &Spec) -> Option<Swap> {
        let task = job.runs.get(index.position())?.tasks().next()?;
        let mut swap = Swap {
            agent: task.agent.id.clone(),
            ports: Ranges::default(),
            running: Vec::new(),
        };
        for id in self.swap_partners(job) {
            let outgoing = self.jobs[&id].outgoing_ports();
            for task in self.jobs[&id].live() {
                if task.agent.id == swap.agent && task.resources.ports().overlaps(&outgoing) {
                    swap.ports = swap.ports.union(&outgoing);
                    swap.running
                        .extend(task.killed.is_none().then_some((id, task.index)));
                }
            }
        }
        let is_needed = swap.ports.overlaps(&fixed_ports(spec))
            && !Capacity::for_spec(self, job, index, spec).has_free_room();
        is_needed.then_some(swap)
    }

    /// Does the same as [`Jobs::secure_place`], but counts on the ports of a swap once all of its
    /// instances on that agent have the rest of their room.
    pub(super) fn secure_place_or_swap(
        &mut self,
        now: Millis,
        id: JobId,
        index: Index,
        spec: &Arc<Spec>,
    ) -> bool {
        let Some(swap) = self.swap_of(&self.jobs[&id], index, spec) else {
            for partner in self.swap_partners(&self.jobs[&id]) {
                self.services
                    .wake_at(&mut self.jobs[&partner], now + NOTICE);
            }
            return self.secure_place(now, id, index, spec);
        };
        let is_secured_here = |jobs: &Self, run: (JobId, Index)| {
            let agent = jobs.places.secured_on(run);
            agent.is_some_and(|it| it.as_str() == swap.agent)
        };
        self.secure_place(now, id, index, &Arc::new(without(spec, &swap.ports)))
            && is_secured_here(self, (id, index))
            && swap.running.iter().all(|run| is_secured_here(self, *run))
    }
}

/// Returns a definition without some of its fixed ports.
fn without(spec: &Spec, ports: &Ranges) -> Spec {
    let is_awaited = |port: &Port| {
        let number = port.fixed().map(u64::from);
        number.is_some_and(|it| ports.contains(&Ranges::new([(it, it)])))
    };
    let rest = spec
        .named_ports
        .iter()
        .filter(|(_, port)| !is_awaited(port));
    Spec {
        named_ports: NamedPorts::restore(rest.map(|(name, port)| (name.clone(), *port)), &[]),
        ..spec.clone()
    }
}

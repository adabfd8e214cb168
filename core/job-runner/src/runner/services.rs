//! Services: which ones exist, when each is evaluated, and what they hold in the log.
//!
//! | Module | Subject |
//! |---|---|
//! | `versions`, `canaries` | changes of a definition, which touch nothing but its job |
//! | `rollbacks` | which earlier definition a rollback returns to |
//! | `rollout`, `surplus` | starting and stopping instances until they match that definition |
//! | `deployments` | the result of each request that has changed that definition |
//! | `every_agent` | constraints that match no agent |
//! | `volume_bindings` | the agents that hold the instances' volumes |
//! | `renamed_volumes` | updates that would give a path another volume |
//! | `successors` | why the next task of an instance cannot start |
//! | `fixed_ports` | the fixed ports that an update gives up or takes over |
//! | `drains` | why tasks are still on a draining agent |
//! | `moving` | moving a service and its volumes to another team |
//! | `routing` | the routes that proxies serve |

mod canaries;
mod capacity;
mod deployments;
mod drains;
mod every_agent;
mod fixed_ports;
mod moving;
mod renamed_volumes;
mod rollbacks;
mod rollout;
mod routing;
pub(super) mod secrets;
mod spread;
pub(super) mod successors;
mod surplus;
mod versions;
mod volume_bindings;

use std::collections::{BTreeMap, BTreeSet};

use caprock_jobs::JobId;
use caprock_jobs::record::Key;
use caprock_jobs::routes::Published;
use caprock_model::{DurationMs, Millis};

use super::{Changed, JobTable};
use crate::job::Job;
pub(crate) use deployments::{Goals, Origin};
pub(crate) use versions::Versions;
pub(crate) use volume_bindings::{FormerVolumes, VolumeBinding};

/// A time earlier than any clock reading, so it is always due.
const IMMEDIATELY: Millis = Millis(i64::MIN);

#[derive(Clone, Debug, Default)]
pub(crate) struct Services {
    unfinished: BTreeSet<JobId>,
    /// When each service has to be evaluated again. It may have been deleted by then.
    wakeups: BTreeSet<(Millis, JobId)>,
    pub volumes: volume_bindings::VolumeBindings,
    /// The routes of the active services, as they are stored.
    routes: BTreeMap<JobId, Published>,
    /// The agents whose instances are withdrawn from service discovery, as they are stored.
    silent: BTreeSet<String>,
}

impl Services {
    /// Records that a job was added, or has finished.
    pub fn note(&mut self, job: &Job) {
        match job.is_service() && !job.phase.is_finished() {
            true => self.unfinished.insert(job.id),
            false => self.unfinished.remove(&job.id),
        };
    }

    /// Returns the IDs of the unfinished services.
    pub fn ids(&self) -> &BTreeSet<JobId> {
        &self.unfinished
    }

    /// Returns the unfinished services.
    pub fn all<'a>(&'a self, jobs: &'a JobTable) -> impl Iterator<Item = &'a Job> {
        self.unfinished.iter().map(|id| &jobs[id])
    }

    /// Has a service evaluated at the next tick. Other jobs are ignored.
    pub fn wake(&mut self, job: &mut Job) {
        self.wake_at(job, IMMEDIATELY);
    }

    /// Has a service evaluated at this time or earlier.
    pub fn wake_at(&mut self, job: &mut Job, at: Millis) {
        let due = job.progress.wake_at;
        if job.is_service() && due.is_none_or(|due| at < due) {
            if let Some(due) = due {
                self.wakeups.remove(&(due, job.id));
            }
            job.progress.wake_at = Some(at);
            self.wakeups.insert((at, job.id));
        }
    }

    /// Has the services evaluated that a job waits for, because they may be ready already.
    pub fn wake_awaited(&mut self, jobs: &mut JobTable, id: JobId) {
        let job = &jobs[&id];
        let blockers = job.blockers.keys().copied();
        let awaited = blockers.filter(|other| job.awaited_readiness(*other).is_some());
        for service in Vec::from_iter(awaited) {
            self.wake(&mut jobs[&service]);
        }
    }

    pub fn next_wakeup(&self) -> Option<Millis> {
        self.wakeups.first().map(|(at, _)| *at)
    }

    fn take_due(&mut self, now: Millis) -> impl Iterator<Item = JobId> + use<> {
        let later = self.wakeups.split_off(&(now + DurationMs(1), JobId::MIN));
        let due = std::mem::replace(&mut self.wakeups, later);
        due.into_iter().map(|(_, id)| id)
    }

    /// Returns the agents whose instances are withdrawn from service discovery.
    pub fn withdrawn(&self) -> &BTreeSet<String> {
        &self.silent
    }

    /// Withdraws the instances on exactly these agents. Returns whether that is a change.
    pub fn withdraw(&mut self, agents: BTreeSet<String>, changed: &mut Changed) -> bool {
        let different = agents.symmetric_difference(&self.silent);
        changed.extend(different.cloned().map(Key::Silent));
        std::mem::replace(&mut self.silent, agents) != self.silent
    }

    pub fn load_withdrawn(&mut self, agent: String) {
        self.silent.insert(agent);
    }
}

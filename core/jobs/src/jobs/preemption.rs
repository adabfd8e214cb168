//! Evicts preemptible tasks for waiting runs. `victims` says which run may evict which task.
//!
//! It places the queue on the cluster as it will be when all killed tasks have exited, and evicts
//! wherever that lets a run start. Because these are the rules that real offers meet, no task is
//! evicted for a run that something else would hold back, and no run evicts twice for the same
//! need.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::faults::{self, Fault};
use caprock_model::{DurationMs, Millis};

use super::Jobs;
use super::earmarks::Earmark;
use super::guarantees::Ledger;
use super::placement::Pass;
use super::usage::Usage;
use super::victims::Evictor;
use crate::job::{Job, JobId};
use crate::queue;

/// The minimum time between two reviews, unless a run has joined the queue.
const INTERVAL: DurationMs = DurationMs(500);
/// How long a new leader waits for missing agents, which may have room, before it evicts.
const SETTLE: DurationMs = DurationMs::from_secs(10);
/// How long the resources stay earmarked for a job after its last victim has exited.
const CLAIM: DurationMs = DurationMs::from_secs(15);

/// What a leader knows about preemption beyond the evictions in the records.
#[derive(Clone, Debug, Default)]
pub(super) struct Preemption {
    /// The unfinished preemptible jobs, by priority.
    jobs: BTreeSet<(i32, JobId)>,
    /// The waiting jobs for which tasks were evicted, each with the end of its earmarks.
    claimants: BTreeMap<JobId, Millis>,
    /// When this leader first knew the tasks.
    since: Option<Millis>,
    next_review: Option<Millis>,
}

impl Preemption {
    pub fn claimants(&self) -> impl Iterator<Item = JobId> {
        self.claimants.keys().copied()
    }

    /// Returns whether any unfinished job is preemptible.
    pub fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// Returns whether tasks were evicted for a job that still waits.
    pub fn is_claimant(&self, job: JobId) -> bool {
        self.claimants.contains_key(&job)
    }

    pub fn note(&mut self, job: &Job) {
        if job.is_preemptible() && !job.is_scheduled() {
            self.jobs.insert((job.spec.priority, job.id));
        }
    }

    pub fn forget(&mut self, job: &Job) {
        self.jobs.remove(&(job.spec.priority, job.id));
    }
}

impl Job {
    pub(super) fn is_preemptible(&self) -> bool {
        self.spec.preemptible || (faults::is(Fault::EvictAnyone) && !self.is_service())
    }
}

impl Jobs {
    /// Continues the preemptions of an earlier leader or subscription.
    pub(super) fn resume_preemption(&mut self, now: Millis) {
        self.preemption.since.get_or_insert(now);
        self.earmarks.renew_at = self.earmarks.renew_at.min(Some(now));
    }

    /// Evicts tasks where that lets waiting runs start, and earmarks the agents for these runs.
    pub(super) fn preempt(&mut self, now: Millis) {
        let state = &self.preemption;
        if state.jobs.is_empty() && state.claimants.is_empty() {
            return;
        }
        let is_due = self.revive
            || (self.roles.launched && !state.claimants.is_empty())
            || state.next_review.is_none_or(|at| at <= now)
            || self.earmarks.renew_at.is_some_and(|at| at <= now);
        if !is_due {
            return;
        }
        self.preemption.next_review = Some(now + INTERVAL);
        self.review_claimants(now);
        let before = std::mem::take(&mut self.earmarks.agents);
        let mut roles = Vec::from_iter(self.waiting_roles());
        // A role for which tasks were evicted must renew its earmarks before others see the room.
        roles.sort_by_cached_key(|role| {
            let mut claimants = self
                .preemption
                .claimants
                .keys()
                .filter_map(|id| self.jobs.get(id));
            !claimants.any(|job| self.role_of(&job.spec) == role)
        });
        for role in roles {
            let floor = self.may_reclaim(&role).then_some(i32::MIN);
            if let Some(floor) = floor.or_else(|| self.lowest_claim()) {
                self.preempt_in(now, &role, floor);
            }
        }
        self.publish_earmarks(now, &before);
    }

    fn review_claimants(&mut self, now: Millis) {
        let mut claimants = std::mem::take(&mut self.preemption.claimants);
        let served = self.evicted_tasks().filter_map(|(.., it)| it.for_job);
        claimants.extend(served.map(|id| (id, now + CLAIM)));
        claimants.retain(|id, until| *until > now && self.has_ready(*id));
        self.preemption.claimants = claimants;
    }

    /// Returns whether runs of a role might evict regardless of their priority.
    fn may_reclaim(&self, role: &str) -> bool {
        let is_firm = |job: &Job| !job.spec.preemptible && self.role_of(&job.spec) == role;
        let mut waiting = self.representatives().filter_map(|id| self.jobs.get(&id));
        let has_firm = waiting.any(is_firm);
        let mut borrowers = self
            .batch_tasks()
            .filter(|(.., it)| !it.borrowed.is_empty());
        (self.guarantees.contains_key(role) && Ledger::new(self, &Usage::of(self), role).is_short())
            || borrowers.any(|(job, ..)| has_firm || self.role_of(&job.spec) != role)
            || faults::is(Fault::ReclaimBeyondGuarantee)
    }

    /// Returns the lowest priority that may evict or has earmarks, if such a run is waiting.
    fn lowest_claim(&self) -> Option<i32> {
        let priority = |id: &JobId| Some(self.jobs.get(id)?.spec.priority);
        let above = self
            .preemption
            .jobs
            .first()
            .and_then(|(it, _)| it.checked_add(1));
        let claimed = self.preemption.claimants.keys().filter_map(priority);
        let floor = claimed.chain(above).min()?;
        let waiting = self.lanes.all().take(1).chain(self.ready_services());
        waiting
            .filter_map(|id| priority(&id))
            .any(|it| it >= floor)
            .then_some(floor)
    }

    fn preempt_in(&mut self, now: Millis, role: &str, floor: i32) {
        let is_urgent = |id: &JobId| {
            self.jobs
                .get(id)
                .is_some_and(|it| it.spec.priority >= floor)
        };
        let urgent = self.ready_jobs().filter(is_urgent);
        let runs: Vec<_> = urgent.flat_map(|id| self.startable(id, role)).collect();
        if runs.is_empty() {
            return;
        }
        let is_settling = self
            .preemption
            .since
            .is_none_or(|since| now < since + SETTLE)
            && self.hosts.values().any(|host| host.silent_since.is_some());
        let hosts = self.hosts_for(role);
        let (round, mut nodes, items) =
            self.prepare(now, (role, Pass::Regular, &hosts), &runs, |_| None);
        let mut evictor = Evictor::new(self, now, round, &mut nodes);
        if is_settling {
            evictor.spare_all();
        }
        let planned = queue::plan(self.rules(), now, &items, &mut nodes, &mut evictor);
        let evictions = evictor.into_evictions();
        let place = |(item, node): &(usize, usize)| (hosts[*node].0.clone(), &items[*item]);
        let places: Vec<_> = planned.starts.iter().map(place).collect();
        for (run, eviction) in evictions {
            self.evict_with_gang(now, run, &eviction);
            let claimant = eviction.for_job.map(|id| (id, now + CLAIM));
            self.preemption.claimants.extend(claimant);
        }
        for (agent, item) in places {
            if self.preemption.claimants.contains_key(&item.job) {
                let earmark = Earmark {
                    role: role.to_owned(),
                    priority: item.priority,
                };
                self.earmarks.agents.insert(agent, earmark);
            }
        }
    }

    /// Counts the evicted tasks that have not exited, by the job that waits and by their own job.
    pub(super) fn victims(&self) -> BTreeMap<JobId, BTreeMap<JobId, usize>> {
        let mut victims: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        if !self.preemption.jobs.is_empty() {
            for (id, _, eviction) in self.evicted_tasks() {
                if let Some(for_job) = eviction.for_job {
                    *victims.entry(for_job).or_default().entry(id).or_default() += 1;
                }
            }
        }
        victims
    }
}

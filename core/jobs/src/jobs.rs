//! The state machine of the job runner.
//!
//! [`Jobs`] consists of parts that own their data, and that are given the jobs that they work on.
//! Its own methods are the inputs, and the steps that involve several parts.
//!
//! | Part | Owns |
//! |---|---|
//! | [`JobTable`] | the jobs, by ID, name and idempotency key |
//! | `ready::Queue` | the runs that wait, the estimates of their durations, and the plan |
//! | `services::Services` | the timers of updates, the volumes and the routes of services |
//! | `schedules::Schedules` | the next starts, and the unfinished runs of each schedule |
//! | `history::History` | which finished jobs keep their details or their outcomes |

pub mod access;
mod accounting;
mod actions;
mod agenda;
mod agents;
mod arrays;
mod assignments;
mod capacity;
mod classes;
mod downtime;
mod drain_plan;
mod end;
mod estimates;
mod eviction;
mod explain;
mod fairness;
mod gangs;
mod held;
mod history;
mod invariants;
mod lanes;
mod launch;
mod names;
mod need;
mod outlook;
mod pauses;
mod phases;
mod plan;
mod rank_zero;
mod ready;
mod reconcile;
mod restore;
mod roles;
mod room;
mod round;
mod schedules;
mod services;
mod sizes;
mod spread;
mod status;
mod submit;
mod table;
mod time_limits;
mod wall_clock;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use caprock_leader::JobCall;
use caprock_model::team::Teams;
use caprock_model::{DurationMs, Millis};
use caprock_proto::mesos::v1::scheduler::{Call, call};

use crate::cluster::Hosts;
use crate::faults::{self, Fault};
use crate::job::{Index, Job, JobId, Live, Phase, Run};
use crate::queue::Rules;
use crate::record::{Key, Stored};
use crate::task::{self, Place};
use crate::usage::Ledger;

pub use actions::Action;
pub use agenda::Booking;
pub use drain_plan::{Displaced, Fate};
pub(crate) use estimates::Learnt;
pub(crate) use explain::Explainer;
pub(crate) use fairness::Average;
pub use outlook::{Obstacle, Outlook};
pub use reconcile::KnownTask;
pub use restore::RestoreError;
pub use room::QueueLimits;
pub(crate) use services::{Claim, FAILURES_MAX, FormerVolumes};
pub use sizes::split_write;
pub use submit::{Refusal, Submission};
pub(crate) use table::JobTable;

/// The records that have to be written.
type Changed = BTreeSet<Key>;

/// A record for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: String,
    /// The record as JSON. An empty value deletes the record.
    pub value: Vec<u8>,
}

/// The result of a step. The caller writes the records atomically, then makes the calls, and
/// then sends the claims. In that order, no successor of a task is launched unless its kill is in
/// the log, which a new leader needs to tell the tasks of a run apart.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Effects {
    pub records: Vec<Record>,
    /// The claims for resources, followed by the demand if it has changed.
    pub claims: Vec<JobCall>,
    pub calls: Vec<Call>,
}

/// State that belongs to no single job.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Common {
    pub rules: Rules,
    /// The highest job ID that was assigned.
    pub last_id: JobId,
    /// The number of times that an operator has torn the framework down. The ID of a removed
    /// framework cannot be used again.
    pub removed_frameworks: u32,
    /// When a leader last wrote this record. See [`downtime`].
    pub led_at: Option<Millis>,
}

/// The state of the job runner.
#[derive(Clone, Debug, Default)]
pub struct Jobs {
    common: Common,
    pub(crate) jobs: JobTable,
    fairness: fairness::Fairness,
    ledger: Ledger,
    downtime: downtime::Downtime,

    hosts: Hosts,
    queue: ready::Queue,
    services: services::Services,
    schedules: schedules::Schedules,
    history: history::History,
    evictions: eviction::Evictions,
    hold: held::Hold,
    roles: roles::Roles,
    sizes: sizes::Sizes,
    limits: QueueLimits,
    pub(crate) teams: Arc<Teams>,

    // These fields are indexes over `jobs`, so that no step has to scan all jobs for each job that
    // it touches.
    /// Pairs of an unfinished job and a job that waits for it.
    dependents: BTreeSet<(JobId, JobId)>,
    occupancy: room::Occupancy,
    /// Runs that have a live task.
    live: BTreeSet<(JobId, Index)>,
    /// The wall-clock time minus the steady-clock time.
    wall_offset: Option<DurationMs>,
    /// The sum of the leader's pauses.
    paused: DurationMs,

    /// Records that changed since the last [`Effects`].
    changed: Changed,
    calls: Vec<Call>,
    claims: Vec<JobCall>,
    /// Why the runner cannot launch tasks; empty if it can.
    trouble: String,
    /// The jobs whose records cannot be read, each with the keys of those records. Only
    /// [`Jobs::restore_disabled`] sets this field.
    disabled: Option<BTreeMap<JobId, Vec<Key>>>,
    /// The highest log revision that all masters support; `None` if there is no limit.
    common_revision: Option<u32>,
    /// Whether this is a copy in which [`Jobs::plan`] simulates a submission.
    planning: bool,
}

impl Jobs {
    /// Returns whether there is work that needs a subscription.
    pub fn is_busy(&self) -> bool {
        let is_idle = |job: &Job| {
            job.phase.is_finished() || (job.is_scheduled() && job.phase == Phase::Active)
        };
        !self.live.is_empty() || !self.queue.ready.is_empty() || !self.jobs.values().all(is_idle)
    }

    /// Returns whether jobs are run, and not only listed and cancelled.
    pub(crate) fn is_enabled(&self) -> bool {
        self.disabled.is_none()
    }

    /// Returns the numbers of waiting and of running tasks.
    pub fn load(&self) -> (usize, usize) {
        let (ready, delayed) = (&self.queue.ready, &self.queue.delayed);
        let only_delayed = delayed.iter().filter(|it| !ready.contains(&(it.1, it.2)));
        let waiting = ready.len() + only_delayed.count();
        (waiting, self.live.len())
    }

    /// Returns the framework ID of the runner.
    pub fn framework_id(&self) -> String {
        caprock_model::job_runner::id(self.common.removed_frameworks + 1)
    }

    /// Records a new subscription. The caller has to call [`Jobs::reconcile`] next.
    pub fn subscribed(&mut self) {
        self.trouble.clear();
        self.calls.clear();
        self.claims.clear();
    }

    /// Records that the subscription has ended. Nothing is placed until the next one.
    pub(crate) fn unsubscribed(&mut self) {
        self.queue.close();
    }

    /// Records why the runner cannot launch tasks, for the status of waiting jobs.
    pub fn set_trouble(&mut self, reason: String) {
        self.trouble = reason;
    }

    /// Sets the highest log revision that all masters support. Requests that need a later one are
    /// rejected, because an older master would misinterpret them if it became the leader.
    pub fn set_common_revision(&mut self, revision: u32) {
        self.common_revision = Some(revision);
    }

    /// Continues under a new framework ID after the framework and its tasks were removed.
    pub fn framework_removed(&mut self, now: Millis) {
        self.common.removed_frameworks += 1;
        self.changed.insert(Key::Common);
        self.reconcile(now, Vec::new());
    }

    /// Performs all work that is due at the current time.
    pub fn tick(&mut self, now: Millis) {
        self.tick_without_launches(now);
        if self.disabled.is_none() {
            self.move_volumes();
            self.place_queue(now);
            self.replace_strays();
        }
    }

    /// Performs the work that is due, except for placing the queue.
    pub(crate) fn tick_without_launches(&mut self, now: Millis) {
        self.fairness.now = now;
        if self.disabled.is_some() {
            return;
        }
        while let Some((at, id, index)) = self.queue.delayed.first().copied()
            && at <= now
        {
            self.queue.delayed.pop_first();
            self.make_ready(id, index);
            self.wake_service(id);
        }
        self.review_hold(now);
        self.start_scheduled(now);
        let is_lost = self.hosts.next_lost.is_some_and(|at| at <= now);
        if self.hosts.are_known && (self.hosts.have_changed || is_lost) {
            self.review_agents(now);
        }
        self.advance_rollouts(now);
        self.prove_presence(now);
    }

    /// Returns when [`Jobs::tick`] has to be called next.
    pub fn next_tick(&self, now: Millis) -> Option<Millis> {
        let times = [
            self.queue.delayed.first().map(|(at, ..)| *at),
            self.schedules.next_start().map(|at| self.steady_time(at)),
            self.services.next_wakeup().map(|at| now.max(at)),
            self.hosts.next_lost,
            self.queue.needs_round().then_some(now),
            (self.hosts.are_known && self.hosts.have_changed).then_some(now),
        ];
        let next = times.into_iter().flatten().min();
        next.filter(|_| self.disabled.is_none())
    }

    /// Returns the pending effects. The state assumes that the caller applies them in order.
    pub fn take_effects(&mut self) -> Effects {
        self.services.publish_routes(&self.jobs, &mut self.changed);
        self.end_step();
        self.limit_history();
        self.store_totals();
        self.stamp_presence();
        let records = std::mem::take(&mut self.changed);
        let records = records.into_iter().map(|key| self.record(&key)).collect();
        Effects {
            records,
            claims: std::mem::take(&mut self.claims),
            calls: std::mem::take(&mut self.calls),
        }
    }

    fn record(&self, key: &Key) -> Record {
        let value = match key {
            Key::Common => Some(self.common.encode()),
            Key::Job(_) | Key::Run(..) | Key::Version(..) if faults::is(Fault::ForgetJobs) => None,
            Key::Job(id) => self.jobs.get(id).map(Stored::encode),
            Key::Run(id, index) => self.run(*id, *index).map(Stored::encode),
            Key::Version(id, number) => {
                let version = self.jobs.get(id).and_then(|job| job.history.get(number));
                version.map(Stored::encode)
            }
            Key::Routes(id) => self.services.routes_of(*id).map(Stored::encode),
            Key::Silent(agent) => self
                .services
                .withdrawn()
                .contains(agent)
                .then(|| b"{}".to_vec()),
            Key::Learnt(name) => self.queue.estimates.get(name).map(Stored::encode),
            Key::Usage(owner) => self.fairness.averages.get(owner).map(Stored::encode),
            Key::Totals(slot) => self.ledger.get(slot).map(Stored::encode),
            Key::Claim(name, index) => self.services.volumes.get(name, *index).map(Stored::encode),
            Key::Held(subject, id) => self.hold.records.get(&(*subject, *id)).map(Stored::encode),
            Key::ClaimedVolumes => Some(self.hold.claimed_volumes.to_string().into_bytes()),
        };
        Record {
            key: key.text(),
            value: value.unwrap_or_default(),
        }
    }

    fn call(&self, kind: call::Type) -> Call {
        Call {
            r#type: Some(kind as i32),
            framework_id: Some(self.framework_id().into()),
            ..Call::default()
        }
    }

    /// Returns the run that a task ID names, which may not exist. Returns `None` if the runner did
    /// not create the ID.
    pub(crate) fn place(&self, task: &str) -> Option<Place> {
        let (job, index, number) = task::parse_id(task)?;
        let run = self
            .spec(job)
            .map_or(Some(Index(index)), |it| it.run_of(index));
        let index = run.unwrap_or(Index::MAX);
        Some(Place { job, index, number })
    }

    fn run(&self, id: JobId, index: Index) -> Option<&Run> {
        self.jobs.get(&id)?.runs.get(index.position())
    }

    fn run_mut(&mut self, id: JobId, index: Index) -> Option<&mut Run> {
        self.jobs.get_mut(&id)?.runs.get_mut(index.position())
    }

    /// Returns the tasks of batch jobs that are not known to be terminal.
    fn batch_tasks(&self) -> impl Iterator<Item = (&Job, Index, &Live)> {
        self.live.iter().filter_map(|(id, index)| {
            let job = self.jobs.get(id).filter(|job| !job.is_service())?;
            Some((job, *index, job.runs.get(index.position())?.live.as_ref()?))
        })
    }

    /// Returns the indexes of a job's runs.
    fn indexes(&self, id: JobId) -> impl Iterator<Item = Index> + use<> {
        let width = self.jobs.get(&id).map_or(0, |job| job.runs.len());
        Index::first(width)
    }

    /// Adds a job to `jobs` and to the indexes that do not depend on other jobs.
    fn insert(&mut self, job: Job) {
        self.roles.note(&job);
        if !job.phase.is_finished() {
            self.occupancy.note(&job);
            self.evictions.note(&job);
            self.services.note(&job);
            self.schedules.note_run(&job);
        }
        self.jobs.insert(job);
    }

    /// Has a service evaluated at the next tick. Other jobs are ignored.
    fn wake_service(&mut self, id: JobId) {
        if let Some(job) = self.jobs.get_mut(&id) {
            self.services.wake(job);
        }
    }

    /// Applies the limits of finished jobs.
    fn limit_history(&mut self) {
        if self.is_enabled() {
            let limits = history::Limits {
                quota: self.sizes.quota,
                queued_jobs: self.limits.jobs,
                common_revision: self.common_revision,
            };
            let now = self.fairness.now;
            (self.history).limit(now, limits, &mut self.jobs, &mut self.changed);
        }
    }

    /// Queues the runs of an active job that have no task.
    fn enqueue(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id).filter(|job| job.phase == Phase::Active) else {
            return;
        };
        let mut ready = Vec::new();
        for (index, run) in Index::all().zip(&job.runs) {
            if run.outcome.is_some() || run.live.is_some() || job.is_surplus(index) {
                continue;
            }
            match run.not_before {
                Some(at) => {
                    self.queue.delayed.insert((at, id, index));
                    ready.extend(job.spec.gang.then_some(index));
                }
                None => ready.push(index),
            }
        }
        for index in ready {
            self.make_ready(id, index);
        }
    }

    /// Removes a run from the queue.
    fn dequeue(&mut self, id: JobId, index: Index) {
        self.queue.remove(&self.jobs, id, index);
        if let Some(at) = self.run(id, index).and_then(|run| run.not_before) {
            self.queue.delayed.remove(&(at, id, index));
        }
    }
}

/// Selects one job's entries in a set of runs.
fn runs_of(id: JobId) -> RangeInclusive<(JobId, Index)> {
    (id, Index::MIN)..=(id, Index::MAX)
}

/// Returns the jobs that a set of pairs links to `id`.
fn linked(pairs: &BTreeSet<(JobId, JobId)>, id: JobId) -> impl Iterator<Item = JobId> {
    let pairs = pairs.range((id, JobId::MIN)..=(id, JobId::MAX));
    pairs.map(|(_, other)| *other)
}

#[cfg(test)]
mod tests;

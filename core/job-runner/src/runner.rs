//! The state machine of the job runner.
//!
//! [`Jobs`] consists of parts that own their data, and that are given the jobs that they work on.
//! Its own methods are the inputs, and the steps that involve several parts.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `queue` | the runs that wait, their order, and the rounds that place them |
//! | `services` | rolling updates, and the volumes and routes of instances |
//! | `places` | the resources that an instance keeps between its tasks |
//! | `schedules` | the next starts, and the unfinished runs of each schedule |
//! | `history` | which finished jobs keep their details, and the usage totals |
//! | `store` | the records of workspaces and results, and how long they stay |
//! | [`access`], `requests`, `limits` | who may ask for a change, its effect, and how much fits |
//! | `lifecycle` | status updates, evictions, retries and dependencies |
//! | `recovery` | loading the records, a follower's standby, and the quarantine after a restore |
//! | `view`, `dry_run` | what a reader sees, and what a request would do |
//! | `registry` | reads the leader's tasks, and its contact with agents |
//! | `table`, `roles`, `clock`, `mode` | the jobs, their roles, the time, the log revision |
//! | `paged` | the map that lets a view share the jobs |
//! | `record`, `changes`, `outbox` | the [`Effects`] of the current step |

pub mod access;
mod changes;
mod clock;
mod dry_run;
mod history;
mod invariants;
mod lifecycle;
mod limits;
mod mode;
mod outbox;
mod paged;
mod places;
mod queue;
mod record;
mod recovery;
pub(crate) mod registry;
mod requests;
mod roles;
mod schedules;
mod services;
mod store;
mod table;
mod view;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use caprock_jobs::changes::JobChange;
use caprock_jobs::queue::Rules;
use caprock_jobs::record::{Key, Record, Stored};
use caprock_jobs::spec::zones::ZoneRules;
use caprock_jobs::timeline::EndReason;
use caprock_jobs::usage::Ledger;
use caprock_jobs::{Index, JobId, QueueLimits};
use caprock_leader_api::JobCall;
use caprock_model::Millis;
use caprock_model::team::Teams;
use caprock_proto::mesos::v1::scheduler::Call;

use crate::cluster::Hosts;
use crate::faults::{self, Fault};
use crate::job::{Job, Kind, Phase};
pub use dry_run::drain::{Availability, Displaced, Fate};
pub use lifecycle::reconcile::KnownTask;
pub use limits::sizes::{SUBMISSION_BYTES_MAX, Write, split_write};
use outbox::Outbox;
pub use queue::backfill_memory::Booking;
pub(crate) use queue::estimates::Learnt;
pub(crate) use queue::fairness::Average;
pub use queue::outlook::{Obstacle, Outlook};
pub use recovery::load::RestoreError;
pub use recovery::standby::Standby;
pub use requests::actions::Action;
pub(crate) use requests::names::OwnJobs;
pub use requests::submit::{Refusal, Submission};
pub(crate) use services::{FormerVolumes, VolumeBinding};
pub use store::{EarlyExpiry, NotStored};
pub(crate) use table::JobTable;
pub(crate) use view::explain::Explainer;
pub use view::published::View;

/// The records that have to be written.
type Changed = BTreeSet<Key>;

/// The result of a step. The caller writes the records atomically, then makes the calls, and
/// then sends the claims. In that order, no successor of a task is launched unless its kill is in
/// the log, which a new leader needs to tell the tasks of a run apart.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Effects {
    pub records: Vec<Record>,
    /// What has happened to jobs. Their events belong into the same write as the records.
    pub changes: Vec<JobChange>,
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
    /// When a leader last wrote this record. See [`recovery::downtime`].
    pub led_at: Option<Millis>,
    /// The job that a new leader keeps first among the roles.
    pub senior: Option<JobId>,
}

/// The state of the job runner.
#[derive(Clone, Debug, Default)]
pub struct Jobs {
    common: Common,
    pub(crate) jobs: JobTable,
    fairness: queue::fairness::Fairness,
    ledger: Ledger,
    downtime: recovery::downtime::Downtime,
    prepared: recovery::prepared_tasks::PreparedTasks,

    hosts: Hosts,
    pub(crate) queue: queue::Queue,
    services: services::Services,
    places: places::Places,
    schedules: schedules::Schedules,
    /// A [`View`] drops its reference, so that the next finished job does not copy it.
    history: Arc<history::History>,
    store: store::Store,
    evictions: lifecycle::eviction::Evictions,
    pub(crate) quarantine: recovery::quarantine::Quarantine,
    pub(crate) roles: roles::Roles,
    pub(crate) sizes: limits::sizes::Sizes,
    limits: QueueLimits,
    extensions: limits::extensions::Extensions,
    pub(crate) teams: Arc<Teams>,
    pub(crate) secrets: services::secrets::SecretVersions,

    // These fields are indexes over `jobs`, so that no step has to scan all jobs for each job that
    // it touches.
    dependents: lifecycle::phases::Dependents,
    occupancy: limits::occupancy::Occupancy,
    live: lifecycle::live::LiveRuns,

    pub(crate) clock: clock::Clock,
    pub(crate) mode: mode::Mode,
    /// Records that changed since the last [`Effects`].
    changed: Changed,
    changes: changes::Changes,
    outbox: Outbox,
    /// Whether this is a copy in which a `dry_run::Simulation` runs.
    is_dry_run: bool,
    /// Set only in the [`View`] of a long queue.
    shared_forecast: Option<view::published::SharedForecast>,
}

impl Jobs {
    /// Returns whether there is work that needs a subscription.
    pub fn is_busy(&self) -> bool {
        !self.live.is_empty()
            || !self.queue.ready.is_empty()
            || !self.jobs.has_only_idle_schedules()
    }

    /// Returns the numbers of waiting and of running tasks.
    pub fn load(&self) -> (usize, usize) {
        let waiting = self.queue.ready.len() + self.queue.delayed.outside_gangs();
        (waiting, self.live.len())
    }

    /// Returns the framework ID of the runner.
    pub fn framework_id(&self) -> String {
        caprock_model::job_runner::id(self.common.removed_frameworks + 1)
    }

    /// Records a new subscription. The caller has to call [`Jobs::reconcile`] next.
    pub fn subscribed(&mut self) {
        self.mode.trouble.clear();
        self.outbox = Outbox::default();
    }

    /// Records that the subscription has ended. Nothing is placed until the next one.
    pub(crate) fn unsubscribed(&mut self) {
        self.queue.close();
    }

    /// Makes the next effects write to the log, even if nothing has changed.
    pub(crate) fn write_anything(&mut self) {
        self.changed.insert(Key::Common);
    }

    /// Records why the runner cannot launch tasks, for the status of waiting jobs.
    pub fn set_trouble(&mut self, reason: String) {
        self.mode.trouble = reason;
    }

    /// Sets the highest log revision that all masters support. Requests that need a later one are
    /// rejected, because an older master would misinterpret them if it became the leader.
    pub fn set_common_revision(&mut self, revision: u32) {
        self.mode.common_revision = Some(revision);
    }

    /// Continues under a new framework ID after the framework and its tasks were removed.
    pub fn framework_removed(&mut self, now: Millis) {
        self.common.removed_frameworks += 1;
        self.changed.insert(Key::Common);
        for id in Vec::from_iter(self.jobs.values().map(|job| job.id)) {
            for task in self.jobs[&id]
                .runs
                .iter_mut()
                .flat_map(|run| run.tasks_mut())
            {
                task.stop.get_or_insert(Box::new(EndReason::Kill.into()));
            }
            self.jobs.settle(id);
        }
        self.reconcile(now, Vec::new());
    }

    /// Performs all work that is due at the current time.
    pub fn tick(&mut self, now: Millis) {
        self.tick_without_launches(now);
        if self.mode.is_enabled() {
            let volumes = &mut self.services.volumes;
            let has_moved = volumes.rename_moved(&self.hosts, &mut self.outbox, &mut self.changed);
            self.queue.wake_if(has_moved);
            self.place_queue(now);
        }
    }

    /// Performs the work that is due, except for placing the queue.
    pub(crate) fn tick_without_launches(&mut self, now: Millis) {
        self.clock.tick(now);
        if !self.mode.is_enabled() {
            return;
        }
        while let Some((at, id, index)) = self.queue.delayed.first()
            && at <= now
        {
            self.queue.delayed.remove(&(at, id, index));
            self.make_ready(id, index);
            self.wake_service(id);
        }
        self.review_quarantine(now);
        self.start_scheduled(now);
        self.expire_stored(now);
        let is_lost = self.hosts.next_lost.is_some_and(|at| at <= now);
        if self.hosts.are_known && (self.hosts.have_changed || is_lost) {
            self.review_agents(now);
        }
        self.apply_failure_limits(now);
        self.report_starts(now);
        self.advance_rollouts(now);
        if self.hosts.are_known && self.downtime.needs_stamp(now, &self.mode, &self.jobs) {
            self.changed.insert(Key::Common);
        }
    }

    /// Returns when [`Jobs::tick`] has to be called next.
    pub fn next_tick(&self, now: Millis) -> Option<Millis> {
        let times = [
            self.queue.delayed.first().map(|(at, ..)| at),
            self.schedules
                .next_start()
                .map(|at| self.clock.steady_time(at)),
            self.services.next_wakeup().map(|at| now.max(at)),
            self.hosts.next_lost,
            self.store.next_expiry().map(|at| now.max(at)),
            self.queue.next_round(now),
            (self.hosts.are_known && self.hosts.have_changed).then_some(now),
        ];
        let next = times.into_iter().flatten().min();
        next.filter(|_| self.mode.is_enabled())
    }

    /// Returns the pending effects. The state assumes that the caller applies them in order.
    pub fn take_effects(&mut self) -> Effects {
        self.announce_places();
        self.services.publish_routes(&self.jobs, &mut self.changed);
        if self.hosts.are_known {
            (self.quarantine).list_quarantined_tasks(&self.jobs, &mut self.changed);
        }
        self.sizes.end_step();
        let changes = self.changes.take(&self.jobs, &self.changed);
        if self.mode.is_enabled() {
            (self.store).follow_jobs(self.clock.now(), &mut self.jobs, &mut self.changed);
        }
        self.limit_history();
        history::accounting::store_totals(&mut self.ledger, &self.jobs, &mut self.changed);
        if self.changed.contains(&Key::Common) {
            self.common.led_at = recovery::downtime::Downtime::stamp(self.clock.now(), &self.mode);
        }
        let records = std::mem::take(&mut self.changed);
        for key in &records {
            if let Key::Job(id) = key {
                self.jobs.settle(*id);
            }
        }
        let records = records.into_iter().map(|key| self.record(&key)).collect();
        self.outbox.take(&self.framework_id(), records, changes)
    }

    fn record(&self, key: &Key) -> Record {
        let revision = self.mode.revision();
        let value = match key {
            Key::Common => Some(self.common.encode()),
            Key::Job(_) | Key::Run(..) | Key::Version(..) if faults::is(Fault::ForgetJobs) => None,
            Key::Job(id) => self.jobs.get(id).map(|it| it.encode_for(revision)),
            Key::Run(id, index) => {
                let run = self.jobs.run(*id, *index);
                run.map(|it| it.encode_for(revision))
            }
            Key::Version(id, number) => {
                let version = self.jobs.get(id).and_then(|job| job.history.get(number));
                version.map(|it| it.encode_for(revision))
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
            Key::VolumeBinding(name, index) => {
                self.services.volumes.get(name, *index).map(Stored::encode)
            }
            Key::Quarantined(subject, id) => self
                .quarantine
                .records
                .get(&(*subject, *id))
                .map(Stored::encode),
            Key::Place(agent, id, index) => self.places.record(agent, (*id, *index)),
            Key::Tree(owner, id) => self.store.tree_record(owner, *id, revision),
            Key::Result(id, index) => self.store.result_record((*id, *index)),
            Key::Zone(name) => self.schedules.zones.get(name).map(ZoneRules::encode),
            Key::BoundVolumes => Some(self.quarantine.bound_volumes.to_string().into_bytes()),
        };
        Record {
            key: key.text(),
            value: value.unwrap_or_default(),
        }
    }

    /// Adds a job to `jobs` and to the indexes that do not depend on other jobs. A standby
    /// reverses this in `unload`.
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
        if self.mode.is_enabled() {
            let limits = history::Limits {
                quota: self.sizes.quota,
                queued_jobs: self.limits.jobs,
            };
            let (now, has_results) = (self.clock.now(), |id| self.store.has_results(id));
            let history = Arc::make_mut(&mut self.history);
            history.limit(now, limits, has_results, &mut self.jobs, &mut self.changed);
        }
    }

    /// Queues the runs of an active job that have no task.
    fn enqueue(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(&id).filter(|job| job.phase == Phase::Active) else {
            return;
        };
        let mut ready = Vec::new();
        for (index, run) in job.runs.with(Kind::Unfinished) {
            if run.live().is_some() || job.is_surplus(index) {
                continue;
            }
            match run.not_before {
                Some(at) => {
                    self.queue.delayed.insert(at, job, index);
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
        if let Some(at) = self.jobs.run(id, index).and_then(|run| run.not_before) {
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

//! The in-memory state of a job and its runs. `record` defines which parts are stored.
//!
//! ```text
//!   job:   Blocked ──► Active ──► Succeeded, Failed
//!                        └──► Cancelling ──► Cancelled
//!   run:   queued ──► live task ──► outcome
//!            └───── retry ◄┘
//! ```
//!
//! A user can take the outcome of a run back, which makes its job unfinished.

mod live;
mod record;
pub mod runs;
pub mod services;
mod tasks;
pub(crate) mod timeline;

use std::collections::BTreeMap;
use std::sync::Arc;

use caprock_jobs::deployment::Deployments;
use caprock_jobs::spec::Spec;
use caprock_jobs::spec::zones::ZoneRules;
use caprock_jobs::timeline::Timeline;
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis};

pub use live::{Killed, Live, StopWait};
pub use runs::{Kind, Runs};
pub use tasks::RunTasks;
use timeline::Attempts;

/// The lifecycle phase of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// Waiting for its dependencies.
    Blocked,
    /// Queued, running, or starting other jobs on a schedule.
    #[default]
    Active,
    /// Its tasks are being killed.
    Cancelling,
    Succeeded,
    Failed,
    Cancelled,
}

impl Phase {
    /// Returns whether the phase is terminal.
    pub fn is_finished(self) -> bool {
        match self {
            Self::Blocked | Self::Active | Self::Cancelling => false,
            Self::Succeeded | Self::Failed | Self::Cancelled => true,
        }
    }
}

/// A job that has to finish first, or a service that has to be ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependency {
    pub job: JobId,
    /// Whether any terminal phase satisfies the dependency, instead of only success.
    pub any: bool,
    /// Whether success is the exception to `any`.
    pub unless_succeeded: bool,
    /// Set if the job only has to start, or is a service that only has to be ready.
    pub readiness: Option<Readiness>,
}

/// When a service in `after` counts as ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// When its deployment with this number is.
    Deployment(u32),
    /// When its current version serves. No deployment was open at the submission.
    Instances,
    /// When all its tasks run, in a service those of this deployment. It may be a batch job.
    Started(Option<u32>),
    /// It has been ready. Nothing that happens to it later matters.
    Reached,
}

impl Readiness {
    /// Returns the wait for the start of the same tasks.
    pub(crate) fn of_start(self) -> Self {
        match self {
            Self::Deployment(number) => Self::Started(Some(number)),
            Self::Instances => Self::Started(None),
            Self::Started(_) | Self::Reached => self,
        }
    }
}

/// One version of a service.
#[derive(Clone, Debug, PartialEq)]
pub struct Version {
    pub spec: Arc<Spec>,
    pub created_at: Millis,
    pub author: Option<String>,
    /// Whether all instances were healthy on this version at some point.
    pub deployed: bool,
    /// Why it was rolled back automatically; empty otherwise.
    pub failure: String,
}

/// The version that a failed rolling update returns to.
#[derive(Clone, Debug, PartialEq)]
pub struct Fallback {
    pub spec: Arc<Spec>,
    pub version: u32,
}

/// What a scheduled job remembers about its runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleLog {
    pub paused: bool,
    /// Total number of skipped runs.
    pub skipped: u64,
    /// Why the most recent run was skipped; empty if it started.
    pub skip_reason: String,
    /// Number of runs that were skipped since one has started or finished.
    pub skipped_in_a_row: u64,
    /// Number of consecutive failed runs.
    pub failed: u64,
    /// The ID and the reason of the last failed run.
    pub failure: String,
    /// The newest run, if the schedule has results. The history may have deleted that job.
    pub last_run: Option<JobId>,
}

/// The progress of a service towards having all instances healthy. Each new leader measures it from
/// the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The running time at which `ready` last grew; `None` while all instances are ready.
    pub since: Option<Millis>,
    pub ready: usize,
    /// The progress deadline has passed.
    pub stalled: bool,
    /// When the rollout has to be evaluated again.
    pub wake_at: Option<Millis>,
    /// Whether an earlier leader has deployed the service, and this one has only adopted it so far.
    pub is_resumed: bool,
    /// The numbers of instances by `spread` value when the last move began.
    pub spread_before_move: Vec<usize>,
    /// The runs whose instance has to stop before its successor starts, and may not yet.
    pub stop_waits: BTreeMap<Index, StopWait>,
}

/// The numbers of runs with each outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    pub succeeded: usize,
    pub failed: usize,
    pub cancelled: usize,
}

/// A batch job, a service or a schedule.
#[derive(Clone, Debug, PartialEq)]
pub struct Job {
    pub id: JobId,
    pub spec: Arc<Spec>,
    pub submitted_at: Millis,
    pub phase: Phase,
    /// Whether a user keeps this batch job from starting tasks. It outlasts the failure of a
    /// dependency, whose retry requeues this job.
    pub is_on_hold: bool,
    /// The administrator whose hold only an administrator can release. It outlasts the job, so that
    /// cancelling and retrying does not end it.
    pub held_by: Option<String>,
    /// The authenticated submitter, if any.
    pub principal: Option<String>,
    /// If the submitter is another job, the principal that has submitted the first such job.
    pub on_behalf_of: Option<String>,
    /// The idempotency key of the last submission.
    pub key: String,
    /// The idempotency key of the last [`crate::Action`].
    pub action_key: String,
    pub after: Vec<Dependency>,
    /// The schedule that started this job.
    pub started_by: Option<JobId>,
    /// The last scheduled time that was handled.
    pub scheduled_to: Option<Millis>,
    pub schedule: ScheduleLog,
    /// The version of a service that should be running.
    pub version: u32,
    /// The highest version number that was assigned.
    pub versions: u32,
    /// Set while a rolling update is in progress.
    pub fallback: Option<Fallback>,
    /// Whether the update in progress is waiting for promotion, and may replace only its canaries.
    pub unpromoted: bool,
    /// Whether the last submission was forced. See [`Job::forces_update`].
    pub is_forced: bool,
    /// An update that waits for the jobs in `after`.
    pub pending: Option<Arc<Spec>>,
    /// Why the last update failed; empty otherwise.
    pub update_failed: String,
    /// The highest task number of any removed run. The task numbers of new runs start above it, so
    /// that task IDs stay unique.
    pub number_floor: u32,
    /// With `every_agent`: the agent of each run. An empty string marks an unused run.
    pub pins: Vec<String>,
    pub ended_at: Option<Millis>,
    /// Why the job failed.
    pub reason: String,
    /// Whether it was cancelled because the failure that it has waited for did not happen.
    pub is_unneeded: bool,
    /// When the last job that has read its results stopped needing them.
    pub read_until: Option<Millis>,
    /// Whether a user has released its workspace and deleted its results.
    pub is_cleaned: bool,
    /// With `max_failures`: the tasks that stayed failed at the last retry, and no longer count.
    pub earlier_failures: u32,
    /// Set when the job has left the history and was reduced to its outcome.
    pub expired: Option<Totals>,
    /// The runs, ordered by index. A schedule has no runs of its own. The runs of a service beyond
    /// [`Job::width`] are surplus instances that have not exited yet.
    pub runs: Runs,
    /// The most recent versions of a service.
    pub history: BTreeMap<u32, Version>,
    pub timeline: Timeline,
    /// The results of the most recent requests that have changed a service or a schedule.
    pub deployments: Deployments,

    /// The unfinished jobs of `after`, each with its `any` flag.
    pub blockers: BTreeMap<JobId, bool>,
    pub next_start: Option<Millis>,
    /// The rules from which `next_start` follows, unless the schedule is in UTC.
    pub zone_rules: Option<Arc<ZoneRules>>,
    pub progress: Progress,
    /// When a task last failed to start on each agent. A new leader finds that out again.
    pub failed_launches: BTreeMap<String, Millis>,
}

impl Job {
    /// Creates an active job that has no ID and no runs yet.
    pub fn new(spec: Arc<Spec>, now: Millis) -> Self {
        Self {
            id: JobId::MIN,
            submitted_at: now,
            phase: Phase::Active,
            is_on_hold: false,
            held_by: None,
            principal: None,
            on_behalf_of: None,
            key: String::new(),
            action_key: String::new(),
            after: Vec::new(),
            started_by: None,
            scheduled_to: spec.schedule.is_some().then_some(now),
            schedule: ScheduleLog::default(),
            version: 1,
            versions: 1,
            fallback: None,
            unpromoted: false,
            is_forced: false,
            pending: None,
            update_failed: String::new(),
            number_floor: 0,
            pins: Vec::new(),
            ended_at: None,
            reason: String::new(),
            is_unneeded: false,
            read_until: None,
            is_cleaned: false,
            earlier_failures: 0,
            expired: None,
            runs: Runs::default(),
            history: BTreeMap::new(),
            timeline: Timeline::default(),
            deployments: Deployments::default(),
            blockers: BTreeMap::new(),
            next_start: None,
            zone_rules: None,
            progress: Progress::default(),
            failed_launches: BTreeMap::new(),
            spec,
        }
    }

    /// Returns whether the job's tasks are restarted until the job is cancelled.
    pub fn is_service(&self) -> bool {
        self.spec.service.is_some()
    }

    /// Returns whether the job only starts other jobs.
    pub fn is_scheduled(&self) -> bool {
        self.spec.schedule.is_some()
    }

    /// Returns whether the job is a service or a schedule that a submission with the same name
    /// updates.
    pub fn is_updatable(&self) -> bool {
        (self.is_service() || self.is_scheduled())
            && matches!(self.phase, Phase::Active | Phase::Blocked)
    }

    /// Returns the number of runs that the job should have. A lower count applies only after
    /// promotion.
    pub fn width(&self) -> usize {
        let promoted = self.fallback.as_ref().filter(|_| self.awaits_promotion());
        match (self.is_scheduled(), self.spec.every_agent) {
            (true, _) => 0,
            _ if self.expired.is_some() => usize::from(self.spec.count == 1 && !self.is_service()),
            (_, true) => self.pins.len(),
            _ => self
                .spec
                .count
                .max(promoted.map_or(0, |old| old.spec.count)) as usize,
        }
    }

    /// Returns the runs up to [`Job::width`] with their indexes, except the unused runs of an
    /// `every_agent` service.
    pub fn used_runs(&self) -> impl Iterator<Item = (Index, &Run)> {
        let runs = Index::all().zip(&self.runs).take(self.width());
        runs.filter(|(index, _)| !self.is_unpinned(*index))
    }

    /// Returns those of [`Job::used_runs`] that have a task, without reading the others.
    pub fn placed_runs(&self) -> impl Iterator<Item = (Index, &Run)> {
        let runs = self.runs.with(Kind::Placed);
        runs.filter(|(index, _)| !self.is_surplus(*index) && !self.is_unpinned(*index))
    }

    fn is_unpinned(&self, index: Index) -> bool {
        self.pins
            .get(index.position())
            .is_some_and(String::is_empty)
    }

    /// Returns the runs that start no further task.
    pub fn surplus_runs(&self) -> impl Iterator<Item = (Index, &Run)> {
        (self.width()..self.runs.len()).map(|at| (Index::at(at), &self.runs[at]))
    }

    /// Returns whether a run starts no further task.
    pub fn is_surplus(&self, index: Index) -> bool {
        index.position() >= self.width()
    }

    /// Returns whether the service was scaled to 0 during an update, which then proves nothing.
    pub fn is_suspended_update(&self) -> bool {
        self.fallback.is_some() && self.spec.count == 0 && !self.spec.every_agent
    }

    /// Returns whether an update may replace only its canaries.
    pub fn awaits_promotion(&self) -> bool {
        let has_canaries = self.spec.service.as_ref().is_some_and(|it| it.canaries > 0);
        self.unpromoted && self.fallback.is_some() && has_canaries
    }

    /// Returns the number of canaries of an update that waits for promotion, or 0 if there is no
    /// such update. They are the first runs.
    pub fn canaries(&self) -> usize {
        let service = self.spec.service.as_ref();
        let service = service.filter(|_| self.awaits_promotion());
        service.map_or(0, |service| self.spec.count.min(service.canaries) as usize)
    }

    /// Returns the number of canaries that have been healthy for the minimum time.
    pub fn ready_canaries(&self) -> usize {
        let canaries = self.runs.iter().take(self.canaries());
        canaries.filter(|run| run.is_ready(self.version)).count()
    }

    /// Returns whether an update is in progress that may give a run the new version.
    pub fn may_join(&self, index: Index) -> bool {
        self.fallback.is_some() && (!self.awaits_promotion() || index.position() < self.canaries())
    }

    /// Returns whether a run is in the new set of an update. All other runs are in the old set.
    pub fn has_joined(&self, index: Index) -> bool {
        let run = self.runs.get(index.position());
        self.may_join(index) && run.is_some_and(|run| run.joined == self.version)
    }

    /// Returns the specification and the version that replace lost instances: those from before the
    /// update, until it is complete.
    pub fn proven(&self) -> (&Arc<Spec>, u32) {
        let old = self.fallback.as_ref();
        old.map_or((&self.spec, self.version), |old| (&old.spec, old.version))
    }

    /// Returns the specification and the version that a run should have.
    pub fn goal(&self, index: Index) -> (&Arc<Spec>, u32) {
        match self.has_joined(index) {
            true => (&self.spec, self.version),
            false => self.proven(),
        }
    }

    /// Returns the specification and the version of a run's next task.
    pub fn target(&self, index: Index) -> (&Arc<Spec>, u32) {
        match self.runs.get(index.position()) {
            Some(run) if run.cover.is_next => self.proven(),
            _ => self.goal(index),
        }
    }

    /// Returns whether a version is the promoted current one, or the one that an update falls back
    /// to. A canary's version is neither, also after its rollback.
    pub fn is_promoted(&self, version: u32) -> bool {
        let is_fallback = self
            .fallback
            .as_ref()
            .is_some_and(|old| old.version == version);
        is_fallback || (version == self.version && !self.awaits_promotion())
    }

    /// Returns whether a task may stay where it is, whatever its version.
    pub fn can_stay(&self, index: Index, task: &Live) -> bool {
        let waits_for_agent = task.has_volumes && self.goal(index).0.is_stateful();
        let is_lost = task.overdue && !waits_for_agent;
        !is_lost && !task.draining && !task.misplaced && task.index == index
    }

    /// Returns whether a task has to be replaced.
    pub fn is_obsolete(&self, index: Index, task: &Live) -> bool {
        task.version != self.goal(index).1 || !self.can_stay(index, task)
    }

    /// Returns whether the service must not run an instance beside its successor.
    pub fn stops_first(&self) -> bool {
        self.spec.service.as_ref().is_some_and(|it| it.stop_first)
    }

    /// Returns whether the update in progress, or its rollback, stops instances before their
    /// successors have room.
    pub fn forces_update(&self) -> bool {
        self.is_forced && self.pending.is_none()
    }

    /// Returns every specification from which the job may still start tasks.
    pub fn specs(&self) -> impl Iterator<Item = &Arc<Spec>> {
        let fallback = self.fallback.iter().map(|fallback| &fallback.spec);
        [&self.spec]
            .into_iter()
            .chain(fallback)
            .chain(&self.pending)
    }

    /// Returns every task that is not known to be terminal.
    pub fn live(&self) -> impl Iterator<Item = &Live> {
        self.runs
            .with(Kind::Placed)
            .flat_map(|(_, run)| run.tasks())
    }
}

/// The final result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Succeeded,
    Failed,
    Cancelled,
}

/// One element of an array job or one instance of a service, across all its attempts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Run {
    /// The highest task number among this run's tasks that are recorded as terminal.
    pub ended: u32,
    pub failures: u32,
    /// The numbers of the batch tasks under which a machine has crashed.
    pub crashes: Vec<u32>,
    /// The earliest time for the next attempt.
    pub not_before: Option<Millis>,
    pub outcome: Option<Outcome>,
    /// Whether a user has cancelled this run by itself.
    pub is_cancelled: bool,
    pub cancelled_by: Option<String>,
    /// Whether it was cancelled because its job has reached `max_failures`.
    pub is_skipped: bool,
    pub attempts: Attempts,
    /// Agents on which recent attempts failed, oldest first.
    pub failed_on: Vec<String>,
    /// The latest decision to take a task away from this run.
    pub eviction: Option<Eviction>,
    /// The version of the last update whose new set this run has joined, or 0.
    pub joined: u32,
    /// Whether its instance has been ready. It is set only until a version is deployed completely.
    pub has_worked: bool,
    /// Whether its instance was cut off, and has not been healthy for `min_healthy_time` since.
    pub was_cut_off: bool,
    /// The tasks that are in the usage totals. It is absent until the first one is entered.
    pub counted: Option<Counted>,
    /// The number of a task that was given more time after its launch, and its new limit.
    pub extension: Option<(u32, DurationMs)>,

    pub tasks: RunTasks,
    pub cover: Cover,
}

/// A set of task numbers. It has gaps, because an instance can outlive its successors.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    pub up_to: u32,
    pub except: Vec<u32>,
}

impl Counted {
    /// Returns the set of all numbers up to this one.
    pub fn all(up_to: u32) -> Self {
        let except = Vec::new();
        Self { up_to, except }
    }
}

/// The attempts of a run in the new set to start the proven version beside the new one. They have a
/// backoff of their own, so that neither version can keep the other from starting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cover {
    /// Whether the run's next task has the proven version.
    pub is_next: bool,
    pub failures: u32,
    pub not_before: Option<Millis>,
}

impl Run {
    /// Returns the tasks that are not known to be terminal.
    pub fn tasks(&self) -> impl Iterator<Item = &Live> {
        self.tasks.iter()
    }

    /// Returns the run's main task. It is absent while the run waits to start a task.
    pub fn live(&self) -> Option<&Live> {
        self.tasks.live()
    }

    /// Returns whether its task is behind another one of a list, so that it still counts as queued.
    pub fn waits_in_list(&self) -> bool {
        self.live().is_some_and(|task| task.is_waiting)
    }

    /// Returns the instances that keep running beside the main task, or until it starts.
    pub fn previous(&self) -> &[Live] {
        self.tasks.previous()
    }

    /// Returns the tasks that have not been killed.
    pub fn kept(&self) -> impl Iterator<Item = &Live> {
        self.tasks().filter(|task| task.killed.is_none())
    }

    pub(crate) fn tasks_mut(&mut self) -> impl Iterator<Item = &mut Live> {
        self.tasks.iter_mut()
    }

    /// Returns why a task of this run is evicted, if it is.
    pub fn eviction_of(&self, task: &Live) -> Option<&Eviction> {
        self.eviction.as_ref().filter(|it| task.number <= it.number)
    }

    /// Returns the number of the next task.
    pub fn next_number(&self) -> u32 {
        let live = self.tasks().map(|live| live.number).max();
        self.ended.max(live.unwrap_or_default()).saturating_add(1)
    }

    /// Returns whether the run is on this version and has been healthy for the minimum time.
    pub fn is_ready(&self, version: u32) -> bool {
        let staying = self
            .previous()
            .iter()
            .filter(|task| !task.draining && !task.misplaced);
        let mut tasks = self.live().into_iter().chain(staying);
        tasks.any(|task| task.stable && task.version == version)
    }
}

/// The decision to stop a batch task and to queue its run again, without using a retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// The number of the task.
    pub number: u32,
    pub reason: String,
    /// The job that needs the resources, if that is the reason.
    pub for_job: Option<JobId>,
    /// The role whose frameworks need the resources for their guarantee, if that is the reason.
    pub for_role: Option<String>,
    /// Whether the agent evicted the task to reclaim revocable resources.
    pub by_agent: bool,
}

//! The responses of `GET /jobs`. They are a public API: fields may be added but not changed.

mod filter;
mod log;
mod obstacle;
mod task;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::{DurationMs, Millis};
use caprock_registry::readiness;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::deployment::Deployment;
use crate::job::{Index, Job, JobId, Live, Outcome, Phase, Run, Version};
use crate::jobs::{Explainer, Jobs, Refusal};
use crate::queue::Rules;
use crate::reason::{Reader, Reason};
use crate::spec::Spec;
pub use crate::timeline::EndReason;
pub use filter::Filter;
pub use log::{LogFile, LogName, LogPiece, LogSource, NoLog, Stream};
pub use obstacle::{Obstacle, ObstacleKind};
pub use task::Task;
use task::task;
pub use timeline::{Attempt, Crashes, Ending};

/// How many upcoming start times of a schedule are shown.
const NEXT_STARTS: usize = 3;
const SERVICE: &str = "service";
const SCHEDULED: &str = "scheduled";
const EXPIRED: &str = "only the outcome is kept, because many jobs have finished since this one";

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "JobState")]
pub enum State {
    /// Waiting for its dependencies.
    Blocked,
    /// Waiting for resources or for a retry.
    Queued,
    /// At least one task is running, or a service is scaled to zero.
    Running,
    /// Starts other jobs on a schedule.
    Scheduled,
    Cancelling,
    Succeeded,
    Failed,
    Cancelled,
}

impl State {
    /// Returns whether the state is terminal.
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Cancelled)
    }
}

/// One job in a list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobSummary")]
pub struct Summary {
    pub id: JobId,
    pub name: String,
    #[schemars(extend("enum" = ["batch", "service", "scheduled"]))]
    pub kind: String,
    pub state: State,
    pub user: String,
    /// Who has submitted its current definition. It is absent without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// Absent for the default team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub team: Option<String>,
    pub priority: i32,
    pub submitted_at: Millis,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Millis>,
    /// The number of its tasks in each state.
    pub tasks: Counts,
    /// The number of a service's instances that run but fail a health check, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unhealthy: Option<usize>,
    /// How many of the tasks that count as running are on agents without contact, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<usize>,
    /// It is present while a service keeps failing, even if its instances run at the moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crashes: Option<Crashes>,
    /// Why it is waiting or has failed, or what else needs attention.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Whether a user keeps it from starting tasks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub on_hold: bool,
    /// The place of its next task in the queue of its role, where 1 is the first. It is absent
    /// unless a task waits for resources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<usize>,
    /// When that task is expected to start, by the time limits of the work before it. It is absent
    /// if that cannot be predicted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_start: Option<Millis>,
    /// The job or the limit that keeps that task from starting now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
    /// When a scheduled job starts next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_start: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_by: Option<JobId>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

impl Summary {
    /// Returns whether the job is a service.
    pub fn is_service(&self) -> bool {
        self.kind == SERVICE
    }

    /// Returns whether the job starts others on a schedule.
    pub fn is_scheduled(&self) -> bool {
        self.kind == SCHEDULED
    }
}

/// The number of tasks in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TaskCounts")]
pub struct Counts {
    pub waiting: usize,
    pub running: usize,
    pub succeeded: usize,
    pub failed: usize,
    pub cancelled: usize,
}

/// One job with its tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "JobStatus")]
pub struct Detail {
    #[serde(flatten)]
    pub summary: Summary,
    /// The runner's framework ID, which is needed to locate the sandboxes.
    pub framework_id: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<JobId>,
    /// The expected duration of one task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_ms: Option<DurationMs>,
    pub version: u32,
    /// Identifies the definition, for `If-Match`. Updates and actions change it, and the state of
    /// tasks does not. It is absent until all masters support conditional changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// Whether the job has left the history, so that only its outcome is known. `spec` then lacks
    /// most fields, and only a batch job with one task has `runs`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub details_expired: bool,
    pub spec: Spec,
    pub runs: Vec<Task>,
    /// Up to 100 finished attempts of all runs, oldest first. If there are more, the successes and
    /// then the oldest are left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub timeline: Vec<Attempt>,
    /// The principal who has cancelled it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,
    /// The recent versions of a service, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<VersionSummary>,
    /// The results of the recent requests that have changed a service or a schedule, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deployments: Vec<Deployment>,
    /// The state of this schedule, or of the schedule that started this job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
    /// The persistent volumes that belong to the name of a service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeSummary>,
    /// What else the user should know, such as a limit that is not enforced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// A persistent volume of one instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeSummary {
    pub index: Index,
    /// The name in the job file, or `*` for all volumes on an agent that was removed.
    pub name: String,
    /// The persistence ID, as `caprock volume` shows it.
    pub id: String,
    pub agent_id: String,
    pub hostname: String,
    /// The volume's size, or `None` if the agent was removed.
    pub size_mb: Option<f64>,
}

/// The progress of a service towards running its latest submission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rollout {
    pub state: RolloutState,
    /// Instances that run the current version and have been healthy for the minimum time.
    pub ready: usize,
    pub desired: usize,
    /// While an update waits for promotion, the version that the other instances keep running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted_version: Option<u32>,
}

/// The state of a [`Rollout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RolloutState {
    /// Waiting for dependencies.
    Blocked,
    Progressing,
    /// The canaries are ready, and the update waits for promotion.
    Canary,
    Complete,
    /// The update was rolled back or never started, or instances do not become healthy.
    Failed,
}

/// One version of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionSummary {
    pub version: u32,
    pub created_at: Millis,
    /// One of `current`, `deployed`, `rolled back` and `superseded`. The last means that another
    /// version replaced this one before its rollout was complete.
    pub state: String,
    /// The names of the fields that differ from the version before.
    pub changes: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub failure: String,
}

/// The state of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Schedule {
    pub id: JobId,
    pub paused: bool,
    pub next_starts: Vec<Millis>,
    /// The IANA release whose rules give these times, such as `2026f`. It is absent for UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone_release: Option<String>,
    /// Total number of skipped runs.
    pub skipped: u64,
    /// Number of consecutive failed runs.
    pub failed: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// The queue as a whole.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Queue {
    #[serde(flatten)]
    pub rules: Rules,
    pub waiting: usize,
    pub running: usize,
    /// Under the fair policy, each user's recent usage as a share of the cluster.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub usage: BTreeMap<String, f64>,
}

impl Jobs {
    /// Lists the jobs by ID. If `all` is set, the finished jobs that have details are included.
    pub fn list(&self, all: bool) -> Vec<Summary> {
        self.list_for(Reader::Cluster, all, |_| true)
    }

    pub(crate) fn list_for(
        &self,
        reader: Reader<'_>,
        all: bool,
        is_visible: impl Fn(&Spec) -> bool,
    ) -> Vec<Summary> {
        let is_listed = |job: &&Job| !job.phase.is_finished() || (all && job.expired.is_none());
        let explainer = Explainer::new(self).for_reader(reader);
        let jobs = self.jobs.values().filter(is_listed);
        let jobs = jobs.filter(|job| is_visible(&job.spec));
        jobs.map(|job| summary(job, &explainer)).collect()
    }

    /// Returns the unfinished services and the failed jobs. Unlike [`Jobs::list`], it does not
    /// explain a long queue.
    pub fn services_and_failures(&self) -> Vec<Summary> {
        let jobs = self.jobs.values().filter(|job| {
            (job.phase == Phase::Failed && job.expired.is_none())
                || (job.is_service() && !job.phase.is_finished())
        });
        let explainer = Explainer::new(self);
        jobs.map(|job| summary(job, &explainer)).collect()
    }

    /// Returns one job with its tasks.
    ///
    /// # Errors
    /// There is no such job.
    pub fn detail(&self, text: &str) -> Result<Detail, Refusal> {
        self.detail_for(Reader::Cluster, text)
    }

    pub(crate) fn detail_for(&self, reader: Reader<'_>, text: &str) -> Result<Detail, Refusal> {
        let id = self.find(text)?;
        let job = self.jobs.get(&id);
        let job = job.ok_or_else(|| Refusal::Unknown(text.to_owned()))?;
        let explainer = Explainer::new(self).for_reader(reader);
        Ok(Detail {
            summary: summary(job, &explainer),
            framework_id: self.framework_id(),
            after: job.after.iter().map(|dependency| dependency.job).collect(),
            expected_ms: self.queue.expected(job).filter(|_| !job.is_service()),
            version: job.version,
            revision: self.preconditions().revision(id),
            details_expired: job.expired.is_some(),
            spec: (*job.spec).clone(),
            runs: tasks(job, &explainer),
            timeline: timeline::timeline(job, &explainer),
            cancelled_by: job.timeline.cancelled_by.clone(),
            rollout: job.is_service().then(|| rollout(job)),
            history: history(job),
            deployments: job.deployments.iter().cloned().collect(),
            schedule: self
                .jobs
                .get(&job.started_by.unwrap_or(id))
                .and_then(schedule),
            volumes: match self.mode.is_copy {
                true => Vec::new(),
                false => self.volumes_of_service(id),
            },
            notes: match job.expired {
                Some(_) => vec![EXPIRED.to_owned()],
                None => {
                    let notes = self.secrets.notes(job, &self.clock).into_iter();
                    notes.chain(job.note_on_earlier_limits()).collect()
                }
            },
        })
    }

    /// Adds the position, the expected start and the obstacle to the summaries of waiting jobs. It
    /// is a step of its own, because its cost grows with the queue even for one job.
    pub(crate) fn add_outlooks(&self, reader: Reader<'_>, summaries: &mut [Summary]) {
        let explainer = Explainer::new(self).for_reader(reader);
        for summary in summaries {
            let job = self.jobs.get(&summary.id);
            if let Some(outlook) = job.and_then(|job| explainer.outlook(job)) {
                summary.position = Some(outlook.position);
                summary.expected_start = outlook.expected_start;
                summary.obstacle = outlook.obstacle.map(|it| Obstacle::of(it, &explainer));
            }
        }
    }

    /// Returns a summary of the queue.
    pub fn queue(&self) -> Queue {
        let counts = self.jobs.values().map(counts);
        let sum = |sum: Counts, next: Counts| Counts {
            waiting: sum.waiting + next.waiting,
            running: sum.running + next.running,
            ..sum
        };
        let all = counts.fold(Counts::default(), sum);
        Queue {
            rules: self.rules(),
            waiting: all.waiting,
            running: all.running,
            usage: self.usage(),
        }
    }
}

fn state(job: &Job, tasks: &Counts) -> State {
    match job.phase {
        Phase::Blocked => State::Blocked,
        Phase::Active if job.is_scheduled() => State::Scheduled,
        Phase::Active if tasks.running > 0 || tasks.waiting == 0 => State::Running,
        Phase::Active => State::Queued,
        Phase::Cancelling => State::Cancelling,
        Phase::Succeeded => State::Succeeded,
        Phase::Failed => State::Failed,
        Phase::Cancelled => State::Cancelled,
    }
}

fn summary(job: &Job, explainer: &Explainer<'_>) -> Summary {
    let tasks = counts(job);
    let state = state(job, &tasks);
    let kind = match (job.is_service(), job.is_scheduled()) {
        (true, _) => SERVICE,
        (_, true) => SCHEDULED,
        _ => "batch",
    };
    let (reason, crashes) = (reason(job, explainer), Crashes::of(job, explainer.now()));
    Summary {
        id: job.id,
        name: job.spec.name.clone(),
        kind: kind.to_owned(),
        state,
        user: job.spec.user.clone(),
        principal: job.principal.clone(),
        team: job.spec.team().map(str::to_owned),
        priority: job.spec.priority,
        submitted_at: job.submitted_at,
        ended_at: job.ended_at,
        reason: match &crashes {
            Some(crashes) => crashes.describe(&reason),
            None => reason,
        },
        crashes,
        tasks,
        unhealthy: unhealthy(job),
        unreachable: unreachable(job),
        on_hold: job.is_on_hold,
        position: None,
        expected_start: None,
        obstacle: None,
        next_start: job.next_start,
        started_by: job.started_by,
        labels: job.spec.labels.clone(),
    }
}

fn reason(job: &Job, explainer: &Explainer<'_>) -> String {
    if job.phase.is_finished() {
        return job.reason.clone();
    }
    if let Some(trouble) = explainer.trouble().or_else(|| explainer.why_held(job)) {
        return trouble;
    }
    if job.is_on_hold && job.phase != Phase::Cancelling {
        return format!("on hold until 'caprock job release {}'", job.id);
    }
    let blockers = || {
        let describe = |id: &JobId| match job.awaited_readiness(*id) {
            Some(_) => format!("{id} to be ready"),
            None => id.to_string(),
        };
        let ids: Vec<String> = job.blockers.keys().map(describe).collect();
        format!("waiting for job {}", ids.join(", "))
    };
    match job.phase {
        Phase::Blocked => return blockers(),
        Phase::Active => {}
        _ => return String::new(),
    }
    let mut parts = Vec::new();
    if job.pending.is_some() {
        parts.push(format!("the update is {}", blockers()));
    }
    if !job.update_failed.is_empty() {
        parts.push(job.update_failed.clone());
    }
    if job.is_scheduled() {
        parts.extend(Some(schedule_reason(job)).filter(|it| !it.is_empty()));
        return parts.join("; ");
    }
    let (ready, canaries) = (job.ready_canaries(), job.canaries());
    if job.awaits_promotion() {
        let name = &job.spec.name;
        parts.push(format!("{ready} of {canaries} canaries ready"));
        if ready == canaries {
            parts.push(format!(
                "run 'caprock job promote {name}' or 'caprock job rollback {name}'"
            ));
        }
    } else if job.fallback.is_some() && !job.is_suspended_update() {
        let Rollout { ready, desired, .. } = rollout(job);
        parts.push(format!(
            "rolling update: {ready} of {desired} instances ready"
        ));
    } else if job.progress.stalled {
        parts.push("instances did not become healthy within the progress deadline".to_owned());
    } else if job.is_service() && job.used_runs().next().is_none() {
        parts.push(match job.spec.every_agent {
            true => "no active agent matches the constraints".to_owned(),
            false => "scaled to zero".to_owned(),
        });
    }
    if job.is_service() && job.live().any(|live| live.draining && !live.has_volumes) {
        parts.push("moving instances off a draining agent".to_owned());
    } else if job.is_service() && job.live().any(|it| it.draining && it.killed.is_none()) {
        parts.push("an instance on a draining agent runs until the others are ready".to_owned());
    }
    if let surplus @ 1.. = kept_surplus(job).count() {
        parts.push(format!(
            "surplus instances ({surplus}) run until the others are ready"
        ));
    }
    let waits_for_agent = |live: &Live| live.has_volumes && live.lost_since().is_some();
    let mut runs = job.used_runs();
    if let Some((index, _)) = runs.find(|(_, run)| run.live.as_ref().is_some_and(waits_for_agent)) {
        parts.push(format!(
            "instance {index} has its volumes on an agent without contact and waits for it; if \
             its data is lost, 'caprock job detach {} {index}' starts it elsewhere with empty \
             volumes",
            job.spec.name
        ));
    }
    parts.extend(eviction_reason(job, explainer));
    parts.extend(explainer.why_waiting(job).or_else(|| retry_reason(job)));
    if parts.is_empty() && unreachable(job).is_some() {
        parts.push("no contact with an agent: see 'caprock agent list'".to_owned());
    }
    parts.join("; ")
}

/// Says why tasks were evicted that have not started again.
fn eviction_reason(job: &Job, explainer: &Explainer<'_>) -> Option<String> {
    // A gang that is being stopped has its own explanation.
    if !job.spec.preemptible || (job.spec.gang && job.live().next().is_some()) {
        return None;
    }
    let open = job.runs.iter().filter(|run| run.outcome.is_none());
    let mut evictions = open.filter_map(|run| {
        run.eviction
            .as_ref()
            .filter(|it| run.next_number() - 1 == it.number)
    });
    let cause = evictions.find_map(|eviction| match (eviction.for_job, &eviction.for_role) {
        (Some(id), _) => Some(explainer.say(Reason::EvictedFor(id))),
        (None, Some(role)) => Some(explainer.say(Reason::EvictedForRole(role))),
        (None, None) => eviction.by_agent.then(|| eviction.reason.clone()),
    });
    cause.map(|cause| format!("tasks were {cause}"))
}

fn retry_reason(job: &Job) -> Option<String> {
    let is_delayed = |run: &&Run| run.not_before.is_some() && run.live.is_none();
    let last = job.runs.iter().rfind(is_delayed)?.attempts.last()?;
    Some(match last.message.is_empty() {
        true => format!("retrying after {}", last.text()),
        false => format!("retrying after: {}", last.message),
    })
}

fn schedule_reason(job: &Job) -> String {
    let log = &job.schedule;
    let mut parts = Vec::new();
    if log.paused {
        parts.push("paused".to_owned());
    }
    if !log.skip_reason.is_empty() {
        parts.push(format!("skipped the last run: {}", log.skip_reason));
    }
    match log.failed {
        0 => {}
        1 => parts.push(format!("the last run failed ({})", log.failure)),
        count => parts.push(format!("the last {count} runs failed ({})", log.failure)),
    }
    parts.join("; ")
}

fn schedule(job: &Job) -> Option<Schedule> {
    job.is_scheduled().then(|| Schedule {
        id: job.id,
        paused: job.schedule.paused,
        next_starts: job.next_starts(NEXT_STARTS),
        time_zone_release: (job.zone_rules.as_ref()).map(|it| it.release.as_str().to_owned()),
        skipped: job.schedule.skipped,
        failed: job.schedule.failed,
        reason: schedule_reason(job),
    })
}

fn rollout(job: &Job) -> Rollout {
    let runs = || job.used_runs().map(|(_, run)| run);
    let ready = runs().filter(|run| run.serves(job.version)).count();
    let desired = runs().count();
    let state = if job.phase == Phase::Blocked || job.pending.is_some() {
        RolloutState::Blocked
    } else if job.phase != Phase::Active || !job.update_failed.is_empty() {
        RolloutState::Failed
    } else {
        job.progress_state()
    };
    let promoted = job.fallback.as_ref().filter(|_| job.awaits_promotion());
    Rollout {
        state,
        ready,
        desired,
        promoted_version: promoted.map(|old| old.version),
    }
}

fn history(job: &Job) -> Vec<VersionSummary> {
    let before = std::iter::once(None).chain(job.history.values().map(Some));
    let summary = |((number, version), before): ((&u32, &Version), Option<&Version>)| {
        let state = match (*number == job.version, version.failure.is_empty()) {
            (true, _) => "current",
            (_, false) => "rolled back",
            _ if version.deployed => "deployed",
            _ => "superseded",
        };
        let changes = before.map(|before| changed_fields(&before.spec, &version.spec));
        VersionSummary {
            version: *number,
            created_at: version.created_at,
            state: state.to_owned(),
            changes: changes.unwrap_or_default(),
            failure: version.failure.clone(),
        }
    };
    job.history.iter().zip(before).map(summary).collect()
}

/// Lists the names of the changed fields. Values are omitted, because fields such as `env` may hold
/// secrets.
fn changed_fields(old: &Spec, new: &Spec) -> Vec<String> {
    let (old, new) = (serde_json::json!(old), serde_json::json!(new));
    let objects = [&old, &new].into_iter().filter_map(|spec| spec.as_object());
    let names = objects.flat_map(|fields| fields.keys());
    let changed = names.filter(|name| old.get(name.as_str()) != new.get(name.as_str()));
    let changed: BTreeSet<&String> = changed.collect();
    changed.into_iter().cloned().collect()
}

/// Counts the instances that fail a check while no other version serves in their place.
fn unhealthy(job: &Job) -> Option<usize> {
    let fails = |task: &Live| {
        let reason = task.unready().map(|it| it.reason);
        matches!(
            reason,
            Some(readiness::Reason::CheckFailing | readiness::Reason::SidecarFailing)
        )
    };
    let runs = job.used_runs().take_while(|_| job.is_service());
    let runs = runs.filter(|(_, run)| run.tasks().any(fails) && !run.tasks().any(Live::is_healthy));
    Some(runs.count()).filter(|count| *count > 0)
}

/// Counts the runs that have tasks, but contact with none of them.
fn unreachable(job: &Job) -> Option<usize> {
    let open = job.used_runs().filter(|(_, run)| run.outcome.is_none());
    let placed = open.filter(|(_, run)| run.tasks().next().is_some());
    let lost = placed.filter(|(_, run)| !run.tasks().any(Live::has_contact));
    Some(lost.count()).filter(|count| *count > 0)
}

fn counts(job: &Job) -> Counts {
    let mut counts = Counts::default();
    if let Some(totals) = job.expired {
        return Counts {
            succeeded: totals.succeeded,
            failed: totals.failed,
            cancelled: totals.cancelled,
            ..counts
        };
    }
    for (_, run) in job.used_runs() {
        let place = match run.outcome {
            Some(Outcome::Succeeded) => &mut counts.succeeded,
            Some(Outcome::Failed) => &mut counts.failed,
            Some(Outcome::Cancelled) => &mut counts.cancelled,
            None if run.tasks().next().is_some() => &mut counts.running,
            None => &mut counts.waiting,
        };
        *place += 1;
    }
    counts
}

/// Returns the surplus runs that are still serving.
fn kept_surplus(job: &Job) -> impl Iterator<Item = (Index, &Run)> {
    job.surplus_runs()
        .filter(|(_, run)| run.kept().next().is_some())
}

fn tasks(job: &Job, explainer: &Explainer<'_>) -> Vec<Task> {
    let mut tasks = Vec::new();
    for (index, run) in job.used_runs().chain(kept_surplus(job)) {
        let index = Index(job.spec.task_index(index));
        tasks.push(task(index, run, explainer));
        // The entry of a run has room for its live task and for one other.
        tasks.extend(run.previous.iter().skip(1).map(|other| {
            let live = Some(other.clone());
            task(
                index,
                &Run {
                    live,
                    ..Run::default()
                },
                explainer,
            )
        }));
    }
    tasks
}

//! Builds the responses of `GET /jobs` from the state of the runner, for one reader.

pub(super) mod excerpt;
pub(super) mod explain;
mod filter;
mod inputs;
mod log;
mod obstacle;
pub(super) mod published;
pub(super) mod reason;
pub(super) mod samples;
mod task;
mod timeline;

use std::collections::BTreeSet;

use caprock_jobs::spec::{IndexSet, Spec};
use caprock_jobs::view::{
    Counts, Detail, JobKind, Queue, Rollout, RolloutState, Schedule, State, Summary, Task,
    VersionState, VersionSummary,
};
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;
use caprock_registry::readiness;

use crate::job::{Job, Kind, Live, Outcome, Phase, Readiness, Run, Version};
use crate::runner::{Explainer, Jobs, Refusal};
use excerpt::Selection;
use obstacle::visible_obstacle;
use reason::{Reader, Reason};
use task::task;

/// How many upcoming start times of a schedule are shown.
const NEXT_STARTS: usize = 3;
/// The reason of a job names at most this many tasks on agents without contact.
const STUCK_NAMED_MAX: usize = 64;
const EXPIRED: &str = "only the outcome is kept, because many jobs have finished since this one";

/// The jobs that have details, without a summary of each job in a long queue.
#[derive(Debug, Default)]
pub struct Census {
    /// The unfinished services, the stalled schedules and the failed jobs, oldest first.
    pub listed: Vec<Summary>,
    /// The numbers of the other jobs by state.
    pub others: Vec<(State, usize)>,
}

impl Jobs {
    /// Lists the jobs by ID. If `all` is set, the finished jobs that have details are included.
    pub fn list(&self, all: bool) -> Vec<Summary> {
        self.list_for(&Explainer::new(self), all, |_| true)
    }

    pub(crate) fn list_for(
        &self,
        explainer: &Explainer<'_>,
        all: bool,
        is_visible: impl Fn(&Spec) -> bool,
    ) -> Vec<Summary> {
        let is_listed = |job: &&Job| !job.phase.is_finished() || (all && job.expired.is_none());
        let jobs = self.jobs.values().filter(is_listed);
        summaries(jobs.filter(|job| is_visible(&job.spec)), explainer)
    }

    /// Returns the unfinished services, the stalled schedules and the jobs that have failed since
    /// this time. Unlike [`Jobs::list`], it does not explain a long queue.
    pub fn services_and_failures(&self, since: Millis) -> Vec<Summary> {
        summaries(self.jobs.suspects(since), &Explainer::new(self))
    }

    pub(crate) fn census_for(
        &self,
        explainer: &Explainer<'_>,
        is_visible: impl Fn(&Spec) -> bool,
    ) -> Census {
        let mut census = Census::default();
        let jobs = self.jobs.values().filter(|job| job.expired.is_none());
        for job in jobs.filter(|job| is_visible(&job.spec)) {
            if may_be_troubled(job) {
                census.listed.push(summary(job, explainer));
                continue;
            }
            let state = state(job, &counts(job));
            match census.others.iter_mut().find(|it| it.0 == state) {
                Some((_, count)) => *count += 1,
                None => census.others.push((state, 1)),
            }
        }
        census
    }

    /// Returns one job with its tasks.
    ///
    /// # Errors
    /// There is no such job.
    pub fn detail(&self, text: &str) -> Result<Detail, Refusal> {
        self.detail_for(Reader::Cluster, text, Selection::All)
    }

    /// A batch job shows only the selected runs, and their attempts.
    pub(crate) fn detail_for(
        &self,
        reader: Reader<'_>,
        text: &str,
        selection: Selection,
    ) -> Result<Detail, Refusal> {
        let id = self.find(text)?;
        let job = self.jobs.get(&id);
        let job = job.ok_or_else(|| Refusal::Unknown(text.to_owned()))?;
        let explainer = Explainer::new(self).for_reader(reader);
        let excerpt = excerpt::of(job, selection, &explainer);
        let results = (self.store).shown(job, excerpt.as_ref().map(|it| it.0.as_slice()));
        let (runs, timeline) = excerpt.unwrap_or_else(|| {
            (
                tasks(job, &explainer),
                timeline::timeline(job.attempts(), &explainer),
            )
        });
        let checkpoint = self.store.note_on_checkpoint(job, &results);
        Ok(Detail {
            summary: summary(job, &explainer),
            framework_id: self.framework_id(),
            after: job.after.iter().map(|dependency| dependency.job).collect(),
            inputs: self.jobs.resolved_inputs(id, &job.spec),
            expected_ms: self.queue.expected(job).filter(|_| !job.is_service()),
            version: job.version,
            revision: self.preconditions().revision(id),
            details_expired: job.expired.is_some(),
            spec: (*job.spec).clone(),
            runs,
            timeline,
            cancelled_by: job.timeline.cancelled_by.clone(),
            rollout: job.is_service().then(|| rollout(job)),
            history: history(job, self),
            deployments: job.deployments.iter().cloned().collect(),
            schedule: self
                .jobs
                .get(&job.started_by.unwrap_or(id))
                .and_then(schedule),
            volumes: match self.mode.is_copy {
                true => Vec::new(),
                false => self.volumes_of_service(id),
            },
            results,
            // The runner does not know unreachable agents, so the API adds these.
            hostnames: [].into(),
            notes: match job.expired {
                Some(_) => [EXPIRED.to_owned()]
                    .into_iter()
                    .chain(self.store.note(job))
                    .collect(),
                None => {
                    let notes = self.secrets.notes(job, &self.clock).into_iter();
                    let notes = notes.chain(job.note_on_earlier_limits());
                    let notes = notes.chain(self.store.note(job)).chain(checkpoint);
                    notes.chain(self.note_on_kept_room(job)).collect()
                }
            },
        })
    }

    /// Adds the position, the expected start and the obstacle to the summaries of waiting jobs. It
    /// is a step of its own, because its cost grows with the queue even for one job.
    pub(crate) fn add_outlooks(&self, reader: Reader<'_>, summaries: &mut [Summary]) {
        let explainer = Explainer::new(self).for_reader(reader);
        for summary in summaries {
            if let Some(job) = self.jobs.get(&summary.id) {
                add_outlook(summary, job, &explainer);
            }
        }
    }

    /// Returns a summary of the queue.
    pub fn queue(&self) -> Queue {
        let counts = self.jobs.unfinished().map(counts);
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

pub(super) fn may_be_troubled(job: &Job) -> bool {
    (job.phase == Phase::Failed && job.expired.is_none())
        || (job.is_service() && !job.phase.is_finished())
        || job.skipped_runs().is_some()
        || job.silent_writer().is_some()
}

fn add_outlook(summary: &mut Summary, job: &Job, explainer: &Explainer<'_>) {
    if let Some(outlook) = explainer.outlook(job) {
        summary.position = Some(outlook.position);
        // An array that runs has started. Its next task follows whichever of its own ends first.
        let has_started = job.spec.is_batch() && !job.spec.gang && job.live().next().is_some();
        summary.expected_start = outlook.expected_start.filter(|_| !has_started);
        summary.obstacle = outlook.obstacle.map(|it| visible_obstacle(it, explainer));
    }
}

pub(super) fn summary_with_outlook(job: &Job, explainer: &Explainer<'_>) -> Summary {
    let mut summary = summary(job, explainer);
    add_outlook(&mut summary, job, explainer);
    summary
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

/// Counts the jobs first, because summaries are large. A list that grew step by step would spend
/// half of its time on moving them to new memory.
fn summaries<'a>(jobs: impl Iterator<Item = &'a Job>, explainer: &Explainer<'_>) -> Vec<Summary> {
    let jobs = Vec::from_iter(jobs);
    jobs.iter().map(|job| summary(job, explainer)).collect()
}

fn summary(job: &Job, explainer: &Explainer<'_>) -> Summary {
    let tasks = counts(job);
    let state = state(job, &tasks);
    let kind = JobKind::of(&job.spec);
    let (reason, crashes) = (
        reason(job, explainer),
        timeline::crashes_of(job, explainer.now()),
    );
    Summary {
        id: job.id,
        name: job.spec.name.clone(),
        kind,
        state,
        user: job.spec.user.clone(),
        principal: job.principal.clone(),
        on_behalf_of: job.on_behalf_of.clone(),
        team: job.spec.team().map(str::to_owned),
        priority: job.spec.priority,
        submitted_at: job.submitted_at,
        ended_at: job.ended_at,
        unneeded: job.is_unneeded,
        reason: match &crashes {
            Some(crashes) => timeline::describe_crashes(crashes, &reason),
            None => reason,
        },
        crashes,
        tasks,
        unhealthy: unhealthy(job),
        unreachable: unreachable(job),
        awaited_agent: job.silent_writer().map(|task| task.agent.id.clone()),
        on_hold: job.is_on_hold && !job.phase.is_finished(),
        position: None,
        expected_start: None,
        obstacle: None,
        next_start: job.next_start,
        skipped_runs: job.skipped_runs(),
        started_by: job.started_by,
        labels: job.spec.labels.clone(),
    }
}

fn reason(job: &Job, explainer: &Explainer<'_>) -> String {
    if job.phase.is_finished() {
        return job.reason.clone();
    }
    if let Some(trouble) = explainer
        .trouble()
        .or_else(|| explainer.why_quarantined(job))
    {
        return trouble;
    }
    if job.is_on_hold && job.phase != Phase::Cancelling {
        let release = format!("'caprock job release {}'", job.id);
        return match &job.held_by {
            Some(name) => format!("on hold until an administrator runs {release}; held by {name}"),
            None => format!("on hold until {release}"),
        };
    }
    let blockers = || {
        let describe = |id: &JobId| match job.awaited_readiness(*id) {
            Some(Readiness::Started(_)) => format!("{id} to start"),
            Some(_) => format!("{id} to be ready"),
            None => id.to_string(),
        };
        let ids: Vec<String> = job.blockers.keys().map(describe).collect();
        format!("waiting for job {}", ids.join(", "))
    };
    match job.phase {
        Phase::Blocked => return blockers(),
        Phase::Active => {}
        _ => {
            let reason = silent_writer_reason(job).or_else(|| job.why_results_wait());
            return reason.unwrap_or_default();
        }
    }
    let mut parts = Vec::from_iter(job.note_on_failure_limit());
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
    let mut runs = job.placed_runs();
    if let Some((index, _)) = runs.find(|(_, run)| run.live().is_some_and(waits_for_agent)) {
        parts.push(format!(
            "instance {index} has its volumes on an agent without contact and waits for it; if \
             its data is lost, 'caprock job detach {} {index}' starts it elsewhere with empty \
             volumes",
            job.spec.name
        ));
    } else {
        parts.extend(silent_writer_reason(job).or_else(|| silent_member_reason(job)));
    }
    parts.extend(job.why_results_wait());
    parts.extend(eviction_reason(job, explainer));
    parts.extend(explainer.why_waiting(job).or_else(|| retry_reason(job)));
    if parts.is_empty() && unreachable(job).is_some() {
        parts.push("no contact with an agent: see 'caprock agent list'".to_owned());
    }
    parts.extend(stuck_task_advice(job));
    parts.join("; ")
}

/// Says how the owner of a batch job ends the wait for an agent without contact.
fn stuck_task_advice(job: &Job) -> Option<String> {
    if job.is_service() || job.spec.waits_for_agents() {
        return None;
    }
    let stuck = job
        .placed_runs()
        .filter(|(_, run)| run.stuck_task().is_some());
    let stuck = stuck.map(|(index, _)| job.spec.task_index(index));
    let indexes = IndexSet::of(stuck.take(STUCK_NAMED_MAX).collect())?;
    Some(format!(
        "if the machine is dead, 'caprock job retry {} --index {indexes}' continues elsewhere",
        job.id
    ))
}

/// Says that a single writer waits for an agent without contact, and what ends the wait.
fn silent_writer_reason(job: &Job) -> Option<String> {
    let task = job.silent_writer()?;
    let agent = &task.agent.id;
    Some(format!(
        "task {} must not run twice, and waits for its agent; if that machine is off, an operator \
         runs 'caprock agent gone {agent}'",
        task.task
    ))
}

/// Says that a gang waits for a task on an agent without contact.
fn silent_member_reason(job: &Job) -> Option<String> {
    let is_silent = |task: &&Live| task.lost_since().is_some() && task.killed.is_none();
    let task = job.live().take_while(|_| job.spec.gang).find(is_silent)?;
    Some(format!(
        "no contact with the agent of task {}; the gang waits for it for up to {}, which \
         'lost_after' sets",
        task.index,
        job.spec.agent_timeout()
    ))
}

/// Says why tasks were evicted that have not started again.
fn eviction_reason(job: &Job, explainer: &Explainer<'_>) -> Option<String> {
    // A gang that is being stopped has its own explanation.
    if !job.spec.preemptible || (job.spec.gang && job.live().next().is_some()) {
        return None;
    }
    let mut evictions = job.runs.with(Kind::Evicted).filter_map(|(_, run)| {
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
    let last = job.runs.last_with(Kind::Delayed)?.attempts.last()?;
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

fn history(job: &Job, jobs: &Jobs) -> Vec<VersionSummary> {
    let before = std::iter::once(None).chain(job.history.values().map(Some));
    let summary = |((number, version), before): ((&u32, &Version), Option<&Version>)| {
        let state = match (*number == job.version, version.failure.is_empty()) {
            (true, _) => VersionState::Current,
            (_, false) => VersionState::RolledBack,
            _ if version.deployed => VersionState::Deployed,
            _ => VersionState::Superseded,
        };
        let changes = before.map(|before| changed_fields(&before.spec, &version.spec));
        VersionSummary {
            version: *number,
            created_at: version.created_at,
            author: version.author.clone(),
            state,
            changes: changes.unwrap_or_default(),
            failure: version.failure.clone(),
            missing_files: jobs.store.why_no_files(&version.spec, &jobs.jobs),
        }
    };
    job.history.iter().zip(before).map(summary).collect()
}

/// Lists the names of the changed fields. Values are omitted, because fields such as `env` may hold
/// secrets.
fn changed_fields(old: &Spec, new: &Spec) -> Vec<String> {
    let inputs = old.reads_other_jobs_than(new).then(|| "inputs".to_owned());
    let (old, new) = (
        serde_json::json!(old),
        serde_json::json!(new.with_checkout_of(old)),
    );
    let objects = [&old, &new].into_iter().filter_map(|spec| spec.as_object());
    let names = objects.flat_map(|fields| fields.keys());
    let changed = names.filter(|name| old.get(name.as_str()) != new.get(name.as_str()));
    let changed: BTreeSet<&String> = changed.chain(&inputs).collect();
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
    let placed = job.placed_runs().filter(|(_, run)| run.outcome.is_none());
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
    // Only a service can have runs that do not count.
    if job.spec.is_batch() {
        let running = job.runs.count(Kind::Running);
        return Counts {
            waiting: job.runs.count(Kind::Unfinished) - running,
            running,
            succeeded: job.runs.count(Kind::Succeeded),
            failed: job.runs.count(Kind::Failed),
            cancelled: job.runs.count(Kind::Cancelled),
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
        tasks.push(Task {
            value: job.spec.value_of(index.0).map(str::to_owned),
            ..task(index, run, explainer)
        });
        // The entry of a run has room for its live task and for one other.
        tasks.extend(run.previous().iter().skip(1).map(|other| {
            let mut alone = Run::default();
            alone.tasks.start(other.clone());
            task(index, &alone, explainer)
        }));
    }
    tasks
}

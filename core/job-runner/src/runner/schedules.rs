//! Scheduled jobs: starting their runs, and recording the runs that are skipped or fail.

use std::collections::BTreeSet;
use std::sync::Arc;

use caprock_jobs::record::Key;
use caprock_jobs::spec::Spec;
use caprock_jobs::spec::cron::Timetable;
use caprock_jobs::spec::zones::{Database, Zones, zone_of};
use caprock_jobs::{JobId, Problem};
use caprock_model::{DurationMs, Millis};
use caprock_registry::Feature;

use super::{Changed, JobTable, Jobs, Refusal, linked};
use crate::job::{Dependency, Job, Outcome, Phase};
use crate::runner::limits::time_limits::within_team_limits;

/// A schedule is stalled once it has skipped this many runs in a row, or one if its runs are at
/// least [`LONG_INTERVAL`] apart. It is normal for a frequent run to overlap the next start.
const SKIPS_MAX: u64 = 3;
const LONG_INTERVAL: DurationMs = DurationMs::from_secs(60 * 60);

/// The reason why a run of a schedule cannot start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NotStarted {
    #[error("the schedule does not exist")]
    NoSchedule,
    #[error("the previous run, job {0}, has not finished")]
    Overlap(JobId),
    #[error("the queue is full")]
    QueueFull,
    #[error(transparent)]
    NoSpace(#[from] Refusal),
}

/// The state of the schedules. Its times are those of the wall clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Schedules {
    /// The next start of each schedule that is active and not paused.
    starts: BTreeSet<(Millis, JobId)>,
    /// Pairs of a schedule and an unfinished job that it started.
    runs: BTreeSet<(JobId, JobId)>,
    pub zones: Zones,
}

impl Schedules {
    /// Computes the next start of a job, which has none unless it is a schedule.
    pub fn update_next_start(&mut self, job: &mut Job) {
        if let Some(previous) = job.next_start.take() {
            self.starts.remove(&(previous, job.id));
        }
        job.zone_rules = None;
        if job.phase == Phase::Active && !job.schedule.paused {
            job.zone_rules = job
                .spec
                .time_zone
                .as_ref()
                .and_then(|it| self.zones.adopt(it));
            job.next_start = timetable(job).and_then(|times| times.after(job.scheduled_to?));
            self.starts
                .extend(job.next_start.map(|next| (next, job.id)));
        }
    }

    /// Rejects a schedule in a zone whose rules this leader does not have.
    pub fn check_zones(&self, specs: &[Spec]) -> Result<(), Refusal> {
        for spec in specs {
            if let Some(Err(error)) = spec.time_zone.as_deref().map(|it| self.zones.check(it)) {
                let (field, text) = ("time_zone", error.to_string());
                let (name, problem) = (spec.name.clone(), Problem { field, text });
                return Err(Refusal::Invalid { name, problem });
            }
        }
        Ok(())
    }

    /// Moves the next starts if there are newer rules for their time zones.
    fn follow_zones(&mut self, jobs: &mut JobTable, changed: &mut Changed) {
        if !self.zones.update() {
            return;
        }
        for (_, id) in self.starts.clone() {
            let job = &mut jobs[&id];
            let old = timetable(job);
            self.update_next_start(job);
            let Some(((old, new), handled)) = old.zip(timetable(job)).zip(job.scheduled_to) else {
                continue;
            };
            // A new schedule has had no start that could repeat.
            let has_started = old.last_until(handled) >= Some(job.submitted_at);
            let moved = old.handed_over(handled, &new);
            if has_started && moved != handled {
                job.scheduled_to = Some(moved);
                changed.insert(Key::Job(id));
                self.update_next_start(job);
            }
        }
    }

    pub fn next_start(&self) -> Option<Millis> {
        self.starts.first().map(|(at, _)| *at)
    }

    /// Pauses or resumes a schedule. The runs that it has missed until `wall` do not start.
    pub fn set_paused(&mut self, job: &mut Job, paused: bool, wall: Millis) {
        if job.schedule.paused != paused {
            job.schedule.paused = paused;
            job.scheduled_to = job.scheduled_to.max(Some(wall));
            self.update_next_start(job);
        }
    }

    /// Lets the schedules that are more than `tolerance` ahead of the clock continue from `wall`.
    pub fn rewind(
        &mut self,
        (wall, tolerance): (Millis, DurationMs),
        jobs: &mut JobTable,
        changed: &mut Changed,
    ) {
        for (_, id) in self.starts.clone() {
            let job = &mut jobs[&id];
            if job.scheduled_to > Some(wall + tolerance) {
                job.scheduled_to = Some(wall);
                changed.insert(Key::Job(id));
                self.update_next_start(job);
            }
        }
    }

    /// Returns the unfinished runs of a schedule.
    pub fn runs_of(&self, id: JobId) -> impl Iterator<Item = JobId> {
        linked(&self.runs, id)
    }

    /// Records an unfinished job, if a schedule has started it.
    pub fn note_run(&mut self, job: &Job) {
        self.runs
            .extend(job.started_by.map(|parent| (parent, job.id)));
    }

    /// Reverses [`Self::note_run`].
    pub fn forget_run(&mut self, job: &Job) {
        if let Some(parent) = job.started_by {
            self.runs.remove(&(parent, job.id));
        }
    }

    /// Records the result of a job in the schedule that has started it, if there is one. There it
    /// outlives the history.
    pub fn note_result(&mut self, id: JobId, jobs: &mut JobTable, changed: &mut Changed) {
        let Some(parent) = jobs[&id].started_by else {
            return;
        };
        self.runs.remove(&(parent, id));
        if let Some(job) = jobs.get_mut(&parent)
            && std::mem::take(&mut job.schedule.skipped_in_a_row) > 0
        {
            changed.insert(Key::Job(parent));
        }
        let run = &jobs[&id];
        let failure = match run.phase {
            Phase::Failed => Some(format!("job {id}: {}", run.reason)),
            Phase::Succeeded => None,
            _ => return,
        };
        // A run can outlive a schedule that was cancelled.
        let Some(log) = jobs.get_mut(&parent).map(|job| &mut job.schedule) else {
            return;
        };
        if failure.is_some() || log.failed > 0 {
            log.failed = failure.as_ref().map_or(0, |_| log.failed + 1);
            log.failure = failure.unwrap_or_default();
            changed.insert(Key::Job(parent));
        }
    }
}

impl Jobs {
    /// Supplies the time zones of this machine. They apply if they are newer than the cluster's.
    pub fn set_time_zones(&mut self, database: Arc<Database>) {
        self.schedules.zones.set_database(database);
    }

    /// Starts the schedules that are due. If several start times were missed, only one run starts.
    pub(crate) fn start_scheduled(&mut self, now: Millis) {
        let wall = self.clock.wall_time(now);
        (self.schedules).follow_zones(&mut self.jobs, &mut self.changed);
        let zones = self.schedules.zones.take_unwritten();
        self.changed.extend(zones.into_iter().map(Key::Zone));
        while let Some((at, id)) = self.schedules.starts.first().copied()
            && at <= wall
        {
            self.schedules.starts.pop_first();
            self.start_due_inputs(now, id);
            self.start_due(now, (at, id));
        }
    }

    /// Starts a schedule that is due, and that the caller has removed from the next starts.
    fn start_due(&mut self, now: Millis, (at, id): (Millis, JobId)) {
        let wall = self.clock.wall_time(now);
        let started = self.add_run(now, id);
        let job = &mut self.jobs[&id];
        let due = timetable(job).and_then(|times| times.last_until(wall));
        job.scheduled_to = Some(due.unwrap_or(at).max(at));
        job.note_start(&started);
        self.changed.insert(Key::Job(id));
        self.schedules.update_next_start(job);
    }

    /// Starts the due schedules that one follows, each after those that it follows itself. If two
    /// run at 03:00, or after an outage, the reader would otherwise get the data of the day before.
    fn start_due_inputs(&mut self, now: Millis, id: JobId) {
        let mut path = self.take_due_input(now, id).into_iter().collect::<Vec<_>>();
        while let Some(last) = path.last().copied() {
            if let Some(next) = self.take_due_input(now, last.1) {
                path.push(next);
                continue;
            }
            path.pop();
            self.start_due(now, last);
            if path.is_empty() {
                path.extend(self.take_due_input(now, id));
            }
        }
    }

    /// Removes a due schedule that this one follows from the next starts.
    fn take_due_input(&mut self, now: Millis, id: JobId) -> Option<(Millis, JobId)> {
        let wall = self.clock.wall_time(now);
        let followed = self.jobs.followed(id, &self.jobs.get(&id)?.spec);
        let inputs = followed.iter();
        let inputs = inputs.filter_map(|(_, key)| self.jobs.schedule_called(key));
        let mut starts = inputs.filter_map(|it| Some((it.next_start?, it.id)));
        starts.find(|start| start.0 <= wall && self.schedules.starts.remove(start))
    }

    /// Replaces the runs of changed schedules that have done nothing and only wait, with runs of
    /// the new definitions. If they could never start, they would block a schedule permanently.
    pub(crate) fn replace_waiting_runs(&mut self, now: Millis, ids: &[JobId]) {
        let mut open = BTreeSet::from_iter(ids.iter().flat_map(|id| self.outdated_runs(*id)));
        // A run that waits for a replaced one has to read its successor. It has the higher ID.
        let mut replaced = Vec::new();
        while let Some(run) = open.pop_first() {
            let readers = self.dependents.of(run);
            open.extend(readers.filter(|it| self.jobs[it].started_by.is_some()));
            replaced.push(run);
        }
        let mut schedules = Vec::new();
        for run in replaced.into_iter().rev() {
            let schedule = self.jobs[&run].started_by;
            schedules.extend(schedule.filter(|it| !schedules.contains(it)));
            self.cancel_id(now, run, false);
        }
        for id in schedules.into_iter().rev() {
            if self.jobs.get(&id).is_some_and(Job::is_updatable) {
                self.make_up_for_run(now, id);
            }
        }
    }

    /// Returns the runs of a schedule that only wait, and have an earlier definition.
    fn outdated_runs(&self, id: JobId) -> Vec<JobId> {
        // Before the runner knows its tasks, every run appears to wait.
        let parent = self.jobs.get(&id).filter(|_| self.hosts.are_known);
        let Some(parent) = parent.filter(|it| it.is_scheduled()) else {
            return Vec::new();
        };
        let spec = within_team_limits(parent.spec_of_runs(), &self.teams);
        let followed = self.jobs.followed(id, &parent.spec);
        let is_current = |run: &Job| {
            let mut spec = spec.clone();
            // Each run has looked up these inputs for itself.
            for (position, _) in &followed {
                let own = run.spec.input_jobs().nth(*position);
                if let Some((sources, own)) = spec.sources.as_mut().zip(own) {
                    sources.inputs[*position] = own;
                }
            }
            run.spec.with_checkout_of(&spec) == spec
        };
        let is_waiting = |run: &&Job| {
            matches!(run.phase, Phase::Active | Phase::Blocked)
                && !run.is_on_hold
                && !is_current(run)
                && run.live().next().is_none()
                && run
                    .runs
                    .iter()
                    .all(|it| it.outcome != Some(Outcome::Succeeded))
        };
        let runs = self.schedules.runs_of(id).map(|run| &self.jobs[&run]);
        runs.filter(is_waiting).map(|run| run.id).collect()
    }

    /// Starts a run in the place of one that has not happened, or records why it is skipped.
    pub(crate) fn make_up_for_run(&mut self, now: Millis, id: JobId) {
        let started = self.start_run(now, id);
        if let Some(job) = self.jobs.get_mut(&id) {
            job.note_start(&started);
            self.changed.insert(Key::Job(id));
        }
    }

    /// Starts one run of a schedule. Returns its ID, or the reason why it cannot start.
    pub(crate) fn start_run(&mut self, now: Millis, id: JobId) -> Result<JobId, NotStarted> {
        self.start_due_inputs(now, id);
        self.add_run(now, id)
    }

    /// A run that cannot get an input fails instead of being skipped, so that its owner notices.
    fn add_run(&mut self, now: Millis, id: JobId) -> Result<JobId, NotStarted> {
        let parent = self.jobs.get(&id).ok_or(NotStarted::NoSchedule)?;
        if let Some(running) = self.schedules.runs_of(id).next()
            && parent.spec.overlap != Some(true)
        {
            return Err(NotStarted::Overlap(running));
        }
        let mut spec = within_team_limits(parent.spec_of_runs(), &self.teams);
        let inputs = self.follow_inputs(parent, &mut spec);
        let is_open = |it: &Dependency| !self.jobs[&it.job].phase.is_finished();
        let waits = inputs.failure.is_some() || inputs.after.iter().any(is_open);
        let is_recorded =
            !spec.results.is_empty() && Feature::FollowedSchedules.is_in(self.mode.revision());
        let child = Job {
            phase: if waits { Phase::Blocked } else { Phase::Active },
            after: inputs.after,
            principal: parent.principal.clone(),
            on_behalf_of: parent.on_behalf_of.clone(),
            started_by: Some(id),
            ..Job::new(Arc::new(spec), now)
        };
        // A run may have outlived an earlier schedule of this name.
        if child.spec.is_single_writer()
            && let Some(other) = self.predecessors_of(&child, JobId::MAX).first()
        {
            return Err(NotStarted::Overlap(other.job));
        }
        if self.check_limits(&child.owner(), 1, child.width()).is_err() {
            return Err(NotStarted::QueueFull);
        }
        self.sizes
            .take_space(&self.jobs, &self.live, std::slice::from_ref(&child))?;
        self.add(now, child);
        let run = self.common.last_id;
        let log = &mut self.jobs[&id].schedule;
        // A run that a user starts makes up for a skipped one.
        log.skip_reason.clear();
        log.last_run = is_recorded.then_some(run);
        self.changed.insert(Key::Job(id));
        match inputs.failure {
            Some(reason) => self.end_blocked(now, run, reason),
            None => self.dependents.link(&mut self.jobs, run),
        }
        Ok(run)
    }
}

impl Job {
    fn spec_of_runs(&self) -> Spec {
        let mut spec = Spec::clone(&self.spec);
        (spec.schedule, spec.time_zone) = (None, None);
        // Only a stated `overlap: false` makes the runs single writers. By default, a dead machine
        // must not stop the schedule.
        spec.overlap.take_if(|overlap| *overlap);
        spec.after.clear();
        spec
    }

    fn note_start(&mut self, started: &Result<JobId, NotStarted>) {
        let reason = started.as_ref().err().map(ToString::to_string);
        self.schedule.skipped += u64::from(reason.is_some());
        self.schedule.skipped_in_a_row = match started {
            Ok(_) => 0,
            Err(_) => self.schedule.skipped_in_a_row + 1,
        };
        self.schedule.skip_reason = reason.unwrap_or_default();
    }

    /// Returns how many runs in a row a schedule has skipped, if it is stalled.
    pub(crate) fn skipped_runs(&self) -> Option<u64> {
        let is_rare = self.next_start?.since(self.scheduled_to?) >= LONG_INTERVAL;
        let skipped = self.schedule.skipped_in_a_row;
        (skipped >= SKIPS_MAX || (skipped > 0 && is_rare)).then_some(skipped)
    }

    /// Returns the next start times of a schedule.
    pub(crate) fn next_starts(&self, count: usize) -> Vec<Millis> {
        let times = timetable(self);
        let starts = std::iter::successors(self.next_start, |at| times.as_ref()?.after(*at));
        starts.take(count).collect()
    }
}

fn timetable(job: &Job) -> Option<Timetable> {
    let schedule = job.spec.schedule.as_deref()?;
    // The expression and the zone were validated at submission.
    let zone = zone_of(job.spec.time_zone.as_deref(), job.zone_rules.as_deref())?;
    Timetable::parse(schedule, zone).ok()
}

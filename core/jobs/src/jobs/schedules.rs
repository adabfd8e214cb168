//! Scheduled jobs: starting their runs, and recording the runs that are skipped or fail.

use std::sync::Arc;

use caprock_model::Millis;

use super::{Jobs, Refusal, linked};
use crate::cron::Timetable;
use crate::job::{Job, JobId, Outcome, Phase};
use crate::record::Key;
use crate::spec::Spec;

/// The reason why a run of a schedule cannot start.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotStarted {
    #[error("the schedule does not exist")]
    NoSchedule,
    #[error("the previous run, job {0}, has not finished")]
    Overlap(JobId),
    #[error("the queue is full")]
    QueueFull,
    #[error(transparent)]
    NoSpace(#[from] Refusal),
}

impl Jobs {
    /// Computes the next start of a schedule.
    pub(super) fn plan_start(&mut self, id: JobId) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if let Some(planned) = job.next_start.take() {
            self.starts.remove(&(planned, id));
        }
        if job.phase == Phase::Active && !job.schedule.paused {
            job.next_start = timetable(job).and_then(|times| times.after(job.scheduled_to?));
            self.starts.extend(job.next_start.map(|next| (next, id)));
        }
    }

    /// Starts the schedules that are due. If several start times were missed, only one run starts.
    pub(super) fn start_scheduled(&mut self, now: Millis) {
        let wall = self.wall_time(now);
        while let Some((at, id)) = self.starts.first().copied()
            && at <= wall
        {
            self.starts.pop_first();
            let started = self.start_run(now, id);
            let Some(job) = self.jobs.get_mut(&id) else {
                continue;
            };
            let due = timetable(job).and_then(|times| times.last_until(wall));
            job.scheduled_to = Some(due.unwrap_or(at).max(at));
            job.note_start(&started);
            self.changed.insert(Key::Job(id));
            self.plan_start(id);
        }
    }

    /// Replaces the runs of a changed schedule that have achieved nothing and only wait, with a run
    /// of the new definition. If they could never start, they would block it permanently.
    pub(super) fn replace_waiting_runs(&mut self, now: Millis, id: JobId) {
        // Before the runner knows its tasks, every run appears to wait.
        let parent = self.jobs.get(&id).filter(|_| self.hosts.are_known);
        let Some(spec) = parent.filter(|it| it.is_scheduled()).map(Job::spec_of_runs) else {
            return;
        };
        let is_waiting = |run: &&Job| {
            run.phase == Phase::Active
                && *run.spec != spec
                && run.live().next().is_none()
                && run
                    .runs
                    .iter()
                    .all(|it| it.outcome != Some(Outcome::Succeeded))
        };
        let runs = linked(&self.children, id).filter_map(|run| self.jobs.get(&run));
        let waiting: Vec<JobId> = runs.filter(is_waiting).map(|run| run.id).collect();
        if waiting.is_empty() {
            return;
        }
        for run in waiting {
            self.cancel_id(now, run, false);
        }
        self.make_up_for_run(now, id);
    }

    /// Starts a run in the place of one that has not happened, or records why it is skipped.
    pub(super) fn make_up_for_run(&mut self, now: Millis, id: JobId) {
        let started = self.start_run(now, id);
        if let Some(job) = self.jobs.get_mut(&id) {
            job.note_start(&started);
            self.changed.insert(Key::Job(id));
        }
    }

    /// Starts one run of a schedule. Returns its ID, or the reason why it cannot start.
    pub(super) fn start_run(&mut self, now: Millis, id: JobId) -> Result<JobId, NotStarted> {
        let parent = self.jobs.get(&id).ok_or(NotStarted::NoSchedule)?;
        if let Some(running) = linked(&self.children, id).next()
            && !parent.spec.overlap
        {
            return Err(NotStarted::Overlap(running));
        }
        let child = Job {
            principal: parent.principal.clone(),
            started_by: Some(id),
            ..Job::new(Arc::new(parent.spec_of_runs()), now)
        };
        if self.check_limits(&child.owner(), 1, child.width()).is_err() {
            return Err(NotStarted::QueueFull);
        }
        self.take_space(std::slice::from_ref(&child))?;
        self.add(now, child);
        Ok(self.common.last_id)
    }

    /// Records the result of a run in its schedule, where it outlives the job history.
    pub(super) fn scheduled_run_finished(&mut self, parent: JobId, id: JobId) {
        self.children.remove(&(parent, id));
        let failure = match self.jobs.get(&id) {
            Some(run) if run.phase == Phase::Failed => Some(format!("job {id}: {}", run.reason)),
            Some(run) if run.phase == Phase::Succeeded => None,
            _ => return,
        };
        let Some(log) = self.jobs.get_mut(&parent).map(|job| &mut job.schedule) else {
            return;
        };
        if failure.is_some() || log.failed > 0 {
            log.failed = failure.as_ref().map_or(0, |_| log.failed + 1);
            log.failure = failure.unwrap_or_default();
            self.changed.insert(Key::Job(parent));
        }
    }
}

impl Job {
    fn spec_of_runs(&self) -> Spec {
        let mut spec = Spec::clone(&self.spec);
        (spec.schedule, spec.time_zone, spec.overlap) = (None, None, false);
        spec
    }

    fn note_start(&mut self, started: &Result<JobId, NotStarted>) {
        let reason = started.as_ref().err().map(ToString::to_string);
        self.schedule.skipped += u64::from(reason.is_some());
        self.schedule.skip_reason = reason.unwrap_or_default();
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
    // The expression was validated at submission.
    Timetable::parse(schedule, job.spec.time_zone.as_deref()).ok()
}

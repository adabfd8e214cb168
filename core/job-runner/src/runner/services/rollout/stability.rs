//! Decides when an instance has been healthy for long enough to count as ready.

use caprock_jobs::record::Key;
use caprock_jobs::spec::Service;
use caprock_jobs::{Index, JobId};
use caprock_model::{DurationMs, Millis};

use crate::job::{Job, Live, Phase, Run};
use crate::runner::Jobs;
use crate::runner::lifecycle::end::STEADY;

impl Jobs {
    /// Records which instances were cut off, until they have proved themselves again. A replica
    /// that returns has to catch up before an update may stop another, even after a failover.
    pub(super) fn note_returns(&mut self, id: JobId) {
        let job = &mut self.jobs[&id];
        for (index, run) in Index::all().zip(&mut job.runs) {
            let is_unproven = run.kept().next().is_some() && !run.kept().any(|it| it.stable);
            let was_cut_off = is_unproven && (run.was_cut_off || run.kept().any(Live::is_cut_off));
            if std::mem::replace(&mut run.was_cut_off, was_cut_off) != was_cut_off {
                self.changed.insert(Key::Run(id, index));
            }
        }
    }

    /// Marks the adopted instances that have already proved themselves. A new leader answers the
    /// requests that have waited for it before it evaluates any service.
    pub(crate) fn resume_stability(&mut self, now: Millis) {
        for id in self.services.ids() {
            let job = &mut self.jobs[id];
            if let Some(service) = job.spec.service.clone()
                && job.phase == Phase::Active
                && job.is_deployed()
            {
                // The evaluation that follows sets the timer for the other instances.
                job.update_stability(now, &service);
                job.progress.is_resumed = !job.runs.is_empty();
            }
        }
    }
}

impl Live {
    /// An agent that is only looking for the new leader has not been cut off.
    fn is_cut_off(&self) -> bool {
        self.is_withdrawn || self.unreachable_since.is_some()
    }
}

impl Run {
    /// Returns whether a task is healthy, and has proved itself again if it was cut off.
    pub(super) fn can_rely_on(&self, task: &Live) -> bool {
        task.is_healthy() && (task.stable || !self.was_cut_off)
    }

    /// Returns how long an instance of a new version has to be healthy. If the previous one failed
    /// after the minimum, this one has to outlive it, as far as the progress deadline allows.
    fn probation(&self, minimum: DurationMs, deadline: DurationMs) -> DurationMs {
        let failed = self.attempts.last_failure().filter(|_| self.failures > 0);
        // Once a successor has proved itself, or was stopped on purpose, the failure is history.
        let failed = failed.filter(|failed| {
            let mut ended = self.attempts.iter().filter(|it| it.task != failed.task);
            !self.serves(failed.version) && !ended.any(|it| it.started_at > Some(failed.ended_at))
        });
        let lifetime = failed.and_then(|it| Some(it.ended_at.since(it.started_at?)));
        match lifetime.filter(|it| (minimum..STEADY).contains(it)) {
            Some(lifetime) => (minimum + lifetime)
                .min(DurationMs(deadline.0 / 2))
                .max(minimum),
            None => minimum,
        }
    }
}

impl Job {
    /// Marks the instances that have been healthy for long enough. Returns when the next one will.
    pub(super) fn update_stability(&mut self, now: Millis, service: &Service) -> Option<Millis> {
        let minimum = service.min_healthy_time;
        let minimum = minimum.unwrap_or(Service::MIN_HEALTHY_TIME).0;
        let deadline = self.spec.progress_deadline().0;
        let new_version = (!self.is_deployed()).then_some(self.version);
        let mut next = None;
        let tasks = self.runs.iter_mut().flat_map(|run| {
            let probation = run.probation(minimum, deadline);
            let was_cut_off = run.was_cut_off;
            run.tasks_mut()
                .map(move |task| (task, probation, was_cut_off))
        });
        for (task, probation, was_cut_off) in tasks {
            if !task.is_healthy() {
                let passed_checks_at = task.passed_checks_at.filter(|_| !task.is_cut_off());
                task.forget_health();
                task.passed_checks_at = passed_checks_at;
                continue;
            }
            let recorded = if task.checked {
                task.passed_checks_at.take()
            } else {
                task.running_since
            };
            // The report that a new version has crashed may still be on its way to a new leader, so
            // only the time that this leader has seen counts for it.
            let is_new = Some(task.version) == new_version;
            let started = recorded
                .filter(|_| !is_new && !was_cut_off)
                .map_or(now, |at| at.min(now));
            let needed = if is_new { probation } else { minimum };
            let stable_at = *task.healthy_since.get_or_insert(started) + needed;
            task.stable |= stable_at <= now;
            if !task.stable {
                next = Some(next.map_or(stable_at, |next: Millis| next.min(stable_at)));
            }
        }
        next
    }
}

//! Replaces the instances of a service that are outdated or on a draining agent.
//!
//! An instance keeps serving until its replacement has been healthy for `min_healthy_time`. An
//! update is rolled back if its instances keep failing or if it misses its `progress_deadline`.
//! Every decision follows from the current tasks, so a new leader simply continues.

use caprock_model::faults::{self, Fault};
use caprock_model::{DurationMs, Millis};

use super::{Explainer, Jobs};
use crate::job::{Index, JobId, Killed, Live, Phase, Run};
use crate::record::Key;
use crate::spec::Service;

/// The number of consecutive failures of one instance after which an update is rolled back.
pub(crate) const FAILURES_MAX: u32 = 3;
/// A time earlier than any clock reading, so it is always due.
const IMMEDIATELY: Millis = Millis(i64::MIN);

impl Jobs {
    /// Schedules a service for evaluation at the next tick.
    pub(super) fn wake_service(&mut self, id: JobId) {
        self.wake_service_at(id, IMMEDIATELY);
    }

    pub(super) fn wake_service_at(&mut self, id: JobId, at: Millis) {
        let Some(job) = self.jobs.get_mut(&id).filter(|job| job.is_service()) else {
            return;
        };
        let planned = job.progress.wake_at;
        if planned.is_none_or(|planned| at < planned) {
            if let Some(planned) = planned {
                self.services.rollouts.remove(&(planned, id));
            }
            job.progress.wake_at = Some(at);
            self.services.rollouts.insert((at, id));
        }
    }

    /// Evaluates the services that are due. A service that becomes due again during its evaluation
    /// is evaluated at the next tick.
    pub(super) fn advance_rollouts(&mut self, now: Millis) {
        let due = self.services.rollouts.range(..=(now, JobId::MAX));
        let due: Vec<JobId> = due.map(|(_, id)| *id).collect();
        self.services.rollouts = self
            .services
            .rollouts
            .split_off(&(now + DurationMs(1), JobId::MIN));
        for id in due {
            let Some(job) = self.jobs.get_mut(&id) else {
                continue;
            };
            job.progress.wake_at = None;
            if let Some(service) = job.spec.service.clone()
                && job.phase == Phase::Active
            {
                self.pin_to_agents(id);
                self.update_stability(now, id, &service);
                self.assign_stand_ins(id);
                self.restore_spread(now, id);
                let was_settled = self.is_settled(id);
                for index in self.indexes(id) {
                    self.resolve_replacement(now, id, index);
                }
                self.start_replacements(now, id, &service);
                self.stop_surplus(id);
                self.track_progress(now, id, &service);
                // A change can end without a task exiting, and then nothing else checks the spread.
                if !was_settled && self.is_settled(id) {
                    self.wake_service(id);
                }
            }
        }
    }

    fn update_stability(&mut self, now: Millis, id: JobId, service: &Service) {
        let minimum = service.min_healthy_time;
        let minimum = minimum.unwrap_or(Service::MIN_HEALTHY_TIME).0;
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let mut next = None;
        for task in job.runs.iter_mut().flat_map(Run::tasks_mut) {
            if !task.is_healthy() {
                (task.healthy_since, task.stable) = (None, false);
                continue;
            }
            // The registry does not record when a health check first passed.
            let started = task.running_since.filter(|_| !task.checked);
            let started = started.map_or(now, |started| started.min(now));
            let stable_at = *task.healthy_since.get_or_insert(started) + minimum;
            task.stable |= stable_at <= now;
            if !task.stable {
                next = Some(next.map_or(stable_at, |next: Millis| next.min(stable_at)));
            }
        }
        if let Some(next) = next {
            self.wake_service_at(id, next);
        }
    }

    /// Decides whether to keep an instance or its replacement.
    fn resolve_replacement(&mut self, now: Millis, id: JobId, index: Index) {
        let Some(job) = self.jobs.get(&id).filter(|job| !job.is_surplus(index)) else {
            return;
        };
        let Some(run) = self.run(id, index) else {
            return;
        };
        let Some(previous) = &run.previous else {
            return;
        };
        let live = run.live.as_ref();
        let is_obsolete = |task: &Live| job.is_obsolete(index, task);
        // A canary that was rolled back or superseded takes the place of no other instance.
        let is_abandoned =
            |task: &Live| job.is_outdated(index, task) && !job.is_promoted(task.version);
        let is_replaced = live.is_some_and(|live| live.stable && !is_abandoned(live))
            || (previous.version != job.version && job.has_ready_stand_in(index))
            // A lost instance must not keep running beside its successor if its agent returns.
            || (job.stops_first() && previous.overdue && live.is_some());
        let is_reversed = !job.is_outdated(index, previous)
            && !job.is_promoted(previous.version)
            && live.is_some_and(|live| job.is_promoted(live.version) && live.killed.is_none());
        if is_reversed && !job.stops_first() {
            // Scaling has made this a canary's run again, after a promoted task was started in it.
            // That task is now the old instance beside the canary.
            if let Some(run) = self.run_mut(id, index) {
                std::mem::swap(&mut run.live, &mut run.previous);
            }
            self.wake_service(id);
        } else if !is_obsolete(previous) && previous.is_healthy() && live.is_none_or(is_obsolete) {
            // The update was rolled back, or the agent returned, so the instance can stay.
            self.stop_live(id, index);
            self.dequeue(id, index);
            if let Some(run) = self.run_mut(id, index) {
                (run.live, run.not_before) = (run.previous.take(), None);
                self.live.insert((id, index));
            }
        } else if is_replaced && !job.keeps_previous(index) {
            self.stop_previous(id, index);
            self.wake_service(id);
        } else if let Some(live) = live.filter(|live| is_obsolete(live)) {
            // After a failover, the health of a running task may be unknown. Keeping that task is
            // still better than keeping an instance that never started.
            let is_only_one = live.running_since.is_some() && previous.running_since.is_none();
            let is_better = live.is_healthy()
                && job.is_promoted(live.version)
                && !job.is_promoted(previous.version);
            // A promoted instance may still serve although its agent has not reconnected yet.
            let may_serve = previous.running_since.is_some()
                && previous.healthy != Some(false)
                && !previous.overdue
                && job.is_promoted(previous.version)
                && !job.is_promoted(live.version);
            if ((live.is_healthy() || is_only_one) && !previous.is_healthy() && !may_serve)
                || (is_better && live.stable)
            {
                self.stop_previous(id, index);
                self.wake_service(id);
            } else if !is_better {
                // A better task that is not stable yet may still fail, so then both stay for now.
                self.stop_live(id, index);
                self.wait_until(id, index, now, now);
            }
        }
    }

    fn start_replacements(&mut self, now: Millis, id: JobId, service: &Service) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let mut candidates = Vec::new();
        let mut in_flight = 0;
        for (index, run) in job.wanted_runs() {
            let live = run.live.as_ref();
            // Nothing could start in the place of an instance that serves its draining agent.
            let is_leaving = job.spec.every_agent && live.is_some_and(|live| live.draining);
            if is_leaving || (job.keeps_previous(index) && run.is_ready(job.version)) {
                continue;
            }
            let live = live.filter(|live| live.killed.is_none() && run.previous.is_none());
            let obsolete = live.filter(|live| job.is_obsolete(index, live));
            let is_settled = live.is_some_and(|live| live.stable) || obsolete.is_some();
            let is_serving = is_settled && live.is_some_and(Live::is_healthy);
            in_flight += usize::from(!is_serving);
            candidates.extend(obsolete.map(|live| (index, live)));
        }
        if candidates.is_empty() {
            return;
        }
        let mut slots = (service.parallel as usize).saturating_sub(in_flight);
        let cannot_overlap = !self.can_overlap(job);
        let mut replacements = Vec::new();
        for (index, live) in candidates {
            // On a draining agent, stopping the old instance first frees nothing that its
            // replacement could use.
            let stop_first = service.stop_first
                || faults::is(Fault::StopBeforeReplacing)
                || (cannot_overlap && !live.draining)
                || (live.has_volumes && job.target(index).0.is_stateful());
            // Replacing an instance that is down, or starting a replacement before a draining
            // instance stops, does not reduce availability and so needs no slot. A drain also has a
            // deadline. However, an instance whose agent has not reconnected after a failover may
            // still be serving.
            let may_return = stop_first && live.lost_since().is_some();
            let is_down = !live.is_healthy() && !may_return;
            let is_free =
                is_down || (live.draining && !stop_first) || faults::is(Fault::IgnoreParallel);
            if is_free || slots > 0 {
                slots -= usize::from(!is_free);
                replacements.push((index, stop_first));
            }
        }
        for (index, stop_first) in replacements {
            match stop_first {
                true => self.kill_live(id, index, Killed::Replaced),
                false => self.start_replacement(now, id, index),
            }
        }
    }

    /// Queues a new task for a run and keeps its current one until the new one is stable.
    pub(super) fn start_replacement(&mut self, now: Millis, id: JobId, index: Index) {
        if let Some(run) = self.run_mut(id, index) {
            run.previous = run.live.take();
            self.live.remove(&(id, index));
            self.wait_until(id, index, now, now);
        }
    }

    /// Completes an update, or enforces its deadline.
    fn track_progress(&mut self, now: Millis, id: JobId, service: &Service) {
        let limit = service.progress_deadline;
        let limit = limit.unwrap_or(Service::PROGRESS_DEADLINE).0;
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if job.spec.every_agent && !self.hosts.are_known {
            return;
        }
        let runs = job.used_runs();
        let ready = runs.filter(|(_, run)| run.is_ready(job.version)).count();
        if job.awaits_promotion() && job.ready_canaries() == job.canaries() {
            // No deadline applies while the update waits for promotion.
            (job.progress.since, job.progress.stalled) = (None, false);
            return;
        }
        if ready == job.used_runs().count() {
            (job.progress.since, job.progress.stalled) = (None, false);
            let has_completed = job.fallback.take().is_some();
            let version = job.history.get_mut(&job.version);
            if let Some(version) = version.filter(|version| !version.deployed) {
                version.deployed = true;
                self.changed.insert(Key::Version(id, job.version));
            }
            if has_completed {
                self.changed.insert(Key::Job(id));
                // Surplus instances and the spread wait for the end of an update.
                self.wake_service(id);
            }
            return;
        }
        let progress = &mut job.progress;
        if progress.since.is_none() || ready > progress.ready {
            (progress.since, progress.ready) = (Some(now - self.paused), ready);
        }
        let deadline = progress.since.map_or(now, |since| since + self.paused) + limit;
        progress.stalled = deadline <= now;
        if !progress.stalled && !faults::is(Fault::RollBackEarly) {
            self.wake_service_at(id, deadline);
        } else if job.fallback.is_some() {
            let job = self.jobs.get(&id);
            let waiting = job.and_then(|job| Explainer::new(self).why_waiting(job));
            let cause = waiting.unwrap_or_else(|| "no new instance became healthy".to_owned());
            self.fail_update(id, &format!("no progress for {limit}: {cause}"));
        }
    }

    /// Rolls an update back if the instance that has just exited keeps failing.
    pub(super) fn instance_ended(&mut self, id: JobId, index: Index, version: u32) {
        self.wake_service(id);
        let job = self.jobs.get(&id);
        let job = job.filter(|job| job.phase == Phase::Active && job.version == version);
        let run = job.and_then(|job| job.runs.get(index.position()));
        let run = run.filter(|run| run.failures >= FAILURES_MAX);
        if let Some(last) = run.and_then(|run| run.last.as_ref()) {
            let cause = format!("new instances keep failing: {}", last.message);
            self.fail_update(id, &cause);
        }
    }
}

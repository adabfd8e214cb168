//! Replaces the instances of a service that are outdated, lost or on a draining agent.
//!
//! An update divides the runs into an old set and a new set (`sets`). The old set behaves like the
//! service before the update. A run of the new set starts the new version, and also keeps the old
//! one running, its *cover*, until the new one has been healthy for `min_healthy_time` (`lineup`).
//! Canaries are a new set that cannot grow, and that keeps its covers, until it is promoted.
//!
//! An update is rolled back if its instances keep failing or if it misses its `progress_deadline`.
//! Every decision follows from the sets and the current tasks, so a new leader simply continues.

mod drains;
mod lineup;
mod overlap;
mod replace;
mod sets;
mod stability;
mod stops;

use caprock_jobs::deployment::DeploymentState;
use caprock_jobs::record::Key;
use caprock_jobs::{Index, JobId};
use caprock_model::Millis;

use super::every_agent::lack_of_agents;
use crate::faults::{self, Fault};
use crate::job::{Live, Phase};
use crate::runner::lifecycle::end::{STEADY, service_backoff};
use crate::runner::view::reason::Reader;
use crate::runner::{Explainer, Jobs};

/// The number of consecutive failures of one instance after which an update is rolled back.
pub(super) const FAILURES_MAX: u32 = 3;

impl Jobs {
    /// Evaluates the services that are due. A service that becomes due again during its evaluation
    /// is evaluated at the next tick.
    pub(crate) fn advance_rollouts(&mut self, now: Millis) {
        for id in self.services.take_due(now) {
            let requests = self.queue.requests.take(id);
            let Some(job) = self.jobs.get_mut(&id) else {
                self.queue.review_requests(id, &requests);
                continue;
            };
            job.progress.wake_at = None;
            job.progress.is_resumed = false;
            job.progress.stop_waits.clear();
            if let Some(service) = job.spec.service.clone()
                && job.phase == Phase::Active
            {
                self.pin_to_agents(id);
                let job = &mut self.jobs[&id];
                if let Some(next) = job.update_stability(now, &service) {
                    self.services.wake_at(job, next);
                }
                if job.promotes_itself(&service) {
                    self.change_service(id, |versions| versions.skip_canaries());
                }
                self.restore_spread(now, id);
                let was_settled = self.jobs[&id].may_respread();
                if self.hosts.are_known {
                    self.note_returns(id);
                    self.extend_new_set(now, id, service.parallel as usize);
                    self.replace_instances(now, id, service.parallel as usize);
                }
                self.stop_surplus(id);
                self.track_progress(now, id);
                // A change can end without a task exiting, and then nothing else checks the spread.
                if !was_settled && self.jobs[&id].may_respread() {
                    self.wake_service(id);
                }
                if self.hosts.are_known && self.jobs[&id].judge_deployments() {
                    self.changed.insert(Key::Job(id));
                }
            }
            self.queue.review_requests(id, &requests);
            self.review_places(id);
            self.report_readiness(now, id);
        }
    }

    /// Completes an update, or enforces its deadline.
    fn track_progress(&mut self, now: Millis, id: JobId) {
        let job = &mut self.jobs[&id];
        let limit = job.spec.progress_deadline().0;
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
        if job.is_suspended_update() {
            (job.progress.since, job.progress.stalled) = (None, false);
            return;
        }
        // The agents that join later get the new version, as after scaling from zero.
        if job.lacks_agents() && job.fallback.take().is_some() {
            self.changed.insert(Key::Job(id));
        }
        if ready == job.used_runs().count() && !job.lacks_agents() {
            (job.progress.since, job.progress.stalled) = (None, false);
            let has_completed = job.fallback.take().is_some();
            let version = job.history.get_mut(&job.version);
            if let Some(version) = version.filter(|version| !version.deployed) {
                version.deployed = true;
                self.changes.deployed(id, job.version);
                self.changed.insert(Key::Version(id, job.version));
            }
            if has_completed {
                self.changed.insert(Key::Job(id));
                // Surplus instances and the spread wait for the end of an update.
                self.wake_service(id);
            }
            return;
        }
        // An update that waits for the agent of a single writer has not failed.
        let awaits_writer = job.fallback.is_some() && job.silent_writer().is_some();
        if awaits_writer || self.quarantine.suspends_deadline(job) {
            job.progress.since = None;
            return;
        }
        let progress = &mut job.progress;
        if progress.since.is_none() || ready > progress.ready {
            (progress.since, progress.ready) = (Some(now - self.clock.paused()), ready);
        }
        let deadline = progress
            .since
            .map_or(now, |since| since + self.clock.paused())
            + limit;
        progress.stalled = deadline <= now;
        if !progress.stalled && !faults::is(Fault::RollBackEarly) {
            self.services.wake_at(job, deadline);
        } else if job.fallback.is_some() || (progress.stalled && job.deployments.is_rolling_out()) {
            let job = &self.jobs[&id];
            let waiting = Explainer::new(self)
                .for_reader(Reader::Team(job.spec.team()))
                .why_waiting(job);
            let waiting = waiting.or_else(|| job.lacks_agents().then(|| lack_of_agents(&job.spec)));
            let is_new = |it: &&Live| it.version == job.version;
            let unready = job.live().filter(is_new).find_map(Live::unready);
            let detail = unready.map(|it| format!(" ({it})")).unwrap_or_default();
            let cause =
                waiting.unwrap_or_else(|| format!("no new instance became healthy{detail}"));
            let cause = format!("no progress for {limit}: {cause}");
            if job.fallback.is_some() {
                return self.change_service(id, |versions| versions.fail(&cause));
            }
            let (applies, failed) = (DeploymentState::is_rolling_out, DeploymentState::Failed);
            self.jobs[&id].deployments.mark(applies, failed, &cause);
            self.changed.insert(Key::Job(id));
        }
    }

    /// Delays a cover that keeps failing, and rolls an update back if its new instance does.
    pub(crate) fn instance_ended(&mut self, now: Millis, id: JobId, index: Index, task: &Live) {
        self.wake_service(id);
        let job = self.jobs.get(&id).filter(|job| job.version == task.version);
        if job.is_some_and(|job| self.services.has_starting_peer(&self.jobs, job))
            && let Some(run) = self.jobs.run_mut(id, index)
        {
            // It is retried without delay once the other service is ready.
            run.failures = run.failures.min(1);
        }
        let job = self.jobs.get_mut(&id);
        let Some(job) = job.filter(|job| job.phase == Phase::Active && job.has_joined(index))
        else {
            return;
        };
        let is_cover = task.version == job.proven().1 && job.can_stay(index, task);
        let Some(run) = job.runs.get_mut(index.position()) else {
            return;
        };
        if is_cover && task.killed.is_none() {
            let earlier = if task.ran_for(now) < STEADY {
                run.cover.failures
            } else {
                0
            };
            run.cover.failures = earlier.saturating_add(1);
            run.cover.not_before = (earlier > 0).then(|| now + service_backoff(&job.spec, earlier));
        } else if task.version == job.version
            && run.failures >= FAILURES_MAX
            && let Some(last) = run.attempts.last_failure()
        {
            let cause = format!("new instances keep failing: {}", last.message);
            self.change_service(id, |versions| versions.fail(&cause));
        }
    }
}

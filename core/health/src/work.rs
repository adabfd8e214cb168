//! The check of jobs, tasks and frameworks.

use std::sync::Arc;

use caprock_jobs::view::{State, Summary};
use caprock_model::team;

use crate::Status::{Critical, Ok, Unknown, Warning};
use crate::verdict::{NAMED_MAX, counted, first_names};
use crate::{Check, Problem};

/// How long a failure is reported.
pub const RECENT_MS: i64 = 60 * 60 * 1000;
/// An offer that is unanswered for this long is reported if another framework has none.
pub const OFFER_HELD_MS: i64 = 30_000;

/// The work that the caller may see.
#[derive(Clone, Debug, Default)]
pub struct Work {
    /// The jobs, oldest first. They are absent if the job runner did not respond.
    pub jobs: Option<Arc<[Summary]>>,
    /// The numbers of further jobs by state, none of which is troubled.
    pub untroubled_jobs: Vec<(State, usize)>,
    /// Whether other jobs may exist.
    pub is_filtered: bool,
    /// The member whose job runner has crashed and is disabled.
    pub runner_down: Option<u64>,
    /// The number of tasks that failed or were lost within [`RECENT_MS`].
    pub failed_tasks: usize,
    pub disconnected_frameworks: usize,
    /// The names of the frameworks that have kept offers from others for [`OFFER_HELD_MS`].
    pub offer_holders: Vec<String>,
}

/// Returns whether a job is a service whose instances are waiting, unhealthy or unreachable, or
/// keep crashing.
pub fn is_degraded(job: &Summary) -> bool {
    lacks_instances(job) || job.crashes.is_some()
}

fn lacks_instances(job: &Summary) -> bool {
    let is_active = matches!(job.state, State::Running | State::Queued);
    let has_unready = job.unhealthy.is_some() || job.unreachable.is_some();
    is_active && job.is_service() && (job.tasks.waiting > 0 || has_unready)
}

fn has_just_failed(job: &Summary, now_ms: i64) -> bool {
    job.state == State::Failed && job.ended_at.is_some_and(|at| at.0 >= now_ms - RECENT_MS)
}

/// Returns whether the verdict mentions a job.
pub fn is_troubled(job: &Summary, now_ms: i64) -> bool {
    let is_stuck = job.skipped_runs.is_some() || job.awaited_agent.is_some();
    is_degraded(job) || has_just_failed(job, now_ms) || is_stuck
}

fn name_of(job: &Summary) -> String {
    team::qualify(&job.name, job.team.as_deref())
}

impl Work {
    pub(crate) fn check(&self, now_ms: i64) -> Check {
        let mut check = match &self.jobs {
            Some(jobs) => self.check_jobs(jobs, now_ms),
            None => Check::new("jobs", Unknown, "the job runner does not respond"),
        };
        if let Some(member) = self.runner_down {
            let message = format!("the job runner has crashed: see the log of member {member}");
            check.report(Problem::new("job_runner_down", Critical, message).with_alarm());
        }
        if let count @ 1.. = self.offer_holders.len() {
            let names = first_names(&self.offer_holders);
            let message = format!("frameworks that hold offers while others get none: {names}");
            check.report(Problem::new("offers_unanswered", Warning, message).times(count));
        }
        // Schedulers retry their tasks and reconnect by themselves, so these are only remarks.
        if let count @ 1.. = self.failed_tasks {
            let tasks = counted(count, "task", "tasks");
            let message = format!("{tasks} failed in the last hour");
            check.add(Problem::new("tasks_failed", Ok, message).times(count));
        }
        if let count @ 1.. = self.disconnected_frameworks {
            let frameworks = counted(count, "framework is", "frameworks are");
            let message = format!("{frameworks} disconnected");
            check.report(Problem::new("frameworks_disconnected", Ok, message).times(count));
        }
        check
    }

    fn check_jobs(&self, jobs: &[Summary], now_ms: i64) -> Check {
        let count = |state| {
            let untroubled = self.untroubled_jobs.iter().filter(|it| it.0 == state);
            let untroubled: usize = untroubled.map(|(_, count)| count).sum();
            untroubled + jobs.iter().filter(|job| job.state == state).count()
        };
        let newest = || jobs.iter().rev();
        let failed = Vec::from_iter(newest().filter(|job| has_just_failed(job, now_ms)));
        let degraded = Vec::from_iter(newest().filter(|job| is_degraded(job)));
        let (status, scope) = match self.is_filtered {
            true => (Unknown, "only the jobs that you may see: "),
            false => (Ok, ""),
        };
        let detail = format!(
            "{scope}{} running, {} queued, {} failed in the last hour",
            count(State::Running),
            count(State::Queued),
            failed.len()
        );
        let mut check = Check::new("jobs", status, detail);
        check.is_partial = self.is_filtered;
        for (is_lacking, title) in [
            (true, "services with missing instances"),
            (false, "services that keep crashing"),
        ] {
            let jobs = degraded.iter().rev();
            let jobs = jobs.filter(|job| lacks_instances(job) == is_lacking);
            let names = Vec::from_iter(jobs.map(|job| name_of(job))).join(", ");
            if !names.is_empty() {
                check.mention(&format!("{title}: {names}"));
            }
        }
        let stalled = Vec::from_iter(newest().filter(|job| job.skipped_runs.is_some()));
        if !stalled.is_empty() {
            let names = Vec::from_iter(stalled.iter().rev().map(|job| name_of(job))).join(", ");
            check.mention(&format!("schedules that skip their runs: {names}"));
        }
        let mut writers = newest().filter_map(|job| Some((job, job.awaited_agent.as_ref()?)));
        if let Some((job, agent)) = writers.next() {
            let count = 1 + writers.count();
            let message = format!(
                "{} for an agent without contact; the newest, '{}', must not run twice, so run \
                 `caprock agent gone {agent}` only if that machine is off",
                counted(count, "job waits", "jobs wait"),
                name_of(job)
            );
            check.report(Problem::new("writers_waiting", Warning, message).times(count));
        }
        // These are remarks, because any user can cause them with a typo. A cause in the cluster,
        // such as a lost agent, is a problem of another check.
        for (kind, jobs, noun, [one, several]) in [
            (
                "service_degraded",
                degraded,
                "service",
                ["is degraded", "are degraded"],
            ),
            (
                "schedule_stalled",
                stalled,
                "schedule",
                ["is stalled", "are stalled"],
            ),
            ("job_failed", failed, "job", ["has failed", "have failed"]),
        ] {
            for job in jobs.iter().take(NAMED_MAX) {
                let what = match () {
                    () if lacks_instances(job) => "is missing instances",
                    () if job.crashes.is_some() => "keeps crashing",
                    () => one,
                };
                let mut message = format!("{noun} {} {what}", name_of(job));
                if let Some(count) = job.unhealthy {
                    message += &format!(" ({count} unhealthy)");
                }
                if let Some(count) = job.unreachable {
                    message += &format!(" ({count} unreachable)");
                }
                if !job.reason.is_empty() {
                    message += &format!(": {}", job.reason);
                }
                check.add(Problem::new(kind, Ok, message).about(job.id.0));
            }
            if let rest @ 1.. = jobs.len().saturating_sub(NAMED_MAX) {
                let (one, several) = (
                    format!("more {noun} {one}"),
                    format!("more {noun}s {several}"),
                );
                check.add(Problem::new(kind, Ok, counted(rest, &one, &several)).times(rest));
            }
        }
        check
    }
}

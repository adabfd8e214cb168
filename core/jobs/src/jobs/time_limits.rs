//! The time limits of batch jobs: what their team allows, and limits that change while tasks run.
//!
//! An agent enforces the limit with which a task was launched, and cannot be given another. If the
//! limit of the job has become shorter, the runner stops the task itself. That follows from the job
//! and the task alone, so a new leader continues it.

use caprock_model::team::Teams;
use caprock_model::{DurationMs, Millis, team};
use caprock_proto::mesos::v1::TaskState;

use super::end::End;
use super::submit::invalid;
use super::{Jobs, Refusal, runs_of};
use crate::job::{Index, Job, JobId, Killed, Live};
use crate::spec::{Span, Spec};
use crate::timeline::{EXCEEDED, EndReason};

/// In a team with a maximum, a longer grace period would be a way around it.
const GRACE_MAX: Span = Span::secs(10 * 60);

impl Job {
    /// Returns the limit at which a task of this job is stopped.
    pub fn time_limit_of(&self, task: &Live) -> Option<DurationMs> {
        self.shortened_limit(task).or(task.time_limit)
    }

    /// Returns the job's limit if the agent of a task does not enforce it.
    fn shortened_limit(&self, task: &Live) -> Option<DurationMs> {
        let limit = self.spec.time_limit?.0;
        let is_shorter = task.time_limit.is_none_or(|own| limit < own);
        is_shorter.then_some(limit)
    }

    /// Says how a changed limit applies to the tasks that were launched before the change.
    pub(crate) fn note_on_earlier_limits(&self) -> Option<String> {
        let limit = self.spec.time_limit?.0;
        let is_shortened = |task| self.shortened_limit(task).is_some();
        if self.live().any(is_shortened) && crate::task::Warning::of(&self.spec).is_some() {
            let text = "running tasks are stopped at the shorter limit without a warning signal";
            return Some(text.to_owned());
        }
        let own = self.live().filter_map(|task| task.time_limit);
        let shorter: Vec<DurationMs> = own.filter(|own| *own < limit).collect();
        let earlier = shorter.iter().min()?;
        let tasks = match shorter.len() {
            1 => "1 running task keeps its".to_owned(),
            count => format!("{count} running tasks keep their"),
        };
        Some(format!(
            "{tasks} time limit of {earlier}; a longer limit applies only to tasks that start later"
        ))
    }

    /// Returns how a task that was stopped at a shortened limit counts as having ended.
    pub(super) fn end_by_time_limit(&self, now: Millis, task: &Live, end: &End) -> Option<End> {
        let limit = self.shortened_limit(task)?;
        (end.state == TaskState::TaskKilled && task.ran_for(now) >= limit).then(|| End {
            state: TaskState::TaskFailed,
            cause: EndReason::TimeLimit.into(),
            message: EXCEEDED.to_owned(),
            ..*end
        })
    }
}

impl Spec {
    /// Returns the default and the maximum time limit of a job. Services have neither.
    fn team_limits(&self, teams: &Teams) -> (Option<Span>, Option<Span>) {
        let team = teams.get(self.team());
        let policy = team.filter(|_| self.service.is_none()).map(|it| &it.policy);
        let maximum = policy.and_then(|it| it.max_time_limit).map(Span);
        let default = policy.and_then(|it| it.default_time_limit).map(Span);
        (default.into_iter().chain(maximum).min(), maximum)
    }

    /// Checks a submitted job, and gives it the default of its team if it names no limit. A
    /// schedule stays as it is, so that each run gets the default of its own time.
    pub(super) fn admit_time_limit(&mut self, teams: &Teams) -> Result<(), Refusal> {
        let named = self.time_limit;
        self.time_limit = named.or(self.team_limits(teams).0);
        self.check_team_maximum(teams)?;
        if self.warn_before.is_some() && self.time_limit.is_none() && self.service.is_none() {
            let text = "there is no 'time_limit': add one, or remove this";
            return Err(invalid(self, "warn_before", text.to_owned()));
        }
        if self.schedule.is_some() {
            self.time_limit = named;
        }
        Ok(())
    }

    /// Checks that no task of a job can outlast the maximum of its team.
    pub(super) fn check_team_maximum(&self, teams: &Teams) -> Result<(), Refusal> {
        let Some(maximum) = self.team_limits(teams).1 else {
            return Ok(());
        };
        let team = self.team().unwrap_or(team::DEFAULT);
        if self.time_limit.is_none_or(|limit| limit > maximum) {
            let text = format!(
                "the team '{team}' allows at most {}: set a limit within that, or ask an \
                 administrator for 'caprock team update {team} --max-time-limit'",
                maximum.0
            );
            return Err(invalid(self, "time_limit", text));
        }
        if self.stop_grace > Some(GRACE_MAX) {
            let text = format!(
                "the team '{team}' has a maximum time limit, so it can be at most {}: use \
                 'warn_before' for a task that needs longer",
                GRACE_MAX.0
            );
            return Err(invalid(self, "stop_grace", text));
        }
        Ok(())
    }

    /// Fits the run of a schedule into its team's limits, which may be newer than the schedule.
    pub(super) fn within_team_limits(mut self, teams: &Teams) -> Self {
        let (default, maximum) = self.team_limits(teams);
        self.time_limit = self.time_limit.or(default).into_iter().chain(maximum).min();
        if maximum.is_some() {
            self.stop_grace = self.stop_grace.map(|grace| grace.min(GRACE_MAX));
        }
        self
    }
}

impl Jobs {
    /// Stops the tasks that have reached a shortened limit, and arranges to be called for the next.
    pub(super) fn enforce_shortened_limit(&mut self, now: Millis, id: JobId) {
        let job = &self.jobs[&id];
        let deadline = |(_, index): &(JobId, Index)| {
            let run = job.runs.get(index.position())?;
            let task = run.live.as_ref().filter(|it| it.killed.is_none())?;
            let at = task.running_since.unwrap_or(now) + job.shortened_limit(task)?;
            Some((at, *index))
        };
        let deadlines: Vec<_> = self.live.range(runs_of(id)).filter_map(deadline).collect();
        for (at, index) in deadlines {
            if at <= now {
                self.kill_live(id, index, Killed::Replaced);
            } else {
                self.hosts.next_lost = Some(self.hosts.next_lost.map_or(at, |it| it.min(at)));
            }
        }
    }
}

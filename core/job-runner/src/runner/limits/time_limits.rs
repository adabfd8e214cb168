//! The time limits of batch jobs: what their team allows, and limits that change while tasks run.
//!
//! An agent enforces the limit with which a task was launched, or a later extension of it. If the
//! limit of the job has become shorter, the runner stops the task itself. That follows from the job
//! and the task alone, so a new leader continues it.

use caprock_jobs::spec::{Span, Spec};
use caprock_jobs::timeline::{EXCEEDED, EndReason};
use caprock_jobs::{Index, JobId};
use caprock_model::team::Teams;
use caprock_model::{DurationMs, Millis, team};
use caprock_proto::mesos::v1::TaskState;

use crate::job::{Job, Killed, Live};
use crate::runner::lifecycle::end::End;
use crate::runner::requests::submit::invalid;
use crate::runner::{Jobs, Refusal, runs_of};

/// In a team with a maximum, a longer grace period would be a way around it.
const GRACE_MAX: Span = Span::secs(10 * 60);

impl Job {
    /// Returns the limit at which a task of this job is stopped.
    pub fn time_limit_of(&self, task: &Live) -> Option<DurationMs> {
        self.shortened_limit(task).or(task.time_limit)
    }

    /// Returns the job's limit if the agent of a task does not enforce it.
    pub(crate) fn shortened_limit(&self, task: &Live) -> Option<DurationMs> {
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
            "{tasks} time limit of {earlier}; a longer limit applies only to tasks that start \
             later, unless an administrator sets it"
        ))
    }

    /// Returns how a task that was stopped at a shortened limit counts as having ended.
    pub(crate) fn end_by_time_limit(&self, now: Millis, task: &Live, end: &End) -> Option<End> {
        let limit = self.shortened_limit(task)?;
        (end.state == TaskState::TaskKilled && task.ran_for(now) >= limit).then(|| End {
            state: TaskState::TaskFailed,
            cause: EndReason::TimeLimit.into(),
            message: EXCEEDED.to_owned(),
            ..end.clone()
        })
    }
}

/// Returns the default and the maximum time limit of a job. Services have neither.
fn team_limits(spec: &Spec, teams: &Teams) -> (Option<Span>, Option<Span>) {
    let team = teams.get(spec.team());
    let policy = team.filter(|_| spec.service.is_none()).map(|it| &it.policy);
    let maximum = policy.and_then(|it| it.max_time_limit).map(Span);
    let default = policy.and_then(|it| it.default_time_limit).map(Span);
    (default.into_iter().chain(maximum).min(), maximum)
}

/// Checks a submitted job, and gives it the default of its team if it names no limit. A
/// schedule stays as it is, so that each run gets the default of its own time.
pub(crate) fn admit_time_limit(spec: &mut Spec, teams: &Teams) -> Result<(), Refusal> {
    let named = spec.time_limit;
    spec.time_limit = named.or(team_limits(spec, teams).0);
    check_team_maximum(spec, teams)?;
    if spec.warn_before.is_some() && spec.time_limit.is_none() && spec.service.is_none() {
        let text = "there is no 'time_limit': add one, or remove this";
        return Err(invalid(spec, "warn_before", text.to_owned()));
    }
    if spec.schedule.is_some() {
        spec.time_limit = named;
    }
    Ok(())
}

/// Checks that no task of a job can outlast the maximum of its team.
pub(crate) fn check_team_maximum(spec: &Spec, teams: &Teams) -> Result<(), Refusal> {
    let Some(maximum) = team_limits(spec, teams).1 else {
        return Ok(());
    };
    let team = spec.team().unwrap_or(team::DEFAULT);
    if spec.time_limit.is_none_or(|limit| limit > maximum) {
        let text = format!(
            "the team '{team}' allows at most {}: set a limit within that, or ask an \
             administrator for 'caprock team update {team} --max-time-limit'",
            maximum.0
        );
        return Err(invalid(spec, "time_limit", text));
    }
    if spec.stop_grace > Some(GRACE_MAX) {
        let text = format!(
            "the team '{team}' has a maximum time limit, so it can be at most {}: use \
             'warn_before' for a task that needs longer",
            GRACE_MAX.0
        );
        return Err(invalid(spec, "stop_grace", text));
    }
    Ok(())
}

/// Fits the run of a schedule into its team's limits, which may be newer than the schedule.
pub(crate) fn within_team_limits(mut spec: Spec, teams: &Teams) -> Spec {
    let (default, maximum) = team_limits(&spec, teams);
    spec.time_limit = spec.time_limit.or(default).into_iter().chain(maximum).min();
    if maximum.is_some() {
        spec.stop_grace = spec.stop_grace.map(|grace| grace.min(GRACE_MAX));
    }
    spec
}

impl Jobs {
    /// Applies the limits that have changed since the tasks of a job were launched.
    pub(crate) fn review_time_limits(&mut self, now: Millis, id: JobId) {
        self.send_extensions(id);
        self.enforce_shortened_limit(now, id);
    }

    /// Stops the tasks that have reached a shortened limit, and arranges to be called for the next.
    fn enforce_shortened_limit(&mut self, now: Millis, id: JobId) {
        let job = &self.jobs[&id];
        let deadline = |(_, index): &(JobId, Index)| {
            let run = job.runs.get(index.position())?;
            let task = run
                .live()
                .filter(|it| it.killed.is_none() && it.saving.is_none())?;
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

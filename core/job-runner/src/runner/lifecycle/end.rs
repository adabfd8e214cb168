//! The one path on which every task ends, and what follows: success, a retry, or failure.

use std::sync::Arc;

use caprock_jobs::queue::Order;
use caprock_jobs::record::Key;
use caprock_jobs::spec::{Spec, prologue};
use caprock_jobs::timeline::{self, Cause, EndReason, Ended};
use caprock_jobs::{Index, JobId};
use caprock_model::exit::{Consumption, ExitReport};
use caprock_model::job_task::Unsaved;
use caprock_model::{DurationMs, Millis, Resources, marks};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::gangs;
use crate::faults::{self, Fault};
use crate::job::{Job, Killed, Kind, Live, Outcome, Phase, Run};
use crate::runner::Jobs;
use crate::task::Place;

/// The default and the maximum delay before a batch task is retried.
const BACKOFF: DurationMs = DurationMs::from_secs(10);
const BACKOFF_MAX: DurationMs = DurationMs::from_secs(3600);
/// The corresponding delay for a service.
const SERVICE_BACKOFF: DurationMs = DurationMs::from_secs(1);
const SERVICE_BACKOFF_MAX: DurationMs = DurationMs::from_secs(5 * 60);
/// The retry delay for a task that was lost without having failed itself.
const PAUSE: DurationMs = DurationMs::from_secs(1);
/// The failure count of an instance is reset after it has run this long.
pub(crate) const STEADY: DurationMs = DurationMs::from_secs(60);
/// The number of agents on which a run remembers failures.
const FAILED_ON_MAX: usize = 5;
/// How the end of an instance is described that was replaced because contact with it was lost.
const LOST: &str = "replaced because its agent was unreachable";

/// How a task terminated.
#[derive(Clone, Debug)]
pub(crate) struct End {
    pub state: TaskState,
    pub cause: Cause,
    pub message: String,
    pub exit: ExitReport,
    /// The time of the exit on the agent's clock, and how long the process ran.
    pub times: Option<(Millis, DurationMs)>,
    /// Whether a user has given the task up, to start it again.
    pub is_retried: bool,
    /// Why its results were not stored. It is kept apart, because other causes replace `message`.
    pub unsaved: Option<String>,
}

impl End {
    /// Creates the end of a task from its terminal status.
    pub fn of_status(status: &TaskStatus) -> Self {
        let (cause, message) = (Cause::reported(status), timeline::describe(status));
        let at = status.timestamp.map(Millis::from_seconds_f64);
        Self::reported(status.state(), cause, message, ExitReport::read(status), at)
    }

    /// Creates the end of a task from the parts of its terminal status, which has the time `at`.
    pub fn reported(
        state: TaskState,
        cause: Cause,
        message: String,
        mut exit: ExitReport,
        at: Option<Millis>,
    ) -> Self {
        let times = at.zip(exit.used.ran_for());
        // The record of an attempt has its start and its end instead.
        exit.used.ran_ms = None;
        Self {
            state,
            unsaved: Unsaved::find(&message).map(|it| it.to_string()),
            message: cause.describe_stop().unwrap_or(message),
            cause,
            exit,
            times,
            is_retried: false,
        }
    }

    /// Returns when a task exited, if its agent has reported that. The agent's clock may be wrong,
    /// so it decides only within the times that are possible on the masters' clocks.
    pub fn exited_at(&self, now: Millis, task: &Live) -> Option<Millis> {
        let (at, ran_for) = self.times?;
        Some(at.max(task.launched_at + ran_for).min(now))
    }

    /// Adds what only the end of a short task says: that it has started, and since when it has held
    /// the resources of its list.
    pub fn complete(&self, now: Millis, task: &mut Live) {
        let has_exited = self.exit.code.is_some() || self.exit.signal.is_some();
        let times = self.exited_at(now, task).zip(self.times);
        let started_at = (times.filter(|_| has_exited)).map(|(at, (_, ran_for))| at - ran_for);
        task.running_since = task.running_since.or(started_at);
        match started_at.or(task.running_since) {
            _ if !task.is_follower() => {}
            Some(at) => task.launched_at = task.launched_at.max(at),
            None => task.resources = Resources::new(),
        }
    }

    /// Creates the end of a task whose agent has not reported how it exited.
    pub fn unreported(state: TaskState, message: String) -> Self {
        let exit = ExitReport::default();
        let cause = EndReason::implied(state, &exit).into();
        Self::reported(state, cause, message, exit, None)
    }

    /// Creates the end of a killed task whose agent will not report it.
    pub fn of_lost_kill(task: &Live) -> Self {
        let cause = task.stop.as_deref().cloned();
        let cause = cause.unwrap_or_else(|| EndReason::LostAgent.into());
        let exit = ExitReport::default();
        Self::reported(
            TaskState::TaskUnreachable,
            cause,
            LOST.to_owned(),
            exit,
            None,
        )
    }

    /// Describes the end as the reason for which a gang is stopped.
    pub fn cause(&self, index: Index) -> String {
        match self.message.is_empty() {
            true => format!("task {index}: {}", self.state.as_str_name()),
            false => format!("task {index}: {}", self.message),
        }
    }

    /// Returns the entry of a task for the timeline.
    fn attempt(&self, now: Millis, task: &Live) -> Ended {
        let ended_at = self.exited_at(now, task).unwrap_or(now);
        // The report of the start may have been delayed as well.
        let latest_start = self.times.map(|(_, ran_for)| ended_at - ran_for);
        let started_at = task.running_since;
        Ended {
            task: task.task.clone(),
            agent: task.agent.clone(),
            version: task.version,
            started_at: started_at.map(|at| at.min(latest_start.unwrap_or(at))),
            ended_at,
            state: self.state,
            cause: self.cause.clone(),
            message: self.message.clone(),
            exit: ExitReport {
                // The record of an attempt has its cause instead.
                prologue_failed: None,
                machine_crashed: false,
                // Only the usage totals keep the use of GPUs.
                used: Consumption {
                    gpu_ms: None,
                    gpu_mem_mb_ms: None,
                    ..self.exit.used
                },
                ..self.exit
            },
            has_sidecars: task.has_sidecars,
        }
    }
}

impl Job {
    /// Adds what the runner knows to the end of a task. A task that has exited or failed by itself
    /// keeps that reason, even if it was about to be stopped.
    fn explain_end(&self, index: Index, task: &Live, end: &End) -> Option<End> {
        let known = task.stop.as_deref().cloned();
        let cause = match end.cause.reason {
            EndReason::Exit => return self.explain_exit(index, end),
            EndReason::Unknown if end.state == TaskState::TaskKilled => {
                known.or_else(|| self.why_stopped(index, task))
            }
            EndReason::Drain => known,
            // The tasks of a framework that is torn down vanish without a status.
            EndReason::LostAgent => known.filter(|it| it.reason == EndReason::Kill),
            _ => None,
        }?;
        Some(End {
            message: cause.describe_stop().unwrap_or_else(|| LOST.to_owned()),
            cause,
            ..end.clone()
        })
    }

    /// Explains the exit of a task that could not use its `work_dir` or its `output`.
    fn explain_exit(&self, index: Index, end: &End) -> Option<End> {
        let ran_for = end.times.map(|(_, ran_for)| ran_for);
        let meaning = prologue::explain_exit(self.target(index).0, &end.exit, ran_for)?;
        Some(End {
            cause: EndReason::LaunchFailure.into(),
            message: format!("{}, {meaning}", end.message),
            ..end.clone()
        })
    }
}

impl Jobs {
    /// Enters a task into the timeline whose end has no consequences for its run.
    pub(super) fn note_other_end(
        &mut self,
        now: Millis,
        (id, index): (JobId, Index),
        task: &Live,
        end: &End,
    ) {
        let explained = self.jobs[&id].explain_end(index, task, end);
        let attempt = explained.as_ref().unwrap_or(end).attempt(now, task);
        let stop = self.jobs[&id].record_other_attempt(index, attempt);
        self.changes.task_ended(id, stop);
    }
}

impl Run {
    pub(crate) fn count_failure(&mut self, agent: &str) {
        self.failures = self.failures.saturating_add(1);
        self.note_failure_on(agent);
    }

    pub(super) fn note_failure_on(&mut self, agent: &str) {
        self.failed_on.retain(|other| other != agent);
        if self.failed_on.len() >= FAILED_ON_MAX {
            self.failed_on.remove(0);
        }
        self.failed_on.push(agent.to_owned());
    }
}

impl Job {
    /// Limits the remaining backoffs to their full length, because the clock of the previous leader
    /// may have been ahead by any amount.
    pub(crate) fn limit_backoffs(&mut self, now: Millis) {
        let (spec, is_service) = (&self.spec, self.is_service());
        let members = self.runs.iter().take_while(|_| spec.gang);
        let of_gang = members.map(|run| run.failures).fold(0, u32::saturating_add);
        for index in self.runs.indexes_with(Kind::Delayed) {
            let run = &mut self.runs[index.position()];
            let longest = match (is_service, spec.gang) {
                (true, _) => service_backoff(spec, run.failures),
                (false, true) => batch_backoff(spec, of_gang),
                (false, false) => batch_backoff(spec, run.failures),
            };
            let limit = now + longest.max(PAUSE);
            marks::reach_if("restored_backoff_is_too_long", run.not_before > Some(limit));
            run.not_before = run.not_before.map(|at| at.min(limit));
        }
    }
}

/// Returns the failures of the other tasks of a gang, because they share their retries.
fn failures_of_peers(job: &Job, index: Index) -> u32 {
    let peers = Index::all().zip(&job.runs).filter(|(at, _)| *at != index);
    match job.spec.gang {
        true => peers.map(|(_, run)| run.failures).sum(),
        false => 0,
    }
}

impl Jobs {
    /// Ends any task of a run. Statuses, timeouts and reconciliation only build the [`End`], so
    /// that none of them can forget the accounting, the timeline or the place of an instance.
    pub(crate) fn end_task(&mut self, now: Millis, run: (JobId, Index), task: &str, end: &End) {
        self.queue.wake();
        if let Some((mut task, was_live)) = self.remove_task(run, task, Some(end)) {
            end.complete(now, &mut task);
            self.apply_end(now, run, &task, was_live, end);
        }
    }

    /// Takes a task from its run, and returns it and whether it was the main one. `end` is absent
    /// if it has not started.
    pub(crate) fn remove_task(
        &mut self,
        run: (JobId, Index),
        task: &str,
        end: Option<&End>,
    ) -> Option<(Live, bool)> {
        let tasks = &mut self.jobs.run_mut(run.0, run.1)?.tasks;
        let was_live = tasks.live().is_some_and(|it| it.task == task);
        let task = tasks.remove(task)?;
        if was_live {
            self.live.remove(&run);
            self.queue.lists.leave(&mut self.jobs, run.0, &task, end);
        }
        // The instances of `every_agent` services wait for the other tasks of a draining agent.
        self.hosts.have_changed |= task.draining;
        Some((task, was_live))
    }

    /// Ends the live task of a run without waiting for its unreachable agent.
    pub(crate) fn abandon_live(&mut self, now: Millis, run: (JobId, Index), message: String) {
        if let Some(live) = self.jobs[run].live() {
            let task = live.task.clone();
            self.outbox.kill(&task, &live.agent.id);
            let end = End::unreported(TaskState::TaskUnreachable, message);
            self.end_task(now, run, &task, &end);
        }
    }

    /// Draws the consequences from the end of a task that its run does not have any more, or that
    /// has ended before this leader could adopt it.
    pub(super) fn apply_end(
        &mut self,
        now: Millis,
        (id, index): (JobId, Index),
        task: &Live,
        was_live: bool,
        end: &End,
    ) {
        let exited_at = end.exited_at(now, task);
        let until = self.downtime.charged_until(now, task, exited_at);
        self.release_resources(until, (id, index), task, end);
        if !was_live {
            self.note_other_end(now, (id, index), task, end);
        }
        let job = &self.jobs[&id];
        // A new instance may only have made way for the launch of its cover.
        let is_new =
            task.killed.is_none() && job.has_joined(index) && !job.is_obsolete(index, task);
        if was_live || is_new {
            if self.common.rules.order == Order::Fair {
                self.fairness
                    .charge(now, job, task, until, &mut self.changed);
            }
            self.end_attempt(now, id, index, task, end);
        } else {
            let run = &mut self.jobs[(id, index)];
            run.ended = run.ended.max(task.number);
            self.changed.insert(Key::Run(id, index));
            self.settle(now, id);
        }
        self.instance_ended(now, id, index, task);
    }

    /// Charges the resources of a terminal task up to a time, and returns them to its instance.
    pub(super) fn release_resources(
        &mut self,
        until: Millis,
        run: (JobId, Index),
        task: &Live,
        end: &End,
    ) {
        self.count_attempt(until, run, task, end.exit.used);
        self.note_end_for_place(run, task);
    }

    /// Handles the termination of the task that a run depends on.
    fn end_attempt(&mut self, now: Millis, id: JobId, index: Index, task: &Live, end: &End) {
        let explained = self.jobs[&id].explain_end(index, task, end);
        let end = explained.as_ref().unwrap_or(end);
        let excused = self.jobs.end_by_eviction(id, index, task, end);
        let excused = excused.or_else(|| self.jobs[&id].end_by_time_limit(now, task, end));
        let excused = excused.or_else(|| self.jobs[&id].end_by_peer(&self.hosts, task, end));
        let end = excused.as_ref().unwrap_or(end);
        let unsaved = (self.store).end_without_results(&self.jobs[&id], (index, task.number), end);
        let end = unsaved.as_ref().unwrap_or(end);
        self.continue_run(now, id, index, task, end);
        let gang = &self.jobs[&id];
        if !gang.spec.gang {
            return;
        }
        if gang.has_rank_0_succeeded() {
            self.stop_other_ranks(now, id);
        } else if end.state == TaskState::TaskFailed && gang.deciding_task().is_some() {
            self.review_uncounted_failure(now, id);
        } else if end.state != TaskState::TaskFinished {
            self.stop_gang(now, id, &gangs::stopped(task.number, &end.cause(index)));
        }
    }

    /// Gives an outcome to a run that has no task.
    pub(crate) fn close_run(&mut self, id: JobId, index: Index, outcome: Outcome) {
        self.dequeue(id, index);
        let run = &mut self.jobs[(id, index)];
        (run.outcome, run.not_before) = (Some(outcome), None);
        self.changed.insert(Key::Run(id, index));
    }

    /// Gives a run its outcome, or queues it again.
    fn continue_run(&mut self, now: Millis, id: JobId, index: Index, task: &Live, end: &End) {
        let is_excused = self.excuse_failed_launch(now, (id, index), task, end);
        self.note_crash((id, index), task.number, end);
        let job = &self.jobs[&id];
        self.queue.review_failure_limit(job);
        let last = job.end_without_restart(index, end);
        let end = last.as_ref().unwrap_or(end);
        let (phase, is_service, retries) = (job.phase, job.is_service(), job.spec.retries);
        let is_outdated = is_service && task.version != job.goal(index).1;
        let spec = Arc::clone(&job.spec);
        let awaits_rank_0 = job.deciding_task().is_some();
        let of_peers = failures_of_peers(job, index);
        let mut attempt = end.attempt(now, task);
        if let Some(unsaved) = &end.unsaved {
            self.report_unsaved(id, &mut attempt, unsaved);
        }
        let stop = self.jobs[&id].record_attempt(index, attempt);
        self.changes.task_ended(id, stop);
        let run = &mut self.jobs[(id, index)];
        run.ended = run.ended.max(task.number);
        self.changed.insert(Key::Run(id, index));
        // A task that was lost, or killed by a drain, has not failed.
        let failed = match end.state {
            _ if is_outdated || (is_service && task.killed.is_some()) => false,
            TaskState::TaskFailed if awaits_rank_0 || is_excused => false,
            TaskState::TaskFailed | TaskState::TaskError => true,
            TaskState::TaskFinished => is_service,
            // The agent killed it because of its health check.
            TaskState::TaskKilled => task.killed.is_none() && task.healthy == Some(false),
            _ => false,
        };
        if failed {
            if is_service && task.ran_for(now) >= STEADY {
                run.failures = 0;
                run.failed_on.clear();
            }
            run.count_failure(&task.agent.id);
        }
        let failures = run.failures.saturating_add(of_peers);
        let outcome = match end.state {
            TaskState::TaskFinished if task.number == 1 && faults::is(Fault::RepeatSuccesses) => {
                None
            }
            TaskState::TaskFinished if !is_service => Some(Outcome::Succeeded),
            _ if phase == Phase::Cancelling || run.is_cancelled => Some(Outcome::Cancelled),
            _ if is_service => None,
            _ if spec.is_stand_in() || last.is_some() => Some(Outcome::Failed),
            // The task is invalid, so a retry would fail in the same way.
            TaskState::TaskError => Some(Outcome::Failed),
            TaskState::TaskFailed if faults::is(Fault::HideFailures) => Some(Outcome::Succeeded),
            TaskState::TaskFailed if failures > retries => Some(Outcome::Failed),
            _ => None,
        };
        if outcome.is_some() {
            run.outcome = outcome;
            run.not_before = None;
            if outcome == Some(Outcome::Succeeded) && !is_service {
                let ended_at = end.exited_at(now, task).unwrap_or(now);
                (self.queue).learn(&self.jobs, (id, task), ended_at, &mut self.changed);
            }
            return self.settle(now, id);
        }
        let backoff = match is_service {
            true => service_backoff(&spec, failures),
            false => batch_backoff(&spec, failures),
        };
        let pause = match (failed, task.killed) {
            (_, Some(Killed::Replaced)) => DurationMs::ZERO,
            (true, None | Some(Killed::Cancelled)) => backoff,
            (false, None | Some(Killed::Cancelled)) => PAUSE,
        };
        self.wait_until(id, index, now + pause, now);
    }

    /// Accepts the success of a batch task that was considered lost, so that its work is not
    /// repeated. It is too late once the next attempt has been launched.
    pub(crate) fn accept_late_success(&mut self, now: Millis, place: &Place, end: &End) {
        let (id, index) = (place.job, place.index);
        let job = self.jobs.get(&id);
        let is_batch = job.is_some_and(|job| !job.is_service() && !job.spec.gang);
        let is_waiting = self.jobs.run(id, index).is_some_and(|run| {
            // A user may have asked to repeat a task whose success is reported twice.
            let is_known = (run.attempts.last()).is_some_and(|it| it.state == end.state);
            run.ended == place.number && run.live().is_none() && run.outcome.is_none() && !is_known
        });
        if !(is_batch && is_waiting && end.state == TaskState::TaskFinished) {
            return;
        }
        let unsaved = (self.store).end_without_results(&self.jobs[&id], (index, place.number), end);
        if unsaved.is_some() {
            return;
        }
        self.dequeue(id, index);
        let run = &mut self.jobs[(id, index)];
        (run.outcome, run.not_before) = (Some(Outcome::Succeeded), None);
        if let Some(last) = run.attempts.last_mut() {
            (last.state, last.cause) = (end.state, end.cause.clone());
            (last.message, last.ended_at) = (end.message.clone(), now);
            last.exit = end.exit;
        }
        self.changed.insert(Key::Run(id, index));
        self.settle(now, id);
    }

    /// Queues a run for a launch at the given time.
    pub(crate) fn wait_until(&mut self, id: JobId, index: Index, at: Millis, now: Millis) {
        let job = self.jobs.get_mut(&id).filter(|job| !job.is_surplus(index));
        let Some(run) = job.and_then(|job| job.runs.get_mut(index.position())) else {
            return;
        };
        if let Some(earlier) = std::mem::replace(&mut run.not_before, (at > now).then_some(at)) {
            self.queue.delayed.remove(&(earlier, id, index));
        }
        if at > now && run.live().is_none() {
            self.queue.delayed.insert(at, &self.jobs[&id], index);
        }
        if at <= now || self.jobs.get(&id).is_some_and(|job| job.spec.gang) {
            self.make_ready(id, index);
        }
    }
}

/// Returns how long a batch task waits after this many failures.
pub(crate) fn batch_backoff(spec: &Spec, failures: u32) -> DurationMs {
    grown(spec.backoff.map_or(BACKOFF, |it| it.0), failures).min(BACKOFF_MAX)
}

/// Returns how long an instance waits after this many failures.
pub(crate) fn service_backoff(spec: &Spec, failures: u32) -> DurationMs {
    let backoff = spec.backoff.map_or(SERVICE_BACKOFF, |it| it.0);
    grown(backoff, failures).min(SERVICE_BACKOFF_MAX)
}

/// Doubles the backoff with each failure.
fn grown(backoff: DurationMs, failures: u32) -> DurationMs {
    let factor = 1i64 << failures.saturating_sub(1).min(30);
    DurationMs(backoff.0.saturating_mul(factor))
}

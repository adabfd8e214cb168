//! Reconciles the runs with the registry's tasks: after a failover, and periodically to repair the
//! effects of lost calls and events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_jobs::record::Key;
use caprock_jobs::timeline::{Agent, Cause};
use caprock_jobs::{Index, JobId};
use caprock_model::exit::ExitReport;
use caprock_model::job_task::JobTaskId;
use caprock_model::task::is_terminal;
use caprock_model::{Millis, Resources};
use caprock_proto::mesos::v1::{TaskInfo, TaskState};

use super::end::End;
use crate::cluster::Hosts;
use crate::faults::{self, Fault};
use crate::job::{Job, Killed, Kind, Live, Phase};
use crate::runner::outbox::Outbox;
use crate::runner::recovery::prepared_tasks::Prepared;
use crate::runner::recovery::standby::job_of;
use crate::runner::{Changed, JobTable, Jobs};
use crate::task::{self, Place};

/// A task of this framework, as the registry has it.
#[derive(Clone, Debug)]
pub struct KnownTask {
    pub info: Arc<TaskInfo>,
    pub agent: Agent,
    /// The latest state, or `TASK_KILLING` if a kill is pending.
    pub state: TaskState,
    /// The message of the latest status.
    pub message: String,
    pub exit: ExitReport,
    /// Why it is terminal, as far as its status and the registry say.
    pub cause: Cause,
    pub launched_at: Millis,
    pub running_since: Option<Millis>,
    /// The time of its terminal status.
    pub ended_at: Option<Millis>,
    pub healthy: Option<bool>,
    /// The time of its latest status.
    pub reported_at: Option<Millis>,
    /// Whether a restore or a recovery has lost the entry that launched it.
    pub has_lost_launch: bool,
}

impl KnownTask {
    /// Returns since when its health check has passed. An agent reports only changes of health, so
    /// that is the time of the latest status. The agent's clock may be behind, though.
    fn passed_check_at(&self) -> Option<Millis> {
        let reported_at = self.reported_at.filter(|_| self.healthy == Some(true))?;
        Some(reported_at.max(self.launched_at))
    }

    pub(crate) fn live(&self, place: &Place, sidecars: &Resources, running: Millis) -> Live {
        Live {
            state: self.state,
            running_since: self.running_since,
            healthy: self.healthy,
            saving: Live::saving_of(&self.message),
            passed_checks_at: self.passed_check_at(),
            unreachable_since: (self.state == TaskState::TaskUnreachable).then_some(running),
            killed: (self.state == TaskState::TaskKilling).then_some(Killed::Replaced),
            seen_whole: false,
            ..task::live(
                (&self.info, sidecars),
                place,
                self.agent.clone(),
                self.launched_at,
            )
        }
    }

    fn end(&self) -> End {
        let (cause, message) = (self.cause.clone(), self.message.clone());
        End::reported(self.state, cause, message, self.exit, self.ended_at)
    }
}

/// Returns what the sidecars among some tasks use, by their main task.
fn sidecar_resources<'a>(
    tasks: impl Iterator<Item = &'a KnownTask>,
) -> BTreeMap<String, Resources> {
    let mut by_main: BTreeMap<String, Resources> = BTreeMap::new();
    for task in tasks {
        if let Some(main) = JobTaskId::main_of(&task.info.task_id.value) {
            // The executor's resources count with the main task.
            let own = Resources::from_protos(&task.info.resources).unwrap_or_default();
            *by_main.entry(main.to_owned()).or_default() += own;
        }
    }
    by_main
}

/// Returns whether a return explains why the log lacks a task.
fn may_be_returned(task: &Live, hosts: &Hosts) -> bool {
    task.is_follower()
        && task.state == TaskState::TaskStaging
        && task.stop.is_none()
        && hosts.get(task.agent.id.as_str()).is_some()
}

/// Returns whether a lost call or a failover may have interrupted the stop of a job's tasks.
pub(crate) fn may_have_to_stop(job: &Job) -> bool {
    job.phase == Phase::Cancelling
        || (job.runs.len() > 1 && job.spec.gang)
        || job.runs.count(Kind::Cancelling) > 0
        || job.live().any(|task| task.killed.is_some())
}

impl Outbox {
    /// Kills the sidecars whose main task has finished, which a Mesos agent leaves running.
    fn kill_stray_sidecars(&mut self, tasks: &[KnownTask]) {
        let live = tasks.iter().filter(|task| !is_terminal(task.state));
        let ids: BTreeSet<&str> = live
            .clone()
            .map(|it| it.info.task_id.value.as_str())
            .collect();
        for task in live {
            let id = &task.info.task_id.value;
            if JobTaskId::main_of(id).is_some_and(|main| !ids.contains(main)) {
                self.kill(id, &task.agent.id);
            }
        }
    }
}

impl JobTable {
    /// Returns the terminal tasks that are not in the usage totals, oldest first.
    fn missed_attempts(
        &self,
        now: Millis,
        tasks: &[KnownTask],
    ) -> Vec<((JobId, Index), Live, KnownTask)> {
        let (sidecars, none) = (sidecar_resources(tasks.iter()), Resources::new());
        let terminal = tasks.iter().filter(|task| is_terminal(task.state));
        let missed = terminal.filter_map(|task| {
            let place = self.place(&task.info.task_id.value)?;
            self.run(place.job, place.index)
                .filter(|run| run.has_missed(place.number))?;
            let sidecars = sidecars.get(&task.info.task_id.value).unwrap_or(&none);
            Some((
                (place.job, place.index),
                task.live(&place, sidecars, now),
                task.clone(),
            ))
        });
        let mut missed: Vec<_> = missed.collect();
        missed.sort_by_key(|(_, live, _)| live.number);
        missed
    }

    /// Returns the jobs that may have to stop tasks, among some jobs or among all.
    fn stopping(&self, among: Option<&BTreeSet<JobId>>) -> Vec<JobId> {
        let named = among.into_iter().flatten().filter_map(|id| self.get(id));
        let jobs = named.chain(self.values().take_while(|_| among.is_none()));
        let jobs = jobs.filter(|job| may_have_to_stop(job));
        jobs.map(|job| job.id).collect()
    }

    /// Returns the tasks of runs that are not among `seen`.
    fn missing(&self, seen: &BTreeSet<String>) -> Vec<(JobId, Index, String)> {
        let mut missing = Vec::new();
        for job in self.unfinished() {
            for (index, run) in job.runs.with(Kind::Placed) {
                let tasks = run.tasks().filter(|task| !seen.contains(&task.task));
                missing.extend(tasks.map(|task| (job.id, index, task.task.clone())));
            }
        }
        missing
    }

    /// Reserves the number of a task whose instance was removed before the runner learned of the
    /// task, so that a later scale-up does not reuse the task ID.
    fn reserve_number(&mut self, place: &Place, changed: &mut Changed) {
        if let Some(job) = self.get_mut(&place.job)
            && place.index.position() >= job.runs.len()
            && place.number > job.number_floor
        {
            job.number_floor = place.number;
            changed.insert(Key::Job(place.job));
        }
    }
}

impl Jobs {
    /// Adopts the given tasks and treats all others as lost. No launch may be in flight.
    pub fn reconcile(&mut self, now: Millis, tasks: Vec<KnownTask>) {
        self.discard_prepared();
        self.reconcile_tasks(now, tasks, Vec::new(), BTreeSet::new());
    }

    /// If tasks are prepared, only the `irregular` jobs and those with tasks can need a repair.
    pub(crate) fn reconcile_tasks(
        &mut self,
        now: Millis,
        tasks: Vec<KnownTask>,
        mut prepared: Vec<Prepared>,
        mut irregular: BTreeSet<JobId>,
    ) {
        // Tasks are prepared only for a runner that has none yet, and so cannot miss any.
        let may_miss = prepared.is_empty();
        // The last demand may not have reached the leader.
        self.queue.open();
        let is_first = !std::mem::replace(&mut self.hosts.are_known, true);
        self.outbox.kill_stray_sidecars(&tasks);
        self.prepare_adoption(now, &tasks);
        let sidecars = sidecar_resources(tasks.iter().filter(|task| !is_terminal(task.state)));
        let missed = self.jobs.missed_attempts(now, &tasks);
        let mut seen = BTreeSet::new();
        let mut terminal: BTreeMap<(JobId, Index), (Place, KnownTask)> = BTreeMap::new();
        let running = tasks.iter().filter(|it| it.state == TaskState::TaskRunning);
        let checked = running.filter(|it| it.info.health_check.is_some());
        let checked: Vec<KnownTask> = checked.cloned().collect();
        let mut placed: Vec<(Place, KnownTask)> = tasks
            .into_iter()
            .filter_map(|task| Some((self.jobs.place(&task.info.task_id.value)?, task)))
            .collect();
        // The newest task of a run is its live task, until a service has sorted its tasks.
        let rank = |place: &Place| (place.job, place.index, u32::MAX - place.number);
        placed.sort_by_key(|(place, _)| rank(place));
        prepared.sort_by_key(|it| rank(&it.place));
        irregular.extend(placed.iter().map(|(place, _)| place.job));
        let plain = self.adopt_plain(&mut prepared, &irregular);
        irregular.extend(prepared.iter().map(|it| it.place.job));
        let mut prepared = prepared.into_iter().peekable();
        for (place, task) in placed {
            while let Some(next) = prepared.next_if(|it| rank(&it.place) <= rank(&place)) {
                self.adopt_prepared(next);
            }
            self.jobs.reserve_number(&place, &mut self.changed);
            if is_terminal(task.state) {
                let run = (place.job, place.index);
                terminal.entry(run).or_insert((place, task));
            } else {
                seen.insert(task.info.task_id.value.clone());
                let sidecars = sidecars.get(&task.info.task_id.value).cloned();
                let running = self.clock.running_time(now);
                let live = task.live(&place, &sidecars.unwrap_or_default(), running);
                self.adopt(&place, live, task.has_lost_launch);
            }
        }
        prepared.for_each(|next| self.adopt_prepared(next));
        for task in checked {
            let id = &task.info.task_id.value;
            self.note_check(id, task.healthy, &task.message);
            // An instance has been healthy only since the last of its checks began to pass.
            if let Some(main) = JobTaskId::main_of(id).and_then(|it| self.jobs.task_mut(it))
                && let Some(since) = &mut main.passed_checks_at
            {
                *since = task.passed_check_at().unwrap_or(now).max(*since);
            }
        }
        let missing = may_miss.then(|| self.jobs.missing(&seen));
        for (id, index, task) in missing.unwrap_or_default() {
            let end = match terminal.get(&(id, index)) {
                Some((_, known)) if known.info.task_id.value == task => known.end(),
                // The log keeps nothing of a task that was returned.
                _ if self
                    .jobs
                    .task_mut(&task)
                    .is_some_and(|it| may_be_returned(it, &self.hosts)) =>
                {
                    self.take_back(now, (id, index), &task, false);
                    continue;
                }
                _ => End::unreported(
                    TaskState::TaskLost,
                    "the master no longer knows the task".to_owned(),
                ),
            };
            self.end_task(now, (id, index), &task, &end);
        }
        for (run, mut live, task) in missed {
            task.end().complete(now, &mut live);
            let ended_at = task.end().exited_at(now, &live).or(task.ended_at);
            let ended_at = self.downtime.charged_until(now, &live, ended_at).min(now);
            // After a rollback, the last task of an instance is not its newest one.
            self.release_resources(ended_at, run, &live, &task.end());
            self.note_other_end(ended_at, run, &live, &task.end());
        }
        for (place, task) in terminal.into_values() {
            self.record_missed_end(now, &place, &task);
        }
        irregular.extend(self.changed.iter().filter_map(job_of));
        let stopping = self.jobs.stopping((!may_miss).then_some(&irregular));
        self.repeat_kills(now, &stopping);
        self.repeat_task_cancellations(now, &stopping);
        self.resume_evictions(now, &plain);
        self.stop_partial_gangs(now, &stopping);
        self.settle_volume_bindings();
        self.review_agents_except(now, &plain);
        self.resume_places();
        if is_first {
            self.resume_stability(now);
        }
        if is_first && let Some(senior) = self.stored_senior() {
            self.queue.backfill_memory.resume(now, senior);
        }
    }

    fn adopt_prepared(&mut self, task: Prepared) {
        self.jobs.reserve_number(&task.place, &mut self.changed);
        self.adopt(&task.place, *task.live, false);
    }

    fn adopt(&mut self, place: &Place, mut live: Live, has_lost_launch: bool) {
        if faults::is(Fault::LaunchAgain) {
            return;
        }
        let (id, index, task_id) = (place.job, place.index, &live.task);
        self.downtime.note_adopted(&live);
        self.add_surplus_run(id, index);
        if has_lost_launch {
            live.version = self.adopted_version(id, &live);
        }
        let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|job| !job.phase.is_finished())
        else {
            return self.outbox.kill(task_id, &live.agent.id);
        };
        let (is_service, spec) = (job.is_service(), Arc::clone(&job.spec));
        // A single writer may still run, although its run has ended later tasks or was scaled away.
        let is_awaited = spec.is_single_writer()
            && is_service
            && live.unreachable_since.is_some()
            && job.attempts().all(|it| it.task != *task_id);
        if !has_lost_launch && job.restore_pin(index, &live) {
            self.changed.extend([Key::Job(id), Key::Run(id, index)]);
        }
        let pin = job.pins.get(index.position());
        let is_misplaced = pin.is_some_and(|agent| *agent != live.agent.id);
        let Some(run) = job.runs.get_mut(index.position()) else {
            return self.outbox.kill(task_id, &live.agent.id);
        };
        if let Some(known) = run.tasks_mut().find(|known| known.task == *task_id) {
            // A task that returns with its agent may send no status update.
            if known.state == TaskState::TaskUnreachable && live.state != known.state {
                (known.state, known.unreachable_since) = (live.state, None);
            }
            return;
        }
        self.evictions.note_task(id, &live);
        let binding = self.services.volumes.get(&spec.qualified_name(), index);
        let is_detached = live.has_volumes && binding.is_none_or(|it| it.agent != live.agent.id);
        // A service may have an old instance that keeps running after newer attempts have ended.
        let is_abandoned = place.number <= run.ended
            && (!is_service || live.unreachable_since.is_some())
            && !(is_awaited && run.live().is_none());
        // No replacement may start before such a task has exited.
        let stops_first = spec
            .service
            .as_ref()
            .is_none_or(|service| service.stop_first || live.has_volumes || spec.every_agent);
        if is_abandoned {
            self.outbox.kill(task_id, &live.agent.id);
        } else if run.outcome.is_some()
            || is_misplaced
            || (is_detached && !self.quarantine.is_contested(task_id))
            || (live.killed.is_some() && !stops_first)
        {
            self.adopt_to_stop(id, index, live);
        } else if run.live().is_none() {
            self.queue.lists.join(index, &mut live);
            run.tasks.start(live);
            self.dequeue(id, index);
            self.live.insert((id, index));
        } else if is_service && live.killed.is_none() {
            run.tasks.adopt(live);
        } else if is_service {
            self.adopt_to_stop(id, index, live);
        } else {
            self.outbox.kill(task_id, &live.agent.id);
        }
    }

    fn adopt_to_stop(&mut self, id: JobId, index: Index, live: Live) {
        let task = live.task.clone();
        self.jobs[(id, index)].tasks.adopt(live);
        self.stop(id, index, &task);
    }

    /// Records a terminal status that needed no acknowledgement and is therefore not sent again.
    fn record_missed_end(&mut self, now: Millis, place: &Place, task: &KnownTask) {
        let (id, index, running) = (place.job, place.index, self.clock.running_time(now));
        let Some(run) = self.jobs.run_mut(id, index) else {
            return;
        };
        if place.number <= run.ended {
            return self.accept_late_success(now, place, &task.end());
        }
        if run.live().is_some() || run.outcome.is_some() {
            // Record the task number so that it is not reused. Even a run with an outcome starts
            // again, after a retry or on a new agent.
            run.ended = place.number;
            self.changed.insert(Key::Run(id, index));
            return;
        }
        let mut live = task.live(place, &Resources::new(), running);
        task.end().complete(now, &mut live);
        self.dequeue(id, index);
        self.apply_end(now, (id, index), &live, true, &task.end());
    }

    /// Repeats the kills that have had no effect yet, because the calls may have been lost.
    fn repeat_kills(&mut self, now: Millis, ids: &[JobId]) {
        let replaced = ids.iter().flat_map(|id| self.jobs[id].live());
        let replaced = replaced.filter(|live| live.killed == Some(Killed::Replaced));
        let tasks: Vec<(String, String)> = replaced
            .map(|live| (live.task.clone(), live.agent.id.clone()))
            .collect();
        for (task, agent) in tasks {
            self.outbox.kill(&task, &agent);
        }
        let cancelling = ids.iter().map(|id| &self.jobs[id]);
        let cancelling = cancelling.filter(|job| job.phase == Phase::Cancelling);
        let ids: Vec<JobId> = cancelling.map(|job| job.id).collect();
        for id in ids {
            self.cancel_runs(now, id);
        }
    }
}

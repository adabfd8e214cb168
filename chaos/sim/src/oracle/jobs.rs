//! Promises of the job runner: an accepted job is neither lost nor duplicated, a job starts only
//! after its dependencies, finished work is not repeated, a rolling update keeps the old instance
//! until its replacement runs, and services converge once the faults stop. `services` has the
//! promises about canaries and persistent volumes, `sharing` those about a full cluster, and
//! `gangs` those about gangs. `rollbacks` decides whether an update may be rolled back, and
//! `arrays` checks the requests for single tasks, and `teams` that two teams stay apart.
//! `planning` has the promises about holds, constraints and time limits, `limits` that about
//! the quota of successors, and `lists` those about short tasks.

mod arrays;
mod gangs;
mod limits;
mod lists;
mod places;
mod planning;
mod rollbacks;
mod services;
mod sharing;
mod stops;
mod teams;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use caprock_job_runner::Refusal;
use caprock_jobs::view::{Detail, RolloutState, RunState, State};
use caprock_jobs::{Index, JobId, Spec};
use caprock_leader::JobCall;
use caprock_model::{FrameworkId, Resources, Scalar};
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::scheduler::Call;

use super::property::JOBS;
use crate::case::Planned;
use crate::jobs::{LOST_AFTER_TICKS, Program, Request, TOO_MANY_PORTS, UNREADY};
use crate::sizes::Sizing;
use crate::world::World;

/// One task of an array or one instance of a service: the job and the index.
type Slot = (JobId, u32);

/// The responses that the user received, and what actually ran.
#[derive(Debug, Default)]
pub struct JobHistory {
    /// The last accepted definition of each job.
    accepted: BTreeMap<JobId, Spec>,
    cancelled: BTreeSet<JobId>,
    /// The names of the jobs that the user has held, and not released.
    held: BTreeSet<String>,
    /// The finished jobs that a low quota of the state may evict from the history.
    evictable: BTreeSet<JobId>,
    /// The names of the jobs that have launched a task on revocable resources.
    borrowers: BTreeSet<String>,
    heirs: sharing::Heirs,
    /// The slots in which a process exited with status 0, with the job's name.
    succeeded: BTreeSet<(String, u32)>,
    /// The tasks whose process exited with status 0.
    finished: BTreeSet<String>,
    /// The task with which each slot succeeded without having been signalled, and its agent.
    undisturbed: BTreeMap<Slot, (String, String)>,
    signalled: BTreeSet<String>,
    /// The ID that the agent of each task had when the task started.
    agents: BTreeMap<String, String>,
    /// The tasks that the runner has asked to kill.
    killed: BTreeSet<String>,
    /// The tasks that had a replacement when the runner last decided to kill them.
    replaced: BTreeSet<String>,
    /// The tasks that had not reported running when the runner decided to kill them.
    killed_while_starting: BTreeSet<String>,
    /// The machine on which each instance with a volume first started, by job name and index.
    homes: BTreeMap<(String, u32), usize>,
    /// The service tasks with a volume that the runner has killed and whose replacement has not
    /// started.
    stopped: BTreeMap<Slot, String>,
    /// When a leader last received a message from each machine.
    last_contact: BTreeMap<usize, i64>,
    /// The tasks that the runner has launched and that are not `overdue`, by agent.
    launched: BTreeMap<String, Vec<String>>,
    /// The tasks whose agent has had no contact with a leader for `lost_after` since their launch.
    overdue: BTreeSet<String>,
    /// The killed tasks whose agent has been silent for so long that their gang need not wait.
    given_up: BTreeSet<String>,
    stops: stops::Stops,
    places: places::Places,
    limits: limits::Limits,
    lists: lists::Lists,
    updates: rollbacks::Updates,
    tasks: arrays::Tasks,
    retries: arrays::Retries,
}

/// Splits a task ID of the form `NAME.JOB.INDEX.ATTEMPT`.
fn parse(task: &str) -> Option<(&str, Slot)> {
    let [name, job, index, _] = task.split('.').collect::<Vec<_>>()[..] else {
        return None;
    };
    Some((name, (job.parse().ok()?, index.parse().ok()?)))
}

impl JobHistory {
    /// Records that a task was sent a signal. Its agent may then report it as killed, whatever its
    /// exit status.
    pub fn note_signal(&mut self, task: &str) {
        self.signalled.insert(task.to_owned());
        // A paused agent may send the signal before it learns that the process has exited.
        if let Some((_, slot)) = parse(task) {
            self.undisturbed.remove(&slot);
        }
    }

    /// Records that a task's results are not stored, so that it fails whatever its exit status.
    pub fn note_spoiled(&mut self, task: &str) {
        self.signalled.insert(task.to_owned());
        self.undisturbed.retain(|_, (other, _)| other != task);
    }

    /// Records that the process of a task exited with status 0.
    pub fn note_success(&mut self, task: &str) {
        if let Some((name, slot)) = parse(task) {
            self.finished.insert(task.to_owned());
            self.succeeded.insert((name.to_owned(), slot.1));
            if let Some(agent) = self.agents.get(task)
                && !self.signalled.contains(task)
            {
                self.undisturbed
                    .insert(slot, (task.to_owned(), agent.clone()));
            }
        }
    }

    fn has_succeeded(&self, spec: &Spec) -> bool {
        let mut indexes = (0..gangs::deciding_tasks(spec)).map(|run| spec.task_index(Index(run)));
        indexes.all(|index| self.succeeded.contains(&(spec.name.clone(), index)))
    }
}

impl World {
    pub(super) fn planned_job(&self, name: &str) -> Option<&Spec> {
        self.case.planned_jobs().find(|spec| spec.name == name)
    }

    pub fn observe_job_answer(&mut self, request: &Request, answer: Result<Vec<JobId>, Refusal>) {
        let history = &mut self.oracles.jobs;
        match (request, answer) {
            (Request::Submit(specs), Ok(ids)) if ids.len() == specs.len() => {
                history
                    .accepted
                    .extend(ids.into_iter().zip(specs.iter().cloned()));
            }
            (Request::Submit(_), Ok(ids)) => {
                self.fail(
                    JOBS,
                    format!("{request:?} is answered with the jobs {ids:?}"),
                );
            }
            (Request::Promote(_) | Request::Clean(_) | Request::Move(_), _) => {}
            (Request::Act(name, action), Ok(_)) => history.note_action(name, *action),
            (Request::Trespass(it), Ok(_)) => {
                self.fail(
                    JOBS,
                    format!("{it:?} is accepted beyond its sender's rights"),
                );
            }
            (Request::CancelTasks(..) | Request::Retry(..), Ok(ids)) => {
                history.tasks.note_accepted(request, &ids);
            }
            (_, Ok(ids)) => history.cancelled.extend(ids),
            (_, Err(_)) => {}
        }
    }

    /// Records the finished jobs before the runner limits its history.
    pub fn observe_finished_jobs(&mut self, member: usize) {
        if self.sizing() != Sizing::Default
            && let Some(runner) = &self.members[member].runner
        {
            let jobs = runner.core.jobs.list(true).into_iter();
            let finished = jobs.filter(|job| job.state.is_finished()).map(|job| job.id);
            self.oracles.jobs.evictable.extend(finished);
        }
    }

    /// Records that a leader received a message from the agent on a machine.
    pub fn observe_agent_contact(&mut self, machine: usize) {
        self.note_overdue_agents();
        self.oracles.jobs.last_contact.insert(machine, self.now);
    }

    /// Records the tasks that the runner may replace without knowing their results.
    fn note_overdue_agents(&mut self) {
        let history = &mut self.oracles.jobs;
        for (machine, at) in &history.last_contact {
            if self.now - at >= LOST_AFTER_TICKS * self.case.pace.tick() {
                let tasks = history.launched.remove(&self.agents[*machine].id);
                history.overdue.extend(tasks.into_iter().flatten());
            } else if self.now - at >= gangs::STOPPED_LOST_AFTER_MS {
                let tasks = history.launched.get(&self.agents[*machine].id);
                let stopped = tasks.into_iter().flatten();
                let stopped = stopped.filter(|it| history.killed.contains(*it));
                history.given_up.extend(stopped.cloned());
            }
        }
    }

    /// Checks the start of a job's task.
    pub fn judge_job_start(&mut self, task: &str, machine: usize, agent: &str) {
        let Some((name, slot)) = parse(task) else {
            return;
        };
        self.judge_return_to_volume(task, name, slot, machine);
        self.note_overdue_agents();
        let agents = &mut self.oracles.jobs.agents;
        agents.insert(task.to_owned(), agent.to_owned());
        self.judge_single_writer(task, name, slot);
        self.judge_start_in_list(task, machine);
        let history = &self.oracles.jobs;
        let dependencies = self
            .planned_job(name)
            .into_iter()
            .flat_map(|job| &job.after);
        // A dependency with the suffix `:any` matches no job here. That is intended, because it
        // does not have to succeed.
        let mut required = dependencies.filter_map(|name| self.planned_job(name));
        if let Some(open) = required.find(|job| !history.has_succeeded(job)) {
            let text = format!("{task} starts although {} has not succeeded", open.name);
            return self.fail(JOBS, text);
        }
        let is_repeated = match self.planned_job(name).filter(|job| job.gang) {
            Some(gang) => self.repeats_gang(task, slot, gang),
            None => self
                .certain_success(slot)
                .is_some_and(|earlier| !history.retries.separate(earlier, task)),
        };
        if is_repeated {
            self.fail(JOBS, format!("{task} repeats work that succeeded"));
        }
    }

    /// Returns the task with which a slot has succeeded, if the runner must have learned that.
    fn certain_success(&self, slot: Slot) -> Option<&String> {
        let history = &self.oracles.jobs;
        let (task, agent) = history.undisturbed.get(&slot)?;
        let may_be_unknown =
            self.oracles.harm.may_lose(agent, true) || history.overdue.contains(task);
        (!may_be_unknown).then_some(task)
    }

    /// Checks a claim or a demand of the runner.
    pub fn observe_claim(&mut self, member: usize, call: &JobCall) {
        self.judge_launched_versions(call);
        self.judge_fairness(member, call);
        self.judge_holds_and_constraints(member, call);
        self.judge_teams_of_tasks(call);
        self.judge_launches_of_arrays(member, call);
        self.note_claims_beyond_limits(member, call);
        if let JobCall::Demand(demand) = call
            && let Some(agent) = demand
                .booked
                .keys()
                .next()
                .filter(|_| demand.roles.is_empty())
        {
            self.fail(
                JOBS,
                format!("no job waits, but the runner keeps agent {agent}"),
            );
        }
        let is_in_office = self.is_in_office(member);
        if is_in_office {
            self.note_claim_of_lists(member, call);
        }
        let history = &mut self.oracles.jobs;
        for task in call.tasks() {
            if is_in_office {
                history.retries.note_launch(&task.task_id.value);
            }
            history.updates.note_launch(task);
            history.stops.note_launch(task);
            let launched = history.launched.entry(task.agent_id.value.clone());
            launched.or_default().push(task.task_id.value.clone());
        }
    }

    /// Checks that the runner does not wait for tasks whose claim was refused.
    pub fn judge_refused_claims(&mut self, member: usize, tasks: &[String]) {
        let Some(runner) = &self.members[member].runner else {
            return;
        };
        let is_awaited = |task: &&String| {
            let job = parse(task).and_then(|it| runner.core.jobs.detail(&it.1.0.to_string()).ok());
            let mut runs = job.into_iter().flat_map(|job| job.runs);
            runs.any(|run| run.id.as_ref() == Some(*task) && run.state == RunState::Starting)
        };
        if let Some(task) = tasks.iter().find(is_awaited) {
            self.fail(
                JOBS,
                format!("{task} is awaited after its claim was refused"),
            );
        }
    }

    /// Records which tasks have a replacement when the runner decides to kill them. It makes the
    /// calls only after its write, and an agent's removal may end a replacement in between. A task
    /// that was starting may also begin to run.
    pub fn note_replacements(&mut self, member: usize, tasks: &[String]) {
        if !self.is_in_office(member) {
            return;
        }
        for task in tasks {
            match self.has_replacement(member, task) {
                true => self.oracles.jobs.replaced.insert(task.clone()),
                false => self.oracles.jobs.replaced.remove(task),
            };
            let mut known = self.members[member].registry.job_tasks();
            let state = known.find(|it| it.id.as_str() == task).map(|it| it.state);
            if let Some(TaskState::TaskStaging | TaskState::TaskStarting) = state {
                self.oracles.jobs.killed_while_starting.insert(task.clone());
            }
        }
    }

    /// Returns whether a member's registry has another task that has run in the place of this one.
    /// A task with a health check never becomes ready here, so it does not count.
    fn has_replacement(&self, member: usize, task: &str) -> bool {
        let state = &self.members[member];
        let id = state.runner.as_ref().map(|it| it.core.jobs.framework_id());
        let framework = id.and_then(|id| state.registry.framework(&FrameworkId::from(id)));
        let (Some(framework), Some((_, slot))) = (framework, parse(task)) else {
            return false;
        };
        // The runner cannot know that a replacement has died before it receives the update. Also, a
        // task that was replaced while it was unreachable is killed when it returns.
        let all = framework
            .tasks
            .values()
            .chain(framework.unreachable_tasks.values());
        let mut others = all.filter(|other| other.id.as_str() != task);
        others.any(|other| {
            parse(other.id.as_str()).is_some_and(|(_, other)| other == slot)
                && other.info.without_resources().health_check.is_none()
                && other
                    .statuses
                    .iter()
                    .any(|status| status.state() == TaskState::TaskRunning)
        })
    }

    /// Checks a call of the runner. It may kill the last running task of an instance only if the
    /// service was cancelled or scaled down.
    pub fn observe_job_call(&mut self, member: usize, call: &Call) {
        // A deposed leader cannot commit a kill, and its runner no longer receives updates.
        if !self.is_in_office(member) {
            return;
        }
        let state = &self.members[member];
        let (Some(kill), Some(runner)) = (&call.kill, &state.runner) else {
            return;
        };
        let task = kill.task_id.value.as_str();
        let Some((_, slot)) = parse(task) else { return };
        let is_first_kill = self.oracles.jobs.killed.insert(task.to_owned());
        let Ok(job) = runner.core.jobs.detail(&slot.0.to_string()) else {
            return;
        };
        let is_active = matches!(job.summary.state, State::Queued | State::Running);
        if job.spec.service.is_none() || !is_active || slot.1 >= job.spec.count {
            return;
        }
        let id = FrameworkId::from(runner.core.jobs.framework_id());
        let Some(framework) = state.registry.framework(&id) else {
            return;
        };
        let mut containers = self.agents.iter().flat_map(|host| host.containers.values());
        let serves = containers.any(|one| {
            one.task.as_deref() == Some(task)
                && one.is_alive()
                && one.program() == Some(Program::Serves)
        });
        let was_replaced = self.oracles.jobs.replaced.contains(task);
        let is_replaced = was_replaced || self.has_replacement(member, task);
        let victim = framework.tasks.values().find(|one| one.id.as_str() == task);
        let is_available = victim.is_some_and(|victim| {
            victim.state == TaskState::TaskRunning
                && !self.oracles.harm.may_lose(victim.agent_id.as_str(), true)
                // Maintenance waits neither for a successor nor for the minimum.
                && !self.oracles.jobs.stops.had_maintenance(victim.agent_id.as_str())
        });
        if !(is_first_kill && serves && is_available) {
            return;
        }
        let was_starting = self.oracles.jobs.killed_while_starting.contains(task);
        if stops::is_single_writer(&job.spec) {
            self.judge_stop_in_place(member, task, slot, &job.spec);
        } else if !is_replaced && !was_starting && !job.spec.every_agent {
            self.fail(
                JOBS,
                format!("{task} is killed before its replacement runs"),
            );
        }
    }

    /// Runs until the jobs have settled, checks them, and then cancels those that remain.
    pub fn settle_jobs(&mut self) {
        if self.case.job_requests.is_empty() {
            return;
        }
        let (step, deadline) = (
            10 * self.case.pace.tick(),
            self.now + 5 * self.case.pace.quiet(),
        );
        // Gangs with GPUs have the lowest share, so they must start although offers are kept.
        self.user.needs_offers = !self.case.has_gpus;
        while self.violation.is_none() {
            self.run_until(self.now + step);
            match self.check_jobs() {
                Ok(()) => break,
                Err(text) if self.now >= deadline => self.fail(JOBS, text),
                Err(_) => {}
            }
        }
        self.user.needs_offers = false;
        self.oracles.jobs.places.is_closed = true;
        let (number, at, what) = (usize::MAX, 0, Request::CancelAll);
        self.request_jobs(vec![Planned { number, at, what }]);
    }

    /// Checks the jobs as the leader reports them.
    fn check_jobs(&self) -> Result<(), String> {
        let member = self.quorum.leader.ok_or("there is no leader")?;
        let leader = &self.members[member];
        if let Some(request) = self.user.pending.front() {
            return Err(format!("a request is not answered: {request:?}"));
        }
        let jobs = &leader
            .runner
            .as_ref()
            .ok_or("there is no runner")?
            .core
            .jobs;
        let history = &self.oracles.jobs;
        let stored: Vec<JobId> = (jobs.list(true).iter())
            .filter(|job| job.started_by.is_none())
            .map(|job| job.id)
            .collect();
        let mut expected = history.accepted.clone();
        expected.retain(|id, _| stored.contains(id) || !history.evictable.contains(id));
        if !stored.iter().eq(expected.keys()) {
            return Err(format!("the runner has the jobs {stored:?}: {history:?}"));
        }
        let view = leader.leader.view();
        if view
            .offers
            .values()
            .any(|it| it.outline.framework_id.value == jobs.framework_id())
        {
            return Err("the runner has an offer".to_owned());
        }
        // Only the instances that had room are certain to run there.
        if self.case.has_full_queue() {
            return self.check_places();
        }
        // Reservations and drained agents can leave the jobs without capacity.
        let usable = leader.registry.agents().filter(|agent| {
            let free = agent.total.available_to("jobs").quantities();
            agent.may_be_offered() && free.get("cpus") >= Scalar::from_f64(0.3)
        });
        let usable: Vec<_> = usable.collect();
        let gpus = usable.iter().map(|it| &it.total).sum::<Resources>().gpus();
        let usable: BTreeSet<&str> = usable.into_iter().map(|agent| agent.id.as_str()).collect();
        let has_capacity = !usable.is_empty();
        for (id, spec) in &expected {
            let job = jobs
                .detail(&id.to_string())
                .map_err(|error| error.to_string())?;
            let state = job.summary.state;
            if history.cancelled.contains(id) || spec.service.is_none() {
                let at_once = spec.gpus * if spec.gang { spec.count } else { 1 };
                history.tasks.check(&job)?;
                history.check_returns(&job)?;
                self.check_dependent(member, &job)?;
                let never_ends = |job: &Spec| {
                    Program::of(&job.command) == Some(Program::Serves) && job.time_limit.is_none()
                };
                let mut agents = usable.iter().filter_map(|id| view.supply.agents.get(*id));
                let mut awaited = spec.after.iter().filter_map(|name| self.planned_job(name));
                let can_run = agents.any(|agent| history.may_start(&job.spec, agent))
                    && !never_ends(spec)
                    && !awaited.any(never_ends)
                    && spec.ports < TOO_MANY_PORTS
                    && Scalar::from_f64(at_once.into()) <= gpus;
                if !state.is_finished() && (can_run || history.cancelled.contains(id)) {
                    return Err(format!("a job that fits has not finished: {job:?}"));
                }
                if state == State::Succeeded && !history.has_succeeded(spec) {
                    return Err(format!("a job did not really succeed: {job:?}"));
                }
                if state == State::Succeeded && spec.gang {
                    gangs::check_attempt(&job, &history.finished)?;
                }
                let has_succeeded = || self.successful_attempt(*id, spec).is_some();
                if state == State::Failed && spec.gang && has_succeeded() {
                    return Err(format!(
                        "a gang has succeeded, but counts as failed: {job:?}"
                    ));
                }
            } else if has_capacity {
                self.check_service(&job, spec, &usable)?;
            }
        }
        teams::check_views(jobs, &expected)?;
        sharing::check_stored_usage(jobs, &leader.registry)
    }

    fn check_service(
        &self,
        job: &Detail,
        accepted: &Spec,
        usable: &BTreeSet<&str>,
    ) -> Result<(), String> {
        let updates = &self.oracles.jobs.updates;
        let is_rolled_back = updates.was_rolled_back(job.summary.id, &accepted.command);
        if job.summary.state.is_finished()
            || job.spec.command != accepted.command && !is_rolled_back
        {
            return Err(format!(
                "{accepted:?} was accepted, but the runner has {job:?}"
            ));
        }
        if Program::of(&job.spec.command) == Some(Program::Fails) {
            return Ok(());
        }
        let containers = self.agents.iter().flat_map(|host| host.containers.values());
        let alive = containers.filter(|container| container.is_alive());
        let instances = alive.filter_map(|container| {
            let (_, (id, index)) = parse(container.task.as_deref()?)?;
            (id == job.summary.id).then_some((index, container.command.as_str()))
        });
        let mut instances: Vec<(u32, &str)> = instances.collect();
        instances.sort_unstable();
        if job.spec.command == UNREADY {
            return services::check_stuck_update(job, &instances);
        }
        // An instance with a volume waits indefinitely for its agent, and may block an update
        // meanwhile.
        let mut needed = job
            .volumes
            .iter()
            .filter(|it| job.runs.iter().any(|run| run.index == it.index));
        if needed.any(|volume| !usable.contains(volume.agent_id.as_str())) {
            return Ok(());
        }
        let promotes_itself = job.spec.service.as_ref().is_some_and(|it| it.auto_promote);
        let state = job.rollout.as_ref().map(|it| it.state);
        if state == Some(RolloutState::Canary) && !promotes_itself {
            instances.retain(|(_, command)| *command == job.spec.command);
            return match instances[..] {
                [(0, _)] => Ok(()),
                _ => Err(format!("the canaries are {instances:?}: {job:?}")),
            };
        }
        let expected = (0..job.spec.count).map(|index| (index, job.spec.command.as_str()));
        match instances.iter().copied().eq(expected) {
            true => Ok(()),
            false => Err(format!("the instances are {instances:?}: {job:?}")),
        }
    }
}

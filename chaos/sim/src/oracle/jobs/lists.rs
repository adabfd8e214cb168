//! Promises about lists of short tasks.
//!
//! * The tasks of a list run one after another, and none starts later than 250 ms after the first.
//! * They stay within their agent's memory, their job's `max_running` and their role's quota.
//! * An agent returns no task that has started, and starts none that it has returned.
//! * A returned task is no attempt. That its ID never starts twice is the property `once`.
//! * The log has every status of a task, in order.

use std::collections::{BTreeMap, BTreeSet};

use caprock_agent_core::Effect;
use caprock_jobs::view::Detail;
use caprock_leader::JobCall;
use caprock_model::job_task::list;
use caprock_model::{Resources, Role, Scalar, marks};
use caprock_proto::caprock::registry::RecordedUpdate;
use caprock_proto::caprock::session::{from_agent, order::Order};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use super::{JOBS, JobHistory, parse};
use crate::world::World;

/// The time within which the tasks of a list start, according to the manual.
const SPAN_MS: i64 = 250;

#[derive(Debug, Default)]
pub(super) struct Lists {
    /// The index and the list of the latest launch of each task that each machine has received.
    received: BTreeMap<(usize, String), (u64, Option<String>)>,
    /// The tasks behind the first of their list that a machine has neither started nor returned.
    waiting: BTreeSet<(usize, String)>,
    /// When the first task of each list was started.
    began_at: BTreeMap<String, i64>,
    /// The list in which each task has started.
    started_in: BTreeMap<String, String>,
    /// The lists from which each task was returned.
    returned_from: BTreeMap<String, BTreeSet<String>>,
    /// The list in which each task was last claimed.
    claimed_in: BTreeMap<String, Option<String>>,
    /// The tasks whose return is in the log and that were not claimed since, each with whether the
    /// runner may have given it up before.
    returned: BTreeMap<String, bool>,
    /// The states of each task that are in the log.
    logged: BTreeSet<(String, TaskState)>,
    /// When the quota of the jobs was committed.
    limited_since: Option<i64>,
    /// The CPUs of the quota under which each task was claimed.
    limits: BTreeMap<String, Scalar>,
}

impl Lists {
    fn list_of(&self, machine: usize, task: &str) -> Option<&String> {
        self.received.get(&(machine, task.to_owned()))?.1.as_ref()
    }

    fn has_waiting(&self, machine: usize) -> bool {
        self.waiting.iter().any(|it| it.0 == machine)
    }

    /// Checks a status about a task that its agent does not run.
    fn check_status(&mut self, machine: usize, status: &TaskStatus) -> Result<(), String> {
        let (task, Some(first)) = (&status.task_id.value, list::of_status(status)) else {
            return Ok(());
        };
        self.waiting.remove(&(machine, task.clone()));
        let has_started = self.started_in.get(task).is_some_and(|it| it == first);
        if !list::is_return(status) {
            marks::reach_if("power_loss_erases_a_start_in_a_list", has_started);
            return Ok(());
        }
        let lists = self.returned_from.entry(task.clone()).or_default();
        lists.insert(first.to_owned());
        if has_started {
            return Err(format!("{task} is returned although it has started"));
        }
        Ok(())
    }

    /// Checks an agent's decision to start a task.
    fn check_decision(&mut self, now: i64, machine: usize, task: &str) -> Result<(), String> {
        self.waiting.remove(&(machine, task.to_owned()));
        let Some(first) = self.list_of(machine, task).cloned() else {
            return Ok(());
        };
        if (self.returned_from.get(task)).is_some_and(|it| it.contains(&first)) {
            return Err(format!("{task} starts although it was returned"));
        }
        if first == task {
            self.began_at.insert(first, now);
        } else if let Some(began_at) = self.began_at.get(&first)
            && now - began_at > SPAN_MS
        {
            let delay = now - began_at;
            return Err(format!("{task} starts too late, {delay} ms after its list"));
        }
        Ok(())
    }
}

impl JobHistory {
    /// Checks that no returned task has become an attempt, unless it was killed or given up.
    pub(super) fn check_returns(&self, job: &Detail) -> Result<(), String> {
        let mut attempts = job.timeline.iter().map(|it| &it.id);
        let is_returned = |task: &&String| {
            self.lists.returned.get(*task) == Some(&false) && !self.killed.contains(*task)
        };
        match attempts.find(is_returned) {
            Some(task) => Err(format!("{task} was returned, but is an attempt: {job:?}")),
            None => Ok(()),
        }
    }
}

impl World {
    /// Observes an order that arrives at an agent.
    pub fn observe_order(&mut self, machine: usize, order: &Order) {
        let lists = &mut self.oracles.jobs.lists;
        match order {
            Order::Launch(launch) => {
                let task = launch.task.as_ref();
                let Some(task) = task.filter(|it| parse(&it.task_id.value).is_some()) else {
                    return;
                };
                let key = (machine, task.task_id.value.clone());
                // A deposed leader may still send an earlier launch.
                if (lists.received.get(&key)).is_some_and(|it| it.0 >= launch.launch_index) {
                    let is_waiting = lists.waiting.contains(&key);
                    return marks::reach_if("launch_of_a_waiting_task_is_resent", is_waiting);
                }
                let first = list::named_by(task.labels.as_ref()).map(str::to_owned);
                if first.as_ref().is_some_and(|it| *it != key.1) {
                    lists.waiting.insert(key.clone());
                }
                lists.received.insert(key, (launch.launch_index, first));
            }
            Order::Kill(kill) => {
                let is_waiting = lists.waiting.contains(&(machine, kill.task_id.clone()));
                marks::reach_if("waiting_task_is_killed", is_waiting);
            }
            Order::Drain(_) => marks::reach_if("drain_meets_a_list", lists.has_waiting(machine)),
            _ => {}
        }
    }

    pub(in crate::oracle) fn note_failover_during_lists(&self) {
        let has_waiting = !self.oracles.jobs.lists.waiting.is_empty();
        marks::reach_if("leader_changes_during_a_list", has_waiting);
    }

    /// Observes the exit of an agent's process, which ends its lists.
    pub(in crate::oracle) fn note_lost_lists(&mut self, machine: usize) {
        let lists = &mut self.oracles.jobs.lists;
        marks::reach_if("agent_dies_during_a_list", lists.has_waiting(machine));
        lists.waiting.retain(|it| it.0 != machine);
    }

    /// Checks what an agent decides to start and to return.
    pub(in crate::oracle) fn judge_lists(&mut self, machine: usize, effects: &[Effect]) {
        for effect in effects {
            let lists = &mut self.oracles.jobs.lists;
            let checked = match effect {
                Effect::Launch(spec) => (spec.task_id.as_ref())
                    .map(|task| lists.check_decision(self.now, machine, task)),
                Effect::ToMaster { message, .. } => match &**message {
                    from_agent::Message::Update(update) => {
                        (update.status.as_ref()).map(|it| lists.check_status(machine, it))
                    }
                    _ => None,
                },
                Effect::SaveResults(spec) => {
                    let first = lists.started_in.get(&spec.task_id);
                    let follows = first.is_some_and(|it| *it != spec.task_id);
                    marks::reach_if("task_in_a_list_saves_results", follows);
                    None
                }
                _ => None,
            };
            if let Some(Err(text)) = checked {
                self.fail(JOBS, text);
            }
        }
    }

    /// Checks the processes beside one that is about to start.
    pub(super) fn judge_start_in_list(&mut self, task: &str, machine: usize) {
        let is_cut_off = self.is_cut_off(machine);
        let lists = &mut self.oracles.jobs.lists;
        let was_returned = lists.returned_from.contains_key(task);
        marks::reach_if("returned_task_starts_later", was_returned);
        if let Some(first) = lists.list_of(machine, task).cloned() {
            marks::reach_if("list_continues_in_a_partition", is_cut_off && first != task);
            lists.started_in.insert(task.to_owned(), first);
        }
        let checked = (self.check_memory(task, machine))
            .and_then(|()| self.check_limits_of_job(task))
            .and_then(|()| self.check_turn(task, machine));
        if let Err(text) = checked {
            self.fail(JOBS, text);
        }
    }

    /// Returns the tasks that have a process on a machine.
    fn tasks_on(&self, machine: usize) -> impl Iterator<Item = &str> {
        let containers = self.agents[machine].containers.values();
        containers
            .filter(|it| it.is_alive())
            .filter_map(|it| it.task.as_deref())
    }

    fn check_turn(&self, task: &str, machine: usize) -> Result<(), String> {
        let started_in = &self.oracles.jobs.lists.started_in;
        let Some(first) = started_in.get(task) else {
            return Ok(());
        };
        match (self.tasks_on(machine)).find(|it| started_in.get(*it) == Some(first)) {
            Some(other) => Err(format!("{task} starts beside {other} of its list")),
            None => Ok(()),
        }
    }

    /// Checks the tasks of lists against their machine. Other tasks may use revocable resources.
    fn check_memory(&self, task: &str, machine: usize) -> Result<(), String> {
        if !self.case.has_short_tasks() {
            return Ok(());
        }
        let tasks = Vec::from_iter(self.tasks_on(machine).chain([task]));
        let jobs = tasks.iter().filter_map(|it| self.planned_job(parse(it)?.0));
        let used = Scalar::from_f64(jobs.map(|job| job.mem.0).sum());
        let total = Resources::from_protos(&self.agents[machine].config.info.resources);
        if used > total.expect("a valid list").quantities().get("mem") {
            return Err(format!("{tasks:?} exceed the memory of agent {machine}"));
        }
        Ok(())
    }

    /// Checks `max_running` and the quota. Neither counts the tasks that the runner has given up.
    fn check_limits_of_job(&self, task: &str) -> Result<(), String> {
        let history = &self.oracles.jobs;
        let job_of = |task: &str| self.planned_job(parse(task)?.0);
        let is_lost = |task: &str| {
            history.overdue.contains(task)
                || (history.agents.get(task)).is_some_and(|it| self.oracles.harm.may_lose(it, true))
        };
        let Some(job) = job_of(task).filter(|_| !is_lost(task)) else {
            return Ok(());
        };
        let others = (0..self.agents.len()).flat_map(|machine| self.tasks_on(machine));
        let tasks = Vec::from_iter(others.filter(|it| !is_lost(it)).chain([task]));
        let jobs = Vec::from_iter(tasks.iter().filter_map(|it| job_of(it)));
        let follows = (history.lists.started_in.get(task)).is_some_and(|it| it != task);
        if job.max_running > 0 {
            let running = jobs.iter().filter(|it| it.name == job.name).count();
            let is_full = running == job.max_running as usize;
            marks::reach_if("list_runs_at_max_running", follows && is_full);
            if running > job.max_running as usize {
                return Err(format!("{tasks:?} exceed max_running of {}", job.name));
            }
        }
        if let Some(limit) = history.lists.limits.get(task) {
            let cpus: f64 = jobs.iter().map(|it| it.cpus).sum();
            let is_full = Scalar::from_f64(cpus + job.cpus) > *limit;
            marks::reach_if("list_runs_at_its_quota", follows && is_full);
            if Scalar::from_f64(cpus) > *limit {
                return Err(format!("{tasks:?} exceed the quota of their role"));
            }
        }
        Ok(())
    }

    /// Observes the registry of a member that has applied an entry first.
    pub(in crate::oracle) fn note_quota_of_lists(&mut self, member: usize) {
        let quota = self.members[member].registry.quota(&Role::from("jobs"));
        let since = &mut self.oracles.jobs.lists.limited_since;
        *since = since.or(quota.map(|_| self.now));
    }

    /// Observes a claim of the runner of the current leader.
    pub(super) fn note_claim_of_lists(&mut self, member: usize, call: &JobCall) {
        let history = &mut self.oracles.jobs;
        // Only that scenario never changes the quota once it is set.
        let quota = self.members[member].registry.quota(&Role::from("jobs"));
        let quota = quota.filter(|_| self.case.has_short_tasks());
        let limit = quota.and_then(|it| it.limits.values().next().copied());
        // The leader learns of a quota a little later than its registry has it.
        let settled_at = self.now - self.case.pace.tick();
        let is_settled = (history.lists.limited_since).is_some_and(|at| at < settled_at);
        let limit = limit.filter(|_| is_settled);
        for info in call.tasks() {
            let task = &info.task_id.value;
            let first = list::named_by(info.labels.as_ref()).map(str::to_owned);
            history.lists.claimed_in.insert(task.clone(), first);
            (history.lists.limits).extend(limit.map(|it| (task.clone(), it)));
            // The agent that has returned a task excuses nothing that happens to it afterwards.
            if history.lists.returned.remove(task).is_some() {
                history.overdue.remove(task);
                for launched in history.launched.values_mut() {
                    launched.retain(|it| it != task);
                }
            }
        }
    }

    /// Checks the updates that a member has applied first.
    pub(in crate::oracle) fn judge_logged_updates(
        &mut self,
        member: usize,
        updates: &[RecordedUpdate],
    ) {
        self.note_overdue_agents();
        for update in updates {
            if let Some(status) = &update.status
                && parse(&status.task_id.value).is_some()
                && let Err(text) = self.check_logged_update(member, update, status)
            {
                self.fail(JOBS, text);
            }
        }
    }

    fn check_logged_update(
        &mut self,
        member: usize,
        update: &RecordedUpdate,
        status: &TaskStatus,
    ) -> Result<(), String> {
        let (history, task) = (&mut self.oracles.jobs, &status.task_id.value);
        let registry = &self.members[member].registry;
        let known = registry.task(&update.framework_id.as_str().into(), &task.as_str().into());
        let may_be_lost = self.oracles.harm.may_lose(&update.agent_id, true);
        let claimed_in = (history.lists.claimed_in.get(task)).and_then(Option::as_deref);
        if list::is_return(status) && known.is_none() && list::of_status(status) == claimed_in {
            let is_given_up = may_be_lost || history.overdue.contains(task);
            *history.lists.returned.entry(task.clone()).or_default() |= is_given_up;
        }
        let logged = &mut history.lists.logged;
        logged.insert((task.clone(), status.state()));
        let previous = match status.state() {
            TaskState::TaskRunning => TaskState::TaskStarting,
            TaskState::TaskFinished => TaskState::TaskRunning,
            _ => return Ok(()),
        };
        if !may_be_lost
            && !logged.contains(&(task.clone(), previous))
            && history.lists.started_in.contains_key(task)
        {
            let state = status.state();
            return Err(format!(
                "{task} is {state:?} in the log without {previous:?}"
            ));
        }
        Ok(())
    }
}

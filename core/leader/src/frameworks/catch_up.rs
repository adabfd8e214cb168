//! Sends a resumed stream the events that its scheduler missed, by comparing the scheduler's view
//! with the registry. See [`caprock_model::scheduler_view`] for the other side.
//!
//! Agents resend their own updates until those are acknowledged, so this module covers only the
//! events that a master sends once, and the updates of agents that are lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caprock_model::log_line::LogLine;
use caprock_model::scheduler_view::baseline_event;
use caprock_model::task::{is_terminal, state_for};
use caprock_model::{AgentId, ExecutorId, Millis, TaskId};
use caprock_proto::caprock::gateway::{AgentRemoval, KnownOperation, KnownTask, SchedulerView};
use caprock_proto::caprock::registry::remove_agent::Removal;
use caprock_proto::mesos::v1::scheduler::Event;
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{OperationState, OperationStatus, TaskState, TaskStatus};
use caprock_registry::{Agent, Framework, Operation, Registry, Task};

use crate::agents::Agents;
use crate::context::StepContext;
use crate::event;
use crate::faults::{self, Fault};
use crate::frameworks::summary::tasks_to_compare;
use crate::input::SessionId;
use crate::offers::accept::launch::Launching;
use crate::state::LeaderState;
use crate::tasks::executors::{Exits, UNKNOWN_STATUS};
use crate::tasks::status::{MasterStatus, status_of};

/// The tasks and executors that a scheduler's view contains but the registry does not. After a
/// restore from a snapshot they may still be running, so they are reported only once their agent
/// has attached.
#[derive(Debug, Default)]
pub(crate) struct Unresolved {
    tasks: Vec<(TaskId, KnownTask)>,
    executors: BTreeSet<(AgentId, ExecutorId)>,
}

/// One comparison of a view with the registry.
struct Comparison<'a> {
    registry: &'a Registry,
    framework: &'a Framework,
    agents: &'a Agents,
    launching: &'a Launching,
    exits: &'a Exits,
    now: Millis,
    /// Whether agents that are missing from the registry may still attach.
    awaits_agents: bool,
    events: Vec<Arc<Event>>,
}

impl LeaderState {
    /// Sends the events that the scheduler has missed according to its view, and then the new
    /// baseline.
    pub(crate) fn send_missed_events(
        &mut self,
        cx: &mut StepContext<'_>,
        framework: &Framework,
        session: SessionId,
        view: &SchedulerView,
    ) {
        if faults::is(Fault::SkipCatchUp) {
            return;
        }
        let mut comparison = self.comparison(cx, framework);
        let unresolved = comparison.compare(view);
        let baseline = comparison.baseline(view, &unresolved);
        let missed = comparison.events;
        if !missed.is_empty() {
            let (id, count) = (&framework.id, missed.len());
            cx.log(
                LogLine::info("sending missed events")
                    .framework(id)
                    .count(count),
            );
        }
        for event in missed {
            cx.event(session, event);
        }
        cx.event(session, Arc::new(baseline_event(&baseline)));
        self.unresolved.insert(session, unresolved);
    }

    /// Repeats the unacknowledged terminal status of a task whose agent can no longer resend it.
    /// The status may have been lost with the previous stream.
    pub(crate) fn repeat_terminal_status(&self, cx: &mut StepContext<'_>, task: &Task) {
        let session = self.sessions.of(&task.framework_id);
        if let Some(session) = session.filter(|session| session.catches_up)
            && task.end_was_reported()
            && let Some(last) = task.statuses.last().filter(|it| it.state() == task.state)
            && let Some(status) = Some(last.whole()).filter(|it| it.uuid.is_some())
        {
            cx.event(session.id, replayed(task, status));
        }
    }

    /// Reports the unresolved tasks and executors whose agents have attached by now.
    pub(crate) fn sweep_unresolved(&mut self, cx: &mut StepContext<'_>) {
        let registry = cx.registry;
        for (session, mut unresolved) in std::mem::take(&mut self.unresolved) {
            let id = self.sessions.framework_of(session);
            let Some(framework) = id.and_then(|id| registry.framework(id)) else {
                continue;
            };
            let mut comparison = self.comparison(cx, framework);
            comparison.resolve(&mut unresolved);
            for event in comparison.events {
                cx.event(session, event);
            }
            if !unresolved.tasks.is_empty() || !unresolved.executors.is_empty() {
                self.unresolved.insert(session, unresolved);
            }
        }
    }

    fn comparison<'a, 'r: 'a>(
        &'a self,
        cx: &StepContext<'r>,
        framework: &'a Framework,
    ) -> Comparison<'a> {
        Comparison {
            registry: cx.registry,
            framework,
            agents: &self.agents,
            launching: &self.launching,
            exits: &self.exits,
            now: cx.timestamp(),
            awaits_agents: cx.now < self.announced_by + cx.config.agent_reregister_timeout,
            events: Vec::new(),
        }
    }
}

impl<'a> Comparison<'a> {
    /// Collects the missed events in Mesos' order: updates, failures, then returning tasks.
    fn compare(&mut self, view: &SchedulerView) -> Unresolved {
        self.compare_operations(view);
        let mut unresolved = self.compare_inactive_tasks(view);
        self.resolve(&mut unresolved);
        if view.has_baseline {
            self.compare_agents(view);
        }
        self.compare_active_tasks(view);
        unresolved
    }

    fn compare_operations(&mut self, view: &SchedulerView) {
        if view.operations.is_empty() {
            return;
        }
        let current = self.operations();
        for (id, known) in &view.operations {
            let (agent, state, message) = match current.get(id.as_str()) {
                Some((agent, _)) if !agent.is_reachable() => (
                    agent.id.as_str(),
                    OperationState::OperationUnreachable,
                    "Agent was marked unreachable",
                ),
                Some(_) => continue,
                None if known.in_flight && !self.is_removed(&known.agent_id) => continue,
                None => {
                    let (state, message) = self.fate_of_operation(&known.agent_id);
                    (known.agent_id.as_str(), state, message)
                }
            };
            if state != known.state() {
                self.events.push(event::operation_status(OperationStatus {
                    operation_id: Some(id.as_str().into()),
                    state: state as i32,
                    message: Some(message.to_owned()),
                    agent_id: (!agent.is_empty()).then(|| agent.into()),
                    ..OperationStatus::default()
                }));
            }
        }
    }

    fn fate_of_operation(&self, agent: &str) -> (OperationState, &'static str) {
        let agent = AgentId::from(agent);
        match self.registry.removed_agent(&agent) {
            Some(removed) if removed.removal == Removal::Gone => (
                OperationState::OperationGoneByOperator,
                "Agent has been marked gone",
            ),
            None if self.registry.agent(&agent).is_some() => (
                OperationState::OperationDropped,
                "Operation was rejected while the scheduler was reconnecting",
            ),
            _ => (OperationState::OperationUnknown, "Operation is unknown"),
        }
    }

    /// Compares the tasks that are unreachable, completed or absent in the registry.
    fn compare_inactive_tasks(&mut self, view: &SchedulerView) -> Unresolved {
        let framework = self.framework;
        let completed = framework.completed_tasks.iter();
        let completed: BTreeMap<_, _> = completed.map(|task| (task.id.as_str(), task)).collect();
        let mut unresolved = Unresolved::default();
        for (id, known) in &view.tasks {
            let id = TaskId::from(id);
            let is_staging = known.state() == TaskState::TaskStaging;
            let mut recorded = framework.task(&id);
            if let Some(task) = framework.unreachable_tasks.get(&id) {
                recorded = Some(task);
                if task.state != known.state() {
                    self.replay(task, known.state());
                }
            } else if recorded.is_none() {
                // If the view has this task as newly launched, an acknowledged task with the same
                // ID is an earlier task.
                recorded = completed.get(id.as_str()).copied().filter(|task| {
                    let is_same = !is_staging || (!known.in_flight && task.status_uuid.is_empty());
                    task.agent_id == *known.agent_id && (is_same || self.is_removed(&task.agent_id))
                });
                match recorded {
                    Some(task) => self.replay(task, known.state()),
                    None if known.in_flight => {}
                    None => unresolved.tasks.push((id, known.clone())),
                }
            }
            // The view learns of an executor only from the first update of a task.
            if let Some(task) = recorded.filter(|task| is_staging && !task.is_command) {
                let key = (task.agent_id.clone(), task.executor_id.clone());
                unresolved.executors.insert(key);
            }
        }
        for task in framework.unreachable_tasks.values() {
            let is_news = view.has_baseline && !view.tasks.contains_key(task.id.as_str());
            if is_news && task.state == TaskState::TaskUnreachable {
                self.replay(task, TaskState::TaskStaging);
            }
        }
        for (agent, known) in &view.agents {
            let executors = known.executor_ids.iter();
            let executors = executors.map(|id| (AgentId::from(agent), ExecutorId::from(id)));
            unresolved.executors.extend(executors);
        }
        unresolved
    }

    /// Sends the recorded statuses of a task whose agent cannot resend them.
    fn replay(&mut self, task: &Task, known: TaskState) {
        let mut newest = task.statuses.iter().rev();
        let last = newest.next();
        let is_last_final = last.is_some_and(|last| last.state() == task.state);
        let previous = if is_last_final { newest.next() } else { last };
        let previous = previous.map(|it| it.whole());
        // An agent has at most one unacknowledged update of a task in flight.
        if let Some(status) = previous.filter(|it| it.uuid.is_some() && it.state() != known)
            && known != TaskState::TaskUnreachable
        {
            self.resend(task, status);
        }
        match last.filter(|_| is_last_final) {
            Some(status) => self.resend(task, status.whole()),
            None => self.report(task, task.state, Reason::Reconciliation, LATEST_STATE),
        }
    }

    /// Sends a recorded status.
    fn resend(&mut self, task: &Task, status: TaskStatus) {
        self.events.push(replayed(task, status));
    }

    fn report(&mut self, task: &Task, state: TaskState, reason: Reason, message: &str) {
        let status = status_of(task, state, reason, message, self.now);
        self.events.push(event::update(status));
    }

    /// Sends FAILURE for the agents that are unreachable, or were removed since the last baseline.
    fn compare_agents(&mut self, view: &SchedulerView) {
        let registry = self.registry;
        let cursor = view.last_removal.clone().unwrap_or_default();
        let since = Millis(cursor.removed_ms);
        let removed = registry.removed_agent(&AgentId::from(&cursor.agent_id));
        // Positions in the history of removed agents are exact, so they are preferred. Timestamps
        // come from several clocks, and are used only if the agent at the cursor has returned or
        // was evicted from the history.
        let has_position = removed.is_some_and(|removed| removed.at == since);
        let newer = registry.removed_agents().rev();
        let newer = newer.take_while(|(id, removed)| match has_position {
            true => id.as_str() != cursor.agent_id,
            false => removed.at >= since,
        });
        let unreachable = registry
            .irregular_agents()
            .filter(|agent| !agent.is_reachable());
        let unreachable = unreachable.map(|agent| &agent.id);
        for id in newer.map(|(id, _)| id).chain(unreachable) {
            if !view.agents.get(id.as_str()).is_some_and(|it| it.failed) {
                self.events.push(event::agent_failure(id));
            }
        }
    }

    /// Compares the tasks on reachable agents. These agents may have been unreachable for a time
    /// while the scheduler was disconnected.
    fn compare_active_tasks(&mut self, view: &SchedulerView) {
        let framework = self.framework;
        let mut interrupted = BTreeSet::new();
        let mut changed = Vec::new();
        for task in tasks_to_compare(framework, view) {
            let known = view.tasks.get(task.id.as_str()).map(KnownTask::state);
            let agent = view.agents.get(task.agent_id.as_str());
            let reported = agent.and_then(|agent| agent.unreachable_ms);
            let outage = last_outage(task);
            let had_outage = outage.is_some();
            let missed_outage = outage.filter(|(at, _)| Some(*at) != reported);
            if let Some((_, status)) = missed_outage
                && view.has_baseline
                && !task.end_was_reported()
                && known.is_some_and(|known| known != TaskState::TaskUnreachable)
            {
                self.resend(task, status);
                interrupted.insert(&task.agent_id);
                changed.push((task, true));
                continue;
            }
            let is_stale = match known {
                Some(TaskState::TaskUnreachable) => true,
                // The agent resends a status that has a UUID.
                Some(state) => state != task.state && task.status_uuid.is_empty(),
                None => view.has_baseline && !is_terminal(task.state),
            };
            if is_stale {
                changed.push((task, had_outage));
            }
        }
        let failures = interrupted.into_iter().map(event::agent_failure);
        self.events.extend(failures);
        for (task, has_returned) in changed {
            let (reason, message) = match has_returned {
                true => (Reason::AgentReregistered, RETURNED),
                false => (Reason::Reconciliation, LATEST_STATE),
            };
            self.report(task, task.state, reason, message);
        }
    }

    /// Reports the tasks and executors whose state is known by now, and leaves the others in
    /// `unresolved`.
    fn resolve(&mut self, unresolved: &mut Unresolved) {
        let Unresolved { tasks, executors } = unresolved;
        tasks.retain(|(id, known)| !self.resolve_task(id, known));
        executors.retain(|(agent, executor)| !self.resolve_executor(agent, executor));
    }

    fn resolve_task(&mut self, id: &TaskId, known: &KnownTask) -> bool {
        let framework = self.framework;
        if framework.task(id).is_some()
            || framework.unreachable_tasks.contains_key(id)
            || self.launching.agent_of(&framework.id, id).is_some()
        {
            // The task was adopted or launched again, so its updates are sent on the open stream.
            return true;
        }
        let agent = AgentId::from(&known.agent_id);
        let Some((exact, reason, message)) = self.fate_of_task(&agent, known) else {
            return false;
        };
        let state = state_for(framework.capabilities, exact);
        let reason = match (reason, state) {
            (Reason::AgentRemovedByOperator, TaskState::TaskLost) => Reason::AgentRemoved,
            _ => reason,
        };
        let mut status = MasterStatus {
            task: id,
            agent: Some(&agent),
            executor: None,
            state,
            reason,
            message: message.to_owned(),
        }
        .at(self.now);
        if exact == TaskState::TaskUnreachable {
            let since = self.registry.agent(&agent);
            let since = since.and_then(|agent| agent.unreachable_since());
            status.unreachable_time = since.map(Millis::to_proto);
        }
        if state != known.state() {
            self.events.push(event::update(status));
        }
        true
    }

    /// Returns the state of a task that is not in the registry, or `None` while its agent may still
    /// report it.
    fn fate_of_task(
        &self,
        id: &AgentId,
        known: &KnownTask,
    ) -> Option<(TaskState, Reason, &'static str)> {
        use TaskState::{
            TaskDropped, TaskGone, TaskGoneByOperator, TaskLost, TaskUnknown, TaskUnreachable,
        };

        if let Some(removed) = self.registry.removed_agent(id) {
            return Some(match removed.removal {
                Removal::Gone => (
                    TaskGoneByOperator,
                    Reason::AgentRemovedByOperator,
                    "Agent has been marked gone",
                ),
                _ => (TaskLost, Reason::AgentRemoved, "Agent was removed"),
            });
        }
        let Some(agent) = self.registry.agent(id) else {
            let text = "Reconciliation: Task is unknown";
            return (!self.awaits_agents).then_some((TaskUnknown, Reason::Reconciliation, text));
        };
        let is_staging = known.state() == TaskState::TaskStaging;
        let text = "Task was rejected while the scheduler was reconnecting";
        let dropped = (TaskDropped, Reason::Reconciliation, text);
        if !agent.is_reachable() {
            let limit = self.registry.limits().unreachable_tasks_per_framework;
            let may_be_evicted = self.framework.unreachable_tasks.size() >= limit;
            return Some(match is_staging && !may_be_evicted {
                true => dropped,
                false => (
                    TaskUnreachable,
                    Reason::AgentRemoved,
                    "Agent is unreachable",
                ),
            });
        }
        self.agents.attached_session(id)?;
        let text = "Reconciliation: Task is unknown to the agent";
        Some(match is_staging {
            true => dropped,
            false => (TaskGone, Reason::Reconciliation, text),
        })
    }

    fn resolve_executor(&mut self, id: &AgentId, executor: &ExecutorId) -> bool {
        let framework = &self.framework.id;
        let key = (id.clone(), framework.clone(), executor.clone());
        let agent = self.registry.agent(id);
        if agent.is_some_and(|agent| agent.executor(framework, executor).is_some()) {
            return true;
        }
        let status = match self.exits.recent_status(&key) {
            Some(status) => status,
            // The agent's FAILURE event also covers its executors.
            None if agent.is_none_or(|agent| !agent.is_reachable()) => return true,
            None if self.agents.attached_session(id).is_none() => return false,
            None => UNKNOWN_STATUS,
        };
        let failure = event::executor_failure(id, executor, status);
        self.events.push(failure);
        true
    }

    /// Builds the baseline, which is the part of the state that a scheduler cannot learn from the
    /// events on its stream.
    fn baseline(&self, view: &SchedulerView, unresolved: &Unresolved) -> SchedulerView {
        let (registry, framework) = (self.registry, self.framework);
        let last = registry.removed_agents().next_back();
        let mut baseline = SchedulerView {
            last_removal: last.map(|(id, removed)| AgentRemoval {
                agent_id: id.to_string(),
                removed_ms: removed.at.0,
            }),
            ..SchedulerView::default()
        };
        for agent in registry
            .irregular_agents()
            .filter(|agent| !agent.is_reachable())
        {
            // The registry forgets the executors of an unreachable agent until it returns.
            let known = view.agents.get(agent.id.as_str());
            let mut known = known.cloned().unwrap_or_default();
            known.failed = true;
            baseline.agents.insert(agent.id.to_string(), known);
        }
        for (agent, executor) in framework.executors.iter().chain(&unresolved.executors) {
            let known = baseline.agents.entry(agent.to_string()).or_default();
            known.executor_ids.push(executor.to_string());
        }
        let tasks = tasks_to_compare(framework, view).into_iter();
        for task in tasks.chain(framework.unreachable_tasks.values()) {
            if let Some((at, _)) = last_outage(task).filter(|_| !task.end_was_reported()) {
                let known = baseline.agents.entry(task.agent_id.to_string());
                known.or_default().unreachable_ms = Some(at);
            }
            if !view.has_baseline && !is_terminal(task.state) {
                let known = KnownTask {
                    agent_id: task.agent_id.to_string(),
                    state: task.state as i32,
                    executor_id: match task.is_command {
                        true => String::new(),
                        false => task.executor_id.to_string(),
                    },
                    in_flight: false,
                };
                baseline.tasks.insert(task.id.to_string(), known);
            }
        }
        if !view.has_baseline {
            let operations = self.operations().into_iter();
            for (id, (agent, _)) in operations.filter(|(_, (_, it))| it.is_pending()) {
                let known = KnownOperation {
                    agent_id: agent.id.to_string(),
                    state: OperationState::OperationPending as i32,
                    in_flight: false,
                };
                baseline.operations.insert(id.to_owned(), known);
            }
        }
        baseline
    }

    /// Returns the operations of the framework that have an ID.
    fn operations(&self) -> BTreeMap<&'a str, (&'a Agent, &'a Operation)> {
        let mut found = BTreeMap::new();
        for agent in self.registry.irregular_agents() {
            for operation in agent.operations.values() {
                if operation.framework_id.as_ref() == Some(&self.framework.id)
                    && let Some(id) = operation.id()
                {
                    found.insert(id, (&**agent, &**operation));
                }
            }
        }
        found
    }

    fn is_removed(&self, agent: &str) -> bool {
        self.registry.removed_agent(&agent.into()).is_some()
    }
}

/// Mesos' message for a task whose agent has returned, in Mesos' spelling.
pub(crate) const RETURNED: &str = "Unreachable agent re-reregistered";
const LATEST_STATE: &str = "Reconciliation: Latest task state";

/// Builds the event for a recorded status. Without a UUID the scheduler does not acknowledge it.
fn replayed(task: &Task, status: TaskStatus) -> Arc<Event> {
    event::update(TaskStatus {
        uuid: None,
        agent_id: Some(task.agent_id.to_proto()),
        executor_id: Some(task.executor_id.to_proto()),
        ..status
    })
}

/// Returns when the agent of a task last became unreachable, and the status that reported it.
fn last_outage(task: &Task) -> Option<(i64, TaskStatus)> {
    let status = task.statuses.iter().rfind(|it| it.has_unreachable_time)?;
    let status = status.whole();
    Some((Millis::from(status.unreachable_time.as_ref()?).0, status))
}

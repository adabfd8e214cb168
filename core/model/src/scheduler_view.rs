//! A scheduler's view of its tasks, operations, executors and agents.
//!
//! A component that hides reconnects from a scheduler (a gateway, a follower, a libmesos session,
//! the Java library) keeps a [`TrackedView`] and sends it with every SUBSCRIBE. The leader compares
//! the view with the registry and sends the events that the scheduler has missed. It then sends a
//! *baseline*: the state that events do not convey, such as the tasks that existed before the first
//! subscription.

use caprock_proto::caprock::gateway::{KnownAgent, KnownOperation, KnownTask, SchedulerView};
use caprock_proto::mesos::v1::offer::operation;
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    AgentId, ExecutorInfo, FrameworkId, OperationState, OperationStatus, TaskInfo, TaskState,
    TaskStatus,
};
use prost::Message;

use crate::Millis;
use crate::task::is_terminal;

/// The ERROR that ends a stream because the same driver has opened a newer one. It must not be
/// passed to the scheduler.
pub const MOVED: &str = "Scheduler moved to another master";

/// Maximum number of tasks in one call of [`TrackedView::reconciliation`].
const RECONCILE_BATCH: usize = 1_000;

/// Wraps a baseline in an event. Its type is UNKNOWN, which no other event of a leader has.
pub fn baseline_event(baseline: &SchedulerView) -> Event {
    Event {
        r#type: Some(event::Type::Unknown as i32),
        message: Some(event::Message {
            data: baseline.encode_to_vec().into(),
            ..event::Message::default()
        }),
        ..Event::default()
    }
}

/// Returns whether the event is a baseline, which must not be passed to the scheduler.
pub fn is_baseline(event: &Event) -> bool {
    event.r#type() == event::Type::Unknown && event.message.is_some()
}

/// Returns the tasks and operations that an ACCEPT creates. The result is empty for any other call.
/// Operations do not name their agent, so the caller passes the agent of the offers if it is known.
pub fn launches(call: &Call, agent: Option<&AgentId>) -> SchedulerView {
    let mut launches = SchedulerView::default();
    let accept = call.accept.iter();
    let accept = accept.filter(|_| call.r#type() == call::Type::Accept);
    for operation in accept.flat_map(|accept| &accept.operations) {
        match (operation.r#type(), &operation.id) {
            (operation::Type::Launch, _) => {
                let tasks = operation.launch.iter().flat_map(|it| &it.task_infos);
                let tasks = tasks.map(|task| staging(task, task.executor.as_ref()));
                launches.tasks.extend(tasks);
            }
            (operation::Type::LaunchGroup, _) => {
                if let Some(group) = &operation.launch_group {
                    let tasks = group.task_group.tasks.iter();
                    let tasks = tasks.map(|task| staging(task, Some(&group.executor)));
                    launches.tasks.extend(tasks);
                }
            }
            (_, Some(id)) => {
                let known = KnownOperation {
                    agent_id: agent.map(|id| id.value.clone()).unwrap_or_default(),
                    state: OperationState::OperationPending as i32,
                    in_flight: true,
                };
                launches.operations.insert(id.value.clone(), known);
            }
            (_, None) => {}
        }
    }
    launches
}

fn staging(task: &TaskInfo, executor: Option<&ExecutorInfo>) -> (String, KnownTask) {
    let executor_id = executor.map(|executor| executor.executor_id.value.clone());
    let known = KnownTask {
        agent_id: task.agent_id.value.clone(),
        state: TaskState::TaskStaging as i32,
        executor_id: executor_id.unwrap_or_default(),
        in_flight: true,
    };
    (task.task_id.value.clone(), known)
}

/// Returns whether the ACCEPT creates no tasks or operations.
pub fn is_empty(launches: &SchedulerView) -> bool {
    launches.tasks.is_empty() && launches.operations.is_empty()
}

/// A view that follows the events and calls of one scheduler.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TrackedView(SchedulerView);

impl From<SchedulerView> for TrackedView {
    fn from(view: SchedulerView) -> Self {
        Self(view)
    }
}

impl TrackedView {
    /// Returns the view as it is sent to the leader.
    pub fn as_proto(&self) -> &SchedulerView {
        &self.0
    }

    /// Records an ACCEPT before it is sent. If an ID is already in use, its existing entry is kept,
    /// because the leader rejects the duplicate.
    pub fn begin(&mut self, launches: &SchedulerView) {
        for (id, task) in &launches.tasks {
            let entry = self.0.tasks.entry(id.clone());
            entry.or_insert_with(|| task.clone());
        }
        for (id, operation) in &launches.operations {
            let entry = self.0.operations.entry(id.clone());
            entry.or_insert_with(|| operation.clone());
        }
    }

    /// Records that the ACCEPT will not be sent again, and that the scheduler expects updates.
    pub fn confirm(&mut self, launches: &SchedulerView) {
        for id in launches.tasks.keys() {
            if let Some(task) = self.0.tasks.get_mut(id) {
                task.in_flight = false;
            }
        }
        for id in launches.operations.keys() {
            if let Some(operation) = self.0.operations.get_mut(id) {
                operation.in_flight = false;
            }
        }
    }

    /// Records that the scheduler received an error for the ACCEPT.
    pub fn withdraw(&mut self, launches: &SchedulerView) {
        for id in launches.tasks.keys() {
            if self.0.tasks.get(id).is_some_and(|task| task.in_flight) {
                self.0.tasks.remove(id);
            }
        }
        for id in launches.operations.keys() {
            if self.0.operations.get(id).is_some_and(|it| it.in_flight) {
                self.0.operations.remove(id);
            }
        }
    }

    /// Records an event that was delivered. Returns whether the view may have changed.
    pub fn note_event(&mut self, event: &Event) -> bool {
        if let Some(update) = &event.update {
            self.note_task(&update.status);
        } else if let Some(update) = &event.update_operation_status {
            self.note_operation(&update.status);
        } else if let Some(failure) = &event.failure {
            self.note_failure(failure);
        } else if let Some(offers) = &event.offers {
            let mut changed = false;
            for offer in &offers.offers {
                changed |= self.note_alive(&offer.agent_id.value);
            }
            return changed;
        } else if let Some(message) = event.message.as_ref().filter(|_| is_baseline(event)) {
            // Without a readable baseline the view keeps the previous one, which is still valid.
            let baseline = SchedulerView::decode(message.data.clone());
            return baseline.map(|it| self.note_baseline(it)).is_ok();
        } else {
            return false;
        }
        true
    }

    fn note_task(&mut self, status: &TaskStatus) {
        let (id, state) = (&status.task_id.value, status.state());
        let agent = status.agent_id.as_ref().map_or("", |id| &id.value);
        let from_agent = status.uuid.is_some();
        if let Some(time) = &status.unreachable_time {
            self.agent(agent).unreachable_ms = Some(Millis::from(time).0);
        }
        if from_agent || status.reason() == Reason::AgentReregistered {
            self.note_alive(agent);
        }
        let known = self.0.tasks.get(id);
        let was_staging = known.map(|known| known.state() == TaskState::TaskStaging);
        let executor_id = known.map(|known| known.executor_id.clone());
        let executor_id = executor_id.unwrap_or_default();
        // The first update from the agent proves that the executor was launched.
        if from_agent && was_staging == Some(true) && !executor_id.is_empty() {
            let executors = &mut self.agent(agent).executor_ids;
            if !executors.contains(&executor_id) {
                executors.push(executor_id.clone());
            }
        }
        if state == TaskState::TaskError && !from_agent && was_staging == Some(false) {
            // A second launch with the ID of a running task was rejected.
            return;
        }
        if is_terminal(state) || state == TaskState::TaskUnknown {
            self.0.tasks.remove(id);
            return;
        }
        let known = KnownTask {
            agent_id: agent.to_owned(),
            state: status.state,
            executor_id,
            in_flight: false,
        };
        self.0.tasks.insert(id.clone(), known);
    }

    fn note_operation(&mut self, status: &OperationStatus) {
        use OperationState::{OperationPending, OperationRecovering, OperationUnreachable};

        let Some(id) = &status.operation_id else {
            return;
        };
        if !matches!(
            status.state(),
            OperationPending | OperationRecovering | OperationUnreachable
        ) {
            self.0.operations.remove(&id.value);
        } else if let Some(known) = self.0.operations.get_mut(&id.value) {
            known.state = status.state;
            if let Some(agent) = &status.agent_id {
                known.agent_id.clone_from(&agent.value);
            }
        }
    }

    fn note_failure(&mut self, failure: &event::Failure) {
        let Some(agent) = &failure.agent_id else {
            return;
        };
        let known = self.agent(&agent.value);
        match &failure.executor_id {
            Some(executor) => known.executor_ids.retain(|id| *id != executor.value),
            None => known.failed = true,
        }
    }

    /// Returns whether the agent was believed to have failed.
    fn note_alive(&mut self, agent: &str) -> bool {
        let known = self.0.agents.get_mut(agent);
        known.is_some_and(|known| std::mem::take(&mut known.failed))
    }

    fn note_baseline(&mut self, baseline: SchedulerView) {
        self.begin(&baseline);
        self.0.agents = baseline.agents;
        self.0.last_removal = baseline.last_removal;
        self.0.has_baseline = true;
    }

    fn agent(&mut self, id: &str) -> &mut KnownAgent {
        self.0.agents.entry(id.to_owned()).or_default()
    }

    /// Builds the calls that reconcile the view with a leader that does not accept views.
    pub fn reconciliation(&self, framework_id: Option<&FrameworkId>) -> Vec<Call> {
        let agent = |id: &str| (!id.is_empty()).then(|| AgentId::from(id));
        let of_type = |kind: call::Type| Call {
            r#type: Some(kind as i32),
            framework_id: framework_id.cloned(),
            ..Call::default()
        };
        let tasks = self.0.tasks.iter().filter(|(_, task)| !task.in_flight);
        let tasks = tasks.map(|(id, task)| call::reconcile::Task {
            task_id: id.as_str().into(),
            agent_id: agent(&task.agent_id),
        });
        let tasks: Vec<_> = tasks.collect();
        let calls = tasks.chunks(RECONCILE_BATCH).map(|tasks| Call {
            reconcile: Some(call::Reconcile {
                tasks: tasks.to_vec(),
            }),
            ..of_type(call::Type::Reconcile)
        });
        let mut calls: Vec<Call> = calls.collect();
        let operations = self.0.operations.iter().filter(|(_, it)| !it.in_flight);
        let operations = operations.map(|(id, known)| call::reconcile_operations::Operation {
            operation_id: id.as_str().into(),
            agent_id: agent(&known.agent_id),
            resource_provider_id: None,
        });
        let operations: Vec<_> = operations.collect();
        if !operations.is_empty() {
            calls.push(Call {
                reconcile_operations: Some(call::ReconcileOperations { operations }),
                ..of_type(call::Type::ReconcileOperations)
            });
        }
        calls
    }
}

//! A scheduler's view of its tasks, operations, executors and agents.
//!
//! A component that hides reconnects from a scheduler (a gateway, a follower, a libmesos session,
//! the Java library) keeps a [`TrackedView`] and sends it with every SUBSCRIBE. The leader compares
//! the view with the registry and sends the events that the scheduler has missed. It then sends a
//! *baseline*: the state that events do not convey, such as the tasks that existed before the first
//! subscription.
//!
//! A large view is first sent as a [summary](TrackedView::summary), in which a checksum replaces
//! the running tasks. The whole view follows only if the leader cannot explain that checksum.

use std::collections::{BTreeSet, VecDeque};

use caprock_proto::Protobuf;
use caprock_proto::caprock::gateway::{
    KnownAgent, KnownOperation, KnownTask, RunningTasks, SchedulerView,
};
use caprock_proto::mesos::v1::offer::operation;
use caprock_proto::mesos::v1::scheduler::{Call, Event, call, event};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    AgentId, ExecutorInfo, FrameworkId, OperationState, OperationStatus, TaskInfo, TaskState,
    TaskStatus,
};
use sha2::{Digest, Sha256};

use crate::Millis;
use crate::task::is_terminal;

/// The ERROR that ends a stream because the same driver has opened a newer one. It must not be
/// passed to the scheduler.
pub const MOVED: &str = "Scheduler moved to another master";

/// The response to a summary whose checksum does not match.
pub const SUMMARY_DIFFERS: &str = "The summary differs from the registry; send the whole view";

/// Maximum number of terminal tasks that a summary names.
const RECENTLY_ENDED_MAX: usize = 1_000;
/// Maximum number of tasks in one call of [`TrackedView::reconciliation`].
const RECONCILE_BATCH: usize = 1_000;

/// Returns the part of a running task in a checksum. Parts are added with wrapping.
pub fn fingerprint(task: &str, agent: &str) -> u64 {
    let digest = Sha256::new()
        .chain_update(task)
        .chain_update([0])
        .chain_update(agent)
        .finalize();
    u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// Wraps a baseline in an event. Its type is UNKNOWN, which no other event of a leader has.
pub fn baseline_event(baseline: &SchedulerView) -> Event {
    Event {
        r#type: Some(event::Type::Unknown as i32),
        message: Some(event::Message {
            data: baseline.to_protobuf().into(),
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
#[derive(Debug, Clone, Default)]
pub struct TrackedView {
    view: SchedulerView,
    /// The checksum of the running tasks, and the IDs of the others.
    checksum: u64,
    not_running: BTreeSet<String>,
    recently_ended: VecDeque<String>,
}

impl PartialEq for TrackedView {
    fn eq(&self, other: &Self) -> bool {
        self.view == other.view
    }
}

impl From<SchedulerView> for TrackedView {
    fn from(mut view: SchedulerView) -> Self {
        let tasks = std::mem::take(&mut view.tasks);
        view.running = None;
        let mut tracked = Self {
            view,
            ..Self::default()
        };
        for (id, task) in tasks {
            tracked.insert_task(id, task);
        }
        tracked
    }
}

impl TrackedView {
    /// Returns the view as it is sent to the leader.
    pub fn as_proto(&self) -> &SchedulerView {
        &self.view
    }

    /// Returns the view with a checksum in place of its running tasks. Its cost does not depend on
    /// their number. There is no summary before the first baseline.
    pub fn summary(&self) -> Option<SchedulerView> {
        let view = &self.view;
        let copy = |id: &String| Some((id.clone(), view.tasks.get(id)?.clone()));
        let ended = self
            .recently_ended
            .iter()
            .filter(|id| !view.tasks.contains_key(*id));
        view.has_baseline.then(|| SchedulerView {
            tasks: self.not_running.iter().filter_map(copy).collect(),
            operations: view.operations.clone(),
            agents: view.agents.clone(),
            last_removal: view.last_removal.clone(),
            has_baseline: true,
            running: Some(RunningTasks {
                checksum: self.checksum,
                recently_ended: ended.cloned().collect(),
            }),
        })
    }

    /// Adds a task that is not in the view.
    fn insert_task(&mut self, id: String, task: KnownTask) {
        if task.state() == TaskState::TaskRunning {
            self.checksum = self.checksum.wrapping_add(fingerprint(&id, &task.agent_id));
        } else {
            self.not_running.insert(id.clone());
        }
        self.view.tasks.insert(id, task);
    }

    fn remove_task(&mut self, id: &str) {
        if let Some(task) = self.view.tasks.remove(id)
            && !self.not_running.remove(id)
        {
            self.checksum = self.checksum.wrapping_sub(fingerprint(id, &task.agent_id));
        }
    }

    /// Records an ACCEPT before it is sent. If an ID is already in use, its existing entry is kept,
    /// because the leader rejects the duplicate.
    pub fn begin(&mut self, launches: &SchedulerView) {
        for (id, task) in &launches.tasks {
            if !self.view.tasks.contains_key(id) {
                self.insert_task(id.clone(), task.clone());
            }
        }
        for (id, operation) in &launches.operations {
            let entry = self.view.operations.entry(id.clone());
            entry.or_insert_with(|| operation.clone());
        }
    }

    /// Records that the ACCEPT will not be sent again, and that the scheduler expects updates.
    pub fn confirm(&mut self, launches: &SchedulerView) {
        for id in launches.tasks.keys() {
            if let Some(task) = self.view.tasks.get_mut(id) {
                task.in_flight = false;
            }
        }
        for id in launches.operations.keys() {
            if let Some(operation) = self.view.operations.get_mut(id) {
                operation.in_flight = false;
            }
        }
    }

    /// Records that the scheduler received an error for the ACCEPT.
    pub fn withdraw(&mut self, launches: &SchedulerView) {
        for id in launches.tasks.keys() {
            if self.view.tasks.get(id).is_some_and(|task| task.in_flight) {
                self.remove_task(id);
            }
        }
        for id in launches.operations.keys() {
            if self.view.operations.get(id).is_some_and(|it| it.in_flight) {
                self.view.operations.remove(id);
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
            let baseline = SchedulerView::from_protobuf(&message.data);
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
        let known = self.view.tasks.get(id);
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
            self.remove_task(id);
            self.recently_ended.truncate(RECENTLY_ENDED_MAX - 1);
            self.recently_ended.push_front(id.clone());
            return;
        }
        let known = KnownTask {
            agent_id: agent.to_owned(),
            state: status.state,
            executor_id,
            in_flight: false,
        };
        self.remove_task(id);
        self.insert_task(id.clone(), known);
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
            self.view.operations.remove(&id.value);
        } else if let Some(known) = self.view.operations.get_mut(&id.value) {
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
        let known = self.view.agents.get_mut(agent);
        known.is_some_and(|known| std::mem::take(&mut known.failed))
    }

    fn note_baseline(&mut self, baseline: SchedulerView) {
        self.begin(&baseline);
        self.view.agents = baseline.agents;
        self.view.last_removal = baseline.last_removal;
        self.view.has_baseline = true;
    }

    fn agent(&mut self, id: &str) -> &mut KnownAgent {
        self.view.agents.entry(id.to_owned()).or_default()
    }

    /// Builds the calls that reconcile the view with a leader that does not accept views.
    pub fn reconciliation(&self, framework_id: Option<&FrameworkId>) -> Vec<Call> {
        let agent = |id: &str| (!id.is_empty()).then(|| AgentId::from(id));
        let of_type = |kind: call::Type| Call {
            r#type: Some(kind as i32),
            framework_id: framework_id.cloned(),
            ..Call::default()
        };
        let tasks = self.view.tasks.iter().filter(|(_, task)| !task.in_flight);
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
        let operations = self.view.operations.iter().filter(|(_, it)| !it.in_flight);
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

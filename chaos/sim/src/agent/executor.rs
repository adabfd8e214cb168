//! Simple custom executors. They run their tasks for a while, resend every update until it is
//! acknowledged, and resubscribe when their agent restarts.

use std::collections::BTreeMap;

use bytes::Bytes;
use caprock_agent_core::{ConnectionId, Input, LaunchSpec, Reply, RequestId};
use caprock_model::{ContainerId, ExecutorId, FrameworkId, task::is_terminal};
use caprock_proto::mesos::v1::executor::{self, Call, call, event};
use caprock_proto::mesos::v1::{TaskInfo, TaskState, TaskStatus};

use crate::event::Event;
use crate::rng::Rng;
use crate::world::World;

/// The executor in a container.
#[derive(Debug)]
pub struct Executor {
    framework: FrameworkId,
    id: ExecutorId,
    checkpoint: bool,
    connection: Option<u64>,
    /// Set while a SUBSCRIBE is in flight, to the number of updates that it carried.
    subscribing: Option<usize>,
    tasks: BTreeMap<String, Running>,
    /// Tasks and updates that the agent may not know, oldest first.
    unacknowledged: Vec<TaskStatus>,
    shutting_down: bool,
}

/// A task that the executor is running.
#[derive(Debug)]
struct Running {
    info: TaskInfo,
    state: TaskState,
    changes_at: i64,
}

impl Executor {
    pub fn new(spec: &LaunchSpec) -> Self {
        Self {
            framework: FrameworkId::from(spec.framework_id.as_str()),
            id: ExecutorId::from(spec.executor_id.as_str()),
            checkpoint: spec.checkpoint,
            connection: None,
            subscribing: None,
            tasks: BTreeMap::new(),
            unacknowledged: Vec::new(),
            shutting_down: false,
        }
    }

    /// Returns the tasks that run in it.
    pub fn live_tasks(&self) -> impl Iterator<Item = &str> {
        let live = |task: &&Running| !is_terminal(task.state);
        let tasks = self.tasks.values().filter(live);
        tasks.map(|task| task.info.task_id.value.as_str())
    }

    fn subscribe(&self) -> call::Subscribe {
        let unreported = self.tasks.values();
        let unreported = unreported.filter(|task| {
            let reported = |status: &TaskStatus| status.task_id == task.info.task_id;
            task.state == TaskState::TaskStaging || self.unacknowledged.iter().any(reported)
        });
        let updates = self.unacknowledged.iter();
        call::Subscribe {
            unacknowledged_tasks: unreported.map(|task| task.info.clone()).collect(),
            unacknowledged_updates: updates
                .map(|status| call::Update {
                    status: status.clone(),
                })
                .collect(),
        }
    }

    fn is_idle(&self) -> bool {
        self.live_tasks().next().is_none() && self.unacknowledged.is_empty()
    }
}

/// Generates a version 4 UUID.
fn random_uuid(rng: &mut Rng) -> Bytes {
    let mut bytes = rng.u128().to_be_bytes();
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    Bytes::copy_from_slice(&bytes)
}

impl World {
    fn executor(&mut self, agent: usize, id: &ContainerId) -> Option<&mut Executor> {
        let container = self.agents[agent].containers.get_mut(id)?;
        let alive = container.is_alive();
        container.executor.as_mut().filter(|_| alive)
    }

    /// Performs the executor's due actions, and schedules its next step.
    pub fn executor_acts(&mut self, agent: usize, id: &ContainerId) {
        let now = self.now;
        let quiet = self.quiet;
        let alive = self.agents[agent].process.is_up();
        let leaves = self.rngs.agents.chance(if quiet { 60 } else { 3 });
        let Some(executor) = self.executor(agent, id) else {
            return;
        };
        if executor.shutting_down || executor.is_idle() && leaves && executor.connection.is_some() {
            return self.end_container(agent, id, 0);
        }
        let connected = executor.connection.is_some();
        let waits = executor.subscribing.is_some();
        let due = executor.tasks.iter();
        let due = due.filter(|(_, task)| task.changes_at <= now && !is_terminal(task.state));
        let due: Vec<(String, TaskState)> = due
            .map(|(task, found)| (task.clone(), found.state))
            .collect();
        for (task, state) in due {
            let next = match state {
                TaskState::TaskStaging => TaskState::TaskStarting,
                TaskState::TaskStarting => TaskState::TaskRunning,
                _ if self.rngs.agents.chance(20) => TaskState::TaskFailed,
                _ => TaskState::TaskFinished,
            };
            self.executor_reports(agent, id, &task, next);
        }
        if !connected && !waits && alive {
            self.executor_subscribes(agent, id);
        }
        let tick = self.case.pace.tick();
        let delay = self.rngs.agents.between(tick / 4, tick);
        let container = id.clone();
        self.after(delay, Event::ExecutorActs { agent, container });
    }

    fn executor_reports(&mut self, agent: usize, id: &ContainerId, task: &str, state: TaskState) {
        let uuid = random_uuid(&mut self.rngs.agents);
        let bulk = self.bulk_of_status();
        let tick = self.case.pace.tick();
        let pause = match state {
            TaskState::TaskRunning => self.rngs.agents.between(tick / 10, tick * 30),
            _ => 5,
        };
        let now = self.now;
        let Some(executor) = self.executor(agent, id) else {
            return;
        };
        let Some(running) = executor.tasks.get_mut(task) else {
            return;
        };
        if is_terminal(running.state) {
            return;
        }
        running.state = state;
        running.changes_at = now + pause;
        let status = TaskStatus {
            task_id: running.info.task_id.clone(),
            state: state as i32,
            source: Some(caprock_proto::mesos::v1::task_status::Source::Executor as i32),
            uuid: Some(uuid),
            ..bulk
        };
        executor.unacknowledged.push(status.clone());
        if executor.connection.is_some() {
            let update = Some(call::Update { status });
            self.executor_calls(agent, id, call::Type::Update, update);
        }
    }

    fn executor_calls(
        &mut self,
        agent: usize,
        id: &ContainerId,
        kind: call::Type,
        update: Option<call::Update>,
    ) {
        let Some(executor) = self.executor(agent, id) else {
            return;
        };
        let call = Call {
            executor_id: executor.id.to_proto(),
            framework_id: executor.framework.to_proto(),
            r#type: Some(kind as i32),
            update,
            ..Call::default()
        };
        let request = RequestId(self.fresh());
        self.agents[agent].requests.insert(request.0, id.clone());
        self.send_executor_input(agent, Input::Call { request, call });
    }

    fn executor_subscribes(&mut self, agent: usize, id: &ContainerId) {
        let (request, connection) = (self.fresh(), self.fresh());
        let Some(executor) = self.executor(agent, id) else {
            return;
        };
        executor.subscribing = Some(executor.unacknowledged.len());
        let input = Input::Subscribe {
            request: RequestId(request),
            connection: ConnectionId(connection),
            framework_id: executor.framework.clone(),
            executor_id: executor.id.clone(),
            subscribe: executor.subscribe(),
        };
        self.agents[agent].requests.insert(request, id.clone());
        self.send_executor_input(agent, input);
    }

    fn send_executor_input(&mut self, agent: usize, input: Input) {
        let life = self.agents[agent].process.life;
        let input = Box::new(input);
        self.after(1, Event::ContainerTold { agent, life, input });
    }

    /// Handles the agent's response to an executor's call.
    pub fn handle_executor_reply(&mut self, agent: usize, id: &ContainerId, reply: &Reply) {
        let Some(executor) = self.executor(agent, id) else {
            return;
        };
        match reply {
            Reply::Stream(connection) => {
                let reported = executor.subscribing.take().unwrap_or_default();
                executor.connection = Some(connection.0);
                // Send the updates that were created since the SUBSCRIBE.
                let since = executor.unacknowledged.iter().skip(reported);
                let since: Vec<TaskStatus> = since.cloned().collect();
                self.agents[agent]
                    .connections
                    .insert(connection.0, id.clone());
                for status in since {
                    let update = Some(call::Update { status });
                    self.executor_calls(agent, id, call::Type::Update, update);
                }
            }
            Reply::Accepted => {}
            Reply::Unavailable(_) => executor.subscribing = None,
            // The agent does not know this executor, so it exits.
            Reply::BadRequest(_) | Reply::Forbidden(_) => executor.shutting_down = true,
        }
    }

    /// Sends an agent's event, or the end of the stream, to the executor.
    pub fn send_to_executor(
        &mut self,
        agent: usize,
        connection: u64,
        event: Option<executor::Event>,
    ) {
        let Some(container) = self.agents[agent].connections.get(&connection).cloned() else {
            return;
        };
        let event = event.map(Box::new);
        self.after(
            1,
            Event::ExecutorHears {
                agent,
                container,
                connection,
                event,
            },
        );
    }

    pub fn deliver_to_executor(
        &mut self,
        agent: usize,
        id: &ContainerId,
        connection: u64,
        event: Option<executor::Event>,
    ) {
        let now = self.now;
        let Some(executor) = self.executor(agent, id) else {
            return;
        };
        if executor.connection != Some(connection) {
            return;
        }
        let Some(event) = event else {
            executor.connection = None;
            return;
        };
        match event.r#type() {
            event::Type::Launch => {
                if let Some(launch) = event.launch {
                    self.executor_starts(agent, id, launch.task);
                    self.maybe_lose_power(agent);
                }
            }
            event::Type::LaunchGroup => {
                let group = event.launch_group.unwrap_or_default();
                for task in group.task_group.tasks {
                    self.executor_starts(agent, id, task);
                }
            }
            event::Type::Kill => {
                let task = event.kill.map(|kill| kill.task_id.value);
                let task = task.unwrap_or_default();
                self.executor_reports(agent, id, &task, TaskState::TaskKilled);
            }
            event::Type::Acknowledged => {
                let uuid = event.acknowledged.map(|acknowledged| acknowledged.uuid);
                let waiting = &mut executor.unacknowledged;
                waiting.retain(|status| status.uuid != uuid);
                let waiting = executor.unacknowledged.clone();
                let reported = |task: &Running| {
                    waiting
                        .iter()
                        .any(|status| status.task_id == task.info.task_id)
                };
                executor
                    .tasks
                    .retain(|_, task| !is_terminal(task.state) || reported(task));
            }
            event::Type::Shutdown => {
                for task in executor.tasks.values_mut() {
                    task.changes_at = now;
                }
                executor.shutting_down = true;
            }
            _ => {}
        }
    }

    fn executor_starts(&mut self, agent: usize, id: &ContainerId, info: TaskInfo) {
        let changes_at = self.now + self.rngs.agents.between(1, 30);
        let task = info.task_id.value.clone();
        let Some(executor) = self.executor(agent, id) else {
            return;
        };
        let framework = executor.framework.to_string();
        let running = Running {
            info,
            state: TaskState::TaskStaging,
            changes_at,
        };
        executor.tasks.insert(task.clone(), running);
        self.observe_task_start(agent, &framework, &task);
    }

    /// Handles the exit of the agent's process. Executors that cannot be recovered exit.
    pub fn executors_lose_agent(&mut self, agent: usize) {
        let mut doomed = Vec::new();
        for (id, container) in &mut self.agents[agent].containers {
            if !container.is_alive() {
                continue;
            }
            if let Some(executor) = &mut container.executor {
                executor.connection = None;
                executor.subscribing = None;
                if !executor.checkpoint {
                    doomed.push(id.clone());
                }
            }
        }
        for id in doomed {
            self.end_container(agent, &id, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::container::{Container, State};

    #[test]
    fn executor_sends_the_updates_that_arose_while_it_subscribed() {
        let (mut world, id) = (World::calm(Vec::new()), ContainerId::from("container"));
        let task = Running {
            info: TaskInfo::default(),
            state: TaskState::TaskStaging,
            changes_at: 0,
        };
        let executor = Executor {
            framework: "framework".into(),
            id: "executor".into(),
            checkpoint: true,
            connection: None,
            subscribing: None,
            tasks: [("task".to_owned(), task)].into(),
            unacknowledged: Vec::new(),
            shutting_down: false,
        };
        let container = Container {
            framework: "framework".to_owned(),
            task: None,
            command: String::new(),
            pid: 1,
            started_at: None,
            state: State::Running,
            executor: Some(executor),
        };
        world.agents[0].containers.insert(id.clone(), container);

        // The SUBSCRIBE carries the first update, so only the second needs a call.
        world.executor_reports(0, &id, "task", TaskState::TaskRunning);
        world.executor_subscribes(0, &id);
        world.executor_reports(0, &id, "task", TaskState::TaskFinished);
        world.handle_executor_reply(0, &id, &Reply::Stream(ConnectionId(1)));

        let mut sent = Vec::new();
        while let Some((_, event)) = world.queue.pop_until(i64::MAX) {
            if let Event::ContainerTold { input, .. } = event
                && let Input::Call { call, .. } = *input
            {
                sent.extend(call.update.map(|update| update.status.state()));
            }
        }
        assert_eq!(sent, [TaskState::TaskFinished]);
    }
}

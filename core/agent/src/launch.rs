//! Task launches, including the logic shared with task groups. Launches are idempotent: each is
//! identified by its framework, task and launch index, and runs only once.

use std::sync::Arc;

use caprock_model::log_line::LogLine;
use caprock_model::team;
use caprock_model::{Capabilities, Confinement, ExecutorId, FrameworkId, TaskId};
use caprock_proto::caprock::session::{self, from_agent};
use caprock_proto::mesos::v1::{ExecutorInfo, FrameworkInfo, TaskInfo, TaskState};
use caprock_proto::mesos::v1::{executor_info, task_status::Reason};

use crate::agent::Agent;
use crate::checkpoint::Key;
use crate::command_task::command_executor_info;
use crate::container_resources::ContainerResources;
use crate::executor::{Executor, REBOOTED};
use crate::faults::{self, Fault};
use crate::finished::Over;
use crate::framework::Framework;
use crate::task::Task;
use crate::view::{ExecutorKind, ExecutorState, Phase};

/// Tasks that are to be launched together under one executor.
#[derive(Debug)]
pub(crate) struct LaunchRequest {
    pub framework: FrameworkInfo,
    pub kind: ExecutorKind,
    pub executor: ExecutorInfo,
    pub tasks: Vec<TaskInfo>,
    pub launch_index: u64,
    pub new_executor: bool,
    pub group: bool,
    /// The leader's decision. Without one, the task gets the protections of a team's default.
    pub confinement: Option<Confinement>,
}

impl LaunchRequest {
    /// Returns the confinement of a new executor with these tasks.
    fn confinement_for(&self, tasks: &[TaskInfo]) -> Confinement {
        self.confinement.unwrap_or_else(|| {
            let labels = tasks.first().and_then(|task| task.labels.as_ref());
            Confinement::of_team(team::of_task(&self.framework, labels), None)
        })
    }
}

/// The status sent for the tasks of a rejected launch.
struct Refusal {
    state: TaskState,
    reason: Reason,
    message: &'static str,
}

impl Refusal {
    fn dropped(reason: Reason, message: &'static str) -> Self {
        let state = TaskState::TaskDropped;
        Self {
            state,
            reason,
            message,
        }
    }
}

impl Agent {
    pub(crate) fn launch(&mut self, order: session::Launch) {
        let (Some(framework), Some(task)) = (order.framework, order.task) else {
            self.warn("ignoring launch without a framework or task");
            return;
        };
        let Some(id) = framework.id.clone() else {
            self.warn("ignoring launch for a framework without an ID");
            return;
        };
        let (kind, executor) = match &task.executor {
            None => (
                ExecutorKind::Command,
                command_executor_info(&self.config, &id, &task),
            ),
            Some(executor) => (kind_of(executor), executor.clone()),
        };
        self.launch_tasks(LaunchRequest {
            framework,
            kind,
            executor,
            tasks: vec![task],
            launch_index: order.launch_index,
            new_executor: order.new_executor,
            group: false,
            confinement: order.confinement.map(Confinement::from_bits),
        });
    }

    /// Launches the tasks that have not been launched yet.
    pub(crate) fn launch_tasks(&mut self, mut request: LaunchRequest) {
        let Some(framework) = request.framework.id.as_ref().map(FrameworkId::from) else {
            return;
        };
        if self.phase != Phase::Ready || self.identity.agent_id.is_empty() {
            self.log(
                LogLine::info("ignoring launch: the agent is shutting down").framework(&framework),
            );
            return;
        }
        if let Some(found) = self.frameworks.get_mut(&framework)
            && found.terminating
        {
            found.has_missed_order = true;
            self.log(
                LogLine::info("ignoring launch: the framework is being removed")
                    .framework(&framework),
            );
            return;
        }
        let mut tasks = std::mem::take(&mut request.tasks);
        tasks.retain(|task| self.is_fresh_launch(&framework, task, &request));
        let executor = ExecutorId::from(&request.executor.executor_id);
        if tasks.is_empty() {
            return self.release_executor(&framework, &executor, &request);
        }
        request.tasks = tasks;
        if let Some(request) = self.join_list(&framework, request) {
            self.begin_launch(&framework, request);
        }
    }

    /// Starts or refuses the tasks of a launch that is new.
    pub(crate) fn begin_launch(&mut self, framework: &FrameworkId, mut request: LaunchRequest) {
        let (index, tasks) = (request.launch_index, std::mem::take(&mut request.tasks));
        let executor = ExecutorId::from(&request.executor.executor_id);
        request.executor.framework_id = Some(framework.to_proto());
        self.know_framework(framework, &request.framework);
        let allowed = self
            .check_limits(request.kind, &tasks)
            .and_then(|()| self.check_executor(framework, &executor, &request));
        if let Err(refusal) = allowed {
            self.refuse_launch(framework, &executor, &tasks, &request, &refusal);
            return;
        }
        let resources = tasks.iter().flat_map(|task| &task.resources);
        if resources
            .chain(&request.executor.resources)
            .any(|it| it.revocable.is_some())
        {
            self.evictions.note_borrower();
        }
        self.evictions.request_review();
        if self.executor(framework, &executor).is_none() {
            self.add_executor(framework, &executor, &request, &tasks);
        }
        let group_index = if request.group { index } else { 0 };
        for task in tasks {
            if request.kind == ExecutorKind::Custom {
                self.recheck_volumes(&task.resources);
            }
            self.add_task(framework, &executor, task, index, group_index);
        }
        self.start_tasks(framework, &executor);
    }

    /// Returns whether a launch is new. Any state from an earlier task with the same ID is
    /// discarded, because the leader reuses an ID only after that task is acknowledged.
    fn is_fresh_launch(
        &mut self,
        framework: &FrameworkId,
        task: &TaskInfo,
        request: &LaunchRequest,
    ) -> bool {
        if faults::is(Fault::LaunchAgain) {
            return true;
        }
        let (task, index) = (&TaskId::from(&task.task_id), request.launch_index);
        let over = self.finished.get(framework, task);
        if over.is_some_and(|over| over.launch_index == Over::UNKNOWN_INDEX) {
            self.finished.learn_index(framework, task, index);
            self.mark(Key::Finished(framework.clone(), task.clone()));
        }
        if let Some(over) = self.finished.get(framework, task)
            && over.launch_index >= index
        {
            let same = over.launch_index == index;
            self.counters.repeated_launches += 1;
            if same && !self.resend_terminal_update(framework, task) {
                self.report_lost_in_restart(framework, task, &request.framework);
            }
            return false;
        }
        let earlier = self
            .frameworks
            .get(framework)
            .and_then(|found| found.task(task));
        let Some(earlier) = earlier else {
            let over = self.finished.get(framework, task).is_some();
            if !over && self.has_pending_terminal_update(framework, task) {
                // An update that reports the task as unknown is already in flight.
                return false;
            }
            self.drop_stream(framework, task);
            return true;
        };
        if earlier.launch_index >= index {
            self.counters.repeated_launches += 1;
            return false;
        }
        if earlier.is_terminal() {
            let last = earlier.statuses.last().cloned();
            self.finish_task(framework, task, last);
            return true;
        }
        self.refuse_task_id(framework, task);
        false
    }

    /// Rejects a launch whose ID belongs to a running task. The rejection is sent once and without
    /// a UUID, so that the running task's update stream is unaffected.
    fn refuse_task_id(&mut self, framework: &FrameworkId, task: &TaskId) {
        let executor = ExecutorId::from(task.as_str());
        let message = "Another task with this id runs on the agent";
        let mut status = self.agent_status(
            framework,
            &executor,
            task,
            TaskState::TaskDropped,
            Reason::TaskInvalid,
            message,
        );
        status.uuid = None;
        let update = session::StatusUpdate {
            framework_id: framework.to_string(),
            executor_id: executor.to_string(),
            latest_state: status.state,
            status: Some(status),
        };
        self.send_to_leader(from_agent::Message::Update(update));
    }

    /// Reports a task that was abandoned in an agent restart, because its framework does not
    /// checkpoint or its checkpoint was corrupt. It is not run again. It may have started, so it is
    /// not reported as TASK_DROPPED.
    fn report_lost_in_restart(
        &mut self,
        framework: &FrameworkId,
        task: &TaskId,
        info: &FrameworkInfo,
    ) {
        let executor = ExecutorId::from(task.as_str());
        let state = if Capabilities::from(info).partition_aware {
            TaskState::TaskGone
        } else {
            TaskState::TaskLost
        };
        let message = "Task launched during agent restart";
        let reason = Reason::AgentRestarted;
        let mut status = self.agent_status(framework, &executor, task, state, reason, message);
        status.state = state as i32;
        self.enqueue_update(framework, &executor, status);
    }

    /// Adds a framework or updates its info.
    pub(crate) fn know_framework(&mut self, id: &FrameworkId, info: &FrameworkInfo) {
        match self.frameworks.get_mut(id) {
            Some(found) if *found.info == *info => return,
            Some(found) => found.describe(info),
            None => {
                let mut framework = Framework::new(id.clone(), info.clone());
                framework.completed = self.take_history(id);
                self.frameworks.insert(id.clone(), framework);
            }
        }
        self.mark(Key::Framework(id.clone()));
    }

    /// Checks the leader's expectation of the executor against its actual state (Mesos:
    /// Slave::__run).
    fn check_executor(
        &self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        request: &LaunchRequest,
    ) -> Result<(), Refusal> {
        let terminated = |message| Refusal::dropped(Reason::ExecutorTerminated, message);
        if self.may_have_started(request) {
            return Err(Refusal {
                state: TaskState::TaskGone,
                reason: Reason::AgentRestarted,
                message: REBOOTED,
            });
        }
        if self.drain.is_some() {
            let message = "Task was received while agent was already draining";
            return Err(Refusal::dropped(Reason::AgentDraining, message));
        }
        let command = request.kind == ExecutorKind::Command;
        let Some(found) = self.executor(framework, executor) else {
            if command || request.new_executor {
                return Ok(());
            }
            let message = "No executor is expected to launch and there is none running";
            return Err(terminated(message));
        };
        match found.state {
            ExecutorState::Terminating => return Err(terminated("Executor terminating")),
            ExecutorState::Terminated => return Err(terminated("Executor terminated")),
            ExecutorState::Registering | ExecutorState::Running => {}
        }
        if command || found.kind == ExecutorKind::Command {
            let message = "Cannot reuse an already existing executor for a command task";
            return Err(Refusal::dropped(Reason::TaskInvalid, message));
        }
        if request.new_executor {
            let message = "Master wants to launch executor, but one already exists";
            return Err(terminated(message));
        }
        Ok(())
    }

    /// Checks that limits can be enforced. A custom executor's tasks share its container, so the
    /// shell learns of their limits too late to reject them.
    fn check_limits(&self, kind: ExecutorKind, tasks: &[TaskInfo]) -> Result<(), Refusal> {
        let is_limited = |task| ContainerResources::of_task(task).is_limited();
        let is_custom = kind == ExecutorKind::Custom;
        if self.config.limits_are_enforced || !is_custom || !tasks.iter().any(is_limited) {
            return Ok(());
        }
        Err(Refusal {
            state: TaskState::TaskFailed,
            reason: Reason::ContainerUpdateFailed,
            message: "Failed to update container: 'TaskInfo.limits' needs the isolation of \
                      cgroups, which this agent does not have",
        })
    }

    fn refuse_launch(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        tasks: &[TaskInfo],
        request: &LaunchRequest,
        refusal: &Refusal,
    ) {
        for task in tasks {
            let id = TaskId::from(&task.task_id);
            let status = self.agent_status(
                framework,
                executor,
                &id,
                refusal.state,
                refusal.reason,
                refusal.message,
            );
            self.remember_finished(framework, &id, request.launch_index, Some(status.clone()));
            self.enqueue_update(framework, executor, status);
        }
        self.release_executor(framework, executor, request);
    }

    /// Tells the leader to release the resources of an executor that this launch will not start.
    fn release_executor(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        request: &LaunchRequest,
    ) {
        let absent = self
            .executor(framework, executor)
            .is_none_or(|found| found.state == ExecutorState::Terminated);
        if request.new_executor && absent && request.kind != ExecutorKind::Command {
            self.send_executor_exit(framework, executor, None);
        }
    }

    fn add_executor(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        request: &LaunchRequest,
        tasks: &[TaskInfo],
    ) {
        let mut added = Executor::new(request.executor.clone(), framework.clone(), request.kind);
        added.container = self.ids.uuid_text().into();
        added.agent_id = self.identity.agent_id.clone();
        added.launched_at = self.now;
        added.confinement = request.confinement_for(tasks);
        if request.kind == ExecutorKind::Pods {
            // This executor has no process that needs to subscribe.
            added.state = ExecutorState::Running;
        }
        if let Some(found) = self.frameworks.get_mut(framework) {
            found.executors.insert(executor.clone(), added);
        }
        self.mark(Key::Run(framework.clone(), executor.clone()));
        if request.kind == ExecutorKind::Custom {
            self.launch_custom(framework, executor, tasks);
        }
    }

    fn add_task(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        info: TaskInfo,
        index: u64,
        group_index: u64,
    ) {
        let id = TaskId::from(&info.task_id);
        let Some(found) = self.frameworks.get_mut(framework) else {
            return;
        };
        let task = found.decode(Task::new(Arc::new(info), index, group_index));
        found.placed.insert(id.clone(), executor.clone());
        if let Some(executor) = found.executors.get_mut(executor) {
            executor.queue.push(id.clone());
            executor.summed = None;
            executor.tasks.insert(id.clone(), task);
        }
        self.mark(Key::Task(framework.clone(), id));
    }

    /// Runs an executor's queued tasks, or delivers them if it is subscribed.
    fn start_tasks(&mut self, framework: &FrameworkId, executor: &ExecutorId) {
        match self.executor(framework, executor).map(|found| found.kind) {
            Some(ExecutorKind::Custom) => self.deliver_queued(framework, executor),
            Some(ExecutorKind::Command) => self.start_command(framework, executor),
            Some(ExecutorKind::Pods) => self.start_pod_tasks(framework, executor),
            None => {}
        }
    }
}

/// Returns the kind of executor that a framework's `ExecutorInfo` describes.
pub(crate) fn kind_of(executor: &ExecutorInfo) -> ExecutorKind {
    match executor.r#type() {
        executor_info::Type::Default => ExecutorKind::Pods,
        executor_info::Type::Custom | executor_info::Type::Unknown => ExecutorKind::Custom,
    }
}

/// Returns the role that the resources of a task are allocated to.
pub(crate) fn role_of_task(task: &TaskInfo) -> Option<String> {
    let allocated = task
        .resources
        .iter()
        .find_map(|resource| resource.allocation_info.as_ref());
    allocated.and_then(|allocation| allocation.role.clone())
}

//! Tasks that the agent runs itself, each in its own process. This implements the behaviour of
//! Mesos' command executor without an executor process (Mesos: src/launcher/executor.cpp). Pods use
//! it too.

use caprock_model::exit::{Consumption, ExitReport, Intervention};
use caprock_model::job_task::Transfers;
use caprock_model::owner::RunOwner;
use caprock_model::{ContainerId, DurationMs, ExecutorId, FrameworkId, Millis, TaskId};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{
    self, CommandInfo, ExecutorInfo, NetworkInfo, Resource, TaskInfo, TaskState, value,
};

use crate::agent::{Agent, ContainerOwner};
use crate::checkpoint::Key;
use crate::config::Config;
use crate::container_resources::ContainerResources;
use crate::effect::{Effect, LaunchSpec, Signal};
use crate::executor::Termination;
use crate::exit_status;
use crate::input::TimerKey;
use crate::launch::role_of_task;
use crate::task::{Kill, KillCause, Process, Task};
use crate::view::{ExecutorKind, ExecutorState, Phase};
use crate::volumes::mounts_of;

/// The time that a command executor gets beyond its kill grace period to shut down cleanly.
const SHUTDOWN_MARGIN: DurationMs = DurationMs(2000);

impl Agent {
    /// Starts the process of a command task, in the executor's container.
    pub(crate) fn start_command(&mut self, framework: &FrameworkId, executor: &ExecutorId) {
        let Some(found) = self.executor_mut(framework, executor) else {
            return;
        };
        let container = found.container.clone();
        let Some(id) = found.queue.first().cloned() else {
            return;
        };
        let Some(task) = found.tasks.get_mut(&id) else {
            return;
        };
        task.process = Some(Process::new(container.clone(), None));
        self.mark(Key::Task(framework.clone(), id.clone()));
        self.launch_process(framework, executor, &id);
        self.limit_launch(container);
    }

    /// Asks the I/O shell to launch a task's process.
    pub(crate) fn launch_process(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
    ) {
        let Some(owner) = self.frameworks.get(framework) else {
            return;
        };
        let Some(found) = owner.executors.get(executor) else {
            return;
        };
        let Some(task) = found.tasks.get(id) else {
            return;
        };
        let Some(process) = &task.process else { return };
        let mut command = task.info.command.clone().unwrap_or_default();
        // A framework's task keeps such a variable, which the masters then refuse to resolve.
        if let (Some(_), Some(environment)) = (&task.transfers, &mut command.environment) {
            let variables = &mut environment.variables;
            variables.retain(|it| Transfers::decode(it).is_none());
        }
        let is_pod = found.kind == ExecutorKind::Pods;
        // Only the main task of a group says that it is an instance.
        let mut of_jobs = found.tasks.values().filter_map(|it| it.job.as_ref());
        let is_batch = task.job.is_some() && !of_jobs.any(|it| it.is_instance());
        let batch_job = caprock_model::job_task::JobTaskId::parse(id).filter(|_| is_batch);
        let spec = LaunchSpec {
            container: process.container.clone(),
            framework_id: framework.to_string(),
            is_job: task.job.is_some(),
            batch_job: batch_job.map(|it| format!("{}.{}", it.name, it.job)),
            is_short: task.job.as_ref().is_some_and(|it| it.list.is_some()),
            transfers: task.transfers.clone(),
            executor_id: executor.to_string(),
            agent_id: found.agent_id.clone(),
            user: Some(
                command
                    .user
                    .clone()
                    .unwrap_or_else(|| owner.info.user.clone()),
            ),
            owner: RunOwner::of(&owner.info, found.info.command.as_ref(), Some(&task.info)),
            command,
            confinement: found.confinement,
            container_info: task.info.container.clone(),
            resources: ContainerResources {
                is_revocable: found.is_revocable(),
                ..ContainerResources::of_task(&task.info)
            },
            checkpoint: owner.checkpoints(),
            allocation_role: role_of_task(&task.info),
            is_command_task: found.kind == ExecutorKind::Command,
            shutdown_grace: found.shutdown_grace(),
            pause: task.restarts.as_ref().map(|it| it.pause()),
            task_id: Some(id.to_string()),
            parent: process.parent.clone(),
            volumes: mounts_of(&task.info.resources),
            pod_volumes: match is_pod {
                true => mounts_of(&found.info.resources),
                false => Vec::new(),
            },
            pod_container_info: found.info.container.clone().filter(|_| is_pod),
            pod_resources: match is_pod {
                true => found.container_resources(),
                false => ContainerResources::default(),
            },
        };
        let owner = ContainerOwner {
            framework: framework.clone(),
            executor: executor.clone(),
            task: Some(id.clone()),
        };
        self.owners.insert(spec.container.clone(), owner);
        self.launch_container(spec);
    }

    pub(crate) fn process_started(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
        pid: u32,
        networks: Vec<NetworkInfo>,
    ) {
        let now = self.now;
        let Some(found) = self.executor_mut(framework, executor) else {
            return;
        };
        let command = found.kind == ExecutorKind::Command;
        // The process started too late, or its executor has terminated in the meantime.
        let given_up = found.state == ExecutorState::Terminating;
        if command {
            found.pid = Some(pid);
            found.networks.clone_from(&networks);
        }
        let Some(task) = found.tasks.get_mut(id) else {
            // The task was killed during its launch, and the kill is already acknowledged.
            let container = found.container.clone();
            return self.kill_container(&container);
        };
        let may_have_grace = task.may_run_unreported() && !task.is_terminal();
        let Some(process) = &mut task.process else {
            return;
        };
        let container = process.container.clone();
        let first = process.started_at.is_none();
        process.pid = Some(pid);
        process.networks = networks;
        process.started_at.get_or_insert(now);
        // The shell has held the stop signal back until now, so the grace period starts now.
        let grace = process
            .kill
            .as_mut()
            .filter(|_| may_have_grace)
            .map(|kill| {
                kill.at = now;
                kill.grace
            });
        let doomed = grace.is_none() && (process.kill.is_some() || task.is_terminal() || given_up);
        let silent = task.state == TaskState::TaskStaging;
        if command && !doomed {
            task.delivered = true;
            found.queue.clear();
            found.ever_delivered = true;
            if found.state == ExecutorState::Registering {
                found.state = ExecutorState::Running;
            }
        }
        self.mark(Key::Run(framework.clone(), executor.clone()));
        self.mark(Key::Task(framework.clone(), id.clone()));
        if doomed {
            self.kill_container(&container);
        } else if first {
            if silent {
                self.report(framework, executor, id, TaskState::TaskStarting);
            }
            self.report(framework, executor, id, TaskState::TaskRunning);
            match grace {
                // The signal that was held back did not survive the restart.
                Some(grace) if self.phase == Phase::Starting => self.terminate(container, grace),
                Some(grace) => self.wake(now + grace, TimerKey::EscalateKill(container)),
                None => {
                    self.watch_process(framework, id);
                    self.continue_start_order(framework, executor);
                }
            }
        }
    }

    /// Starts a process's checks and its `max_completion_time` timer.
    pub(crate) fn watch_process(&mut self, framework: &FrameworkId, id: &TaskId) {
        let Some(task) = self
            .frameworks
            .get(framework)
            .and_then(|found| found.task(id))
        else {
            return;
        };
        let Some(process) = &task.process else { return };
        let container = process.container.clone();
        let (check, health) = (task.info.check.clone(), task.info.health_check.clone());
        self.watch_time_limit(&container);
        if check.is_some() || health.is_some() {
            self.emit(Effect::StartChecks {
                container,
                check: check.map(Box::new),
                health: health.map(Box::new),
                style: self.check_style(framework, id),
            });
        }
    }

    pub(crate) fn report(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
        state: TaskState,
    ) {
        let mut status = self.process_status(framework, executor, id, state);
        self.add_check_status(framework, id, &mut status);
        self.mark_as_restarted(framework, &mut status);
        self.apply_status(framework, executor, status);
    }

    /// Starts a kill, or shortens the grace period of a kill in progress.
    pub(crate) fn kill_process(
        &mut self,
        framework: &FrameworkId,
        id: &TaskId,
        grace: DurationMs,
        cause: KillCause,
    ) {
        let (now, longest) = (self.now, self.config.max_eviction_grace_period);
        let Some(owner) = self.frameworks.get_mut(framework) else {
            return;
        };
        let Some(executor) = owner.placed.get(id).cloned() else {
            return;
        };
        // The job runner has to learn of an eviction before the other tasks of a gang fail, and an
        // instance that has lost a sidecar must get no more requests.
        let is_news = owner
            .executors
            .get(&executor)
            .is_some_and(|it| it.eviction().is_some() || it.sidecar_failure.is_some());
        let is_job = owner.task(id).is_some_and(|it| it.job.is_some());
        let reports_killing = owner.capabilities.task_killing_state || (is_news && is_job);
        // Any stop of a preemptible task may be one for which another job waits.
        let priority = owner.task(id).and_then(Task::eviction_priority);
        let Some(task) = owner.task_mut(id).filter(|task| task.may_run()) else {
            return;
        };
        let grace = if priority.is_some() {
            grace.min(longest)
        } else {
            grace
        };
        let may_run_unreported = task.may_run_unreported();
        let Some(process) = &mut task.process else {
            return;
        };
        let container = process.container.clone();
        if let Some(kill) = &mut process.kill {
            // The default executor does not change a grace period that has started.
            let shorter = process.parent.is_none() && grace < kill.grace;
            if shorter && cause == KillCause::Requested {
                kill.grace = grace;
                let at = kill.at + grace;
                self.mark(Key::Task(framework.clone(), id.clone()));
                self.wake(at, TimerKey::EscalateKill(container));
            }
            return;
        }
        process.kill = Some(Kill {
            at: now,
            grace,
            cause,
        });
        let started = process.started_at.is_some();
        self.mark(Key::Task(framework.clone(), id.clone()));
        if !started {
            // Any signal aborts the launch if the command has not started.
            if may_run_unreported && !self.cancel_launch(&container) {
                return self.terminate(container, grace);
            }
            return self.kill_container(&container);
        }
        self.stop_checks(framework, id);
        if reports_killing {
            self.report(framework, &executor, id, TaskState::TaskKilling);
        }
        self.terminate(container, grace);
    }

    /// Sends the stop signal, and SIGKILL after the grace period.
    fn terminate(&mut self, container: ContainerId, grace: DurationMs) {
        if grace.0 <= 0 {
            self.kill_container(&container);
            return;
        }
        self.emit(Effect::Signal {
            container: container.clone(),
            signal: Signal::Terminate,
        });
        self.wake(self.now + grace, TimerKey::EscalateKill(container));
    }

    pub(crate) fn escalate_kill(&mut self, container: &ContainerId) {
        let Some(task) = self.task_in(container).filter(|task| !task.is_terminal()) else {
            return;
        };
        let kill = task.process.as_ref().and_then(|process| process.kill);
        let deadline = kill.map(|kill| kill.at + kill.grace);
        if self.is_due(deadline, TimerKey::EscalateKill(container.clone())) {
            self.kill_container(container);
        }
    }

    pub(crate) fn task_in(&self, container: &ContainerId) -> Option<&Task> {
        let owner = self.owners.get(container)?;
        self.frameworks
            .get(&owner.framework)?
            .task(owner.task.as_ref()?)
    }

    /// Handles a task whose process could not be started.
    pub(crate) fn process_failed(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
        termination: &Termination,
    ) {
        let Some(task) = self
            .frameworks
            .get(framework)
            .and_then(|found| found.task(id))
        else {
            return self.executor_gone(framework, executor, None);
        };
        let killed = task
            .process
            .as_ref()
            .is_some_and(|process| process.kill.is_some());
        let over = task.is_terminal();
        if self.restart_sidecar((framework, executor, id), None, Some(termination)) {
            return;
        }
        if over {
            // The task was killed before its process started, and that was already reported.
        } else if killed {
            let mut status = self.process_status(framework, executor, id, TaskState::TaskKilled);
            status.message = Some("Command was killed before it was started".to_string());
            self.apply_status(framework, executor, status);
        } else {
            let status = self.termination_status(framework, executor, id, termination);
            self.apply_status(framework, executor, status);
        }
        self.after_process_exit(framework, executor, id, None);
    }

    /// Keeps what is known about an exited container for the terminal status of its task.
    pub(crate) fn note_exit(
        &mut self,
        container: &ContainerId,
        used: Consumption,
        prologue_failed: bool,
    ) {
        let owner = self.owners.get(container);
        let task = owner.and_then(|it| {
            self.frameworks
                .get_mut(&it.framework)?
                .task_mut(it.task.as_ref()?)
        });
        if let Some(process) = task.and_then(|task| task.process.as_mut()) {
            process.used = used;
            process.prologue_failed = prologue_failed;
        }
    }

    /// Remembers who signals the tasks in a container, in case they exit because of it.
    pub(crate) fn note_signal(&mut self, container: &ContainerId, signal: u8, principal: &str) {
        for owner in self.owners.values() {
            let framework = self.frameworks.get_mut(&owner.framework);
            let task = framework.and_then(|it| it.task_mut(owner.task.as_ref()?));
            if let Some(process) = task.and_then(|task| task.process.as_mut())
                && (process.container == *container || process.parent.as_ref() == Some(container))
            {
                process.signalled = Some((signal, principal.to_owned()));
            }
        }
    }

    /// Handles the exit of a task's process. The cause determines the task's terminal state.
    pub(crate) fn process_exited(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
        wait_status: Option<i32>,
        outside_cause: Option<Termination>,
    ) {
        let Some(task) = self
            .frameworks
            .get(framework)
            .and_then(|found| found.task(id))
        else {
            return self.executor_gone(framework, executor, wait_status);
        };
        let over = task.is_terminal();
        let cause = task
            .process
            .as_ref()
            .and_then(|process| process.kill)
            .map(|kill| kill.cause);
        let destroyed = self
            .executor(framework, executor)
            .and_then(|found| found.termination.clone());
        let failed_check = task.failed_check().filter(|_| task.job.is_some());
        let failed_check = failed_check.map(str::to_owned);
        let signalled = task.process.as_ref().and_then(|it| it.signalled.clone());
        let lost = wait_status.is_none() && cause.is_none();
        let outside_cause = outside_cause.filter(|_| cause.is_none());
        let termination = destroyed
            .or(outside_cause)
            .or_else(|| lost.then(Termination::launcher_killed));
        let (exit, exited_at) = match task.job.is_some() {
            true => self.exit_report(framework, executor, id, wait_status),
            false => Default::default(),
        };
        self.stop_checks(framework, id);
        if self.restart_sidecar((framework, executor, id), wait_status, termination.as_ref()) {
            return;
        }
        if over {
            // The terminal state was already reported.
        } else if let Some(termination) = termination {
            let mut status = self.termination_status(framework, executor, id, &termination);
            exit.write(&mut status);
            status.timestamp = exited_at.map(Millis::seconds_f64).or(status.timestamp);
            self.conclude(framework, executor, status);
        } else {
            let state = end_state(cause, wait_status);
            let mut status = self.process_status(framework, executor, id, state);
            self.add_check_status(framework, id, &mut status);
            let words = wait_status.map_or("ended".to_string(), exit_status::describe);
            status.message = Some(format!("Command {words}"));
            match cause {
                Some(KillCause::CompletionTime) => {
                    status.reason = Some(Reason::MaxCompletionTimeReached as i32);
                }
                Some(KillCause::Unhealthy) => {
                    status.healthy = Some(false);
                    status.message = failed_check.or(status.message);
                }
                Some(KillCause::Requested) => {}
                None => {
                    if let Some((_, principal)) = signalled.filter(|it| exit.is_from_signal(it.0)) {
                        Intervention::Signal(principal).write(&mut status);
                    }
                }
            }
            exit.write(&mut status);
            status.timestamp = exited_at.map(Millis::seconds_f64).or(status.timestamp);
            self.conclude(framework, executor, status);
        }
        self.after_process_exit(framework, executor, id, wait_status);
    }

    /// Returns the report of a job's task, and the time of its exit if the agent was down then.
    fn exit_report(
        &self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
        wait_status: Option<i32>,
    ) -> (ExitReport, Option<Millis>) {
        let Some(found) = self.executor(framework, executor) else {
            return Default::default();
        };
        let process = found.tasks.get(id).and_then(|task| task.process.as_ref());
        let started_at = process.and_then(|it| it.started_at);
        let mut report = wait_status.map_or_else(ExitReport::default, ExitReport::of_wait_status);
        report.used = process.map(|it| it.used).unwrap_or_default();
        report.machine_crashed = process.is_some_and(|it| it.machine_crashed && it.kill.is_none());
        if report.as_prologue_failure().is_some() {
            report.prologue_failed = process.map(|it| it.prologue_failed);
        }
        if self.phase != Phase::Starting {
            return (report, None);
        }
        if started_at.is_none() {
            report.used.ran_ms.get_or_insert(0);
        }
        let since = started_at.unwrap_or(found.launched_at);
        let exited_at = report.used.ran_for().map(|ran| since + ran);
        (report, exited_at.map(|at| at.min(self.timestamp())))
    }

    /// Updates the executor after one of its processes has exited.
    pub(crate) fn after_process_exit(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
        wait_status: Option<i32>,
    ) {
        let Some(found) = self.executor(framework, executor) else {
            return;
        };
        match found.kind {
            ExecutorKind::Pods => self.pod_task_terminated(framework, executor, id),
            ExecutorKind::Command | ExecutorKind::Custom => {
                self.executor_gone(framework, executor, wait_status);
            }
        }
    }

    /// Returns the time from SIGTERM to SIGKILL, taken from the call, the task or the default, in
    /// that order.
    pub(crate) fn kill_grace(&self, task: &Task, call: Option<&v1::KillPolicy>) -> DurationMs {
        kill_grace(&self.config, &task.info, call)
    }

    /// Returns the grace period of a task whose executor is shut down.
    pub(crate) fn shutdown_kill_grace(&self, shutdown: DurationMs) -> DurationMs {
        DurationMs((shutdown - SHUTDOWN_MARGIN).0.max(0))
    }
}

pub(crate) fn kill_grace(
    config: &Config,
    task: &TaskInfo,
    call: Option<&v1::KillPolicy>,
) -> DurationMs {
    let of_call = call.and_then(|policy| policy.grace_period.as_ref());
    let of_task = task
        .kill_policy
        .as_ref()
        .and_then(|policy| policy.grace_period.as_ref());
    let grace = of_call
        .or(of_task)
        .map_or(config.kill_grace_period, DurationMs::from);
    DurationMs(grace.0.max(0))
}

fn end_state(cause: Option<KillCause>, wait_status: Option<i32>) -> TaskState {
    match cause {
        Some(KillCause::Requested | KillCause::Unhealthy) => TaskState::TaskKilled,
        Some(KillCause::CompletionTime) => TaskState::TaskFailed,
        None if wait_status == Some(0) => TaskState::TaskFinished,
        None => TaskState::TaskFailed,
    }
}

/// Builds the executor info under which a command task is listed (Mesos: Slave::getExecutorInfo).
pub(crate) fn command_executor_info(
    config: &Config,
    framework: &v1::FrameworkId,
    task: &TaskInfo,
) -> ExecutorInfo {
    let grace = kill_grace(config, task, None) + SHUTDOWN_MARGIN;
    let scalar = |name: &str, value: f64| Resource {
        name: name.to_string(),
        r#type: value::Type::Scalar as i32,
        scalar: Some(value::Scalar { value }),
        allocation_info: task
            .resources
            .iter()
            .find_map(|r| r.allocation_info.clone()),
        ..Resource::default()
    };
    ExecutorInfo {
        executor_id: v1::ExecutorId {
            value: task.task_id.value.clone(),
        },
        framework_id: Some(framework.clone()),
        command: task.command.clone(),
        container: task.container.clone(),
        resources: vec![scalar("cpus", 0.1), scalar("mem", 32.0)],
        name: Some(format!(
            "Command Executor (Task: {}) ({})",
            task.task_id.value,
            command_text(task.command.as_ref())
        )),
        source: Some(task.task_id.value.clone()),
        labels: task.labels.clone(),
        discovery: task.discovery.clone(),
        shutdown_grace_period: Some(grace.to_proto()),
        ..ExecutorInfo::default()
    }
}

fn command_text(command: Option<&CommandInfo>) -> String {
    let shell = command.is_none_or(CommandInfo::shell);
    match command.and_then(|command| command.value.as_ref()) {
        None if shell => "Command: NO COMMAND".to_string(),
        None => "Command: NO EXECUTABLE".to_string(),
        Some(text) if shell => format!("Command: sh -c '{}'", shortened(text)),
        Some(program) => {
            let arguments = command.map(|command| command.arguments.join(", "));
            let text = format!("{program}, {}", arguments.unwrap_or_default());
            format!("Command: [{}]", shortened(&text))
        }
    }
}

/// Truncates text to at most 15 characters.
fn shortened(text: &str) -> String {
    if text.chars().count() <= 15 {
        return text.to_string();
    }
    let start: String = text.chars().take(12).collect();
    format!("{start}...")
}

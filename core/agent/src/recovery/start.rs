//! The first step after a start, which loads the records and determines what happened to each
//! container while the agent was down (Mesos: Slave::recover and Slave::_recover).

use std::collections::BTreeMap;

use caprock_model::exit::ExitReport;
use caprock_model::log_line::LogLine;
use caprock_model::task::is_terminal;
use caprock_model::{ContainerId, ExecutorId, FrameworkId, Resources, TaskId, attribute};
use caprock_proto::mesos::v1::{AgentInfo, TaskState};

use super::load::{LostLaunch, orphans_of};
use super::{ContainerProbe, Loaded, Recovered, reconfigure};
use crate::agent::{Agent, ContainerOwner};
use crate::checkpoint::Key;
use crate::config::{ReconfigurationPolicy, Recover};
use crate::drain::Drain;
use crate::effect::Effect;
use crate::executor::Termination;
use crate::exit_status;
use crate::faults::{self, Fault};
use crate::input::TimerKey;
use crate::task::Task;
use crate::view::{ExecutorKind, ExecutorState, Phase};

/// What happened to the containers while the agent was down.
struct Probes {
    rebooted: bool,
    by_container: BTreeMap<ContainerId, ContainerProbe>,
}

impl Probes {
    fn new(rebooted: bool, containers: Vec<ContainerProbe>) -> Self {
        let mut by_container = BTreeMap::new();
        for mut probe in containers {
            // After a reboot, the old process IDs belong to unrelated processes.
            probe.alive &= !rebooted;
            // A command that the shutdown has interrupted has neither finished nor failed,
            // whatever its signal handler has exited with.
            if rebooted && probe.was_signalled {
                probe.wait_status = None;
            }
            by_container.insert(probe.container.clone(), probe);
        }
        Self {
            rebooted,
            by_container,
        }
    }

    fn get(&self, container: &ContainerId) -> Option<&ContainerProbe> {
        self.by_container.get(container)
    }

    /// Returns whether the machine went down under a container. A shutdown would have sent SIGTERM
    /// to the launcher or to the command, and the launcher would have recorded that.
    fn has_crashed_under(&self, container: &ContainerId) -> bool {
        let is_abrupt = |probe: &ContainerProbe| {
            let was_killed = |status| ExitReport::of_wait_status(status).is_from_signal(9);
            !probe.was_signalled
                && probe.limitation.is_none()
                && probe.wait_status.is_none_or(was_killed)
        };
        self.rebooted && self.get(container).is_none_or(is_abrupt)
    }

    /// Returns the exit status of an exited container and its cause, as far as they are known.
    fn end_of(&self, container: &ContainerId) -> (Option<i32>, Option<Termination>) {
        let probe = self.get(container);
        let wait_status = probe.and_then(|probe| probe.wait_status);
        let limited = probe.and_then(|probe| probe.limitation.clone());
        // A shutdown may signal a command before its launcher.
        let is_by_reboot = self.rebooted && wait_status.is_none_or(exit_status::is_by_shutdown);
        let cause = limited.map(Termination::limited);
        (
            wait_status,
            cause.or(is_by_reboot.then(Termination::rebooted)),
        )
    }
}

impl Agent {
    pub(crate) fn start(&mut self, recovered: Recovered) {
        if self.phase != Phase::Starting {
            self.warn("ignoring duplicate start input");
            return;
        }
        self.started_at = self.now;
        let Some(loaded) = self.read_checkpoints(&recovered) else {
            return;
        };
        self.fence = loaded.fence;
        match Resources::from_protos(&self.config.info.resources) {
            Ok(total) => self.total = total,
            Err(error) => return self.fail_recovery(format!("invalid resources: {error}")),
        }
        let rebooted = recovered.rebooted;
        let before = loaded
            .identity
            .as_ref()
            .map(|identity| identity.info.clone());
        let is_known = before.is_some();
        // No task survives a reboot or a cleanup, so none depends on the previous configuration.
        let is_free = rebooted || self.config.recover == Recover::Cleanup;
        let policy = match is_free {
            true => ReconfigurationPolicy::Any,
            false => self.config.reconfiguration_policy,
        };
        let change = before.and_then(|before| {
            let [before, after] = [before.unwrap_or_default(), self.info_to_store()]
                .map(|info| reconfigure::without_detected(info, &self.config.detected));
            reconfigure::check(policy, &before, &after).err()
        });
        if let Some(change) = change.as_ref().filter(|_| !is_free) {
            return self.fail_recovery(change.to_string());
        }
        let converted = loaded.converted.clone();
        self.take_over(loaded);
        let conditions = self.identity.conditions.clone();
        self.health.conditions.restore(conditions, self.now);
        self.inherit_shortages();
        self.repeat_launch_probes();
        self.restore_volumes(converted);
        self.review_reservations();
        if !is_known {
            self.abandon_all(&recovered.containers);
            return self.start_fresh();
        }
        // Under another name, this may be a copy of a machine's disk. Volumes are tied to the ID,
        // so an agent that has any keeps it.
        if change.is_some() && rebooted && !self.has_reservations() {
            self.warn("hostname or port changed after a reboot; starting as a new agent");
            self.wipe();
            return self.start_fresh();
        }
        self.keep_info();
        self.follow_masters();
        if rebooted {
            self.note_reboot();
            self.lose_waiting_tasks();
        }
        self.resume(&Probes::new(rebooted, recovered.containers));
    }

    /// Decodes the records, or fails the recovery. Damaged ones fail it only in strict mode.
    fn read_checkpoints(&mut self, recovered: &Recovered) -> Option<Loaded> {
        let loaded = match Loaded::from_records(&recovered.records) {
            Ok(loaded) => loaded,
            Err(error) => {
                self.fail_recovery(error.to_string());
                return None;
            }
        };
        if let Some(first) = loaded.damaged.first() {
            self.counters.recovery_errors = loaded.damaged.len() as u64;
            if self.config.strict {
                self.fail_recovery(format!("the checkpoints are damaged: {first}"));
                return None;
            }
            self.log(LogLine::warn("the checkpoints are damaged").detail(first));
        }
        Some(loaded)
    }

    /// Kills everything left by a previous agent when the agent ID is missing. None of it is
    /// reported under the new ID.
    fn abandon_all(&mut self, containers: &[ContainerProbe]) {
        let stale = !self.frameworks.is_empty() || !self.orphans.is_empty();
        if !stale && self.operations.is_empty() {
            return;
        }
        self.warn(
            "the agent ID is missing from the checkpoints; starting as a new agent and \
             discarding the previous agent's state",
        );
        self.wipe();
        for probe in containers.iter().filter(|probe| probe.alive) {
            self.kill_container(&probe.container);
        }
    }

    fn fail_recovery(&mut self, error: String) {
        self.phase = Phase::Ended;
        self.emit(Effect::Exit { error: Some(error) });
    }

    fn start_fresh(&mut self) {
        self.identity.registration_id = self.ids.uuid_text();
        self.keep_info();
        self.recovered();
    }

    /// The spelling of numbers is not stored, and neither are GPUs that no flag asks for, so that
    /// every release finds its description unchanged.
    fn info_to_store(&self) -> AgentInfo {
        let mut info = self.config.info.clone();
        info.attributes = attribute::as_in_mesos(&info.attributes);
        if attribute::has_detected_gpus(&self.config.detected_attributes) {
            info.resources.retain(|it| it.name != "gpus");
        }
        info
    }

    pub(crate) fn keep_info(&mut self) {
        let info = Some(self.info_to_store());
        if self.identity.info != info {
            self.identity.info = info;
            self.mark(Key::Identity);
        }
    }

    fn take_over(&mut self, loaded: Loaded) {
        self.frameworks = loaded.frameworks;
        self.drain = loaded.drain.as_ref().map(Drain::from_record);
        for update in loaded.updates {
            self.restore_update(update);
        }
        self.recreate_terminal_updates();
        for finished in loaded.finished {
            self.finished.restore(finished);
        }
        for launch in loaded.lost_launches {
            self.remember_lost(launch);
        }
        for key in loaded.useless {
            self.mark(key);
        }
        for orphan in loaded.orphans {
            self.orphans
                .insert(orphan.container_id.as_str().into(), orphan);
        }
        for operation in loaded.operations {
            self.operations.insert(operation.key(), operation);
        }
        self.identity = loaded.identity.unwrap_or_default();
        if let Some(converted) = loaded.converted {
            let earlier = Resources::from_protos(&converted.resources);
            match earlier.and_then(|earlier| self.carry_over(&earlier)) {
                Ok(()) => self.converted = true,
                Err(error) => {
                    self.counters.recovery_errors += 1;
                    self.log(LogLine::warn("the checkpointed resources are damaged").detail(error));
                }
            }
        }
    }

    /// Remembers a launch whose task record is corrupt. Its outcome is unknown, and the leader will
    /// resend the launch, which must not run twice.
    fn remember_lost(&mut self, launch: LostLaunch) {
        let LostLaunch {
            framework,
            task,
            launch_index,
            status,
        } = launch;
        // The record may belong to an earlier task with the same ID.
        let owner = self.frameworks.get(&framework);
        if owner.is_none_or(|found| found.task(&task).is_none()) {
            self.remember_finished(&framework, &task, launch_index, status);
        }
    }

    /// Recreates terminal updates whose records were corrupt. A terminal task is kept until it is
    /// acknowledged, and its framework would otherwise wait forever.
    fn recreate_terminal_updates(&mut self) {
        let mut lost = Vec::new();
        for (framework, found) in &self.frameworks {
            for executor in found.executors.values() {
                let over = executor.tasks.iter().filter(|(_, task)| task.is_terminal());
                let unreported =
                    over.filter(|(id, _)| !self.has_pending_terminal_update(framework, id));
                for (_, task) in unreported {
                    let end = task.statuses.last().cloned();
                    let end = end.filter(|status| is_terminal(status.state()));
                    lost.extend(end.map(|end| (framework.clone(), executor.id.clone(), end)));
                }
            }
        }
        for (framework, executor, end) in lost {
            self.enqueue_update(&framework, &executor, end);
        }
    }

    fn resume(&mut self, probes: &Probes) {
        self.resume_orphans(probes);
        let frameworks: Vec<_> = self.frameworks.keys().cloned().collect();
        for framework in &frameworks {
            let Some(found) = self.frameworks.get(framework) else {
                continue;
            };
            let checkpoints = (found.checkpoints() || found.terminating)
                && !faults::is(Fault::KillWhatWasRecovered);
            let executors: Vec<_> = found.executors.keys().cloned().collect();
            for executor in executors {
                if checkpoints {
                    self.resume_executor(framework, &executor, probes);
                } else {
                    self.abandon_executor(framework, &executor, probes);
                }
            }
            if self
                .frameworks
                .get(framework)
                .is_some_and(|found| found.terminating)
            {
                self.settle_terminating(framework);
            } else {
                self.remove_framework_if_idle(framework);
            }
        }
        // The executors to wait for are known only at this point.
        self.phase = Phase::Recovering;
        if self.config.recover == Recover::Cleanup {
            return self.clean_up();
        }
        let at = self.after(self.config.executor_reregistration_timeout);
        self.wake(at, TimerKey::Reregistration);
        self.recovered_if_complete();
    }

    fn resume_orphans(&mut self, probes: &Probes) {
        let orphans: Vec<_> = self.orphans.keys().cloned().collect();
        for container in orphans {
            if probes.get(&container).is_some_and(|probe| probe.alive) {
                self.kill_container(&container);
            } else {
                self.container_exited(&container, None, None);
            }
        }
    }

    fn resume_executor(&mut self, framework: &FrameworkId, executor: &ExecutorId, probes: &Probes) {
        let Some(found) = self.executor(framework, executor) else {
            return;
        };
        match (found.state, found.kind) {
            (ExecutorState::Terminated, _) => self.remove_executor_if_done(framework, executor),
            (_, ExecutorKind::Custom) => self.resume_custom(framework, executor, probes),
            (_, ExecutorKind::Command) => {
                let task = found.tasks.keys().next().cloned();
                let task = task.unwrap_or_else(|| TaskId::from(executor.as_str()));
                let container = found.container.clone();
                self.resume_process(framework, executor, &task, &container, probes);
            }
            (_, ExecutorKind::Pods) => self.resume_pods(framework, executor, probes),
        }
    }

    fn resume_custom(&mut self, framework: &FrameworkId, executor: &ExecutorId, probes: &Probes) {
        let Some(found) = self.executor_mut(framework, executor) else {
            return;
        };
        let container = found.container.clone();
        let terminating = found.state == ExecutorState::Terminating;
        found.awaited = !terminating;
        let probe = probes.get(&container);
        let alive = probe.is_some_and(|probe| probe.alive);
        if let Some(pid) = probe.and_then(|probe| probe.pid) {
            found.pid = Some(pid);
        }
        found.networks = probe
            .map(|probe| probe.networks.clone())
            .unwrap_or_default();
        self.set_owner(framework, executor, None, &container);
        if !alive {
            let (wait_status, cause) = probes.end_of(&container);
            self.container_exited(&container, wait_status, cause);
        } else if terminating {
            // The executor's grace period was lost in the restart.
            self.destroy_executor(framework, executor, None);
        }
    }

    fn resume_pods(&mut self, framework: &FrameworkId, executor: &ExecutorId, probes: &Probes) {
        let Some(found) = self.executor(framework, executor) else {
            return;
        };
        let live = found.tasks.iter().filter(|(_, task)| !task.is_terminal());
        // Tasks that wait for their turn to start have no process to resume.
        let live = live.filter(|(_, task)| task.delivered);
        let processes: Vec<_> = live
            .map(|(id, task)| {
                (
                    id.clone(),
                    task.process.as_ref().map(|p| p.container.clone()),
                )
            })
            .collect();
        if processes.is_empty() {
            self.executor_gone(framework, executor, Some(0));
        }
        for (id, container) in processes {
            let container = container.unwrap_or_default();
            self.resume_process(framework, executor, &id, &container, probes);
        }
    }

    /// Resumes supervising a running process, or reports its exit.
    fn resume_process(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        id: &TaskId,
        container: &ContainerId,
        probes: &Probes,
    ) {
        if self.save_results(framework, executor, id) {
            return;
        }
        self.set_owner(framework, executor, Some(id), container);
        let probe = probes.get(container);
        if probe.is_none_or(|probe| !probe.alive) {
            let used = probe.map(|it| it.used).unwrap_or_default();
            self.note_exit(container, used, probe.is_some_and(|it| it.prologue_failed));
            let (wait_status, cause) = probes.end_of(container);
            let task = self.task_mut(framework, id);
            if let Some(process) = task.and_then(|task| task.process.as_mut()) {
                process.machine_crashed = probes.has_crashed_under(container);
            }
            // The start of a list's task is reported with its exit, also if the agent was down.
            let is_silent =
                |it: &Task| it.may_run_unreported() && it.state == TaskState::TaskStaging;
            if wait_status.is_some() && self.task_in(container).is_some_and(is_silent) {
                self.report(framework, executor, id, TaskState::TaskStarting);
                self.report(framework, executor, id, TaskState::TaskRunning);
            }
            let task = self.task_in(container).filter(|_| wait_status.is_none());
            let may_have_run = task.is_some_and(Task::may_run_unreported);
            let process = task.and_then(|task| task.process.as_ref());
            let is_unstarted = process.is_some_and(|it| it.started_at.is_none());
            let cause = cause
                .or(may_have_run.then(Termination::restarted_without_launcher))
                .or(is_unstarted.then(Termination::restarted_before_start));
            return self.container_exited(container, wait_status, cause);
        }
        let pid = probe.and_then(|probe| probe.pid).unwrap_or_default();
        let networks = probe
            .map(|probe| probe.networks.clone())
            .unwrap_or_default();
        let found = self.executor_mut(framework, executor);
        if let Some(found) = found.filter(|found| found.kind == ExecutorKind::Command) {
            found.networks.clone_from(&networks);
        }
        let process = self
            .task_mut(framework, id)
            .and_then(|task| task.process.as_mut());
        let (started, kill) = process.map_or((false, None), |process| {
            process.networks.clone_from(&networks);
            (process.started_at.is_some(), process.kill)
        });
        if !started {
            // Either the process started just as the agent went down, or it was about to be killed.
            if self
                .task_in(container)
                .is_none_or(|task| task.is_terminal())
            {
                return self.kill_container(container);
            }
            return self.process_started(framework, executor, id, pid, networks);
        }
        match kill {
            Some(kill) => {
                self.wake(
                    kill.at + kill.grace,
                    TimerKey::EscalateKill(container.clone()),
                );
            }
            None => self.watch_process(framework, id),
        }
    }

    /// Destroys the executor of a non-checkpointing framework. Only the launches of its active
    /// tasks are remembered, and its unacknowledged terminal updates are still sent.
    fn abandon_executor(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        probes: &Probes,
    ) {
        let Some(owner) = self.frameworks.get(framework) else {
            return;
        };
        let Some(found) = owner.executors.get(executor) else {
            return;
        };
        if found.state == ExecutorState::Terminated {
            return self.remove_executor_if_done(framework, executor);
        }
        let orphans = orphans_of(owner, found);
        let container = found.container.clone();
        let pods = found.kind == ExecutorKind::Pods;
        let live: Vec<_> = found
            .live_tasks()
            .into_iter()
            .filter_map(|id| Some((found.tasks.get(&id)?.launch_index, id)))
            .collect();
        for (launch_index, task) in live {
            self.drop_stream(framework, &task);
            self.remember_finished(framework, &task, launch_index, None);
            if let Some(owner) = self.frameworks.get_mut(framework) {
                owner.placed.remove(&task);
                if let Some(found) = owner.executors.get_mut(executor) {
                    found.release(&task);
                    found.tasks.remove(&task);
                    found.queue.retain(|queued| *queued != task);
                }
            }
            self.mark(Key::Task(framework.clone(), task));
        }
        if let Some(found) = self.executor_mut(framework, executor) {
            found.state = ExecutorState::Terminated;
        }
        self.mark(Key::Run(framework.clone(), executor.clone()));
        for orphan in orphans {
            let id = ContainerId::from(orphan.container_id.as_str());
            self.mark(Key::Orphan(id.clone()));
            self.orphans.insert(id.clone(), orphan);
            if probes.get(&id).is_some_and(|probe| probe.alive) {
                self.kill_container(&id);
            } else {
                self.container_exited(&id, None, None);
            }
        }
        if pods {
            // This executor has no process whose exit would release its sandbox.
            self.emit(Effect::CollectSandbox(container));
        }
        self.remove_executor_if_done(framework, executor);
    }

    fn set_owner(
        &mut self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        task: Option<&TaskId>,
        container: &ContainerId,
    ) {
        let owner = ContainerOwner {
            framework: framework.clone(),
            executor: executor.clone(),
            task: task.cloned(),
        };
        self.owners.insert(container.clone(), owner);
    }

    /// Completes recovery once no executor is awaited.
    pub(crate) fn recovered_if_complete(&mut self) {
        if self.phase != Phase::Recovering {
            return;
        }
        let mut executors = self
            .frameworks
            .values()
            .flat_map(|found| found.executors.values());
        if !executors.any(|executor| executor.awaited) {
            self.recovered();
        }
    }

    pub(crate) fn recovered(&mut self) {
        if !matches!(self.phase, Phase::Starting | Phase::Recovering) {
            return;
        }
        self.phase = Phase::Ready;
        self.recovered_at = Some(self.now);
        self.evictions.note_borrower();
        self.review_health();
        self.try_attach();
    }
}

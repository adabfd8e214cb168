//! Evicts revocable containers when the owners need the resources, or when memory is short (Mesos:
//! Slave::_qosCorrections). The agent decides this alone, so it also works without a leader.
//!
//! An eviction is the checkpointed termination of an executor. A container that needs a victim's
//! resources starts when the victim has exited, so that they never share a GPU or exhaust the
//! memory together.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::lending::lendable;
use caprock_model::log_line::LogLine;
use caprock_model::task::state_for;
use caprock_model::{ContainerId, DurationMs, ExecutorId, FrameworkId, Millis, Quantities};
use caprock_proto::mesos::v1::task_status::{Reason, Source};
use caprock_proto::mesos::v1::{TaskState, TaskStatus};

use crate::agent::Agent;
use crate::effect::{Effect, LaunchSpec};
use crate::executor::{Executor, Termination};
use crate::faults::{self, Fault};
use crate::input::{Limitation, TimerKey};
use crate::view::{ExecutorState, Phase};

/// How long a container waits for a victim that does not exit after SIGKILL.
const KILL_TIMEOUT: DurationMs = DurationMs::from_secs(5);
/// A container that was OOM-killed below this share of its limit did not cause that itself.
const INNOCENT_SHARE: f64 = 0.9;
const LOW_MEMORY: &str = "the machine is short of memory";

type ExecutorKey = (FrameworkId, ExecutorId);

/// A container that has not been passed to the shell yet.
#[derive(Debug)]
struct Held {
    spec: Box<LaunchSpec>,
    /// The victims that it waits for; `None` before its first review.
    victims: Option<BTreeSet<ContainerId>>,
    until: Millis,
}

/// The evictions in progress.
#[derive(Debug, Default)]
pub(crate) struct Evictions {
    /// False if no container is revocable, in which case reviews cost nothing.
    has_borrowers: bool,
    is_review_due: bool,
    /// When each victim is destroyed, or `None` if that has been done.
    deadlines: BTreeMap<ContainerId, Option<Millis>>,
    held: Vec<Held>,
    /// The held containers that were killed.
    cancelled: Vec<ContainerId>,
}

impl Evictions {
    /// Records that a revocable container may exist.
    pub fn note_borrower(&mut self) {
        (self.has_borrowers, self.is_review_due) = (true, true);
    }

    /// Records that allocations or measurements have changed.
    pub fn request_review(&mut self) {
        self.is_review_due = self.has_borrowers;
    }

    /// Records that a container was killed before it was passed to the shell.
    pub fn note_cancelled(&mut self, container: ContainerId) {
        self.cancelled.push(container);
    }

    /// Drops the launch of a held container. Returns whether the launch is cancelled.
    pub fn cancel_launch(&mut self, container: &ContainerId) -> bool {
        let held = self
            .held
            .extract_if(.., |it| it.spec.container == *container);
        self.cancelled.extend(held.map(|it| it.spec.container));
        self.cancelled.contains(container)
    }
}

impl Termination {
    fn evicted(cause: &str) -> Self {
        Self {
            state: TaskState::TaskGone,
            reason: Reason::ContainerPreempted,
            message: format!("Container preempted: {cause}"),
            exceeded: Vec::new(),
        }
    }
}

impl Executor {
    /// Returns the priority of its tasks, if they are those of a preemptible job.
    pub(crate) fn eviction_priority(&self) -> Option<i32> {
        self.tasks.values().find_map(|it| it.eviction_priority())
    }

    /// Returns the executor's termination if it is being evicted.
    pub(crate) fn eviction(&self) -> Option<&Termination> {
        self.termination
            .as_ref()
            .filter(|it| it.reason == Reason::ContainerPreempted)
    }

    fn key(&self) -> ExecutorKey {
        (self.framework_id.clone(), self.id.clone())
    }

    /// Returns whether the executor is about to exit anyway.
    fn is_stopping(&self) -> bool {
        let mut live = self.tasks.values().filter(|task| !task.is_terminal());
        !self.is_live()
            || self.is_stopping_in_order()
            || (!self.is_custom()
                && live.all(|task| task.process.as_ref().is_some_and(|it| it.kill.is_some())))
    }
}

impl Agent {
    /// Returns the executors that use the machine. One that only saves its results does not, so no
    /// launch waits for the store.
    pub(crate) fn running_executors(&self) -> impl Iterator<Item = &Executor> {
        let all = self
            .frameworks
            .values()
            .flat_map(|it| it.executors.values());
        all.filter(|executor| executor.state != ExecutorState::Terminated && !executor.only_saves())
    }

    /// Passes a container to the shell as soon as no revocable container holds its resources.
    pub(crate) fn launch_when_free(&mut self, spec: LaunchSpec) {
        let spec = Box::new(spec);
        if !self.evictions.has_borrowers {
            return self.emit(Effect::Launch(spec));
        }
        // Like a pull, the wait does not count towards the registration timeout.
        self.pull_began(&spec.container);
        let until = self.after(self.config.max_eviction_grace_period) + KILL_TIMEOUT;
        self.evictions.held.push(Held {
            spec,
            victims: None,
            until,
        });
        self.evictions.request_review();
    }

    /// Evicts the containers that no longer fit, and starts those that have waited for them.
    pub(crate) fn review_evictions(&mut self) {
        while self.phase != Phase::Ended {
            if let Some(container) = self.evictions.cancelled.pop() {
                self.container_failed(&container, "it was killed while it waited for resources");
            } else if std::mem::take(&mut self.evictions.is_review_due) {
                let (victims, cause) = self.choose_victims();
                victims.iter().for_each(|victim| self.evict(victim, &cause));
                self.enforce_deadlines();
                if self.evictions.cancelled.is_empty() {
                    self.release_launches();
                } else {
                    self.evictions.request_review();
                }
            } else {
                return;
            }
        }
    }

    /// Returns by how much the executors that pass a filter exceed what the machine can give.
    fn excess(&self, filter: impl Fn(&Executor) -> bool) -> Quantities {
        let (mut all, mut borrowed) = (Quantities::new(), Quantities::new());
        for executor in self.running_executors().filter(|it| filter(it)) {
            all += &executor.amounts(|_| true);
            borrowed += &executor.amounts(|it| it.revocable.is_some());
        }
        let idle = lendable(&self.total) - &(all - &borrowed);
        let fixed = self.total.revocable().quantities() + &self.config.lending.oversubscribed;
        borrowed - &idle - &fixed - &self.tolerated_slack()
    }

    /// Returns the executors that may be evicted, by priority and then by the work they would lose.
    fn candidates(&self) -> Vec<&Executor> {
        let is_candidate = |it: &&Executor| {
            it.eviction().is_none() && (it.is_revocable() || faults::is(Fault::EvictOwners))
        };
        let mut candidates: Vec<_> = self.running_executors().filter(is_candidate).collect();
        candidates.sort_by_cached_key(|it| {
            let cpus = it.amounts(|_| true).get("cpus").0.max(1);
            (
                !it.is_stopping(),
                it.eviction_priority().unwrap_or(0),
                self.now.since(it.launched_at).0.saturating_mul(cpus),
            )
        });
        candidates
    }

    /// Returns the executors to evict, and why. It spares every executor that it can, starting with
    /// the one that would lose the most.
    fn choose_victims(&self) -> (Vec<ExecutorKey>, String) {
        let excess = self.excess(|it| it.eviction().is_none());
        if excess.is_empty() || faults::is(Fault::KeepBorrowers) {
            return Default::default();
        }
        let candidates = self.candidates();
        let amounts = candidates.iter().map(|it| it.amounts(|_| true));
        let mut freed = amounts.fold(Quantities::new(), |sum, it| sum + &it);
        let mut victims = Vec::new();
        for candidate in candidates.into_iter().rev() {
            let without = freed.clone() - &candidate.amounts(|_| true);
            match without.contains(&excess) && !faults::is(Fault::EvictAllBorrowers) {
                true => freed = without,
                false => victims.push(candidate.key()),
            }
        }
        let names: Vec<_> = excess.iter().map(|(name, _)| name.as_str()).collect();
        let held = self.evictions.held.iter().rev().map(|it| &it.spec);
        let mut owners = held.filter(|spec| !spec.resources.is_revocable);
        let cause = match owners.find_map(|spec| spec.allocation_role.as_ref()) {
            Some(role) => format!("role '{role}' needs its {} back", names.join(" and ")),
            None => format!("the agent has no more {} to lend", names.join(" and ")),
        };
        (victims, cause)
    }

    /// Evicts one container without a grace period, because the kernel is about to kill processes.
    /// The next measurement shows whether that was enough.
    pub(crate) fn relieve_memory(&mut self) {
        let evicted = self.running_executors().find(|it| {
            self.evictions
                .deadlines
                .get(&it.container)
                .is_some_and(Option::is_some)
        });
        let victim = evicted.or_else(|| self.candidates().first().copied());
        if let Some((victim, container)) = victim.map(|it| (it.key(), it.container.clone())) {
            self.evictions.deadlines.insert(container, Some(self.now));
            self.evict(&victim, LOW_MEMORY);
            self.evictions.note_borrower();
        }
    }

    fn evict(&mut self, (framework, executor): &ExecutorKey, cause: &str) {
        let found = self.executor_mut(framework, executor);
        let Some(found) = found.filter(|it| it.termination.is_none()) else {
            return;
        };
        found.termination = Some(Termination::evicted(cause));
        let container = found.container.clone();
        // A container that has not started needs no grace period.
        self.cancel_launch(&container);
        self.mark(crate::Key::Run(framework.clone(), executor.clone()));
        self.counters.executors_preempted += 1;
        let line = LogLine::info("evicting a revocable container");
        self.log(line.framework(framework).executor(executor).detail(cause));
        self.shut_down_executor(
            framework,
            executor,
            self.config.executor_shutdown_grace_period,
        );
    }

    /// Destroys the victims that have used up the longest grace period. A restart begins it again.
    fn enforce_deadlines(&mut self) {
        let before = std::mem::take(&mut self.evictions.deadlines);
        let is_victim = |it: &&Executor| {
            it.eviction().is_some() || (it.termination.is_some() && it.is_revocable())
        };
        let victims = self.running_executors().filter(is_victim);
        let victims: Vec<_> = victims.map(|it| (it.container.clone(), it.key())).collect();
        let longest = Some(self.after(self.config.max_eviction_grace_period));
        for (container, (framework, executor)) in victims {
            let mut deadline = before.get(&container).copied().unwrap_or(longest);
            if deadline.take_if(|at| *at <= self.now).is_some() {
                self.destroy_executor(&framework, &executor, None);
            }
            self.evictions.deadlines.insert(container, deadline);
        }
    }

    /// Starts the held containers that can start, and sets the timer for the others.
    fn release_launches(&mut self) {
        let is_full = !self.excess(|_| true).is_empty();
        for mut held in std::mem::take(&mut self.evictions.held) {
            let deadlines = &self.evictions.deadlines;
            let is_delayed = held.victims.is_some() && faults::is(Fault::DelayOwners);
            let victims = held
                .victims
                .get_or_insert_with(|| deadlines.keys().cloned().collect());
            let waits = is_full && victims.iter().any(|it| deadlines.contains_key(it));
            if (waits || is_delayed) && self.now < held.until {
                self.evictions.held.push(held);
            } else {
                self.pull_ended(held.spec.container.clone());
                self.emit(Effect::Launch(held.spec));
            }
        }
        let Evictions {
            deadlines, held, ..
        } = &self.evictions;
        let times = deadlines
            .values()
            .flatten()
            .chain(held.iter().map(|it| &it.until));
        match times.min().copied() {
            Some(at) => self.wake(at, TimerKey::Eviction),
            None => {
                let has_borrowers = self.running_executors().any(Executor::is_revocable);
                self.evictions.has_borrowers = has_borrowers;
            }
        }
    }

    /// Describes the end of a container that was killed for a limit. The kernel kills revocable
    /// containers first when the machine runs out of memory, which counts as an eviction.
    pub(crate) fn termination_by(&self, container: &ContainerId, limit: Limitation) -> Termination {
        let owner = self.owners.get(container);
        let executor = owner.and_then(|it| self.executor(&it.framework, &it.executor));
        let allowed = executor
            .filter(|it| it.is_revocable())
            .and_then(|executor| {
                let task = self
                    .task_in(container)
                    .map(|it| crate::ContainerResources::of_task(&it.info));
                task.unwrap_or_else(|| executor.container_resources())
                    .limit("mem")
            });
        let peak = limit
            .resources
            .iter()
            .find(|it| it.name == "mem")
            .and_then(|it| it.scalar);
        match peak.zip(allowed) {
            // Older kernels do not report the peak.
            Some((peak, allowed)) if peak.value > 0.0 && peak.value < allowed * INNOCENT_SHARE => {
                Termination::evicted(LOW_MEMORY)
            }
            _ => Termination::limited(limit),
        }
    }

    /// Names the eviction in the status of a victim's task, whatever its executor has reported.
    pub(crate) fn mark_as_evicted(
        &self,
        framework: &FrameworkId,
        executor: &ExecutorId,
        status: &mut TaskStatus,
    ) {
        let Some(owner) = self.frameworks.get(framework) else {
            return;
        };
        let Some(eviction) = owner.executors.get(executor).and_then(Executor::eviction) else {
            return;
        };
        match status.state() {
            TaskState::TaskKilling => {}
            TaskState::TaskKilled | TaskState::TaskFailed => {
                status.state = state_for(owner.capabilities, eviction.state) as i32;
                status.source = Some(Source::Agent as i32);
            }
            _ => return,
        }
        status.reason = Some(eviction.reason as i32);
        status.message = Some(eviction.message.clone());
    }
}

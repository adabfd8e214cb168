//! Stops the task that exceeds its share most when disk space, inodes or process IDs run out.
//!
//! A task may use more than its share while there is enough for all. The agent stops one at a time,
//! and measures again when it has exited, so that it stops no more than it must. It stops only
//! tasks whose confinement has limits, and only if that makes a difference.

use std::collections::BTreeMap;

use caprock_model::{ContainerId, DurationMs, Millis, Protection};
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::task_status::Reason;

use crate::agent::Agent;
use crate::conditions::Kind;
use crate::effect::Effect;
use crate::executor::{Executor, Termination};
use crate::log_line::LogLine;

/// An excess of less than this part of what should be free is not worth stopping a task for.
const NEGLIGIBLE_PART: u64 = 16;
/// How long a stopped task that does not exit keeps the next one from being stopped.
const EXIT_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// How long the shell may take for a survey before it is asked again.
const SURVEY_TIMEOUT: DurationMs = DurationMs::from_secs(60);
/// A survey reads every sandbox. After one that stops no task, the agent pauses for this many times
/// its duration, and at least for [`PAUSE_MIN`].
const PAUSE_FACTOR: i64 = 3;
const PAUSE_MIN: DurationMs = DurationMs::from_secs(1);
/// A task of any size may have this many processes and threads, unless the machine has few.
const PROCESSES_MIN: u64 = 4096;
/// On such a machine it may have this part of them.
const PROCESSES_MIN_PART: u64 = 8;

/// Something that tasks can exhaust.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scarce {
    /// Bytes on the disk of the work directory, shared in proportion to `disk`.
    Bytes,
    /// Its inodes, shared in the same way.
    Inodes,
    /// Process IDs, shared in proportion to `mem`.
    ProcessIds,
}

impl Scarce {
    fn condition(self) -> Kind {
        match self {
            Self::Bytes => Kind::DiskPressure,
            Self::Inodes => Kind::InodePressure,
            Self::ProcessIds => Kind::PidPressure,
        }
    }

    fn show(self, amount: u64) -> String {
        match self {
            Self::Bytes => format!("{} MB", amount.div_ceil(1 << 20)),
            Self::Inodes => format!("{amount} inodes"),
            Self::ProcessIds => format!("{amount} processes and threads"),
        }
    }

    /// Returns the name for users, the resource that buys a share, and the reason of the status.
    fn terms(self) -> (&'static str, &'static str, Reason) {
        match self {
            Self::Bytes => ("disk space", "disk", Reason::ContainerLimitationDisk),
            Self::Inodes => ("inodes", "disk", Reason::ContainerLimitationDisk),
            Self::ProcessIds => ("process IDs", "mem", Reason::ContainerLimitation),
        }
    }

    /// Returns the megabytes that determine an executor's share.
    fn request_of(self, executor: &Executor) -> f64 {
        let (_, name, _) = self.terms();
        // Shared volumes and other disks are not measured.
        let resources = executor.allocated().filter(|it| {
            let source = it.disk.as_ref().and_then(|disk| disk.source.as_ref());
            it.name == name && it.shared.is_none() && source.is_none()
        });
        resources.filter_map(|it| Some(it.scalar?.value)).sum()
    }
}

/// How much of something the machine has, and the size of the disk or the memory that goes with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Supply {
    pub total: u64,
    pub megabytes: u64,
}

impl Supply {
    fn share(self, megabytes: f64) -> u64 {
        (self.total as f64 * megabytes / self.megabytes.max(1) as f64) as u64
    }

    /// Returns how many of these process IDs a task with so much memory may have.
    pub fn process_limit(self, megabytes: f64) -> u64 {
        let least = PROCESSES_MIN.min(self.total / PROCESSES_MIN_PART);
        self.share(megabytes).clamp(least, self.total)
    }
}

/// A measurement of something that is short.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    pub of: Scarce,
    pub supply: Supply,
    pub free: u64,
    /// What must be freed for the condition to clear.
    pub lack: u64,
    /// What the container of each running executor uses.
    pub used: BTreeMap<ContainerId, u64>,
    /// The most that deleting the sandbox of one terminated container would free.
    pub largest_ended: u64,
}

/// What the agent is doing about shortages.
#[derive(Debug, Default)]
pub(crate) struct Relief {
    /// When the survey that is in flight was requested.
    requested_at: Option<Millis>,
    /// No survey is requested before this time.
    next_survey: Millis,
    /// The container that was stopped last, and when.
    victim: Option<(ContainerId, Millis)>,
    /// The text that names a task in each condition, and whether that task was stopped.
    culprits: BTreeMap<Kind, (String, bool)>,
}

impl Relief {
    /// Returns the sentence that names the task behind a condition.
    pub fn culprit(&self, condition: &str) -> Option<&str> {
        let mut all = self.culprits.iter();
        let (_, (text, _)) = all.find(|(kind, _)| kind.name() == condition)?;
        Some(text)
    }

    /// Drops the names in the conditions that have cleared.
    pub fn retain(&mut self, holds: impl Fn(Kind) -> bool) {
        self.culprits.retain(|kind, _| holds(*kind));
    }
}

/// An executor that uses more than its share.
struct Excess<'a> {
    executor: &'a Executor,
    used: u64,
    share: u64,
}

impl Excess<'_> {
    fn amount(&self) -> u64 {
        self.used.saturating_sub(self.share)
    }

    /// Names the task. The main task of a job has the shortest ID of its group.
    fn name(&self) -> String {
        match self.executor.live_tasks().first() {
            Some(task) if !self.executor.is_custom() => format!("task {task}"),
            _ => format!("executor {}", self.executor.id),
        }
    }
}

impl Agent {
    /// Asks the shell to delete what is expendable, and to report who uses the rest.
    pub(crate) fn request_disk_survey(&mut self) {
        let is_exiting = |victim: &ContainerId| {
            let mut running = self.running_executors();
            running.any(|it| it.container == *victim)
        };
        if self.now < self.relief.next_survey || self.recent_victim().is_some_and(is_exiting) {
            return;
        }
        self.relief.requested_at = Some(self.now);
        self.relief.next_survey = self.after(SURVEY_TIMEOUT);
        self.emit(Effect::FreeDiskSpace);
    }

    pub(crate) fn disk_surveyed(&mut self, shortages: &[Shortage]) {
        let requested_at = self.relief.requested_at.take().unwrap_or(self.now);
        self.relief.next_survey = self.now;
        if shortages.is_empty() || shortages.iter().any(|it| self.stop_culprit(it)) {
            return self.review_health();
        }
        let pause = self.now.since(requested_at).0.saturating_mul(PAUSE_FACTOR);
        self.relief.next_survey = self.after(PAUSE_MIN.max(DurationMs(pause)));
        self.emit(Effect::DeleteYoungSandboxes);
        self.review_health();
    }

    pub(crate) fn processes_counted(&mut self, shortage: &Shortage) {
        let is_counted = |victim: &ContainerId| shortage.used.contains_key(victim);
        if !self.recent_victim().is_some_and(is_counted) {
            self.stop_culprit(shortage);
            self.review_health();
        }
    }

    fn recent_victim(&self) -> Option<&ContainerId> {
        let (victim, at) = self.relief.victim.as_ref()?;
        (self.now.since(*at) < EXIT_TIMEOUT).then_some(victim)
    }

    /// Returns the executors whose excess matters, the largest last.
    fn excesses(&self, shortage: &Shortage) -> Vec<Excess<'_>> {
        let negligible = shortage.free.saturating_add(shortage.lack) / NEGLIGIBLE_PART;
        let measured = self.running_executors().filter_map(|executor| {
            Some(Excess {
                executor,
                used: *shortage.used.get(&executor.container)?,
                share: shortage.supply.share(shortage.of.request_of(executor)),
            })
        });
        // The output of a finished task is worth less than a task that runs.
        let least = negligible.max(shortage.largest_ended);
        let is_killed = |it: &Executor| it.termination.is_some() && it.eviction().is_none();
        let measured = measured.filter(|it| it.amount() > least && !is_killed(it.executor));
        let mut excesses: Vec<_> = measured.collect();
        excesses.sort_by_key(Excess::amount);
        excesses
    }

    /// Returns whether it has stopped a task. Otherwise it only names the largest consumer.
    fn stop_culprit(&mut self, shortage: &Shortage) -> bool {
        let (of, kind) = (shortage.of, shortage.of.condition());
        if !self.has_condition(kind) {
            return false;
        }
        let mut excesses = self.excesses(shortage);
        let largest = excesses.last().map(Excess::name);
        excesses.retain(|it| it.executor.confinement.has(Protection::Limits));
        // With another cause, stopping is in vain until the tasks hold more than is left.
        let total: u64 = excesses.iter().map(Excess::amount).sum();
        let victim = excesses
            .pop()
            .filter(|_| total >= shortage.lack.min(shortage.free));
        let Some(victim) = victim else {
            self.relief
                .culprits
                .retain(|it, (_, is_stopped)| *it != kind || *is_stopped);
            if let Some(name) = largest {
                let text = format!("{name} exceeds its share most, and keeps running");
                self.relief.culprits.insert(kind, (text, false));
            }
            return false;
        };
        let (used, share) = (of.show(victim.used), of.show(victim.share));
        let text = format!(
            "stopped {}, which used {used} with a share of {share}",
            victim.name()
        );
        let (what, resource, reason) = of.terms();
        let termination = Termination {
            state: TaskState::TaskFailed,
            reason,
            message: format!(
                "The agent ran short of {what}, and this task exceeded its share most: it used \
                 {used}, and its share is {share}. Use less, or request more `{resource}`"
            ),
            exceeded: Vec::new(),
        };
        let Executor {
            framework_id,
            id,
            container,
            ..
        } = victim.executor;
        let (framework, executor, container) =
            (framework_id.clone(), id.clone(), container.clone());
        let line = LogLine::warn("stopping the task that exceeds its share most");
        let line = line.framework(&framework).executor(&executor);
        self.log(line.detail(format!("{}: {text}", kind.name())));
        self.relief.victim = Some((container, self.now));
        self.relief.culprits.insert(kind, (text, true));
        // A task that exhausts the machine would keep doing so during a grace period.
        self.destroy_executor(&framework, &executor, Some(termination));
        true
    }
}

//! Stops the task that has caused a shortage of disk space, inodes or process IDs.
//!
//! A task may use more than its share while there is enough for all. The agent stops one at a time,
//! and measures again when it has exited, so that it stops no more than it must. It stops only
//! tasks whose confinement has limits, and only if that makes a difference.

mod growth;

use std::collections::BTreeMap;

use caprock_model::log_line::LogLine;
use caprock_model::{ContainerId, DurationMs, Millis, Protection};
use caprock_proto::mesos::v1::TaskState;
use caprock_proto::mesos::v1::task_status::Reason;
use serde::{Deserialize, Serialize};

use self::growth::{Baseline, Verdict};
use crate::agent::Agent;
use crate::conditions::Kind;
use crate::effect::Effect;
use crate::executor::{Executor, Termination};

/// An excess or a growth of less than this part of what should be free stops no task.
const NEGLIGIBLE_PART: u64 = 16;
/// How long a stopped task that does not exit keeps the next one from being stopped.
const EXIT_TIMEOUT: DurationMs = DurationMs::from_secs(10);
/// How long the shell may take for a survey before it is asked again.
const SURVEY_TIMEOUT: DurationMs = DurationMs::from_secs(60);
/// A survey reads every sandbox. After one that stops no task, the agent pauses for this many times
/// its duration, and at least for [`PAUSE_MIN`] unless the disk keeps filling.
const PAUSE_FACTOR: i64 = 3;
const PAUSE_MIN: DurationMs = DurationMs::from_secs(1);
/// A task of any size may have this many processes and threads, unless the machine has few.
const PROCESSES_MIN: u64 = 4096;
/// On such a machine it may have this part of them.
const PROCESSES_MIN_PART: u64 = 8;

/// Something that tasks can exhaust.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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

/// A measurement of something that can be short.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    pub of: Scarce,
    pub supply: Supply,
    pub free: u64,
    /// What must be freed for the condition to clear.
    pub lack: u64,
    /// What the container of each running executor uses.
    pub used: BTreeMap<ContainerId, u64>,
    /// The part of that which outlives the container, such as its volumes.
    pub lasting: BTreeMap<ContainerId, u64>,
    /// The most that deleting the sandbox of one terminated container would free.
    pub largest_ended: u64,
}

impl Shortage {
    /// Returns the amount that is not worth stopping a task for.
    fn negligible(&self) -> u64 {
        self.free.saturating_add(self.lack) / NEGLIGIBLE_PART
    }

    fn used_by(&self, container: &ContainerId) -> u64 {
        self.used.get(container).copied().unwrap_or_default()
    }

    /// Returns what stopping a container would free.
    fn freed_by(&self, container: &ContainerId) -> u64 {
        let lasting = self.lasting.get(container).copied().unwrap_or_default();
        self.used_by(container).saturating_sub(lasting)
    }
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
    baselines: BTreeMap<Kind, Baseline>,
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

/// Names the task of an executor. The main task of a job has the shortest ID of its group.
fn name_of(executor: &Executor) -> String {
    match executor.live_tasks().first() {
        Some(task) if !executor.is_custom() => format!("task {task}"),
        _ => format!("executor {}", executor.id),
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

    /// Keeps the measurements from which the growth in a later shortage is counted.
    pub(crate) fn disk_measured(&mut self, measured: &[Shortage]) {
        for one in measured {
            let kind = one.of.condition();
            if one.lack == 0 || !self.relief.baselines.contains_key(&kind) {
                self.relief.baselines.insert(kind, one.clone().into());
            }
        }
    }

    pub(crate) fn disk_surveyed(&mut self, measured: &[Shortage]) {
        let requested_at = self.relief.requested_at.take().unwrap_or(self.now);
        self.relief.next_survey = self.now;
        self.disk_measured(measured);
        let shortages = Vec::from_iter(measured.iter().filter(|it| it.lack > 0));
        let is_filling = shortages.iter().any(|it| {
            let before = &self.relief.baselines[&it.of.condition()].measured;
            before.free.saturating_sub(it.free) > it.negligible()
        });
        if shortages.is_empty() || shortages.iter().any(|it| self.relieve_disk(it)) {
            return self.review_health();
        }
        let pause = DurationMs(self.now.since(requested_at).0.saturating_mul(PAUSE_FACTOR));
        self.relief.next_survey = self.after(match is_filling {
            true => pause,
            false => pause.max(PAUSE_MIN),
        });
        self.emit(Effect::DeleteYoungSandboxes);
        self.review_health();
    }

    pub(crate) fn processes_counted(&mut self, shortage: &Shortage) {
        let is_counted = |victim: &ContainerId| shortage.used.contains_key(victim);
        if !self.recent_victim().is_some_and(is_counted) {
            self.relieve_processes(shortage);
            self.review_health();
        }
    }

    fn recent_victim(&self) -> Option<&ContainerId> {
        let (victim, at) = self.relief.victim.as_ref()?;
        (self.now.since(*at) < EXIT_TIMEOUT).then_some(victim)
    }

    /// Returns the executors whose excess over their share matters, with that excess.
    fn excesses(&self, shortage: &Shortage) -> impl Iterator<Item = (&Executor, u64)> {
        let is_killed = |it: &Executor| it.termination.is_some() && it.eviction().is_none();
        self.running_executors().filter_map(move |executor| {
            let share = shortage.supply.share(shortage.of.request_of(executor));
            let excess = shortage.used_by(&executor.container).saturating_sub(share);
            (excess > shortage.negligible() && !is_killed(executor)).then_some((executor, excess))
        })
    }

    /// Returns the containers that a shortage may stop, with their excess.
    fn stoppable(&self, shortage: &Shortage) -> BTreeMap<ContainerId, u64> {
        self.excesses(shortage)
            .filter(|(it, _)| it.confinement.has(Protection::Limits))
            .map(|(it, excess)| (it.container.clone(), excess))
            .collect()
    }

    fn running_in(&self, container: &ContainerId) -> Option<&Executor> {
        self.running_executors()
            .find(|it| it.container == *container)
    }

    /// Returns whether it has stopped a task. Otherwise it at most names one.
    fn relieve_disk(&mut self, shortage: &Shortage) -> bool {
        let (of, kind) = (shortage.of, shortage.of.condition());
        if !self.has_condition(kind) {
            return false;
        }
        match growth::judge(
            &self.relief.baselines[&kind],
            shortage,
            &self.stoppable(shortage),
        ) {
            Verdict::Stop(container, growth) => {
                let cause = format!("grew most, by {}", of.show(growth));
                self.stop_culprit(shortage, container, &cause);
                return true;
            }
            Verdict::Wait => {}
            Verdict::Spare { cause, next } => {
                self.relief.baselines.insert(kind, next);
                let text = cause.and_then(|(container, growth)| {
                    let name = name_of(self.running_in(&container)?);
                    Some(format!(
                        "{name} grew most, by {}, and was not stopped",
                        of.show(growth)
                    ))
                });
                self.name_spared(kind, text);
            }
        }
        false
    }

    /// All process IDs of a task are freed with it, so the largest excess decides.
    fn relieve_processes(&mut self, shortage: &Shortage) {
        let kind = shortage.of.condition();
        if !self.has_condition(kind) {
            return;
        }
        let stoppable = self.stoppable(shortage);
        // With another cause, stopping is in vain until the tasks hold more than is left.
        let helps = stoppable.values().sum::<u64>() >= shortage.lack.min(shortage.free);
        let victim = stoppable.into_iter().max_by_key(|(_, excess)| *excess);
        if let Some((container, _)) = victim.filter(|_| helps) {
            return self.stop_culprit(shortage, container, "exceeded its share most");
        }
        let largest = self.excesses(shortage).max_by_key(|(_, excess)| *excess);
        let name = largest.map(|(executor, _)| name_of(executor));
        let text = name.map(|name| format!("{name} exceeds its share most, and keeps running"));
        self.name_spared(kind, text);
    }

    /// Replaces the text about a task that was spared. Without one, a stopped task stays named.
    fn name_spared(&mut self, kind: Kind, text: Option<String>) {
        let culprits = &mut self.relief.culprits;
        culprits.retain(|it, (_, is_stopped)| *it != kind || *is_stopped);
        culprits.extend(text.map(|text| (kind, (text, false))));
    }

    fn stop_culprit(&mut self, shortage: &Shortage, container: ContainerId, cause: &str) {
        let (of, kind) = (shortage.of, shortage.of.condition());
        let Some(victim) = self.running_in(&container) else {
            return;
        };
        let used = of.show(shortage.used_by(&container));
        let share = of.show(shortage.supply.share(of.request_of(victim)));
        let name = name_of(victim);
        let text = format!("stopped {name}, which used {used} with a share of {share}");
        let (what, resource, reason) = of.terms();
        let termination = Termination {
            state: TaskState::TaskFailed,
            reason,
            message: format!(
                "The agent ran short of {what}, and this task {cause}: it used {used}, and its \
                 share is {share}. Use less, or request more `{resource}`"
            ),
            exceeded: Vec::new(),
        };
        let (framework, executor) = (victim.framework_id.clone(), victim.id.clone());
        let line = LogLine::warn("stopping the task that has caused a shortage");
        let line = line.framework(&framework).executor(&executor);
        self.log(line.detail(format!("{}: {text}", kind.name())));
        self.relief.victim = Some((container, self.now));
        self.relief.culprits.insert(kind, (text, true));
        // A task that exhausts the machine would keep doing so during a grace period.
        self.destroy_executor(&framework, &executor, Some(termination));
    }
}

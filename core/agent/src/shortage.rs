//! Stops the task that exceeds its share most when disk space, inodes or process IDs are short.
//!
//! A task may use more than its share while there is enough for all. The agent stops one at a time,
//! and measures again when it has exited, so that it stops no more than it must. It stops only
//! tasks whose confinement has limits, and only if that makes a difference.

use std::collections::{BTreeMap, BTreeSet};

use caprock_model::log_line::LogLine;
use caprock_model::{ContainerId, DurationMs, Millis, Protection};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{Resource, TaskState};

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
/// How long the agent watches whether a volume grows, before it takes it for idle.
const WATCH: DurationMs = DurationMs::from_secs(5);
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

    /// Returns the megabytes in these resources that buy a share.
    fn request_in<'a>(self, resources: impl Iterator<Item = &'a Resource>) -> f64 {
        let (_, name, _) = self.terms();
        // Shared volumes and other disks are not measured.
        let resources = resources.filter(|it| {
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

/// A measurement of something that can be short.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    pub of: Scarce,
    pub supply: Supply,
    pub free: u64,
    /// What must be freed for the condition to clear.
    pub lack: u64,
    /// What stopping the container of each running executor would free.
    pub used: BTreeMap<ContainerId, u64>,
    /// What its volumes hold besides.
    pub volumes: BTreeMap<ContainerId, u64>,
}

impl Shortage {
    /// Returns the amount that is not worth stopping a task for.
    fn negligible(&self) -> u64 {
        self.free.saturating_add(self.lack) / NEGLIGIBLE_PART
    }

    fn share_of<'a>(&self, resources: impl Iterator<Item = &'a Resource>) -> u64 {
        self.supply.share(self.of.request_in(resources))
    }

    /// Returns the usage that counts against the share of an executor. Stopping it frees nothing
    /// in its volumes, and its team needs it in order to delete data. So what they hold beyond
    /// their size counts only while they grow.
    fn usage_of(&self, executor: &Executor, are_volumes_growing: bool) -> u64 {
        let amount = |all: &BTreeMap<_, u64>| all.get(&executor.container).copied().unwrap_or(0);
        if are_volumes_growing {
            return amount(&self.used) + amount(&self.volumes);
        }
        let is_volume = |it: &&Resource| it.disk.iter().any(|disk| disk.persistence.is_some());
        let size = self.share_of(executor.allocated().filter(is_volume));
        amount(&self.used) + amount(&self.volumes).min(size)
    }
}

/// What the surveys of one shortage have found.
#[derive(Debug, Default)]
struct Trend {
    /// The time of the first survey, and what was free then.
    first: Option<(Millis, u64)>,
    free: Option<u64>,
    /// The size of each container's volumes from which their growth is counted.
    volumes: BTreeMap<ContainerId, u64>,
}

impl Trend {
    /// Returns whether the disk may be filling, and the containers whose volumes have grown. Growth
    /// adds up over surveys until it is no longer negligible, so a slow writer is found too.
    fn note(&mut self, at: Millis, now: &Shortage) -> (bool, BTreeSet<ContainerId>) {
        let (before, mut growing) = (std::mem::take(self), BTreeSet::new());
        self.first = before.first.or(Some((at, now.free)));
        for (container, size) in &now.volumes {
            let mut start = *before.volumes.get(container).unwrap_or(size).min(size);
            if size - start > now.negligible() {
                growing.insert(container.clone());
                start = *size;
            }
            self.volumes.insert(container.clone(), start);
        }
        self.free = Some(now.free);
        let has_fallen = |free: u64| free.saturating_sub(now.free) > now.negligible();
        (before.free.is_none_or(has_fallen), growing)
    }

    /// Returns whether it is too early to take a volume for idle. Twice the negligible amount
    /// cannot be written to it unnoticed, so such a loss has another cause.
    fn is_new(&self, at: Millis, now: &Shortage) -> bool {
        self.first.is_some_and(|(began, free)| {
            at.since(began) < WATCH && free.saturating_sub(now.free) <= 2 * now.negligible()
        })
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
    /// The containers that were stopped for each condition.
    stopped: BTreeMap<ContainerId, Kind>,
    /// The text that names a task in each condition, and whether that task was stopped.
    culprits: BTreeMap<Kind, (String, bool)>,
    trends: BTreeMap<Kind, Trend>,
}

impl Relief {
    /// Returns the sentence that names the task behind a condition.
    pub fn culprit(&self, condition: &str) -> Option<&str> {
        let mut all = self.culprits.iter();
        let (_, (text, _)) = all.find(|(kind, _)| kind.name() == condition)?;
        Some(text)
    }

    /// Forgets the conditions that have cleared.
    pub fn retain(&mut self, holds: impl Fn(Kind) -> bool) {
        self.stopped.retain(|_, kind| holds(*kind));
        self.culprits.retain(|kind, _| holds(*kind));
        self.trends.retain(|kind, _| holds(*kind));
    }
}

/// Names the task of an executor. The main task of a job has the shortest ID of its group.
fn name_of(executor: &Executor) -> String {
    match executor.live_tasks().first() {
        Some(task) if !executor.is_custom() => format!("task {task}"),
        _ => format!("executor {}", executor.id),
    }
}

fn largest(excesses: Vec<(&Executor, u64)>) -> Option<&Executor> {
    let (executor, _) = excesses.into_iter().max_by_key(|(_, excess)| *excess)?;
    Some(executor)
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
        let stopped = self.relief.stopped.iter();
        let stopped = stopped.filter(|(_, kind)| **kind != Kind::PidPressure);
        let stopped = stopped.map(|(container, _)| container.clone()).collect();
        self.emit(Effect::FreeDiskSpace { stopped });
    }

    pub(crate) fn disk_surveyed(&mut self, measured: &[Shortage]) {
        let requested_at = self.relief.requested_at.take().unwrap_or(self.now);
        self.relief.next_survey = self.now;
        if measured.iter().all(|it| it.lack == 0) {
            return;
        }
        let mut is_filling = false;
        for shortage in measured.iter().filter(|it| it.lack > 0) {
            let trend = self.relief.trends.entry(shortage.of.condition());
            let trend = trend.or_default();
            let (has_fallen, growing) = trend.note(self.now, shortage);
            if trend.is_new(self.now, shortage) && self.suspects_a_volume(shortage, &growing) {
                return self.review_health();
            }
            is_filling |= has_fallen && self.has_condition(shortage.of.condition());
            if self.relieve(shortage, &growing) {
                return self.review_health();
            }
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
            self.relieve(shortage, &BTreeSet::new());
            self.review_health();
        }
    }

    fn recent_victim(&self) -> Option<&ContainerId> {
        let (victim, at) = self.relief.victim.as_ref()?;
        (self.now.since(*at) < EXIT_TIMEOUT).then_some(victim)
    }

    /// Returns the executors whose excess over their share matters, with that excess.
    fn excesses(
        &self,
        shortage: &Shortage,
        has_growing_volumes: impl Fn(&ContainerId) -> bool,
    ) -> Vec<(&Executor, u64)> {
        let is_killed = |it: &Executor| it.termination.is_some() && it.eviction().is_none();
        let excesses = self.running_executors().filter_map(|executor| {
            let used = shortage.usage_of(executor, has_growing_volumes(&executor.container));
            let excess = used.saturating_sub(shortage.share_of(executor.allocated()));
            (excess > shortage.negligible() && !is_killed(executor)).then_some((executor, excess))
        });
        excesses.collect()
    }

    /// Returns whether another task would be stopped if all volumes turned out to be growing.
    fn suspects_a_volume(&self, shortage: &Shortage, growing: &BTreeSet<ContainerId>) -> bool {
        let choice = |are_all_growing: bool| {
            let mut all = self.excesses(shortage, |it| are_all_growing || growing.contains(it));
            all.retain(|(it, _)| it.confinement.has(Protection::Limits));
            largest(all).map(|it| &it.container)
        };
        choice(true) != choice(false)
    }

    /// Stops the task with the largest excess, or else names it. Returns whether it was stopped.
    fn relieve(&mut self, shortage: &Shortage, growing: &BTreeSet<ContainerId>) -> bool {
        let kind = shortage.of.condition();
        if !self.has_condition(kind) {
            return false;
        }
        let mut stoppable = self.excesses(shortage, |it| growing.contains(it));
        stoppable.retain(|(it, _)| it.confinement.has(Protection::Limits));
        // With another cause, stopping is in vain until the tasks hold more than is left.
        let total: u64 = stoppable.iter().map(|(_, excess)| excess).sum();
        let helps = total >= shortage.lack.min(shortage.free);
        if let Some(victim) = largest(stoppable).filter(|_| helps) {
            let container = victim.container.clone();
            self.stop_culprit(shortage, container);
            return true;
        }
        let name = largest(self.excesses(shortage, |_| true)).map(name_of);
        let text = name.map(|name| format!("{name} exceeds its share most, and keeps running"));
        self.name_spared(kind, text);
        false
    }

    /// Replaces the text about a task that was spared. Without one, a stopped task stays named.
    fn name_spared(&mut self, kind: Kind, text: Option<String>) {
        let culprits = &mut self.relief.culprits;
        culprits.retain(|it, (_, is_stopped)| *it != kind || *is_stopped);
        culprits.extend(text.map(|text| (kind, (text, false))));
    }

    fn stop_culprit(&mut self, shortage: &Shortage, container: ContainerId) {
        let (of, kind) = (shortage.of, shortage.of.condition());
        let Some(victim) = self
            .running_executors()
            .find(|it| it.container == container)
        else {
            return;
        };
        let used = of.show(shortage.usage_of(victim, true));
        let share = of.show(shortage.share_of(victim.allocated()));
        let name = name_of(victim);
        let text = format!("stopped {name}, which used {used} with a share of {share}");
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
        let (framework, executor) = (victim.framework_id.clone(), victim.id.clone());
        let line = LogLine::warn("stopping the task that exceeds its share most in a shortage");
        let line = line.framework(&framework).executor(&executor);
        self.log(line.detail(format!("{}: {text}", kind.name())));
        self.relief.stopped.insert(container.clone(), kind);
        self.relief.victim = Some((container, self.now));
        self.relief.culprits.insert(kind, (text, true));
        // A task that exhausts the machine would keep doing so during a grace period.
        self.destroy_executor(&framework, &executor, Some(termination));
    }
}

//! Relieves a shortage of disk space, inodes or process IDs. [`remedy`] decides how.
//!
//! A task may use more than its share while there is enough for all. The agent takes one step at a
//! time and then measures again, so that it takes no more than it must. It stops only tasks whose
//! confinement has limits.

pub mod remedy;

use std::collections::BTreeMap;

use caprock_model::log_line::LogLine;
use caprock_model::{ContainerId, DurationMs, Millis, Protection};
use caprock_proto::mesos::v1::task_status::Reason;
use caprock_proto::mesos::v1::{Resource, TaskState};

use self::remedy::{History, Remedy, Sample, Usage};
use crate::agent::Agent;
use crate::conditions::Kind;
use crate::effect::Effect;
use crate::executor::{Executor, Termination};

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
    /// What stopping the container of each running executor would free, without its logs.
    pub used: BTreeMap<ContainerId, u64>,
    /// Its logs that can be deleted while it runs.
    pub logs: BTreeMap<ContainerId, u64>,
    /// What its volumes hold besides.
    pub volumes: BTreeMap<ContainerId, u64>,
    /// The sandboxes of the containers that have terminated since the last baseline.
    pub finished: BTreeMap<ContainerId, u64>,
}

impl Shortage {
    fn share_of<'a>(&self, resources: impl Iterator<Item = &'a Resource>) -> u64 {
        self.supply.share(self.of.request_in(resources))
    }

    fn usage_of(&self, executor: &Executor) -> Usage {
        let amount = |all: &BTreeMap<_, u64>| all.get(&executor.container).copied().unwrap_or(0);
        let is_volume = |it: &&Resource| it.disk.iter().any(|disk| disk.persistence.is_some());
        let is_killed = executor.termination.is_some() && executor.eviction().is_none();
        Usage {
            own: amount(&self.used),
            logs: amount(&self.logs),
            volumes: amount(&self.volumes),
            volume_size: self.share_of(executor.allocated().filter(is_volume)),
            share: self.share_of(executor.allocated()),
            may_stop: executor.confinement.has(Protection::Limits) && !is_killed,
        }
    }
}

/// What the agent is doing about shortages.
#[derive(Debug, Default)]
pub(crate) struct Relief {
    /// When the survey that is in flight was requested.
    requested_at: Option<Millis>,
    /// No survey is requested before this time.
    next_survey: Millis,
    /// The containers whose logs the next survey deletes first.
    logs: Vec<ContainerId>,
    /// The container that was stopped last, and when.
    victim: Option<(ContainerId, Millis)>,
    /// The containers that were stopped for each condition.
    stopped: BTreeMap<ContainerId, Kind>,
    /// The text that names a task in each condition, and whether that task was stopped.
    culprits: BTreeMap<Kind, (String, bool)>,
    histories: BTreeMap<Kind, History>,
    /// What was free in the last survey.
    free: BTreeMap<Kind, u64>,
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
        self.free.retain(|kind, _| holds(*kind));
        for (_, history) in self.histories.iter_mut().filter(|(kind, _)| !holds(**kind)) {
            history.end_shortage();
        }
        if !holds(Kind::DiskPressure) {
            self.logs.clear();
        }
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
    /// Notes the shortages of the disk that were checkpointed before a restart.
    pub(crate) fn inherit_shortages(&mut self) {
        for kind in [Kind::DiskPressure, Kind::InodePressure] {
            if self.has_condition(kind) {
                self.relief.histories.insert(kind, History::inherited());
            }
        }
    }

    /// Notes what the tasks use before a shortage. An agent that starts close to its threshold has
    /// no better baseline than its first measurement.
    pub(crate) fn baseline_measured(&mut self, measured: &[Shortage]) {
        for shortage in measured {
            let (kind, sample) = (shortage.of.condition(), self.sample_of(shortage));
            let is_short = self.has_condition(kind);
            let history = self.relief.histories.entry(kind).or_default();
            if shortage.lack == 0 || !(is_short || history.has_baseline()) {
                history.note_baseline(sample);
            }
        }
    }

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
        let logs = std::mem::take(&mut self.relief.logs);
        self.emit(Effect::FreeDiskSpace { stopped, logs });
    }

    pub(crate) fn disk_surveyed(&mut self, measured: &[Shortage]) {
        let requested_at = self.relief.requested_at.take().unwrap_or(self.now);
        self.relief.next_survey = self.now;
        if measured.iter().all(|it| it.lack == 0) {
            return;
        }
        let (mut is_urgent, mut is_settled) = (false, true);
        for shortage in measured.iter().filter(|it| it.lack > 0) {
            let kind = shortage.of.condition();
            let before = self.relief.free.insert(kind, shortage.free);
            let margin = remedy::negligible(shortage.free.saturating_add(shortage.lack));
            let has_fallen = before.is_none_or(|it| it.saturating_sub(shortage.free) > margin);
            is_urgent |= has_fallen && self.has_condition(kind);
            match self.relieve(shortage) {
                Remedy::Stop(_) => return self.review_health(),
                Remedy::DeleteLogs(owners) => {
                    self.relief.logs = owners;
                    (is_urgent, is_settled) = (true, false);
                }
                Remedy::Watch => is_settled = false,
                Remedy::Spare => {}
            }
        }
        let pause = DurationMs(self.now.since(requested_at).0.saturating_mul(PAUSE_FACTOR));
        let least = if is_urgent {
            DurationMs::ZERO
        } else {
            PAUSE_MIN
        };
        self.relief.next_survey = self.after(pause.max(least));
        if is_settled {
            self.emit(Effect::DeleteYoungSandboxes);
        }
        self.review_health();
    }

    pub(crate) fn processes_counted(&mut self, shortage: &Shortage) {
        let is_counted = |victim: &ContainerId| shortage.used.contains_key(victim);
        if !self.recent_victim().is_some_and(is_counted) {
            self.relieve(shortage);
            self.review_health();
        }
    }

    fn recent_victim(&self) -> Option<&ContainerId> {
        let (victim, at) = self.relief.victim.as_ref()?;
        (self.now.since(*at) < EXIT_TIMEOUT).then_some(victim)
    }

    fn sample_of(&self, shortage: &Shortage) -> Sample {
        let finished = shortage.finished.iter().map(|(container, size)| {
            let usage = Usage {
                own: *size,
                share: u64::MAX,
                ..Usage::default()
            };
            (container.clone(), usage)
        });
        let running = self.running_executors();
        let running = running.map(|it| (it.container.clone(), shortage.usage_of(it)));
        Sample {
            free: shortage.free,
            lack: shortage.lack,
            users: finished.chain(running).collect(),
        }
    }

    /// Decides on a remedy. It stops the victim, or else names the task with the largest excess.
    fn relieve(&mut self, shortage: &Shortage) -> Remedy {
        let kind = shortage.of.condition();
        if !self.has_condition(kind) {
            return Remedy::Spare;
        }
        let sample = self.sample_of(shortage);
        let history = self.relief.histories.entry(kind).or_default();
        history.note(self.now, &sample);
        let remedy = remedy::decide(history, self.now, &sample);
        if let Remedy::Stop(container) = &remedy {
            self.stop_culprit(shortage, container.clone());
            return remedy;
        }
        let excess = |it: &&Executor| shortage.usage_of(it).excess_with_volumes();
        let largest = self.running_executors().max_by_key(excess);
        let name = largest
            .filter(|it| excess(it) > sample.negligible())
            .map(name_of);
        let text = name.map(|name| format!("{name} exceeds its share most, and keeps running"));
        self.name_spared(kind, text);
        remedy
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
        let usage = shortage.usage_of(victim);
        let (used, share) = (of.show(usage.own + usage.volumes), of.show(usage.share));
        let name = name_of(victim);
        let text = format!("stopped {name}, which used {used} with a share of {share}");
        let (what, resource, reason) = of.terms();
        let termination = Termination {
            state: TaskState::TaskFailed,
            reason,
            message: format!(
                "The agent ran short of {what}, and this task exceeded its share: it used {used}, \
                 and its share is {share}. Use less, or request more `{resource}`"
            ),
            exceeded: Vec::new(),
        };
        let (framework, executor) = (victim.framework_id.clone(), victim.id.clone());
        let line = LogLine::warn("stopping a task that exceeds its share in a shortage");
        let line = line.framework(&framework).executor(&executor);
        self.log(line.detail(format!("{}: {text}", kind.name())));
        self.relief.stopped.insert(container.clone(), kind);
        self.relief.victim = Some((container, self.now));
        self.relief.culprits.insert(kind, (text, true));
        // A task that exhausts the machine would keep doing so during a grace period.
        self.destroy_executor(&framework, &executor, Some(termination));
    }
}

//! Decides what a shortage takes from running tasks. Nothing is taken in vain, and no task is
//! stopped for files that are not those of tasks.
//!
//! One measurement cannot show a cause, so `decide` also receives a `History`: how the tasks
//! stood before the shortage, and when something else last consumed more than they did.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use caprock_model::{ContainerId, DurationMs, Millis};

/// An excess of less than this part of what should be free is negligible. A change of less than
/// this part of that amount is noise.
const NEGLIGIBLE_PART: u64 = 16;
/// How long the agent watches an excess before it considers it idle.
const WATCH: DurationMs = DurationMs::from_secs(5);
/// A log that grows by less than this part of the fastest one is not part of a flood.
const FLOOD_PART: u64 = 4;

/// What one executor uses, and may use.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    /// What only stopping it can free.
    pub own: u64,
    /// The logs that can be deleted while it runs.
    pub logs: u64,
    /// What its volumes hold, and their size. Stopping it frees none of that.
    pub volumes: u64,
    pub volume_size: u64,
    /// The share includes the size of the volumes.
    pub share: u64,
    pub may_stop: bool,
}

impl Usage {
    /// Returns the excess that stopping it would remove.
    fn excess(&self) -> u64 {
        (self.own + self.volumes.min(self.volume_size)).saturating_sub(self.share)
    }

    pub fn excess_with_volumes(&self) -> u64 {
        (self.own + self.volumes).saturating_sub(self.share)
    }

    /// Returns the usage for which an idle task may have to yield. Volumes that have outgrown their
    /// size are left out, because no other task should pay for them.
    fn legitimate(&self) -> u64 {
        let volumes = Some(self.volumes).filter(|it| *it <= self.volume_size);
        self.own + self.logs + volumes.unwrap_or(0)
    }

    fn total(&self) -> u64 {
        self.own + self.logs + self.volumes
    }
}

/// One measurement.
#[derive(Debug, Clone, Default)]
pub(super) struct Sample {
    pub free: u64,
    /// What must be freed to end the shortage.
    pub lack: u64,
    pub users: BTreeMap<ContainerId, Usage>,
}

/// Returns the amount that is not worth stopping a task for, if `wanted` should be free.
pub fn negligible(wanted: u64) -> u64 {
    wanted / NEGLIGIBLE_PART
}

/// Returns whether the tasks should be measured again, although nothing is short. `before` and
/// `now` are what is free beyond `wanted`. With a measurement each time that this halves, the last
/// one is recent enough to show who has caused a shortage.
pub fn is_baseline_outdated(before: u64, now: u64, wanted: u64) -> bool {
    before.abs_diff(now) > negligible(wanted) && before.min(now) <= before.max(now) / 2
}

impl Sample {
    pub fn negligible(&self) -> u64 {
        negligible(self.free.saturating_add(self.lack))
    }

    fn noise(&self) -> u64 {
        self.negligible() / NEGLIGIBLE_PART
    }

    fn sum(&self, amount: impl Fn(&Usage) -> u64) -> u64 {
        self.users.values().map(amount).sum()
    }

    /// Returns by how much an amount has grown for each executor since an earlier sample.
    fn growth<'a>(
        &'a self,
        earlier: &'a Self,
        amount: fn(&Usage) -> u64,
    ) -> impl Iterator<Item = (&'a ContainerId, &'a Usage, u64)> {
        self.users.iter().map(move |(id, usage)| {
            let before = earlier.users.get(id).map_or(0, amount);
            (id, usage, amount(usage).saturating_sub(before))
        })
    }

    /// Returns what the tasks have consumed since an earlier sample, and what something else has.
    fn consumed(&self, earlier: &Self, amount: fn(&Usage) -> u64) -> (u64, u64) {
        let by_tasks = self.growth(earlier, amount).map(|(.., it)| it).sum();
        let loss = earlier.free.saturating_sub(self.free);
        (by_tasks, loss.saturating_sub(by_tasks))
    }
}

/// What is known about the time before a shortage.
#[derive(Debug, Default)]
enum Before {
    #[default]
    Unknown,
    /// The shortage is older than this agent process, whose predecessor has looked for a culprit.
    Judged,
    Measured(Sample),
}

/// The earlier measurements that a decision needs.
#[derive(Debug, Default)]
pub(super) struct History {
    before: Before,
    /// The sample of this shortage from which growth is counted.
    mark: Option<Sample>,
    /// When the excess of the tasks last rose, and its level since then.
    last_rise: Option<(Millis, u64)>,
}

impl History {
    /// Creates the history of a shortage that began before the agent restarted.
    pub fn inherited() -> Self {
        Self {
            before: Before::Judged,
            ..Self::default()
        }
    }

    pub fn has_baseline(&self) -> bool {
        matches!(self.before, Before::Measured(_))
    }

    /// Notes a measurement from a time when nothing was short.
    pub fn note_baseline(&mut self, sample: Sample) {
        self.before = Before::Measured(sample);
        self.end_shortage();
    }

    pub fn end_shortage(&mut self) {
        (self.mark, self.last_rise) = (None, None);
        if !self.has_baseline() {
            self.before = Before::Unknown;
        }
    }

    /// Notes a measurement during a shortage. Growth adds up, so that a slow writer is found too.
    /// The count starts again when space is freed, or when something else consumes more than the
    /// tasks do, because stopping one would not end that.
    pub fn note(&mut self, at: Millis, now: &Sample) {
        let is_valid = self.mark.as_ref().is_some_and(|mark| {
            let (by_tasks, by_others) = now.consumed(mark, Usage::total);
            now.free <= mark.free + now.noise() && by_others <= by_tasks.max(now.noise())
        });
        if !is_valid {
            self.mark = Some(now.clone());
        }
        let excess = now.sum(Usage::excess_with_volumes);
        self.last_rise = match self.last_rise {
            Some((since, level)) if excess <= level + now.noise() => {
                Some((since, level.min(excess)))
            }
            _ => Some((at, excess)),
        };
    }

    fn is_caused_by_tasks(&self, now: &Sample) -> bool {
        match &self.before {
            Before::Judged => false,
            // Without a baseline, only an excess that explains the whole shortage is a cause.
            Before::Unknown => {
                let in_volumes = now.sum(|it| it.excess_with_volumes() - it.excess());
                now.sum(Usage::excess) >= in_volumes.max(now.lack)
            }
            Before::Measured(before) => {
                let (by_tasks, by_others) = now.consumed(before, Usage::legitimate);
                by_tasks >= by_others
            }
        }
    }
}

/// The next step against a shortage.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Remedy {
    /// Delete as many logs of these executors as it takes.
    DeleteLogs(Vec<ContainerId>),
    Stop(ContainerId),
    /// An excess may be growing, so measure again before any output is deleted.
    Watch,
    /// Taking anything from a running task would not help.
    Spare,
}

/// Chooses the next step. `history` already includes `now`.
pub(super) fn decide(history: &History, at: Millis, now: &Sample) -> Remedy {
    if let Some(owners) = logs_to_delete(history, now) {
        return Remedy::DeleteLogs(owners);
    }
    let holder = holder(now).filter(|_| history.is_caused_by_tasks(now));
    if let Some(victim) = holder.or_else(|| filler(history.mark.as_ref()?, now)) {
        return Remedy::Stop(victim.clone());
    }
    let is_suspect = |it: &Usage| it.may_stop && it.excess_with_volumes() > now.negligible();
    let is_recent = |(since, _): (Millis, u64)| at.since(since) < WATCH;
    if now.users.values().any(is_suspect) && history.last_rise.is_some_and(is_recent) {
        Remedy::Watch
    } else {
        Remedy::Spare
    }
}

/// Returns the executors beyond their share whose logs end the shortage, or are filling the disk.
fn logs_to_delete(history: &History, now: &Sample) -> Option<Vec<ContainerId>> {
    let suffices = |(owners, _): &(Vec<ContainerId>, u64)| {
        owners.iter().map(|it| now.users[it].logs).sum::<u64>() >= now.lack
    };
    // The logs that have caused the shortage go before those of quiet tasks.
    let causes = match &history.before {
        Before::Measured(before) => Some(flood(before, now)),
        Before::Unknown | Before::Judged => None,
    };
    let all = now.users.iter().filter(|(_, it)| has_expendable_logs(it));
    let all = (all.map(|(id, _)| id.clone()).collect(), 0);
    let enough = causes.into_iter().chain([all]).find(suffices);
    let growing = history.mark.as_ref().map(|mark| flood(mark, now));
    let limit = now.free.clamp(now.noise(), now.negligible());
    let (owners, _) = enough.or(growing.filter(|(_, growth)| *growth > limit))?;
    Some(owners)
}

fn has_expendable_logs(usage: &Usage) -> bool {
    usage.logs > 0 && usage.total() > usage.share
}

/// Returns the executors whose expendable logs have grown most, and their growth together.
fn flood(earlier: &Sample, now: &Sample) -> (Vec<ContainerId>, u64) {
    let grown = now.growth(earlier, |it| it.logs);
    let mut grown = Vec::from_iter(grown.filter(|(_, usage, _)| has_expendable_logs(usage)));
    let most = grown.iter().map(|(.., it)| *it).max().unwrap_or(0);
    grown.retain(|(.., growth)| *growth > most / FLOOD_PART);
    let owners = grown.iter().map(|(id, ..)| (*id).clone()).collect();
    (owners, grown.iter().map(|(.., it)| it).sum())
}

/// Returns the executor with the largest excess, if stopping it ends the shortage, alone or
/// together with the next ones.
fn holder(now: &Sample) -> Option<&ContainerId> {
    let all = now.users.iter();
    let all = all.filter(|(_, it)| it.may_stop && it.excess() > now.negligible());
    let together: u64 = all.clone().map(|(_, it)| it.excess()).sum();
    let (id, largest) = all.max_by_key(|(_, it)| it.excess())?;
    (together.max(largest.own + largest.logs) >= now.lack).then_some(id)
}

/// Returns the executor whose excess grows most, once such growth has taken half of what was left.
/// A task that only completes a file is thus spared, and the other half remains for the others.
fn filler<'a>(mark: &'a Sample, now: &'a Sample) -> Option<&'a ContainerId> {
    let grown = now.growth(mark, Usage::excess_with_volumes);
    let grown = Vec::from_iter(grown.filter(|(_, usage, it)| usage.may_stop && *it > 0));
    let excess: u64 = grown
        .iter()
        .map(|(_, it, _)| it.excess_with_volumes())
        .sum();
    let together: u64 = grown.iter().map(|(.., it)| it).sum();
    let (id, ..) = grown.into_iter().max_by_key(|(.., it)| *it)?;
    (excess > now.negligible() && together > now.noise() && together >= now.free).then_some(id)
}

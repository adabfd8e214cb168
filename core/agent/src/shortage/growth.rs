//! Decides which task, if any, has caused a shortage of disk space or inodes.
//!
//! Size says nothing about the cause: the largest task may have been idle for a month. So a
//! measurement is compared with a baseline, which is the last one from before the shortage. If that
//! stops no task, the measurement becomes the baseline. Tasks that grow afterwards have not caused
//! the shortage, and are stopped only to keep the disk from filling up.

use std::collections::BTreeMap;

use caprock_model::ContainerId;

use super::Shortage;

/// The measurement from which growth is counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Baseline {
    pub measured: Shortage,
    /// The containers that were still growing at that measurement, with what they had added since
    /// the disk was found short.
    pub growing: BTreeMap<ContainerId, u64>,
}

impl From<Shortage> for Baseline {
    fn from(measured: Shortage) -> Self {
        let growing = BTreeMap::new();
        Self { measured, growing }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// This container has grown by so much, and stopping it helps.
    Stop(ContainerId, u64),
    /// Too little has changed, or deleting a sandbox comes first.
    Wait,
    /// No task is stopped for what has happened so far.
    Spare {
        /// The container that has caused most of it, and its growth.
        cause: Option<(ContainerId, u64)>,
        next: Baseline,
    },
}

/// Judges a measurement. `stoppable` has the containers that may be stopped, each with the amount
/// by which it exceeds its share.
pub(super) fn judge(
    baseline: &Baseline,
    now: &Shortage,
    stoppable: &BTreeMap<ContainerId, u64>,
) -> Verdict {
    let before = &baseline.measured;
    let growth = |id: &ContainerId| match before.used.get(id) {
        Some(used) => now.used_by(id).saturating_sub(*used),
        // The volumes of a new container may have been full before it started.
        None => now.freed_by(id),
    };
    let grown = || now.used.keys().map(|id| (id, growth(id)));
    // Deletions, such as the agent's own, hide a part of the loss.
    let loss = before.free.saturating_sub(now.free);
    let loss = loss.max(grown().map(|(_, amount)| amount).sum());
    if loss.max(now.free.saturating_sub(before.free)) <= now.negligible() {
        return Verdict::Wait;
    }

    // A volume outlives its task, which its team needs in order to delete data. Stopping that task
    // is the last resort, for growth that continues.
    let gain = |id: &ContainerId| match baseline.growing.contains_key(id) {
        true => growth(id),
        false => growth(id).min(now.freed_by(id).saturating_sub(before.freed_by(id))),
    };
    let earlier = |id: &ContainerId| baseline.growing.get(id).copied().unwrap_or_default();
    let gains = stoppable.keys().map(|id| (id, gain(id)));
    let cause = if before.lack == 0 {
        main_cause(gains, loss.max(now.lack))
    } else {
        // A shortage that tasks have only added to stops none, until they hold more than is left.
        let still_growing = gains.clone().filter(|(_, it)| *it > 0);
        let added: u64 = still_growing.map(|(id, it)| earlier(id) + it).sum();
        main_cause(gains, loss.max(now.negligible())).filter(|_| added > now.free)
    };
    if let Some((id, amount)) = cause {
        // The output of a finished task is worth less than a task that runs.
        return match now.largest_ended >= stoppable[&id].min(now.lack) {
            true => Verdict::Wait,
            false => Verdict::Stop(id.clone(), earlier(&id) + amount),
        };
    }
    if now.largest_ended > now.negligible() {
        return Verdict::Wait;
    }
    let growing = grown().filter(|(_, amount)| before.lack > 0 && *amount > 0);
    Verdict::Spare {
        cause: main_cause(grown(), loss.max(now.negligible())),
        next: Baseline {
            measured: now.clone(),
            growing: growing
                .map(|(id, it)| (id.clone(), earlier(id) + it))
                .collect(),
        },
    }
}

/// Returns the largest of these amounts, if together they are most of `whole`.
fn main_cause<'a>(
    amounts: impl Iterator<Item = (&'a ContainerId, u64)> + Clone,
    whole: u64,
) -> Option<(ContainerId, u64)> {
    let total: u64 = amounts.clone().map(|(_, amount)| amount).sum();
    let (id, amount) = amounts.max_by_key(|(_, amount)| *amount)?;
    (total > whole / 2).then(|| (id.clone(), amount))
}

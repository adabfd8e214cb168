//! Adds up what a container uses of its GPUs.
//!
//! A container has its devices to itself, so their use is its use. The driver's figures for single
//! processes are not needed, and with them the question of which PID namespace they refer to.

use std::collections::BTreeMap;

use caprock_model::exit::Consumption;
use serde::{Deserialize, Serialize};

use super::devices::Inventory;

/// One measurement of a card or a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The share of the last second in which a kernel ran. It is not measured under MIG.
    pub busy_percent: Option<u32>,
    pub used_bytes: Option<u64>,
}

/// The sums over the devices of a container. A value is unknown if it is for any of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    pub busy_percent: Option<u64>,
    pub used_bytes: Option<u64>,
    pub total_bytes: Option<u64>,
}

impl Usage {
    /// Returns how many GPUs are busy.
    pub fn busy(&self) -> Option<f64> {
        self.busy_percent.map(|it| it as f64 / 100.0)
    }
}

impl Inventory {
    /// Returns the use of the devices that were assigned under these names. `samples` are by UUID.
    pub fn usage(&self, names: &[String], samples: &BTreeMap<String, Sample>) -> Usage {
        if names.is_empty() {
            return Usage::default();
        }
        let units = names.iter().map(|name| self.device(name)?.unit.as_ref());
        let measured = units.clone().map(|unit| samples.get(&unit?.uuid));
        let busy = measured.clone().map(|it| it?.busy_percent.map(u64::from));
        Usage {
            busy_percent: busy.sum(),
            used_bytes: measured.map(|it| it?.used_bytes).sum(),
            total_bytes: units.map(|it| it?.memory_bytes).sum(),
        }
    }
}

/// What a container has used so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meter {
    busy_percent: Integral,
    used_mb: Integral,
}

impl Meter {
    /// Counts a measurement for the milliseconds that precede it.
    pub fn add(&mut self, usage: Usage, ms: u64) {
        self.busy_percent.add(usage.busy_percent, ms);
        self.used_mb.add(usage.used_bytes.map(|it| it >> 20), ms);
    }

    /// Adds the totals to what an exited container has used.
    pub fn complete(&self, used: Consumption) -> Consumption {
        let Some(ran_ms) = used.ran_ms else {
            return used;
        };
        Consumption {
            gpu_ms: self.busy_percent.over(ran_ms).map(|it| it / 100),
            gpu_mem_mb_ms: self.used_mb.over(ran_ms),
            ..used
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Integral {
    sum: u64,
    /// The time that the measurements cover.
    ms: u64,
}

impl Integral {
    fn add(&mut self, value: Option<u64>, ms: u64) {
        if let Some(value) = value {
            self.sum = self.sum.saturating_add(value.saturating_mul(ms));
            self.ms = self.ms.saturating_add(ms);
        }
    }

    /// Nothing is measured while the agent restarts or the driver hangs. Such gaps count like the
    /// rest of the time, unless they are the larger part.
    fn over(self, whole_ms: u64) -> Option<u64> {
        if self.ms == 0 || self.ms < whole_ms / 2 {
            return None;
        }
        let scaled = u128::from(self.sum) * u128::from(whole_ms.max(self.ms)) / u128::from(self.ms);
        scaled.try_into().ok()
    }
}

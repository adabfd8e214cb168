//! Measures how much disk, memory and process IDs are free, and compares that with the thresholds.

use std::path::Path;

use caprock_agent_core::conditions::{Finding, Kind, Reading, Threshold};
use caprock_cgroups::{Allowance, Cgroup, Controller};
use procfs::{Current, LoadAverage, Meminfo};

use crate::config::Health;
use crate::machine;

/// A threshold is at least as large as what it measures.
#[derive(Debug, thiserror::Error)]
#[error(
    "{flag} asks for {needed} free of a total of {total}, so this agent would never be offered"
)]
pub struct Unreachable {
    flag: &'static str,
    needed: String,
    total: String,
}

/// The limits on one resource, which all apply.
pub struct Gauge {
    kind: Kind,
    /// The directory whose disk is measured.
    subject: String,
    threshold: Threshold,
    /// Each limit, with the words that say where it is.
    limits: Vec<(Allowance, String)>,
}

impl Gauge {
    /// Measures the bytes and the inodes of a disk.
    pub fn of_disk(thresholds: &Health, dir: &Path) -> Vec<Self> {
        let Ok(disk) = rustix::fs::statvfs(dir) else {
            return Vec::new();
        };
        let gauge = |kind, threshold, [free, limit]: [u64; 2]| Self {
            kind,
            subject: dir.to_string_lossy().into_owned(),
            threshold,
            limits: vec![(Allowance { free, limit }, format!(" in {}", dir.display()))],
        };
        let bytes = [disk.f_bavail, disk.f_blocks].map(|it| it.saturating_mul(disk.f_frsize));
        let inodes = [disk.f_favail, disk.f_files];
        vec![
            gauge(Kind::DiskPressure, thresholds.disk(), bytes),
            gauge(Kind::InodePressure, thresholds.inodes(), inodes),
        ]
    }

    /// Measures memory and process IDs: those of the machine, of the agent's own cgroup, and of the
    /// cgroup that holds all containers. This reads only files of the kernel.
    pub fn of_kernel(thresholds: &Health, containers: Option<&Cgroup>) -> [Self; 2] {
        let gauge = |kind, threshold, host: Option<Allowance>, controller| {
            let at = |place: &'static str| move |it| (it, place.to_owned());
            let own = machine::own_allowances(controller).into_iter();
            let shared = containers.map(|group| group.allowances(controller));
            let shared = shared.and_then(Result::ok).into_iter().flatten();
            let limits = (host.map(at("")).into_iter())
                .chain(own.map(at(" in the agent's cgroup")))
                .chain(shared.map(at(" in the cgroup of the containers")));
            Self {
                kind,
                subject: String::new(),
                threshold,
                limits: limits.collect(),
            }
        };
        [
            gauge(
                Kind::MemoryPressure,
                thresholds.memory(),
                memory(),
                Controller::Memory,
            ),
            gauge(
                Kind::PidPressure,
                thresholds.pids(),
                pids(),
                Controller::Pids,
            ),
        ]
    }

    /// Returns the measurement as it would be if so much more were free.
    pub fn with_more(mut self, amount: u64) -> Self {
        for (allowance, _) in &mut self.limits {
            allowance.free = allowance.free.saturating_add(amount);
        }
        self
    }

    /// Returns what is free under the tightest limit, and what it lacks to clear the condition.
    pub fn tightest(&self) -> Option<(u64, u64)> {
        let lack = |it: &Allowance| self.threshold.levels(it.limit).1.saturating_sub(it.free);
        let all = self.limits.iter().map(|(it, _)| (it.free, lack(it)));
        all.max_by_key(|(_, lack)| *lack)
    }

    /// Returns how much can be used before the condition is raised.
    pub fn room(&self) -> u64 {
        let room = |it: &Allowance| it.free.saturating_sub(self.threshold.levels(it.limit).0);
        let limits = self.limits.iter().filter(|(it, _)| it.limit > 0);
        limits.map(|(it, _)| room(it)).min().unwrap_or(u64::MAX)
    }

    /// Returns the worst finding of all limits.
    pub fn reading(self) -> Reading {
        let findings = self.limits.iter().map(|(it, place)| {
            let describe = |amount: &str| match self.kind {
                Kind::DiskPressure => format!("less than {amount} are free{place}"),
                Kind::InodePressure => format!("fewer than {amount} inodes are free{place}"),
                Kind::MemoryPressure => {
                    format!("less than {amount} of memory are available{place}")
                }
                _ => format!("fewer than {amount} process IDs are free{place}"),
            };
            self.threshold
                .judge((it.free, it.limit), |it| self.show(it), describe)
        });
        Reading {
            finding: findings.max().unwrap_or(Finding::Good),
            kind: self.kind,
            subject: self.subject,
        }
    }

    pub fn check_threshold(&self) -> Result<(), Unreachable> {
        let mut limits = self.limits.iter();
        let Some((least, place)) = limits.find(|(it, _)| self.threshold.exceeds(it.limit)) else {
            return Ok(());
        };
        Err(Unreachable {
            flag: match self.kind {
                Kind::DiskPressure => "--min-free-disk",
                Kind::InodePressure => "--min-free-inodes",
                Kind::MemoryPressure => "--min-free-memory",
                _ => "--min-free-pids",
            },
            needed: self.show(self.threshold.at_most),
            total: self.show(least.limit) + place,
        })
    }

    fn show(&self, amount: u64) -> String {
        match self.kind {
            Kind::DiskPressure | Kind::MemoryPressure => format!("{} MB", amount.div_ceil(1 << 20)),
            _ => amount.to_string(),
        }
    }
}

fn memory() -> Option<Allowance> {
    let memory = Meminfo::current().ok()?;
    let (free, limit) = (memory.mem_available?, memory.mem_total);
    Some(Allowance { free, limit })
}

fn pids() -> Option<Allowance> {
    let ids = u64::try_from(procfs::sys::kernel::pid_max().ok()?).ok()?;
    let limit = ids.min(procfs::sys::kernel::threads_max().ok()?.into());
    // This field of /proc/loadavg counts all threads, each of which has an ID.
    let free = limit.saturating_sub(LoadAverage::current().ok()?.max.into());
    Some(Allowance { free, limit })
}

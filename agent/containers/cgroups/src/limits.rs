//! Resource limits, as Mesos sets them (src/slave/containerizer/mesos/isolators/cgroups).

use std::io::{self, ErrorKind};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::cgroup::{Cgroup, LEAF};
use crate::controller::Controller;
use crate::detect::Version;
use crate::{files, soft_limit};

/// The value that means no limit on bytes or processes.
pub const UNLIMITED: u64 = u64::MAX;

/// The soft memory limit of a container that loses its memory first, and is OOM-killed first. It is
/// the largest page size, because the kernel rounds down and zero means that no limit is set.
pub const UNPROTECTED: u64 = 64 << 10;

const SHARES_PER_CPU: f64 = 1024.0;
const SHARES: std::ops::RangeInclusive<u64> = 2..=262_144;
const PERIOD_US: u64 = 100_000;
const MIN_QUOTA_US: u64 = 1_000;
const MIN_MEMORY_BYTES: u64 = 32 << 20;
const SHOWN_MARGIN_BYTES: u64 = 1 << 20;
/// The child cgroups that hold a container's processes: ours, and the one that runtimes create.
pub(crate) const PROCESSES: [&str; 2] = ["leaf", "run"];

/// Limits to apply. A field that is `None` stays unchanged, and a new cgroup has no limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// The share of CPU time under contention, in CPUs.
    pub cpus: Option<f64>,
    /// The hard CPU limit, in CPUs. Infinity means no limit.
    #[serde(with = "maybe_infinite", skip_serializing_if = "Option::is_none")]
    pub cpu_quota: Option<f64>,
    /// The memory that is protected under memory pressure.
    pub memory_soft_bytes: Option<u64>,
    /// The hard memory limit. A container that exceeds it is OOM-killed.
    pub memory_bytes: Option<u64>,
    /// Memory plus swap, as in `docker run --memory-swap`. At least `memory_bytes`.
    pub memory_and_swap_bytes: Option<u64>,
    /// The maximum number of processes and threads.
    pub pids: Option<u64>,
}

fn shares(cpus: f64) -> u64 {
    ((cpus * SHARES_PER_CPU) as u64).clamp(*SHARES.start(), *SHARES.end())
}

/// Maps v1 shares (2 to 262144) linearly to v2 weights (1 to 10000), as runc 1.1 and crun do. Their
/// later versions use a curve, under which four CPUs weigh only three times as much as one.
fn weight(shares: u64) -> u64 {
    1 + (shares - SHARES.start()) * 9_999 / (SHARES.end() - SHARES.start())
}

/// Returns the CPU quota in microseconds per period.
fn quota_us(cpus: f64) -> u64 {
    match cpus.is_finite() {
        true => ((cpus * PERIOD_US as f64) as u64).max(MIN_QUOTA_US),
        false => UNLIMITED,
    }
}

/// Formats a limit. `none` is the file's keyword for no limit.
fn text(limit: u64, none: &str) -> String {
    match limit {
        UNLIMITED => none.to_string(),
        limit => limit.to_string(),
    }
}

impl Cgroup {
    /// Sets limits, even on a running container. A hard memory limit below the current usage is not
    /// applied, because it would kill the container.
    pub fn set(&self, limits: &Limits) -> io::Result<()> {
        if limits.cpu_quota.is_some_and(f64::is_finite) {
            self.enable_for_processes(Controller::Cpu)?;
        }
        if limits.memory_bytes.is_some_and(|bytes| bytes != UNLIMITED) {
            self.enable_for_processes(Controller::Memory)?;
        }
        if let Some(cpus) = limits.cpus {
            match self.dir_with(Controller::Cpu)? {
                (Version::V1, dir) => files::write(&dir.join("cpu.shares"), shares(cpus))?,
                (Version::V2, dir) => files::write(&dir.join("cpu.weight"), weight(shares(cpus)))?,
            }
        }
        if let Some(cpus) = limits.cpu_quota {
            self.set_quota(quota_us(cpus))?;
        }
        match limits.memory_soft_bytes {
            Some(UNPROTECTED) => self.set_soft_memory(UNPROTECTED)?,
            Some(soft) => self.set_soft_memory(soft.max(MIN_MEMORY_BYTES))?,
            None => {}
        }
        if limits.memory_bytes.is_some() {
            self.end_together()?;
        }
        self.set_hard_limits(limits)
    }

    /// Enables a controller for the child cgroup that holds the processes. Programs such as the JVM
    /// size themselves by the limits of their own cgroup, which mirrors the container's. In v2,
    /// that cgroup has the files only if its parent enables the controller.
    fn enable_for_processes(&self, controller: Controller) -> io::Result<()> {
        let (version, dir) = self.dir_with(controller)?;
        if version == Version::V1 || dir.ends_with(LEAF) {
            return Ok(());
        }
        let file = dir.join("cgroup.subtree_control");
        match files::read_if_there(&file)? {
            Some(enabled) if !enabled.split(' ').any(|name| name == controller.name()) => {
                files::write(&file, format!("+{controller}"))
            }
            _ => Ok(()),
        }
    }

    /// Sets the hard limits on memory and processes.
    pub(crate) fn set_hard_limits(&self, limits: &Limits) -> io::Result<()> {
        let amounts = [limits.memory_bytes, limits.memory_and_swap_bytes];
        let [memory, with_swap] = amounts.map(|amount| amount.map(|a| a.max(MIN_MEMORY_BYTES)));
        if memory.is_some() || with_swap.is_some() {
            self.set_memory(memory, with_swap)?;
        }
        if let Some(pids) = limits.pids {
            let (_, dir) = self.dir_with(Controller::Pids)?;
            files::write(&dir.join("pids.max"), text(pids, "max"))?;
        }
        Ok(())
    }

    /// Returns the CPU time that the group may use and the period it applies to, in microseconds.
    pub fn cpu_quota(&self) -> io::Result<Option<(u64, u64)>> {
        let (version, dir) = self.dir_with(Controller::Cpu)?;
        let quota = read_quota(version, &dir)?.filter(|quota| *quota != UNLIMITED);
        Ok(quota.map(|quota| (quota, PERIOD_US)))
    }

    /// Sets the CPU quota. Programs read the quota from their own cgroup, so it is copied to the
    /// child cgroups that hold the processes, unless a Docker option has set a different quota
    /// there.
    fn set_quota(&self, quota: u64) -> io::Result<()> {
        let (version, dir) = self.dir_with(Controller::Cpu)?;
        let previous = read_quota(version, &dir)?;
        if previous == Some(quota) {
            return Ok(());
        }
        let mut mirrors = Vec::new();
        for group in PROCESSES.map(|group| dir.join(group)) {
            if previous.is_some() && read_quota(version, &group)? == previous {
                // Cgroup v1 rejects a quota that is lower than the quota of a child cgroup.
                write_quota(version, &group, UNLIMITED)?;
                mirrors.push(group);
            }
        }
        write_quota(version, &dir, quota)?;
        let mut mirrors = mirrors.iter();
        mirrors.try_for_each(|group| write_quota(version, group, quota))
    }

    fn set_soft_memory(&self, bytes: u64) -> io::Result<()> {
        match self.dir_with(Controller::Memory)? {
            (Version::V1, dir) => soft_limit::write(&dir, &text(bytes, "-1")),
            // In v2, the soft limit is memory that is protected from reclaim. A child cgroup is
            // protected only up to its own `memory.low`.
            (Version::V2, dir) => {
                files::write(&dir.join("memory.low"), text(bytes, "max"))?;
                let claims = PROCESSES.map(|group| dir.join(group).join("memory.low"));
                let mut claims = claims.iter().filter(|file| file.exists());
                claims.try_for_each(|file| files::write(file, "max"))
            }
        }
    }

    /// Makes the kernel kill all processes of the container together in v2, because any OOM kill
    /// terminates the container.
    fn end_together(&self) -> io::Result<()> {
        let (_, dir) = self.dir_with(Controller::Memory)?;
        let file = dir.join("memory.oom.group");
        match files::read_if_there(&file)? {
            Some(_) => files::write(&file, 1),
            None => Ok(()),
        }
    }

    fn set_memory(&self, memory: Option<u64>, with_swap: Option<u64>) -> io::Result<()> {
        let (version, dir) = self.dir_with(Controller::Memory)?;
        let (limit, usage) = match version {
            Version::V1 => ("memory.limit_in_bytes", "memory.usage_in_bytes"),
            Version::V2 => ("memory.max", "memory.current"),
        };
        let read = |name: &str| files::read_limit(&dir.join(name));
        if let Some(requested) = memory
            && requested < read(limit)?.unwrap_or(UNLIMITED)
            && requested < read(usage)?.unwrap_or(UNLIMITED)
        {
            let group = self.path().display();
            tracing::debug!(%group, limit = requested, "memory limit is below usage; not applied");
            return Ok(());
        }
        match version {
            Version::V1 => set_memory_1(&dir, memory, with_swap),
            Version::V2 => set_memory_2(&dir, memory, with_swap),
        }?;
        let none = match version {
            Version::V1 => "-1",
            Version::V2 => "max",
        };
        let shown = memory.map(|memory| text(shown_memory(memory), none));
        let files = PROCESSES.map(|group| dir.join(group).join(limit));
        for file in files.iter().filter(|file| file.exists()) {
            if let Some(shown) = &shown {
                files::write(file, shown)?;
            }
        }
        Ok(())
    }
}

/// Reads the CPU quota, or returns `None` if the cgroup does not exist or has no CPU controller.
fn read_quota(version: Version, dir: &Path) -> io::Result<Option<u64>> {
    let file = match version {
        Version::V1 => "cpu.cfs_quota_us",
        Version::V2 => "cpu.max",
    };
    let text = files::read_if_there(&dir.join(file))?;
    Ok(text.map(|text| {
        let quota = text.split(' ').next().and_then(files::parse_limit);
        quota.unwrap_or(UNLIMITED)
    }))
}

fn write_quota(version: Version, dir: &Path, quota: u64) -> io::Result<()> {
    match version {
        Version::V1 => {
            files::write(&dir.join("cpu.cfs_period_us"), PERIOD_US)?;
            files::write(&dir.join("cpu.cfs_quota_us"), text(quota, "-1"))
        }
        Version::V2 => {
            let value = format!("{} {PERIOD_US}", text(quota, "max"));
            files::write(&dir.join("cpu.max"), value)
        }
    }
}

/// Returns the memory limit of the child cgroup that holds a container's processes. Programs read
/// this limit to size themselves. It is slightly above the container's limit, so that the OOM event
/// occurs in the container's cgroup.
pub fn shown_memory(memory_bytes: u64) -> u64 {
    match memory_bytes {
        UNLIMITED => UNLIMITED,
        bytes => bytes
            .max(MIN_MEMORY_BYTES)
            .saturating_add(SHOWN_MARGIN_BYTES),
    }
}

fn set_memory_1(dir: &Path, memory: Option<u64>, with_swap: Option<u64>) -> io::Result<()> {
    let write = |name: &str, limit: Option<u64>| match limit {
        Some(limit) => files::write(&dir.join(name), text(limit, "-1")),
        None => Ok(()),
    };
    let (hard, both) = ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes");
    let Some(current) = files::read_if_there(&dir.join(both))? else {
        write(hard, memory)?;
        return without_swap_limits(with_swap);
    };
    // The combined limit must never be below the memory limit, so the order matters.
    if memory > Some(files::parse_limit(&current).unwrap_or(UNLIMITED)) {
        write(both, with_swap.or(memory))?;
        write(hard, memory)
    } else {
        write(hard, memory)?;
        write(both, with_swap)
    }
}

fn set_memory_2(dir: &Path, memory: Option<u64>, with_swap: Option<u64>) -> io::Result<()> {
    let hard = dir.join("memory.max");
    if let Some(memory) = memory {
        files::write(&hard, text(memory, "max"))?;
    }
    let Some(both) = with_swap else {
        return Ok(());
    };
    // In v2, swap has a separate limit.
    let swap = match files::read_limit(&hard)? {
        Some(memory) if both != UNLIMITED => both.checked_sub(memory).ok_or_else(|| {
            let text = format!("{both} bytes of memory and swap are less than {memory} of memory");
            io::Error::new(ErrorKind::InvalidInput, text)
        })?,
        _ => UNLIMITED,
    };
    let file = dir.join("memory.swap.max");
    match files::read_if_there(&file)? {
        Some(_) => files::write(&file, text(swap, "max")),
        None => without_swap_limits(with_swap),
    }
}

/// Handles a kernel that cannot limit swap, which is harmless on a host without swap.
fn without_swap_limits(requested: Option<u64>) -> io::Result<()> {
    let is_limited = requested.is_some_and(|requested| requested != UNLIMITED);
    // The first line is a header.
    if !is_limited || files::read(Path::new("/proc/swaps"))?.lines().count() <= 1 {
        return Ok(());
    }
    let text =
        "this kernel does not limit swap: add swapaccount=1 to its command line, or turn off swap";
    Err(io::Error::new(ErrorKind::Unsupported, text))
}

/// JSON has no infinity, so it is written as the string that Mesos uses.
mod maybe_infinite {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    enum Word {
        Infinity,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Amount {
        Finite(f64),
        Infinite(Word),
    }

    #[expect(clippy::ref_option, reason = "serde passes the field so")]
    pub fn serialize<S: Serializer>(value: &Option<f64>, to: S) -> Result<S::Ok, S::Error> {
        let amount = value.map(|value| match value.is_finite() {
            true => Amount::Finite(value),
            false => Amount::Infinite(Word::Infinity),
        });
        amount.serialize(to)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<f64>, D::Error> {
        let amount = Option::<Amount>::deserialize(from)?;
        Ok(amount.map(|amount| match amount {
            Amount::Finite(value) => value,
            Amount::Infinite(Word::Infinity) => f64::INFINITY,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::Unified;
    use proptest::prelude::*;

    #[test]
    fn cpus_convert_to_shares_weights_and_quotas() {
        let both = |cpus| (shares(cpus), weight(shares(cpus)));
        assert_eq!(both(0.0), (2, 1));
        assert_eq!(both(f64::NAN), (2, 1));
        assert_eq!(both(1.0), (1024, 39));
        assert_eq!(both(4.0), (4096, 157));
        assert_eq!(both(1e9), (262_144, 10_000));
        assert_eq!(quota_us(0.5), 50_000);
        assert_eq!(quota_us(0.001), 1_000);
        assert_eq!(quota_us(f64::INFINITY), UNLIMITED);
    }

    fn group_with_files(tree: &Unified) -> Cgroup {
        let files = [
            ("cpu.weight", "100"),
            ("cpu.max", "max 100000"),
            ("memory.low", "0"),
            ("memory.max", "max"),
            ("memory.current", "0"),
            ("memory.swap.max", "max"),
            ("memory.oom.group", "0"),
            ("pids.max", "max"),
        ];
        for (name, value) in files {
            tree.file(&format!("c1/{name}"), value);
        }
        tree.hierarchies().group("c1")
    }

    #[test]
    fn version_2_limits_use_its_files_and_units() {
        let tree = Unified::new("cpu memory pids");
        let group = group_with_files(&tree);
        let limits = Limits {
            cpus: Some(2.0),
            cpu_quota: Some(1.5),
            memory_soft_bytes: Some(40 << 20),
            memory_bytes: Some(64 << 20),
            memory_and_swap_bytes: Some(100 << 20),
            pids: Some(50),
        };
        group.set(&limits).unwrap();
        let found = |names: &[&str]| -> Vec<String> {
            names
                .iter()
                .map(|name| tree.read(&format!("c1/{name}")))
                .collect()
        };
        let memory = [
            "memory.low",
            "memory.max",
            "memory.swap.max",
            "memory.oom.group",
        ];
        assert_eq!(
            found(&["cpu.weight", "cpu.max", "pids.max"]),
            ["79", "150000 100000", "50"]
        );
        assert_eq!(found(&memory), ["41943040", "67108864", "37748736", "1"]);

        let unlimited = Limits {
            cpu_quota: Some(f64::INFINITY),
            memory_bytes: Some(UNLIMITED),
            memory_and_swap_bytes: Some(UNLIMITED),
            pids: Some(UNLIMITED),
            ..Limits::default()
        };
        group.set(&unlimited).unwrap();
        assert_eq!(
            found(&["cpu.weight", "cpu.max", "pids.max"]),
            ["79", "max 100000", "max"]
        );
        assert_eq!(found(&memory), ["41943040", "max", "max", "1"]);
    }

    #[test]
    fn limits_are_mirrored_to_the_cgroups_of_the_processes() {
        let tree = Unified::new("cpu memory pids");
        let group = group_with_files(&tree);
        tree.file("c1/run/memory.max", "max");
        tree.file("c1/cgroup.subtree_control", "");
        for (memory, shown) in [(64 << 20, "68157440"), (UNLIMITED, "max")] {
            let limits = Limits {
                memory_bytes: Some(memory),
                ..Limits::default()
            };
            group.set(&limits).unwrap();
            assert_eq!(tree.read("c1/run/memory.max"), shown);
            assert_eq!(tree.read("c1/cgroup.subtree_control"), "+memory");
        }
    }

    #[test]
    fn memory_limit_is_not_lowered_below_the_usage() {
        let tree = Unified::new("memory");
        let group = group_with_files(&tree);
        let set = |megabytes: u64| {
            let memory_bytes = Some(megabytes << 20);
            group
                .set(&Limits {
                    memory_bytes,
                    ..Limits::default()
                })
                .unwrap();
            tree.read("c1/memory.max").parse::<u64>().unwrap() >> 20
        };
        assert_eq!(set(100), 100);
        tree.file("c1/memory.current", &(80u64 << 20).to_string());
        assert_eq!(set(70), 100);
        assert_eq!(set(90), 90);
        assert_eq!(set(200), 200);
        // A lower limit is raised to the minimum of 32 MB.
        tree.file("c1/memory.current", "0");
        assert_eq!(set(1), 32);
    }

    #[test]
    fn combined_limit_below_the_memory_limit_is_rejected() {
        let tree = Unified::new("memory");
        let limits = Limits {
            memory_bytes: Some(64 << 20),
            memory_and_swap_bytes: Some(32 << 20),
            ..Limits::default()
        };
        let error = group_with_files(&tree).set(&limits).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
    }

    #[test]
    fn limit_without_its_controller_is_an_error() {
        let tree = Unified::new("memory");
        let limits = Limits {
            pids: Some(5),
            ..Limits::default()
        };
        let error = tree.hierarchies().group("c1").set(&limits).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unsupported);
        assert!(error.to_string().contains("'pids'"), "{error}");
    }

    proptest! {
        #[test]
        fn limits_round_trip_through_json(
            cpus in proptest::option::of(0.0..100.0_f64),
            quota in proptest::option::of(prop_oneof![0.0..100.0_f64, Just(f64::INFINITY)]),
            memory_bytes in any::<Option<u64>>(),
        ) {
            let limits = Limits { cpus, cpu_quota: quota, memory_bytes, ..Limits::default() };
            let text = serde_json::to_string(&limits).unwrap();
            let read: Limits = serde_json::from_str(&text).unwrap();
            // The conversion to decimal text can change the last bit.
            let close = |a: Option<f64>, b: Option<f64>| match (a, b) {
                (Some(a), Some(b)) => a == b || (a - b).abs() < 1e-9,
                (a, b) => a == b,
            };
            prop_assert!(close(read.cpus, limits.cpus) && close(read.cpu_quota, limits.cpu_quota));
            prop_assert_eq!(read.memory_bytes, limits.memory_bytes);
        }

        #[test]
        fn more_cpus_never_weigh_less(cpus in 0.0..300.0_f64, more in 0.0..300.0_f64) {
            let weigh = |cpus| weight(shares(cpus));
            prop_assert!(weigh(cpus) <= weigh(cpus + more));
            prop_assert!((1..=10_000).contains(&weigh(cpus)));
        }
    }
}

//! The few counters from which a launcher derives what its container has used.

use std::io;
use std::time::Duration;

use crate::cgroup::Cgroup;
use crate::controller::Controller;
use crate::detect::Version;
use crate::files::{self, value_of};

pub(crate) const MEMORY_STATISTICS: &str = "memory.stat";
/// Only v1 has this file.
pub(crate) const KERNEL_MEMORY: &str = "memory.kmem.usage_in_bytes";

/// The memory of a cgroup and its descendants, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// Anonymous and shared memory, which the kernel cannot simply drop.
    pub held: u64,
    /// The cached contents of files, and the kernel's caches of inodes and directory entries.
    pub cache: u64,
    /// The highest usage so far, including the cache. In v2 it needs Linux 5.19.
    pub peak: Option<u64>,
}

impl Cgroup {
    /// Returns the CPU time of all processes that have ever been in the cgroup or below it, or
    /// `None` without the controller.
    pub fn cpu_time(&self) -> io::Result<Option<Duration>> {
        if !self.hierarchies().controls(Controller::CpuAccounting) {
            return Ok(None);
        }
        let (version, dir) = self.dir_with(Controller::CpuAccounting)?;
        let text = files::read(&dir.join(cpu_file(version)))?;
        Ok(parse_cpu_time(version, &text))
    }

    /// Measures the memory, or returns `None` without the controller.
    pub fn memory(&self) -> io::Result<Option<Memory>> {
        if !self.hierarchies().controls(Controller::Memory) {
            return Ok(None);
        }
        let (version, dir) = self.dir_with(Controller::Memory)?;
        let number = |name: &str| -> io::Result<Option<u64>> {
            let text = files::read_if_there(&dir.join(name))?;
            Ok(text.as_deref().and_then(files::parse_limit))
        };
        let text = files::read(&dir.join(MEMORY_STATISTICS))?;
        let (kernel, peak) = (number(KERNEL_MEMORY)?, number(peak_file(version))?);
        Ok(Memory::parse(version, &text, kernel, peak))
    }
}

impl Memory {
    /// Parses [`MEMORY_STATISTICS`]. `kernel` is the content of [`KERNEL_MEMORY`].
    pub(crate) fn parse(
        version: Version,
        text: &str,
        kernel: Option<u64>,
        peak: Option<u64>,
    ) -> Option<Self> {
        let keys = match version {
            Version::V1 => ["total_rss", "total_cache", "total_shmem"],
            Version::V2 => ["anon", "file", "shmem"],
        };
        let [anonymous, cache, shared] = keys.map(|key| value_of(text, key));
        // The kernel counts shared memory and tmpfs as part of the cache.
        let shared = shared.unwrap_or_default();
        let of_kernel = match version {
            // V1 does not tell the caches from the rest of the kernel's memory, which is small.
            Version::V1 => kernel,
            Version::V2 => value_of(text, "slab_reclaimable"),
        };
        Some(Self {
            held: anonymous? + shared,
            cache: cache?.saturating_sub(shared) + of_kernel.unwrap_or_default(),
            peak,
        })
    }
}

pub(crate) fn peak_file(version: Version) -> &'static str {
    match version {
        Version::V1 => "memory.max_usage_in_bytes",
        Version::V2 => "memory.peak",
    }
}

pub(crate) fn cpu_file(version: Version) -> &'static str {
    match version {
        Version::V1 => "cpuacct.usage",
        Version::V2 => "cpu.stat",
    }
}

pub(crate) fn parse_cpu_time(version: Version, text: &str) -> Option<Duration> {
    match version {
        Version::V1 => files::parse_limit(text).map(Duration::from_nanos),
        Version::V2 => value_of(text, "usage_usec").map(Duration::from_micros),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::Unified;

    fn kept_in(tree: &Unified) -> crate::Kept {
        for group in ["c1", "launchers"] {
            tree.file(&format!("{group}/leaf/cgroup.procs"), "");
            tree.file(&format!("{group}/memory.low"), "0");
            tree.file(&format!("{group}/memory.max"), "max");
        }
        tree.file("c1/cpu.stat", "usage_usec 3000");
        tree.file("c1/memory.stat", "anon 1000\nfile 2000");
        tree.file("c1/memory.current", "3000");
        tree.file("c1/memory.events", "oom_kill 0");
        // Before Linux 6.12, this file can be opened for writing, but every write fails.
        std::os::unix::fs::symlink("/dev/full", tree.path("c1/memory.peak")).unwrap();
        let group = |name: &str| tree.hierarchies().group(name).plain();
        crate::Kept::open(&group("c1"), &group("launchers")).unwrap()
    }

    #[test]
    fn kept_cgroup_is_not_empty_while_its_statistics_lag() {
        let tree = Unified::new("cpu memory");
        let kept = kept_in(&tree);
        let is_empty = || kept.is_empty(kept.memory().unwrap().unwrap()).unwrap();
        assert!(is_empty());
        tree.file("c1/memory.current", "16000000");
        assert!(!is_empty());
    }

    #[test]
    fn kept_cgroup_counts_from_its_last_reset_and_notices_an_oom_kill() {
        let tree = Unified::new("cpu memory");
        let kept = kept_in(&tree);
        assert_eq!(kept.cpu_time().unwrap(), Some(Duration::from_millis(3)));
        assert!(kept.is_intact().unwrap());

        kept.reset().unwrap();
        tree.file("c1/cpu.stat", "usage_usec 5000");
        tree.file("c1/memory.events", "oom_kill 1");
        assert_eq!(kept.cpu_time().unwrap(), Some(Duration::from_millis(2)));
        assert_eq!(kept.memory().unwrap().map(|it| it.held), Some(1000));
        assert_eq!(kept.memory().unwrap().unwrap().peak, None);
        kept.note_resident(7000);
        assert_eq!(kept.memory().unwrap().unwrap().peak, Some(7000 + 2000));
        assert!(!kept.is_intact().unwrap());
    }

    #[test]
    fn version_2_counts_shared_memory_as_held_and_may_lack_the_peak() {
        let tree = Unified::new("cpu memory");
        tree.file("c1/cpu.stat", "usage_usec 3500000\nuser_usec 2500000");
        tree.file("c1/memory.stat", "anon 1000\nfile 2000\nshmem 300");
        let group = tree.hierarchies().group("c1");
        assert_eq!(group.cpu_time().unwrap(), Some(Duration::from_millis(3500)));
        let (held, cache, peak) = (1300, 1700, None);
        assert_eq!(group.memory().unwrap(), Some(Memory { held, cache, peak }));
        tree.file("c1/memory.peak", "8192");
        assert_eq!(group.memory().unwrap().unwrap().peak, Some(8192));
    }

    #[test]
    fn reclaimable_kernel_memory_counts_as_cache() {
        let tree = Unified::new("memory");
        let stat = "anon 1000\nfile 2000\nslab_reclaimable 500\nslab_unreclaimable 70";
        tree.file("c1/memory.stat", stat);
        let memory = tree.hierarchies().group("c1").memory().unwrap().unwrap();
        assert_eq!((memory.held, memory.cache), (1000, 2500));
    }

    #[test]
    fn memory_is_unknown_without_its_controller() {
        let tree = Unified::new("cpu");
        assert_eq!(tree.hierarchies().group("c1").memory().unwrap(), None);
    }
}

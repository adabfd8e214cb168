//! The few counters from which a launcher derives what its container has used.

use std::io;
use std::time::Duration;

use crate::cgroup::Cgroup;
use crate::controller::Controller;
use crate::detect::Version;
use crate::files::{self, value_of};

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
        Ok(match self.dir_with(Controller::CpuAccounting)? {
            (Version::V1, dir) => {
                files::read_limit(&dir.join("cpuacct.usage"))?.map(Duration::from_nanos)
            }
            (Version::V2, dir) => {
                let text = files::read(&dir.join("cpu.stat"))?;
                value_of(&text, "usage_usec").map(Duration::from_micros)
            }
        })
    }

    /// Measures the memory, or returns `None` without the controller.
    pub fn memory(&self) -> io::Result<Option<Memory>> {
        if !self.hierarchies().controls(Controller::Memory) {
            return Ok(None);
        }
        let (version, dir) = self.dir_with(Controller::Memory)?;
        let (keys, peak) = match version {
            Version::V1 => (
                ["total_rss", "total_cache", "total_shmem"],
                "memory.max_usage_in_bytes",
            ),
            Version::V2 => (["anon", "file", "shmem"], "memory.peak"),
        };
        let text = files::read(&dir.join("memory.stat"))?;
        let [Some(anonymous), Some(cache), shared] = keys.map(|key| value_of(&text, key)) else {
            return Ok(None);
        };
        // The kernel counts shared memory and tmpfs as part of the cache.
        let shared = shared.unwrap_or_default();
        let of_kernel = match version {
            // V1 does not tell the caches from the rest of the kernel's memory, which is small.
            Version::V1 => {
                let text = files::read_if_there(&dir.join("memory.kmem.usage_in_bytes"))?;
                text.as_deref().and_then(files::parse_limit)
            }
            Version::V2 => value_of(&text, "slab_reclaimable"),
        };
        let peak = files::read_if_there(&dir.join(peak))?;
        Ok(Some(Memory {
            held: anonymous + shared,
            cache: cache.saturating_sub(shared) + of_kernel.unwrap_or_default(),
            peak: peak.as_deref().and_then(files::parse_limit),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::Unified;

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

//! Decides which container is OOM-killed first when the host runs out of memory (Mesos:
//! `MemorySubsystemProcess::isolate` in
//! src/slave/containerizer/mesos/isolators/cgroups/subsystems/memory.cpp).

use std::io;
use std::path::Path;

use rustix::io::Errno;

use crate::cgroup::Cgroup;
use crate::controller::Controller;
use crate::detect::Version;
use crate::files::{self, errno, is_gone};
use crate::limits::UNLIMITED;
use crate::{share, soft_limit};

impl Cgroup {
    /// Returns the `oom_score_adj` for this container's processes. It is positive only if the limit
    /// exceeds the request, so that a container that bursts beyond its request is killed first.
    pub fn oom_score(&self) -> io::Result<i32> {
        if !self.hierarchies().controls(Controller::Memory) {
            return Ok(0);
        }
        let (version, dir) = self.dir_with(Controller::Memory)?;
        let read = |name: &str| files::read_limit(&dir.join(name));
        let (soft, hard) = match version {
            Version::V1 => (soft_limit::read(&dir)?, "memory.limit_in_bytes"),
            Version::V2 => (read("memory.low")?, "memory.max"),
        };
        Ok(score(soft, read(hard)?, share::total_memory()))
    }

    /// Sets the score of a process that has just entered this cgroup.
    pub(crate) fn set_oom_score(&self, pid: u32) -> io::Result<()> {
        let file = Path::new("/proc")
            .join(pid.to_string())
            .join("oom_score_adj");
        match files::write(&file, self.oom_score()?) {
            // Without privileges, the score cannot be lowered below the agent's.
            Err(error) if errno(&error) == Some(Errno::ACCESS) || is_gone(&error) => Ok(()),
            other => other,
        }
    }
}

/// Computes the OOM score. The default soft limit is zero in v2 and unlimited in v1.
fn score(soft: Option<u64>, hard: Option<u64>, total: u64) -> i32 {
    match soft {
        Some(soft) if soft > 0 && soft < hard.unwrap_or(UNLIMITED) => {
            let promised = u128::from(soft) * 1000 / u128::from(total.max(1));
            1000 - i32::try_from(promised).unwrap_or(1000).min(1000)
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burstable_containers_are_killed_first() {
        let total = 1000 << 20;
        assert_eq!(score(Some(64 << 20), Some(64 << 20), total), 0);
        assert_eq!(score(Some(64 << 20), Some(128 << 20), total), 936);
        assert_eq!(score(Some(500 << 20), None, total), 500);
        assert_eq!(score(Some(2 * total), None, total), 0);
        assert_eq!(score(None, Some(128 << 20), total), 0);
        assert_eq!(score(Some(0), None, total), 0);
    }
}

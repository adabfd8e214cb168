//! Throttles one process's disk writes through the cgroup v1 blkio controller.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

const ROOT: &str = "/sys/fs/cgroup/blkio";

/// Throttles a disk until it is dropped.
#[derive(Debug)]
pub struct SlowDisk {
    group: PathBuf,
}

impl SlowDisk {
    /// Limits a process's write rate on this directory's disk. Returns `None` without root and
    /// cgroup v1.
    ///
    /// # Errors
    /// Fails if the process cannot be moved into the cgroup.
    pub fn of(pid: u32, dir: &Path, bytes_per_second: u32) -> Result<Option<Self>> {
        let device = std::fs::metadata(dir)?.dev();
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let group = Path::new(ROOT).join(format!("caprock-test-{pid}"));
        let limit = group.join("blkio.throttle.write_bps_device");
        let line = format!("{major}:{minor} {bytes_per_second}");
        if std::fs::create_dir(&group).is_err() {
            return Ok(None);
        }
        let slow = Self { group };
        // A file system without a block device cannot be throttled.
        if std::fs::write(limit, line).is_err() {
            return Ok(None);
        }
        let procs = slow.group.join("cgroup.procs");
        std::fs::write(procs, pid.to_string()).context("the process cannot be moved")?;
        Ok(Some(slow))
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        let inside = std::fs::read_to_string(self.group.join("cgroup.procs")).unwrap_or_default();
        for pid in inside.lines() {
            let moved = std::fs::write(Path::new(ROOT).join("cgroup.procs"), pid);
            drop(moved);
        }
        if let Err(error) = std::fs::remove_dir(&self.group) {
            eprintln!("{} stays: {error}", self.group.display());
        }
    }
}

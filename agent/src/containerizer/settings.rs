//! The settings that apply to all containers.

use std::io;
use std::path::{Path, PathBuf};

use caprock_agent_core::collection::{Space, YOUNG_FOR};
use caprock_agent_core::conditions::Threshold;
use caprock_model::DurationMs;

use super::environment;
use super::tools::Tools;
use crate::config::{Health, ImageGc};
use crate::secrets::Resolver;

/// The containerizer's settings.
#[derive(Debug, Clone)]
pub struct Settings {
    pub work_dir: PathBuf,
    pub environment: environment::Settings,
    /// Whether tasks run as their own users (`--switch_user`).
    pub switch_user: bool,
    /// The base directory for relative URIs (`--frameworks_home`).
    pub frameworks_home: Option<PathBuf>,
    /// The directory of the Hadoop client (`--hadoop_home`).
    pub hadoop_home: Option<PathBuf>,
    /// How long a download may stall (`--fetcher_stall_timeout`).
    pub fetcher_stall_timeout: DurationMs,
    /// The launcher binary, and the arguments that precede the launcher's own.
    pub launcher_program: PathBuf,
    pub launcher_arguments: Vec<String>,
    pub collection: CollectionPolicy,
    pub health: Health,
    /// How long unused images are kept (`--image_gc_delay`).
    pub image_gc_delay: DurationMs,
    /// The policy for deleting images when disk space is low (`--image_gc_config`).
    pub image_gc: Option<ImageGc>,
    pub tools: Tools,
    pub secrets: Resolver,
}

impl Settings {
    /// Returns the parent of all run directories.
    pub fn containers_dir(&self) -> PathBuf {
        self.work_dir.join("containers")
    }

    /// Returns the directory for the secret files of a plain container. It is outside the sandbox,
    /// which operators can browse and which outlives the container.
    pub fn secrets_dir(&self, container: &str) -> PathBuf {
        self.work_dir.join("secrets").join(container)
    }

    /// Returns the file of a team's PID namespace. `None` is the default team.
    pub fn team_file(&self, team: Option<&str>) -> PathBuf {
        let name = team.unwrap_or(caprock_model::team::DEFAULT);
        let name = name.replace('%', "%25").replace('/', "%2F");
        self.work_dir.join("teams").join(name + ".json")
    }
}

/// When sandboxes are garbage-collected.
#[derive(Debug, Clone, Copy)]
pub struct CollectionPolicy {
    /// How long sandboxes are kept (`--gc_delay`).
    pub delay: DurationMs,
    /// The interval between disk usage checks (`--disk_watch_interval`).
    pub disk_watch_interval: DurationMs,
    /// The fraction of the disk to keep free (`--gc_disk_headroom`).
    pub disk_headroom: f64,
    /// The thresholds of the conditions `disk_pressure` and `inode_pressure`.
    pub min_free_disk: Threshold,
    pub min_free_inodes: Threshold,
}

impl CollectionPolicy {
    /// Returns what the disk of a directory lacks for its conditions to clear.
    pub fn lack_of_minimum(&self, dir: &Path) -> Space {
        lack(dir, |total| self.minimum(total))
    }

    /// Returns what must be free on the disk of a directory for its conditions to clear, and what
    /// is free.
    pub fn minimum_and_free(&self, dir: &Path) -> Option<(Space, Space)> {
        total_and_free(dir).map(|(total, free)| (self.minimum(total), free))
    }

    /// Returns what the disk of a directory lacks to have its headroom as well.
    pub fn lack_of_headroom(&self, dir: &Path) -> Space {
        lack(dir, |total| {
            let (share, least) = (
                |of| (of as f64 * self.disk_headroom) as u64,
                self.minimum(total),
            );
            Space {
                bytes: share(total.bytes).max(least.bytes),
                inodes: share(total.inodes).max(least.inodes),
            }
        })
    }

    fn minimum(&self, total: Space) -> Space {
        Space {
            bytes: self.min_free_disk.levels(total.bytes).1,
            inodes: self.min_free_inodes.levels(total.inodes).1,
        }
    }

    /// Returns the age from which a sandbox may be deleted at the current disk usage.
    pub fn age_limit(&self, work_dir: &Path) -> DurationMs {
        if !self.lack_of_minimum(work_dir).is_zero() {
            return DurationMs::ZERO;
        }
        match self.lack_of_headroom(work_dir).is_zero() {
            true => self.delay,
            false => self.delay.min(YOUNG_FOR),
        }
    }
}

/// Returns what a disk lacks, given what should be free of its total. Nothing is deleted for a disk
/// that cannot be measured.
fn lack(dir: &Path, wanted: impl FnOnce(Space) -> Space) -> Space {
    total_and_free(dir).map_or_else(Space::default, |(total, free)| wanted(total).minus(free))
}

fn total_and_free(dir: &Path) -> Option<(Space, Space)> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    let space = |blocks: u64, inodes| Space {
        bytes: blocks.saturating_mul(disk.f_frsize),
        inodes,
    };
    Some((
        space(disk.f_blocks, disk.f_files),
        space(disk.f_bavail, disk.f_favail),
    ))
}

/// Returns the used fraction of the blocks or of the inodes of a file system, whichever is higher.
pub(super) fn disk_usage(path: &Path) -> io::Result<f64> {
    let stat = rustix::fs::statvfs(path)?;
    // File systems without a fixed number of inodes, such as btrfs, report a total of 0.
    let used = |free: u64, total: u64| match total {
        0 => 0.0,
        _ => 1.0 - free as f64 / total as f64,
    };
    Ok(used(stat.f_bavail, stat.f_blocks).max(used(stat.f_favail, stat.f_files)))
}

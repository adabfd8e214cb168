//! Frees what it can on a disk that is too full, and then finds out which containers use it. The
//! state machine decides what happens next.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use caprock_agent_core::Input;
use caprock_agent_core::collection::Space;
use caprock_agent_core::shortage::{Scarce, Shortage, Supply};
use caprock_model::ContainerId;
use rustix::fs::{StatVfs, statvfs};

use super::disk;
use super::state::Containerizer;
use crate::container::run_dir::RunDir;
use crate::processes::{self, Process};

impl Containerizer {
    /// Deletes what is expendable. The inbox receives `DiskSurveyed`.
    pub fn free_disk_space(&self) {
        let this = self.clone();
        tokio::spawn(async move {
            let largest_ended = this.shared.collector.free_expendable().await;
            let surveyor = this.clone();
            let survey = tokio::task::spawn_blocking(move || surveyor.survey(largest_ended));
            // Awaiting the task fails only during shutdown.
            let shortages = survey.await.unwrap_or_default();
            this.notify(Input::DiskSurveyed(shortages)).await;
        });
    }

    /// Deletes as many sandboxes of any age as bring the disk back above its threshold.
    pub fn delete_young_sandboxes(&self) {
        self.shared.collector.free_young();
    }

    fn survey(&self, largest_ended: Space) -> Vec<Shortage> {
        let settings = self.settings();
        let lack = settings.collection.lack_of_minimum(&settings.work_dir);
        let Some(disk) = statvfs(&settings.work_dir).ok().filter(|_| !lack.is_zero()) else {
            return Vec::new();
        };
        let volumes_dir = settings.work_dir.join("volumes");
        let used = self.used_by_executors(&disk, |run| {
            let mut volumes = disk::volumes_of(run);
            volumes.retain(|volume| volume.starts_with(&volumes_dir));
            volumes
        });
        let space = |blocks: u64, inodes| Space {
            bytes: blocks.saturating_mul(disk.f_frsize),
            inodes,
        };
        let total = space(disk.f_blocks, disk.f_files);
        let shortage = |of, part: fn(Space) -> u64| Shortage {
            of,
            supply: match of {
                // A megabyte of `disk` is exactly that, whatever the size of the disk is.
                Scarce::Bytes => Supply {
                    total: 1 << 20,
                    megabytes: 1,
                },
                _ => Supply {
                    total: total.inodes,
                    megabytes: total.bytes >> 20,
                },
            },
            free: part(space(disk.f_bavail, disk.f_favail)),
            lack: part(lack),
            used: used
                .iter()
                .map(|(id, it)| (id.clone(), part(*it)))
                .collect(),
            largest_ended: part(largest_ended),
        };
        let both = [
            shortage(Scarce::Bytes, |it| it.bytes),
            shortage(Scarce::Inodes, |it| it.inodes),
        ];
        both.into_iter().filter(|it| it.lack > 0).collect()
    }

    /// Measures all containers, also those without a `disk` resource and those that still download.
    /// `more` returns further directories that count for a container.
    pub(super) fn used_by_executors(
        &self,
        work_disk: &StatVfs,
        more: impl Fn(&RunDir) -> Vec<PathBuf>,
    ) -> BTreeMap<ContainerId, Space> {
        let all = processes::all();
        let mut used = BTreeMap::new();
        for (owner, members) in self.by_sandbox(|_| true) {
            let run = self.run_dir(&owner);
            let runs: Vec<_> = members.iter().map(|one| self.run_dir(one)).collect();
            let mut roots = more(&run);
            roots.extend(runs.iter().chain([&run]).map(|it| it.path().to_owned()));
            roots.extend(run.sandbox());
            // What cannot be read is left out, so a task is never charged for more than it has.
            let (mut space, _) = disk::measure(roots.into_iter());
            let launchers = runs.iter().filter_map(|it| Some(it.processes()?.launcher));
            let below = launchers.flat_map(|launcher| processes::descendants(&all, launcher));
            let deleted = deleted_files(below, work_disk);
            space.bytes += deleted.bytes;
            space.inodes += deleted.inodes;
            used.insert(owner, space);
        }
        used
    }
}

/// Measures the deleted files on a disk that these processes keep open, such as temporary files.
fn deleted_files(processes: impl Iterator<Item = Process>, disk: &StatVfs) -> Space {
    // An overlay has a device number of its own, but the size of the disk that it writes to.
    let size = |it: &StatVfs| (it.f_blocks, it.f_frsize);
    let is_on_disk = |path: &Path| statvfs(path).is_ok_and(|it| size(&it) == size(disk));
    let is_deleted = |path: &Path| {
        let target = fs::read_link(path);
        target.is_ok_and(|it| it.to_string_lossy().ends_with(" (deleted)"))
    };
    // Processes exit and close files at any time, so errors are skipped.
    let listings = processes.filter_map(|it| fs::read_dir(format!("/proc/{}/fd", it.pid)).ok());
    let paths = listings.flatten().flatten().map(|entry| entry.path());
    let paths = paths.filter(|path| is_deleted(path) && is_on_disk(path));
    let (mut space, mut counted) = (Space::default(), BTreeSet::new());
    for file in paths.filter_map(|path| fs::metadata(path).ok()) {
        if file.nlink() == 0 && counted.insert((file.dev(), file.ino())) {
            space.bytes += file.blocks() * 512;
            space.inodes += 1;
        }
    }
    space
}

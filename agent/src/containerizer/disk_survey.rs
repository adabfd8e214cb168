//! Frees what the agent owns on a disk that is too full, and then finds out which containers use
//! it. The state machine decides what happens next.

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
use crate::container::members;
use crate::container::run_dir::RunDir;
use crate::logs::Rotation;
use crate::logs::kept::{self, Log};
use crate::processes::{self, Process};

impl Containerizer {
    /// Deletes what is expendable. The inbox receives `DiskSurveyed`.
    pub fn free_disk_space(&self, stopped: Vec<ContainerId>) {
        let this = self.clone();
        tokio::spawn(async move {
            this.shared.collector.free_expendable(stopped).await;
            let surveyor = this.clone();
            let survey = tokio::task::spawn_blocking(move || surveyor.survey());
            // Awaiting the task fails only during shutdown.
            let shortages = survey.await.unwrap_or_default();
            this.notify(Input::DiskSurveyed(shortages)).await;
        });
    }

    /// Deletes as many sandboxes of any age as bring the disk back above its threshold.
    pub fn delete_young_sandboxes(&self) {
        self.shared.collector.free_young();
    }

    fn survey(&self) -> Vec<Shortage> {
        if let lack @ 1.. = self.lack_of_space().bytes {
            kept::free(self.kept_logs().into_values().flatten().collect(), lack);
        }
        if self.lack_of_space().is_zero() {
            return Vec::new();
        }
        self.measure_users()
    }

    fn lack_of_space(&self) -> Space {
        let settings = self.settings();
        settings.collection.lack_of_minimum(&settings.work_dir)
    }

    /// Returns the logs under rotation in each running sandbox, for which the agent is responsible.
    fn kept_logs(&self) -> BTreeMap<ContainerId, Vec<Log>> {
        let of_member = |owner: &ContainerId, member: &ContainerId| {
            let (sandbox, run) = (self.run_dir(owner).sandbox()?, self.run_dir(member));
            let (info, bundle) = (run.read_spec().ok()?, run.bundle().ok()?);
            let options = bundle.map(|it| it.bundle.container.log);
            // Without rotation, the operator or the task has chosen to keep all output.
            Rotation::with_options(info.log_rotation, options.unwrap_or_default())?;
            kept::find(&sandbox, info.directory.strip_prefix(&sandbox).ok()?).ok()
        };
        let sandboxes = self.by_sandbox(|_| true).into_iter();
        let logs = sandboxes.map(|(owner, members)| {
            let logs = members.iter().filter_map(|it| of_member(&owner, it));
            (owner.clone(), logs.flatten().collect())
        });
        logs.collect()
    }

    fn measure_users(&self) -> Vec<Shortage> {
        let work_dir = &self.settings().work_dir;
        let Ok(disk) = statvfs(work_dir) else {
            return Vec::new();
        };
        // Logs grow and are rotated meanwhile, so the larger of two sizes is left out.
        let earlier = self.kept_logs();
        let mut used = self.used_by_executors(&disk);
        let later = self.kept_logs();
        let mut volumes = BTreeMap::new();
        for (id, space) in &mut used {
            let size = |logs: &Vec<Log>| logs.iter().map(|it| it.bytes).sum::<u64>();
            let logs = earlier.get(id).map(size).max(later.get(id).map(size));
            space.bytes = space.bytes.saturating_sub(logs.unwrap_or_default());
            let dirs = disk::volumes_of(&self.run_dir(id)).into_iter();
            let dirs = dirs.filter(|it| it.starts_with(work_dir.join("volumes")));
            volumes.insert(id.clone(), disk::measure(dirs).0);
        }
        // This comes last, so that no task is stopped for a shortage that has ended meanwhile.
        let lack = self.lack_of_space();
        let parts = |all: &BTreeMap<ContainerId, Space>, part: fn(Space) -> u64| {
            all.iter().map(|(id, it)| (id.clone(), part(*it))).collect()
        };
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
            used: parts(&used, part),
            volumes: parts(&volumes, part),
        };
        vec![
            shortage(Scarce::Bytes, |it| it.bytes),
            shortage(Scarce::Inodes, |it| it.inodes),
        ]
    }

    /// Measures all containers, also those without a `disk` resource and those that still download.
    pub(super) fn used_by_executors(&self, work_disk: &StatVfs) -> BTreeMap<ContainerId, Space> {
        let all = processes::all();
        let mut used = BTreeMap::new();
        for (owner, members) in self.by_sandbox(|_| true) {
            let run = self.run_dir(&owner);
            let runs: Vec<_> = members.iter().map(|one| self.run_dir(one)).collect();
            let roots = runs.iter().chain([&run]).map(|it| it.path().to_owned());
            // What cannot be read is left out, so a task is never charged for more than it has.
            let (space, _) = disk::measure(roots.chain(run.sandbox()));
            let below = runs.iter().flat_map(|run| {
                let own = processes_of(run, &all).into_iter().map(|it| it.pid);
                own.chain(members::with_checks_and_sessions(run))
            });
            used.insert(
                owner,
                space.plus(deleted_files(&below.collect(), work_disk)),
            );
        }
        used
    }
}

/// Returns the processes of a container, which has none before it starts and after it exits.
fn processes_of(run: &RunDir, all: &BTreeMap<u32, Process>) -> Vec<Process> {
    let below = run
        .processes()
        .map(|it| processes::descendants(all, it.launcher));
    let orphans = run
        .read_spec()
        .and_then(|info| members::orphans(run, &info));
    below.into_iter().chain(orphans).flatten().collect()
}

/// Measures the deleted files on a disk that these processes keep open, such as temporary files.
fn deleted_files(pids: &BTreeSet<u32>, disk: &StatVfs) -> Space {
    // An overlay has a device number of its own, but the size of the disk that it writes to.
    let size = |it: &StatVfs| (it.f_blocks, it.f_frsize);
    let is_on_disk = |path: &Path| statvfs(path).is_ok_and(|it| size(&it) == size(disk));
    let is_deleted = |path: &Path| {
        let target = fs::read_link(path);
        target.is_ok_and(|it| it.to_string_lossy().ends_with(" (deleted)"))
    };
    // Processes exit and close files at any time, so errors are skipped.
    let listings = pids
        .iter()
        .filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
    let paths = listings.flatten().flatten().map(|entry| entry.path());
    let paths = paths.filter(|path| is_deleted(path) && is_on_disk(path));
    let (mut space, mut counted) = (Space::default(), BTreeSet::new());
    let both = |path: PathBuf| Some((path.symlink_metadata().ok()?, path.metadata().ok()?));
    for (link, file) in paths.filter_map(both) {
        // The link has the user of the process and the mode of the descriptor. A task is not
        // charged for a file of another user that it only reads, such as a rotated log.
        let is_own = link.mode() & 0o200 != 0 || link.uid() == file.uid();
        if is_own && file.nlink() == 0 && counted.insert((file.dev(), file.ino())) {
            space.bytes += file.blocks() * 512;
            space.inodes += 1;
        }
    }
    space
}

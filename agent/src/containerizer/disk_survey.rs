//! Frees what it can on a disk that is too full, and then finds out which containers use it. The
//! state machine compares that with an earlier measurement, and decides what happens next.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use caprock_agent_core::Input;
use caprock_agent_core::collection::Space;
use caprock_agent_core::shortage::{Scarce, Shortage, Supply};
use caprock_model::ContainerId;
use rustix::fs::{StatVfs, statvfs};

use super::outside_writes::{OutsideWrites, Task};
use super::state::Containerizer;
use super::{disk, disk_baseline};
use crate::container::members;
use crate::container::run_dir::RunDir;
use crate::logs::kept::Kept;
use crate::processes::{self, Process};

/// How often the free space is compared with that of the last measurement.
const GROWTH_INTERVAL: Duration = Duration::from_millis(500);
/// Containers are measured again when it has changed by this part of the distance to a shortage,
/// so that growth which the state machine has not seen is too small to be taken for the cause.
const GROWTH_PART: u64 = 8;
/// A measurement reads every directory, so a pause of this many times its duration follows.
const PAUSE_FACTOR: u32 = 10;
/// Growth and deletions can cancel out, so a measurement expires after this many pauses.
const PAUSES_MAX: u32 = 120;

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

    /// Reports the last measurement of the previous agent. This must precede the first survey.
    pub(super) async fn restore_baseline(&self) {
        if let Some(measured) = disk_baseline::load(&self.settings().work_dir) {
            self.notify(Input::DiskMeasured(measured)).await;
        }
    }

    /// Measures the containers before there is a shortage. Never returns.
    pub(super) async fn watch_growth(self) {
        let (mut last, mut expires) = (None::<Space>, Instant::now());
        loop {
            let (this, started) = (self.clone(), Instant::now());
            let measure = move || {
                let room = this.settings().collection.room(&this.settings().work_dir);
                let differs = |a: u64, b: u64| a.abs_diff(b) > a.min(b) / GROWTH_PART;
                let is_due = last.is_none_or(|last| {
                    differs(last.bytes, room.bytes)
                        || differs(last.inodes, room.inodes)
                        || started >= expires
                });
                let measured = is_due.then(|| this.measure_users(Space::default()))?;
                disk_baseline::store(&this.settings().work_dir, &measured);
                Some((room, measured))
            };
            let mut pause = GROWTH_INTERVAL;
            // Awaiting the task fails only during shutdown.
            if let Ok(Some((room, measured))) = tokio::task::spawn_blocking(measure).await {
                pause = pause.max(started.elapsed() * PAUSE_FACTOR);
                (last, expires) = (Some(room), started + pause * PAUSES_MAX);
                self.notify(Input::DiskMeasured(measured)).await;
            }
            tokio::time::sleep(pause).await;
        }
    }

    fn survey(&self, largest_ended: Space) -> Vec<Shortage> {
        self.delete_rotated_logs();
        if self.lack_of_space().is_zero() {
            return Vec::new();
        }
        disk_baseline::remove(&self.settings().work_dir);
        self.measure_users(largest_ended)
    }

    fn lack_of_space(&self) -> Space {
        let settings = self.settings();
        settings.collection.lack_of_minimum(&settings.work_dir)
    }

    /// Deletes as many rotated logs of running containers as the disk needs, the oldest first.
    fn delete_rotated_logs(&self) {
        let (lack, mut freed_bytes) = (self.lack_of_space().bytes, 0);
        if lack == 0 {
            return;
        }
        let mut files = Vec::new();
        for (owner, members) in self.by_sandbox(|_| true) {
            for (sandbox, kept) in self.logs_of(&owner, &members) {
                files.extend(kept.rotated.into_iter().map(|it| (it, sandbox.clone())));
            }
        }
        files.sort();
        for (file, sandbox) in files {
            match caprock_process::tree::remove_below(&sandbox, &file.path) {
                Ok(()) => freed_bytes += file.bytes,
                Err(error) => tracing::warn!(%error, "cannot delete a rotated log"),
            }
            if freed_bytes >= lack {
                break;
            }
        }
        if freed_bytes > 0 {
            tracing::warn!(freed_bytes, "disk is low; deleted rotated logs");
        }
    }

    /// Returns the logs of the containers that have started in a sandbox, each with that sandbox.
    fn logs_of(&self, owner: &ContainerId, members: &[ContainerId]) -> Vec<(PathBuf, Kept)> {
        let of_member = |member| {
            let sandbox = self.run_dir(owner).sandbox()?;
            let info = self.run_dir(member).read_spec().ok()?;
            let inner = info.directory.strip_prefix(&sandbox).ok()?;
            let kept = Kept::find(&sandbox, inner, info.log_rotation).ok()?;
            Some((sandbox, kept))
        };
        members.iter().filter_map(of_member).collect()
    }

    /// Returns the size of the logs in each sandbox, for which the agent is responsible.
    fn log_bytes(&self) -> BTreeMap<ContainerId, u64> {
        let sizes = self
            .by_sandbox(|_| true)
            .into_iter()
            .map(|(owner, members)| {
                let logs = self.logs_of(&owner, &members);
                (owner, logs.iter().map(|(_, kept)| kept.bytes()).sum())
            });
        sizes.collect()
    }

    /// Measures what would stay if a container were stopped: its volumes, and what it has written
    /// outside the work directory during this shortage.
    fn measure_lasting(&self) -> BTreeMap<ContainerId, Space> {
        let (work_dir, all) = (&self.settings().work_dir, processes::all());
        let mut tasks: BTreeMap<ContainerId, Task> = BTreeMap::new();
        for (owner, members) in self.by_sandbox(|_| true) {
            let task = tasks.entry(owner).or_default();
            for run in members.iter().map(|one| self.run_dir(one)) {
                task.pids
                    .extend(processes_of(&run, &all).iter().map(|it| it.pid));
                let bundle = run.bundle().into_iter().flatten();
                task.mounts
                    .extend(bundle.flat_map(|it| it.bundle.container.mounts));
            }
        }
        let outside = self.shared.outside_writes.lock();
        let mut outside = outside.unwrap_or_else(PoisonError::into_inner);
        let mut lasting = BTreeMap::new();
        match self.lack_of_space().is_zero() {
            true => *outside = OutsideWrites::default(),
            false => lasting = outside.survey(work_dir, &tasks, all.into_keys()),
        }
        drop(outside);
        for owner in tasks.into_keys() {
            let volumes = disk::volumes_of(&self.run_dir(&owner)).into_iter();
            let volumes = volumes.filter(|it| it.starts_with(work_dir.join("volumes")));
            let space = lasting.entry(owner).or_default();
            *space = space.plus(disk::measure(volumes).0);
        }
        lasting
    }

    fn measure_users(&self, largest_ended: Space) -> Vec<Shortage> {
        let Ok(disk) = statvfs(&self.settings().work_dir) else {
            return Vec::new();
        };
        // Logs grow and are rotated meanwhile, so the larger of two sizes is left out.
        let (earlier, mut used, later) = (
            self.log_bytes(),
            self.used_by_executors(&disk),
            self.log_bytes(),
        );
        let lasting = self.measure_lasting();
        for (id, space) in &mut used {
            let logs = earlier.get(id).max(later.get(id)).copied();
            space.bytes = space.bytes.saturating_sub(logs.unwrap_or_default());
            *space = space.plus(lasting.get(id).copied().unwrap_or_default());
        }
        // This comes last, so that a measurement without a lack includes no growth that causes one.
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
            lasting: parts(&lasting, part),
            largest_ended: part(largest_ended),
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
        // The link has the user of the process and the mode of the descriptor. A task has not grown
        // by a file of another user that it only reads, such as a log that was rotated away.
        let is_own = link.mode() & 0o200 != 0 || link.uid() == file.uid();
        if is_own && file.nlink() == 0 && counted.insert((file.dev(), file.ino())) {
            space.bytes += file.blocks() * 512;
            space.inodes += 1;
        }
    }
    space
}

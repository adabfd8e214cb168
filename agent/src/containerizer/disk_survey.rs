//! Frees what the agent owns on a disk that is too full, and then finds out which containers use
//! it. The state machine decides what happens next. To show what has caused a shortage, the disk is
//! also measured a few times while it fills.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use caprock_agent_core::Input;
use caprock_agent_core::collection::Space;
use caprock_agent_core::shortage::remedy::is_baseline_outdated;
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

/// The interval at which the free space is compared with that of the last baseline.
const BASELINE_INTERVAL: Duration = Duration::from_secs(1);
/// A baseline reads every sandbox, so the next one waits for this many times its duration.
const BASELINE_PAUSE_FACTOR: u32 = 10;

/// When the next baseline is due.
#[derive(Debug, Clone, Copy)]
struct Baselines {
    /// What was free at the last one, unless the disk has been short since.
    free: Option<Space>,
    /// This is `None` before the first one.
    not_before: Option<Instant>,
}

impl Containerizer {
    /// Deletes what is expendable, and then logs of the containers in `logs`. The inbox receives
    /// `DiskSurveyed`.
    pub fn free_disk_space(&self, stopped: Vec<ContainerId>, logs: Vec<ContainerId>) {
        let this = self.clone();
        tokio::spawn(async move {
            this.shared.collector.free_expendable(stopped).await;
            let surveyor = this.clone();
            let survey = tokio::task::spawn_blocking(move || surveyor.survey(&logs));
            // Awaiting the task fails only during shutdown.
            let shortages = survey.await.unwrap_or_default();
            this.notify(Input::DiskSurveyed(shortages)).await;
        });
    }

    /// Deletes sandboxes of any age, if that brings the disk back above its threshold.
    pub fn delete_young_sandboxes(&self) {
        self.shared.collector.free_young();
    }

    /// Sends `DiskMeasured` whenever the last baseline is outdated. This also keeps one thread of
    /// the blocking pool alive, which launches need on a machine that cannot start another.
    pub async fn watch_baseline(&self) {
        let mut baselines = Baselines {
            free: None,
            not_before: None,
        };
        loop {
            let (this, mut next) = (self.clone(), baselines);
            let measure = move || (this.measure_baseline(&mut next), next);
            // Awaiting the task fails only during shutdown.
            if let Ok((measured, next)) = tokio::task::spawn_blocking(measure).await {
                baselines = next;
                if let Some(measured) = measured {
                    self.notify(Input::DiskMeasured(measured)).await;
                }
            }
            tokio::time::sleep(BASELINE_INTERVAL).await;
        }
    }

    fn measure_baseline(&self, baselines: &mut Baselines) -> Option<Vec<Shortage>> {
        let (settings, began) = (self.settings(), Instant::now());
        let (wanted, free) = settings.collection.minimum_and_free(&settings.work_dir)?;
        let is_short = !wanted.minus(free).is_zero();
        baselines.free = baselines.free.filter(|_| !is_short);
        let is_outdated = baselines.free.is_none_or(|before| {
            let (before, now) = (before.minus(wanted), free.minus(wanted));
            is_baseline_outdated(before.bytes, now.bytes, wanted.bytes)
                || is_baseline_outdated(before.inodes, now.inodes, wanted.inodes)
        });
        let is_due = |at: Instant| at <= began && is_outdated && !is_short;
        if !baselines.not_before.is_none_or(is_due) {
            return None;
        }
        let measured = self.measure_users(&BTreeMap::new());
        self.shared.collector.note_baseline();
        baselines.free = Some(free);
        baselines.not_before = Some(Instant::now() + began.elapsed() * BASELINE_PAUSE_FACTOR);
        Some(measured)
    }

    fn survey(&self, owners: &[ContainerId]) -> Vec<Shortage> {
        if !owners.is_empty() {
            let mut logs = self.kept_logs();
            logs.retain(|owner, _| owners.contains(owner));
            let logs = logs.into_values().flatten().collect();
            kept::free(logs, self.lack_of_space().bytes);
        }
        if self.lack_of_space().is_zero() {
            return Vec::new();
        }
        self.measure_users(&self.shared.collector.finished_since_baseline())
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

    fn measure_users(&self, finished: &BTreeMap<ContainerId, Space>) -> Vec<Shortage> {
        let (work_dir, policy) = (&self.settings().work_dir, self.settings().collection);
        let levels = policy.minimum_and_free(work_dir);
        let (Ok(disk), Some((wanted, free_before))) = (statvfs(work_dir), levels) else {
            return Vec::new();
        };
        // Logs grow and are rotated meanwhile, so the larger of two sizes is left out.
        let earlier = self.kept_logs();
        let mut used = self.used_by_executors(&disk);
        let later = self.kept_logs();
        let (mut volumes, mut expendable) = (BTreeMap::new(), BTreeMap::new());
        for (id, space) in &mut used {
            let size = |logs: &Vec<Log>| logs.iter().map(|it| it.bytes).sum::<u64>();
            let logs = earlier.get(id).map(size).max(later.get(id).map(size));
            space.bytes = space.bytes.saturating_sub(logs.unwrap_or_default());
            let logs = later.get(id).into_iter().flatten();
            let bytes = logs
                .filter(|it| it.is_expendable())
                .map(|it| it.bytes)
                .sum();
            expendable.insert(id.clone(), Space { bytes, inodes: 0 });
            let dirs = disk::volumes_of(&self.run_dir(id)).into_iter();
            let dirs = dirs.filter(|it| it.starts_with(work_dir.join("volumes")));
            volumes.insert(id.clone(), disk::measure(dirs).0);
        }
        // The larger of two amounts counts. No task is then stopped for a shortage that has ended
        // meanwhile, and what a task writes after it was measured is not taken for another cause.
        let freed = policy
            .minimum_and_free(work_dir)
            .map(|it| it.1.minus(free_before));
        let free = free_before.plus(freed.unwrap_or_default());
        let parts = |all: &BTreeMap<ContainerId, Space>, part: fn(Space) -> u64| {
            all.iter().map(|(id, it)| (id.clone(), part(*it))).collect()
        };
        let total_bytes = disk.f_blocks.saturating_mul(disk.f_frsize);
        let shortage = |of, part: fn(Space) -> u64| Shortage {
            of,
            supply: match of {
                // A megabyte of `disk` is exactly that, whatever the size of the disk is.
                Scarce::Bytes => Supply {
                    total: 1 << 20,
                    megabytes: 1,
                },
                _ => Supply {
                    total: disk.f_files,
                    megabytes: total_bytes >> 20,
                },
            },
            free: part(free),
            lack: part(wanted.minus(free)),
            used: parts(&used, part),
            logs: parts(&expendable, part),
            volumes: parts(&volumes, part),
            finished: parts(finished, part),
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

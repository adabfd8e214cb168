//! Attributes to tasks the growth of files that are on the agent's disk, but outside its work
//! directory, such as in a home directory. The kernel does not record who has written a file, so
//! this compares successive surveys of a shortage. Growth that is in doubt counts for no task.
//!
//! Processes exit and files disappear at any time, so whatever cannot be read is skipped.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use caprock_agent_core::collection::Space;
use caprock_model::ContainerId;
use caprock_runtime::Mount;
use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, makedev, statx};
use rustix::time::{ClockId, clock_gettime};

/// A survey reads this many directory entries for each task, those near the top first.
const ENTRIES_MAX: usize = 20_000;

/// The running containers of one sandbox.
#[derive(Debug, Default)]
pub(super) struct Task {
    pub pids: Vec<u32>,
    pub mounts: Vec<Mount>,
}

/// What the surveys of the current shortage have found.
#[derive(Debug, Default)]
pub(super) struct OutsideWrites {
    /// The start of the last survey, in the form of a file's timestamp.
    surveyed_at: Option<(i64, i64)>,
    /// The size of each file by its inode, and the growth that a task has caused.
    files: BTreeMap<u64, (u64, Option<(ContainerId, Space)>)>,
    activity: BTreeMap<ContainerId, Activity>,
    /// The most that each task has written between two surveys.
    peak_output: BTreeMap<ContainerId, u64>,
}

/// Counters of a task's processes, which include the children that they have waited for.
#[derive(Debug, Clone, Copy, Default)]
struct Activity {
    written_bytes: u64,
    /// All writes, including those to pipes and to tmpfs.
    output_bytes: u64,
    /// This changes whenever a script has run a command.
    faults_of_children: u64,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    inode: u64,
    is_directory: bool,
    bytes: u64,
    uid: u32,
    created: Option<(i64, i64)>,
}

/// The file system of the work directory.
struct Disk {
    device: u64,
    work_dir: PathBuf,
    work_inode: u64,
}

impl OutsideWrites {
    /// Returns what each task has added since the first survey. `all` are the machine's processes.
    pub fn survey(
        &mut self,
        work_dir: &Path,
        tasks: &BTreeMap<ContainerId, Task>,
        all: impl Iterator<Item = u32>,
    ) -> BTreeMap<ContainerId, Space> {
        let Some(disk) = Disk::of(work_dir) else {
            return BTreeMap::new();
        };
        let now = clock_gettime(ClockId::RealtimeCoarse);
        let open: BTreeMap<_, _> = all.map(|pid| (pid, disk.open_for_writing(pid))).collect();
        let mut holders: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        for (pid, files) in &open {
            for (_, file) in files {
                holders.entry(file.inode).or_default().push(*pid);
            }
        }
        let mut found: BTreeMap<u64, (Entry, BTreeSet<&ContainerId>)> = BTreeMap::new();
        for (id, task) in tasks {
            for file in disk.files_near(task, &open) {
                let entry = found.entry(file.inode).or_insert((file, BTreeSet::new()));
                entry.1.insert(id);
            }
        }
        let activity = tasks
            .iter()
            .map(|(id, task)| (id.clone(), Activity::of(task)));
        let next = Self {
            surveyed_at: Some((now.tv_sec, now.tv_nsec)),
            files: BTreeMap::new(),
            activity: activity.collect(),
            peak_output: std::mem::take(&mut self.peak_output),
        };
        let mut last = std::mem::replace(self, next);
        for id in tasks.keys().filter(|_| last.surveyed_at.is_some()) {
            let output = self.output_since(&last, id);
            let peak = self.peak_output.entry(id.clone()).or_default();
            *peak = output.max(*peak);
        }
        let mut added: BTreeMap<ContainerId, Space> = BTreeMap::new();
        for (inode, (file, near)) in found {
            let is_new = last.surveyed_at.is_some_and(|at| file.created >= Some(at));
            let (before, mut credit, inodes) = match last.files.remove(&inode) {
                Some((bytes, credit)) => (bytes, credit, 0),
                None if is_new => (0, None, 1),
                None => (file.bytes, None, 0),
            };
            let bytes = file.bytes.saturating_sub(before);
            let mut near = near.into_iter();
            let writer = match holders.get(&inode) {
                _ if bytes + inodes == 0 => None,
                Some(pids) => near
                    .find(|id| pids.iter().all(|it| tasks[*id].pids.contains(it)))
                    .filter(|id| !self.is_other_writer_likely(&last, id, bytes)),
                None => self.only_active(&last, near, bytes),
            };
            if let Some(id) = writer {
                let own = credit.filter(|(earlier, _)| earlier == id);
                let own = own.map(|(_, space)| space).unwrap_or_default();
                credit = Some((id.clone(), own.plus(Space { bytes, inodes })));
            }
            if let Some((id, space)) = &mut credit {
                space.bytes = space.bytes.min(file.bytes);
                let total = added.entry(id.clone()).or_default();
                *total = total.plus(*space);
            }
            self.files.insert(inode, (file.bytes, credit));
        }
        added
    }

    /// Returns what a task has written since the last survey.
    fn output_since(&self, last: &Self, id: &ContainerId) -> u64 {
        let output = |survey: &Self| survey.activity.get(id).map_or(0, |it| it.output_bytes);
        output(self).saturating_sub(output(last))
    }

    /// Returns whether a task that holds a file open has written too little for its growth, while
    /// another one writes enough, as with a shared log. Counters can be a survey ahead of files.
    fn is_other_writer_likely(&self, last: &Self, holder: &ContainerId, bytes: u64) -> bool {
        let mut others = self.peak_output.iter().filter(|(id, _)| *id != holder);
        self.output_since(last, holder) <= bytes / 2 && others.any(|(_, peak)| *peak > bytes / 2)
    }

    /// Returns the task that can have added so many bytes to a file that is closed again: the one
    /// that has written most, if that is enough, or else the only one that has run commands.
    fn only_active<'a>(
        &self,
        last: &Self,
        near: impl Iterator<Item = &'a ContainerId>,
        bytes: u64,
    ) -> Option<&'a ContainerId> {
        let changes = Vec::from_iter(near.filter_map(|id| {
            let (before, now) = (last.activity.get(id)?, self.activity.get(id)?);
            let written = now.written_bytes.saturating_sub(before.written_bytes);
            Some((
                written,
                now.faults_of_children != before.faults_of_children,
                id,
            ))
        }));
        let writer = changes
            .iter()
            .max()
            .filter(|(written, ..)| *written > bytes / 2);
        let mut scripts = changes.iter().filter(|(_, has_run, _)| *has_run);
        let script = scripts.next().filter(|_| scripts.next().is_none());
        writer.or(script).map(|(.., id)| *id)
    }
}

impl Activity {
    fn of(task: &Task) -> Self {
        let mut sum = Self::default();
        for process in task.processes() {
            if let Ok(io) = process.io() {
                sum.written_bytes += io.write_bytes;
                sum.output_bytes += io.wchar.max(io.write_bytes);
            }
            sum.faults_of_children += process.stat().map_or(0, |it| it.cminflt);
        }
        sum
    }
}

impl Task {
    fn processes(&self) -> impl Iterator<Item = procfs::process::Process> {
        let open = |pid: &u32| procfs::process::Process::new((*pid).try_into().ok()?).ok();
        self.pids.iter().filter_map(open)
    }
}

impl Disk {
    fn of(work_dir: &Path) -> Option<Self> {
        let found = fs::metadata(work_dir).ok()?;
        Some(Self {
            device: found.dev(),
            work_dir: work_dir.canonicalize().ok()?,
            work_inode: found.ino(),
        })
    }

    /// Describes an entry if it is on this disk. It does not wait for a file server.
    fn entry(&self, path: &Path, flags: AtFlags) -> Option<Entry> {
        let flags = flags | AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT;
        let found = statx(
            CWD,
            path,
            flags,
            StatxFlags::BASIC_STATS | StatxFlags::BTIME,
        )
        .ok()?;
        let has_birth = found.stx_mask & StatxFlags::BTIME.bits() != 0;
        (makedev(found.stx_dev_major, found.stx_dev_minor) == self.device).then(|| Entry {
            inode: found.stx_ino,
            is_directory: FileType::from_raw_mode(found.stx_mode.into()) == FileType::Directory,
            bytes: found.stx_blocks * 512,
            uid: found.stx_uid,
            created: has_birth.then_some((found.stx_btime.tv_sec, found.stx_btime.tv_nsec.into())),
        })
    }

    /// Returns the files that a process has open for writing, each with its link in `/proc`.
    fn open_for_writing(&self, pid: u32) -> Vec<(PathBuf, Entry)> {
        let links = fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten()
            .flatten();
        links
            .filter(|link| link.metadata().is_ok_and(|it| it.mode() & 0o200 != 0))
            .filter_map(|link| Some((link.path(), self.entry(&link.path(), AtFlags::empty())?)))
            .collect()
    }

    /// Returns the host's path for a link in `/proc`, if that is outside the work directory.
    fn outside(&self, link: &Path, task: &Task) -> Option<PathBuf> {
        let (entry, inner) = (
            self.entry(link, AtFlags::empty())?,
            fs::read_link(link).ok()?,
        );
        let mounts = task.mounts.iter();
        let mounted =
            mounts.filter_map(|it| Some(it.source.join(inner.strip_prefix(&it.target).ok()?)));
        let path = mounted.chain([inner.clone()]).find(|path| {
            self.entry(path, AtFlags::SYMLINK_NOFOLLOW)
                .is_some_and(|it| it.inode == entry.inode)
        })?;
        (!path.starts_with(&self.work_dir)).then_some(path)
    }

    /// Returns the files that a task has open for writing, and those of its users below their
    /// directories, its working directories and its writable mounts.
    fn files_near(&self, task: &Task, open: &BTreeMap<u32, Vec<(PathBuf, Entry)>>) -> Vec<Entry> {
        let (mut files, mut queue) = (Vec::new(), VecDeque::new());
        for pid in &task.pids {
            queue.extend(self.outside(Path::new(&format!("/proc/{pid}/cwd")), task));
            for (link, file) in open.get(pid).into_iter().flatten() {
                if let Some(path) = self.outside(link, task) {
                    queue.extend(path.parent().map(Path::to_owned));
                    files.push(*file);
                }
            }
        }
        let writable = task.mounts.iter().filter(|it| !it.read_only);
        queue.extend(writable.map(|it| it.source.clone()));
        // Daemons change to the root directory, which says nothing about their files.
        queue.retain(|dir| dir.parent().is_some() && !dir.starts_with(&self.work_dir));
        let users: BTreeSet<u32> = task.processes().filter_map(|it| it.uid().ok()).collect();
        let (mut visited, mut left) = (BTreeSet::from([self.work_inode]), ENTRIES_MAX);
        while let Some(path) = queue.pop_front() {
            let Some(entry) = self.entry(&path, AtFlags::SYMLINK_NOFOLLOW) else {
                continue;
            };
            if entry.is_directory && left > 0 && visited.insert(entry.inode) {
                for child in fs::read_dir(path)
                    .into_iter()
                    .flatten()
                    .flatten()
                    .take(left)
                {
                    queue.push_back(child.path());
                    left -= 1;
                }
            } else if !entry.is_directory && users.contains(&entry.uid) {
                files.push(entry);
            }
        }
        files
    }
}

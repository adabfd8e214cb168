//! A cgroup in which a launcher runs one command after another. Creating and removing it takes as
//! long as a short command, and so does opening its files again.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::cgroup::Cgroup;
use crate::consumption::{self, KERNEL_MEMORY, MEMORY_STATISTICS, Memory};
use crate::controller::Controller;
use crate::detect::Version;
use crate::entrance::Entrance;
use crate::files::{self, named, value_of};

/// The longest file, `memory.stat`, has about a quarter of this size.
const READ_BYTES: usize = 8 << 10;
/// The number of links to a directory without subdirectories.
const LINKS_WITHOUT_CHILDREN: u64 = 2;
/// The most memory that a command may leave to the next one, for example in `/dev/shm`.
const HELD_BYTES_MAX: u64 = 1 << 20;
/// The same for caches, which the kernel drops when the next command needs the memory.
const CACHE_BYTES_MAX: u64 = 4 << 20;

/// The open files of a cgroup. Its counters start at the last [`Kept::reset`].
#[derive(Debug)]
pub struct Kept {
    inside: Entrance,
    outside: Entrance,
    /// This process's `oom_score_adj`, and its values inside and outside, if they differ.
    scores: Option<(Open, i32, i32)>,
    dirs: Vec<Open>,
    cpu: (Version, Open),
    statistics: (Version, Open),
    /// The memory that counts against the limit.
    charged: Open,
    kernel_memory: Option<Open>,
    oom_kills: Open,
    peak: Option<Open>,
    /// In v2, the peak can be reset only from Linux 6.12.
    can_reset_peak: bool,
    earlier_cpu_ns: AtomicU64,
    earlier_peak: AtomicU64,
    /// The highest resident memory of a process since the last reset, or 0 if that is unknown.
    resident: AtomicU64,
}

impl Kept {
    /// Opens a new cgroup whose limits are set. `home` is the cgroup of this process.
    pub fn open(group: &Cgroup, home: &Cgroup) -> io::Result<Self> {
        let dirs = group.process_dirs()?;
        let (cpu_version, cpu) = group.dir_with(Controller::CpuAccounting)?;
        let (version, memory) = group.dir_with(Controller::Memory)?;
        let (inside, outside) = (group.oom_score()?, home.oom_score()?);
        let score = (inside != outside).then(|| Open::writable("/proc/self/oom_score_adj".into()));
        let peak = memory.join(consumption::peak_file(version));
        // Root can also open a read-only file of a cgroup for writing, so only a write proves it.
        let resettable = Open::writable(peak.clone()).ok();
        let resettable = resettable.filter(|file| file.write("0").is_ok());
        let (oom_kills, charged) = match version {
            Version::V1 => ("memory.oom_control", "memory.usage_in_bytes"),
            Version::V2 => ("memory.events", "memory.current"),
        };
        let opened_dirs = dirs.iter().map(|(_, dir)| Open::new(dir.clone()));
        Ok(Self {
            inside: Entrance::open(&dirs)?,
            outside: Entrance::open(&home.process_dirs()?)?,
            scores: score.transpose()?.map(|file| (file, inside, outside)),
            dirs: opened_dirs.collect::<io::Result<_>>()?,
            cpu: (
                cpu_version,
                Open::new(cpu.join(consumption::cpu_file(cpu_version)))?,
            ),
            statistics: (version, Open::new(memory.join(MEMORY_STATISTICS))?),
            charged: Open::new(memory.join(charged))?,
            kernel_memory: Open::if_there(memory.join(KERNEL_MEMORY))?,
            oom_kills: Open::new(memory.join(oom_kills))?,
            can_reset_peak: resettable.is_some(),
            peak: match resettable {
                Some(file) => Some(file),
                None => Open::if_there(peak)?,
            },
            earlier_cpu_ns: AtomicU64::new(0),
            earlier_peak: AtomicU64::new(0),
            resident: AtomicU64::new(0),
        })
    }

    /// Moves the calling thread into the cgroup, like [`Cgroup::enter`].
    pub fn enter(&self) -> io::Result<()> {
        if let Some((file, inside, _)) = &self.scores {
            set_score(file, *inside)?;
        }
        self.inside.enter()
    }

    /// Moves the calling thread back.
    pub fn leave(&self) -> io::Result<()> {
        self.outside.enter()?;
        match &self.scores {
            Some((file, _, outside)) => set_score(file, *outside),
            None => Ok(()),
        }
    }

    /// Returns whether the cgroup has no child cgroup, and has had no OOM kill.
    pub fn is_intact(&self) -> io::Result<bool> {
        for dir in &self.dirs {
            if dir.file.metadata()?.nlink() > LINKS_WITHOUT_CHILDREN {
                return Ok(false);
            }
        }
        Ok(value_of(&self.oom_kills.read()?, "oom_kill").unwrap_or(0) == 0)
    }

    /// Returns the CPU time since the last reset.
    pub fn cpu_time(&self) -> io::Result<Option<Duration>> {
        let earlier = Duration::from_nanos(self.earlier_cpu_ns.load(Ordering::Relaxed));
        Ok(self.total_cpu_time()?.map(|it| it.saturating_sub(earlier)))
    }

    /// Records the highest resident memory of the current command.
    pub fn note_resident(&self, bytes: u64) {
        self.resident.store(bytes, Ordering::Relaxed);
    }

    /// Measures the memory. A peak that cannot be reset is the current command's only if it has
    /// risen. Otherwise it is a bound for the [resident memory](Self::note_resident).
    pub fn memory(&self) -> io::Result<Option<Memory>> {
        let (version, statistics) = &self.statistics;
        let peak = number_in(self.peak.as_ref())?;
        let kernel = number_in(self.kernel_memory.as_ref())?;
        let mut memory = Memory::parse(*version, &statistics.read()?, kernel, peak);
        let has_risen = peak.is_some_and(|it| it > self.earlier_peak.load(Ordering::Relaxed));
        if let Some(memory) = memory.as_mut().filter(|_| !has_risen) {
            let resident = self.resident.load(Ordering::Relaxed);
            let estimate = (resident + memory.cache).min(peak.unwrap_or(u64::MAX));
            memory.peak = (resident > 0).then_some(estimate);
        }
        Ok(memory)
    }

    /// Returns whether the last command has left so little memory that another one may follow.
    ///
    /// The statistics in `memory` can lag by 64 pages for each CPU, which is 16 MB with 64 CPUs.
    /// The charged memory is never too low, so it decides, and they can only object.
    pub fn is_empty(&self, memory: Memory) -> io::Result<bool> {
        let charged = number_in(Some(&self.charged))?;
        let is_low = charged.is_some_and(|it| it <= HELD_BYTES_MAX + CACHE_BYTES_MAX);
        Ok(is_low && memory.held <= HELD_BYTES_MAX && memory.cache <= CACHE_BYTES_MAX)
    }

    /// Starts the counters again for the next command.
    pub fn reset(&self) -> io::Result<()> {
        let total = self.total_cpu_time()?.unwrap_or_default().as_nanos();
        let total = u64::try_from(total).unwrap_or(u64::MAX);
        self.earlier_cpu_ns.store(total, Ordering::Relaxed);
        self.note_resident(0);
        if let Some(peak) = self.peak.as_ref().filter(|_| self.can_reset_peak) {
            return peak.write("0");
        }
        let peak = number_in(self.peak.as_ref())?.unwrap_or_default();
        self.earlier_peak.store(peak, Ordering::Relaxed);
        Ok(())
    }

    fn total_cpu_time(&self) -> io::Result<Option<Duration>> {
        let (version, file) = &self.cpu;
        Ok(consumption::parse_cpu_time(*version, &file.read()?))
    }
}

fn set_score(file: &Open, score: i32) -> io::Result<()> {
    match file.write(&score.to_string()) {
        // Without privileges, the score cannot be lowered below the agent's.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        other => other,
    }
}

fn number_in(file: Option<&Open>) -> io::Result<Option<u64>> {
    let text = file.map(Open::read).transpose()?;
    Ok(text.as_deref().and_then(files::parse_limit))
}

/// An open file, and its path for errors.
#[derive(Debug)]
struct Open {
    file: File,
    path: PathBuf,
}

impl Open {
    fn new(path: PathBuf) -> io::Result<Self> {
        let file = File::open(&path).map_err(|error| named("open", &path, error))?;
        Ok(Self { file, path })
    }

    fn writable(path: PathBuf) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(&path);
        let file = file.map_err(|error| named("open", &path, error))?;
        Ok(Self { file, path })
    }

    fn if_there(path: PathBuf) -> io::Result<Option<Self>> {
        match Self::new(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// The kernel generates the text again for each read at the start of the file.
    fn read(&self) -> io::Result<String> {
        let mut buffer = [0; READ_BYTES];
        let read = self.file.read_at(&mut buffer, 0);
        let length = read.map_err(|error| named("read", &self.path, error))?;
        let text = String::from_utf8_lossy(&buffer[..length]);
        Ok(text.trim_end().to_owned())
    }

    fn write(&self, value: &str) -> io::Result<()> {
        let written = (&self.file).write_all(value.as_bytes());
        written.map_err(|error| named("write to", &self.path, error))
    }
}

//! The ledger of a reused launcher, which replaces the run directories of its short tasks. The
//! agent appends a line before it creates a sandbox, and the launcher before it reports an exit, so
//! either process can die without losing a result.
//!
//! Both share one lock on the file. A restarted agent waits for it, until the launcher has exited
//! or has written the run directory of its command. The file is deleted after its last sandbox.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use caprock_model::exit::Consumption;
use caprock_model::{ContainerId, Millis};
use serde::{Deserialize, Serialize};

use super::run_dir::RunDir;

/// The directory of all ledgers, in the work directory.
const DIRECTORY: &str = "launchers";
/// How long a restarted agent waits for the launchers, and how often it tries their locks.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_INTERVAL: Duration = Duration::from_millis(5);
/// The age at which an empty ledger may be deleted.
const EMPTY_LIFETIME: Duration = Duration::from_secs(60);

/// The result of a short task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShortExit {
    pub pid: u32,
    /// The raw wait(2) status.
    pub status: i32,
    pub used: Consumption,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// The first line. `inode` is that of the ledger, and distinguishes it from a copy.
    Cgroup { path: PathBuf, inode: u64 },
    Sandbox {
        container: String,
        path: PathBuf,
        at: Millis,
    },
    /// The exit of the container in the previous line.
    Exit { container: String, exit: ShortExit },
}

/// A locked ledger that is open for appending.
#[derive(Debug)]
pub struct Ledger(File);

impl From<OwnedFd> for Ledger {
    fn from(file: OwnedFd) -> Self {
        Self(file.into())
    }
}

impl Ledger {
    /// Creates the ledger of a launcher whose cgroup does not exist yet.
    pub fn create(path: &Path, cgroup: &Path) -> io::Result<Self> {
        let dir = path.parent().unwrap_or(path);
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let mut options = File::options();
        let file = options
            .append(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        file.lock()?;
        let inode = file.metadata()?.ino();
        let (ledger, path) = (Self(file), cgroup.to_owned());
        ledger.append(&Line::Cgroup { path, inode })?;
        Ok(ledger)
    }

    /// Returns a descriptor for the launcher, which shares the lock.
    pub fn share(&self) -> io::Result<OwnedFd> {
        self.0.try_clone().map(OwnedFd::from)
    }

    /// Records a sandbox before it is created, so that a restarted agent can delete it.
    pub fn record_sandbox(&self, container: &str, path: &Path, at: Millis) -> io::Result<()> {
        self.append(&Line::Sandbox {
            container: container.to_owned(),
            path: path.to_owned(),
            at,
        })
    }

    /// Records the result of the container whose sandbox was recorded last.
    pub fn record_exit(&self, container: &str, exit: ShortExit) -> io::Result<()> {
        let container = container.to_owned();
        self.append(&Line::Exit { container, exit })
    }

    /// Makes the results survive a power failure.
    pub fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn append(&self, line: &Line) -> io::Result<()> {
        let mut text = serde_json::to_vec(line)?;
        text.push(b'\n');
        (&self.0).write_all(&text)
    }
}

/// One task in a ledger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub container: ContainerId,
    pub sandbox: PathBuf,
    /// When it was launched.
    pub at: Millis,
    pub exit: Option<ShortExit>,
}

/// What a ledger says.
#[derive(Debug, Default)]
pub struct Contents {
    /// The launcher's cgroup. It is `None` in a copy of the ledger, which proves nothing.
    pub cgroup: Option<PathBuf>,
    pub entries: Vec<Entry>,
}

/// Returns the path of a launcher's ledger.
pub fn path_of(work_dir: &Path, launcher: &str) -> PathBuf {
    work_dir.join(DIRECTORY).join(launcher)
}

/// Reads a ledger. An error is logged, so that one file cannot stop the agent.
pub fn read(path: &Path) -> Contents {
    try_read(path).unwrap_or_else(|error| {
        report(path, &error);
        Contents::default()
    })
}

fn try_read(path: &Path) -> io::Result<Contents> {
    let file = File::open(path)?;
    let own_inode = file.metadata()?.ino();
    let mut contents = Contents::default();
    for line in lines_of(&file) {
        match line? {
            Line::Cgroup { path, inode } => contents.cgroup = (inode == own_inode).then_some(path),
            Line::Sandbox {
                container,
                path,
                at,
            } => contents.entries.push(Entry {
                container: ContainerId::from(container),
                sandbox: path,
                at,
                exit: None,
            }),
            Line::Exit { container, exit } => {
                let last = contents.entries.last_mut();
                if let Some(entry) = last.filter(|it| it.container.as_str() == container) {
                    entry.exit = Some(exit);
                }
            }
        }
    }
    Ok(contents)
}

/// Skips the lines that a full disk or a power failure has truncated.
fn lines_of(file: &File) -> impl Iterator<Item = io::Result<Line>> {
    let lines = BufReader::new(file).split(b'\n');
    lines.filter_map(|line| match line {
        Ok(text) => serde_json::from_slice(&text).ok().map(Ok),
        Err(error) => Some(Err(error)),
    })
}

/// Reads all ledgers, one at a time.
pub fn read_all(work_dir: &Path) -> impl Iterator<Item = Contents> + use<> {
    list(work_dir).into_iter().map(|path| read(&path))
}

/// Returns the tasks whose sandboxes only a ledger records. The others have run for longer.
pub fn without_run_dir(work_dir: &Path, mut entries: Vec<Entry>) -> Vec<Entry> {
    let containers_dir = work_dir.join("containers");
    let run_of = |entry: &Entry| RunDir::new(&containers_dir, &entry.container);
    entries.retain(|entry| entry.exit.is_some() || run_of(entry).sandbox().is_none());
    entries
}

/// Returns those tasks of all ledgers whose sandboxes still exist.
pub fn sandboxes(work_dir: &Path) -> impl Iterator<Item = Entry> {
    let entries = read_all(work_dir).flat_map(move |it| without_run_dir(work_dir, it.entries));
    entries.filter(|entry| entry.sandbox.exists())
}

/// Waits until the launchers of an agent that has exited have released their ledgers.
pub fn wait_for_launchers(work_dir: &Path) {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    for path in list(work_dir) {
        let wait = || -> io::Result<()> {
            let file = File::open(&path)?;
            while !try_lock(&file)? {
                if Instant::now() > deadline {
                    return Err(io::Error::other("its launcher does not respond"));
                }
                std::thread::sleep(LOCK_INTERVAL);
            }
            Ok(())
        };
        if let Err(error) = wait() {
            report(&path, &error);
        }
    }
}

/// Deletes the ledgers without sandboxes. Returns false if some could not be examined yet.
pub fn remove_obsolete(work_dir: &Path) -> bool {
    let mut is_complete = true;
    for path in list(work_dir) {
        is_complete &= remove_if_obsolete(&path).unwrap_or_else(|error| {
            report(&path, &error);
            true
        });
    }
    is_complete
}

/// Deletes a ledger whose only task has got a run directory.
pub fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        report(path, &error);
    }
}

fn remove_if_obsolete(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    // A new ledger is empty until it is locked. A full disk or a power failure leaves it empty.
    let metadata = file.metadata()?;
    let is_old = (metadata.modified()?.elapsed()).is_ok_and(|age| age > EMPTY_LIFETIME);
    if (metadata.len() == 0 && !is_old) || !try_lock(&file)? {
        return Ok(false);
    }
    for line in lines_of(&file) {
        if let Line::Sandbox { path: sandbox, .. } = line?
            && sandbox.try_exists()?
        {
            return Ok(true);
        }
    }
    fs::remove_file(path).map(|()| true)
}

fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn list(work_dir: &Path) -> Vec<PathBuf> {
    let dir = work_dir.join(DIRECTORY);
    let paths = |entries: fs::ReadDir| -> io::Result<Vec<PathBuf>> {
        entries.map(|entry| entry.map(|it| it.path())).collect()
    };
    fs::read_dir(&dir).and_then(paths).unwrap_or_else(|error| {
        report(&dir, &error);
        Vec::new()
    })
}

/// The directory exists only after the first short task, and a ledger may just have been deleted.
fn report(path: &Path, error: &io::Error) {
    if error.kind() != ErrorKind::NotFound {
        tracing::warn!(path = %path.display(), %error, "cannot use the ledger of a launcher");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(status: i32) -> ShortExit {
        ShortExit {
            pid: 7,
            status,
            used: Consumption::default(),
        }
    }

    fn create(work: &Path) -> (Ledger, PathBuf) {
        let path = path_of(work, "l1");
        (Ledger::create(&path, Path::new("root/l1")).unwrap(), path)
    }

    #[test]
    fn results_survive_a_truncated_line_and_a_copy_names_no_cgroup() {
        let work = tempfile::tempdir().unwrap();
        let (ledger, path) = create(work.path());
        let sandbox = work.path().join("sandbox");
        ledger.record_sandbox("c1", &sandbox, Millis(1)).unwrap();
        ledger.record_exit("c1", exit(256)).unwrap();
        ledger.record_sandbox("c2", &sandbox, Millis(2)).unwrap();
        ledger.record_exit("other", exit(0)).unwrap();
        (&ledger.0)
            .write_all(br#"{"exit":{"container":"c2""#)
            .unwrap();

        let contents = read(&path);
        assert_eq!(contents.cgroup, Some(PathBuf::from("root/l1")));
        let exits = Vec::from_iter(contents.entries.iter().map(|it| it.exit));
        assert_eq!(exits, [Some(exit(256)), None]);
        let copy = work.path().join("copy");
        fs::copy(&path, &copy).unwrap();
        assert_eq!(read(&copy).cgroup, None);
    }

    #[test]
    fn empty_ledger_is_deleted_once_it_is_old() {
        let work = tempfile::tempdir().unwrap();
        let path = path_of(work.path(), "l1");
        fs::create_dir(work.path().join(DIRECTORY)).unwrap();
        let file = File::create(&path).unwrap();
        assert!(!remove_obsolete(work.path()) && path.exists());
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert!(remove_obsolete(work.path()) && !path.exists());
    }

    #[test]
    fn ledger_is_deleted_after_its_launcher_and_its_last_sandbox() {
        let work = tempfile::tempdir().unwrap();
        let (ledger, path) = create(work.path());
        let sandbox = work.path().join("sandbox");
        ledger.record_sandbox("c1", &sandbox, Millis(1)).unwrap();
        let of_launcher = ledger.share().unwrap();
        drop(ledger);
        assert!(!remove_obsolete(work.path()) && path.exists());
        fs::create_dir(&sandbox).unwrap();
        File::from(of_launcher).unlock().unwrap();
        assert!(remove_obsolete(work.path()) && path.exists());
        assert_eq!(sandboxes(work.path()).count(), 1);
        fs::remove_dir(&sandbox).unwrap();
        assert!(remove_obsolete(work.path()) && !path.exists());
    }
}

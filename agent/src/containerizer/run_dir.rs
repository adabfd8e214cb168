//! The files that the agent and the launcher of one container share, so that either may die:
//! `spec.json` (what to run; the launcher holds its lock while it lives), `processes` (pids, as
//! long as there are any), `status` (the raw wait(2) word, once the command has ended) and
//! `grace` (while the others need not end with the command).

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use caprock_model::{ContainerId, Millis};
use caprock_runtime::Bundle;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::account::Account;
use super::engine::Handed;
use super::exec::Inside;
use super::rlimit::ResourceLimit;
use super::sandbox::unique_sibling;
use crate::logs::Rotation;

const SPEC: &str = "spec.json";
const PROCESSES: &str = "processes";
const STATUS: &str = "status";
/// Becomes the status. It has its place on the disk before the command can fill that.
const RESERVED_STATUS: &str = ".status";
const RESERVED_BYTES: usize = 16;
const GRACE: &str = "grace";
/// Why the system ended the container, if it did.
const LIMITATION: &str = "limitation";
/// How the runtime runs the container, if one does.
const BUNDLE: &str = "bundle.json";
/// The Docker engine that runs the container, if one does.
const ENGINE: &str = "engine.json";
/// The folder that the runtime reads; what the container writes to its root is in it, too.
const BUNDLE_DIR: &str = "bundle";
/// The control group, for as long as there may be one.
const GROUP: &str = "cgroup";
/// Path of the sandbox, of a container that has one of its own.
const SANDBOX: &str = "sandbox";
/// When the container was over, in milliseconds.
const ENDED: &str = "ended";
/// There for a container that the agent's core does not know of and that has none above it.
const STANDALONE: &str = "standalone";
/// The folders of the containers that were launched below this one.
const BELOW: &str = "containers";

/// The disk limit of a container with its own sandbox.
pub const DISK: &str = "disk.json";
/// The GPUs that are assigned to the container.
pub const GPUS: &str = "gpus.json";
/// The PID and IPC namespaces of a pod.
pub const NAMESPACES: &str = "namespaces.json";

/// What the launcher runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchInfo {
    pub program: String,
    /// `argv`, with the name of the program first.
    pub arguments: Vec<String>,
    /// In order; later entries override earlier ones.
    pub environment: Vec<(String, String)>,
    /// The sandbox.
    pub directory: PathBuf,
    /// None: as the agent's own user.
    pub account: Option<Account>,
    /// Folders that it may not write to.
    #[serde(default)]
    pub read_only: Vec<PathBuf>,
    #[serde(default)]
    pub rlimits: Vec<ResourceLimit>,
    #[serde(default)]
    pub group: Option<GroupPaths>,
    /// It runs in the container of another one.
    #[serde(default)]
    pub inside: Option<Box<Inside>>,
    /// None: the logs are not rotated, unless the task has `log-opt` settings.
    #[serde(default)]
    pub log_rotation: Option<Rotation>,
    /// What this binary needs to be called with to be the launcher again. Stored under the name
    /// that the first release reads, so that an agent can go back to it and still check its tasks.
    #[serde(rename = "shim_arguments", alias = "launcher_arguments")]
    pub launcher_arguments: Vec<String>,
}

/// Control groups, below the root of each hierarchy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPaths {
    /// That of the container, which has the limits. Its processes are in one below.
    pub container: PathBuf,
    /// That of the launchers.
    pub launchers: PathBuf,
}

/// The control group of a container, for whoever comes after the agent that made it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecord {
    /// Below the root of each hierarchy.
    pub path: PathBuf,
    /// It has limits whatever the isolation is.
    pub is_always_limited: bool,
}

/// A container that a runtime runs, and what it needs of its images.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BundleRecord {
    pub bundle: Bundle,
    /// Folders that have to stay for as long as the container lives.
    pub layers: Vec<PathBuf>,
}

/// The container was killed because it exceeded its memory or disk limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitExceeded {
    pub message: String,
    pub used_bytes: u64,
    #[serde(default)]
    pub is_disk: bool,
}

/// What becomes of the other processes of a container when its command has ended in a grace
/// period. Without one they are killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grace {
    /// All have got SIGTERM, and may clean up.
    Signalled,
    /// Only the command was asked to end: the others get SIGTERM when it has.
    WhenCommandEnds,
}

/// The pids of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Processes {
    pub launcher: u32,
    /// The command; also the id of its process group.
    pub command: u32,
}

/// What the files say about a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// The launcher lives. It may not have started the command yet.
    Alive(Option<Processes>),
    /// The command has ended with this wait(2) word.
    Exited(i32),
    /// There is no process and nobody knows how it ended.
    Unknown,
}

/// The folder of one container's files.
#[derive(Debug, Clone)]
pub struct RunDir {
    path: PathBuf,
}

impl RunDir {
    /// The folder of a container; it need not exist.
    pub fn new(containers_dir: &Path, container: &ContainerId) -> Self {
        Self {
            path: containers_dir.join(container.as_str()),
        }
    }

    /// The folder that a spec is in.
    pub fn of_spec(spec_path: &Path) -> Self {
        Self {
            path: spec_path.parent().unwrap_or(Path::new(".")).to_path_buf(),
        }
    }

    /// The folder of a container that is launched below this one.
    pub fn below(&self, name: &str) -> Self {
        Self {
            path: self.path.join(BELOW).join(name),
        }
    }

    /// The containers that were launched below this one.
    pub fn names_below(&self) -> Vec<String> {
        let found = Self::list(&self.path.join(BELOW)).unwrap_or_default();
        found.iter().map(ToString::to_string).collect()
    }

    /// The containers that have a folder.
    pub fn list(containers_dir: &Path) -> io::Result<Vec<ContainerId>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(containers_dir)? {
            if let Some(name) = entry?.file_name().to_str() {
                found.push(ContainerId::from(name));
            }
        }
        found.sort();
        Ok(found)
    }

    /// Makes the folder and the spec, readable by the agent's user only: an environment may
    /// hold secrets.
    pub fn create(&self, info: &LaunchInfo) -> io::Result<PathBuf> {
        self.make()?;
        let text = serde_json::to_string(info)?;
        self.write_atomically(SPEC, &text)?;
        Ok(self.path.join(SPEC))
    }

    /// The path of the spec, which need not exist.
    pub fn spec_path(&self) -> PathBuf {
        self.path.join(SPEC)
    }

    /// The directory with the container's writable layer and its anonymous volumes.
    pub fn bundle_dir(&self) -> PathBuf {
        self.path.join(BUNDLE_DIR)
    }

    /// Writes one of the records [`DISK`], [`GPUS`] and [`NAMESPACES`].
    pub fn write_record(&self, name: &str, record: &impl Serialize) -> io::Result<()> {
        self.make()?;
        self.write_atomically(name, &serde_json::to_string(record)?)
    }

    /// None if the record is missing, or was cut short by a power failure.
    pub fn read_record<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.path.join(name)).ok()?).ok()
    }

    /// Removes a record, if it exists.
    pub fn remove_record(&self, name: &str) -> io::Result<()> {
        self.remove_files(&[name])
    }

    /// Notes where the sandbox is, so that it can be collected by any later agent.
    pub fn record_sandbox(&self, path: &Path) -> io::Result<()> {
        if self.path.join(SANDBOX).exists() {
            return Ok(());
        }
        self.make()?;
        let text = path.to_str().ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                "the work dir is not valid UTF-8",
            )
        })?;
        self.write_atomically(SANDBOX, text)
    }

    /// Notes that no other container, and no record of the agent's core, goes with this one.
    pub fn mark_standalone(&self) -> io::Result<()> {
        self.make()?;
        self.write_atomically(STANDALONE, "")
    }

    /// Whether that was noted.
    pub fn is_standalone(&self) -> bool {
        self.path.join(STANDALONE).exists()
    }

    /// Where the sandbox is.
    pub fn sandbox(&self) -> Option<PathBuf> {
        fs::read_to_string(self.path.join(SANDBOX))
            .ok()
            .map(PathBuf::from)
    }

    /// Where the command runs; known until somebody has found it dead.
    pub fn directory(&self) -> Option<PathBuf> {
        let spec = self.read_spec().map(|spec| spec.directory);
        spec.ok().or_else(|| self.sandbox())
    }

    /// The container is over: keeps what is needed to collect its sandbox, and says whether
    /// it has one.
    pub fn record_end(&self, now: Millis) -> io::Result<bool> {
        if !self.path.join(SANDBOX).exists() {
            self.remove()?;
            return Ok(false);
        }
        // First, so that there is room for a file on a disk that is full.
        self.clear()?;
        self.write_atomically(ENDED, &now.0.to_string())?;
        Ok(true)
    }

    /// Whether nothing of the container runs any more, and how it ended is known.
    pub fn is_over(&self) -> bool {
        let ended = self.status().is_some() && self.processes().is_none();
        ended || self.collect_after().is_some()
    }

    /// When the container was over, if it is.
    pub fn collect_after(&self) -> Option<Millis> {
        fs::read_to_string(self.path.join(ENDED))
            .ok()?
            .parse()
            .ok()
            .map(Millis)
    }

    /// Removes what the launcher needs and leaves; the rest stays for the collector.
    pub fn clear(&self) -> io::Result<()> {
        self.remove_files(&[
            SPEC,
            PROCESSES,
            STATUS,
            RESERVED_STATUS,
            GRACE,
            LIMITATION,
            DISK,
        ])
    }

    /// Nothing starts from this folder any more.
    pub fn give_up(&self) -> io::Result<()> {
        self.remove_files(&[SPEC])
    }

    fn remove_files(&self, names: &[&str]) -> io::Result<()> {
        for name in names {
            match fs::remove_file(self.path.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Forgets the container.
    pub fn remove(&self) -> io::Result<()> {
        match fs::remove_dir_all(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    /// The spec alone.
    pub fn read_spec(&self) -> io::Result<LaunchInfo> {
        Ok(serde_json::from_str(&fs::read_to_string(
            self.path.join(SPEC),
        )?)?)
    }

    /// The spec, and its lock for as long as the file is kept. Fails if an agent has given
    /// the container up in the meantime.
    pub fn open_locked(&self) -> io::Result<(LaunchInfo, File)> {
        let file = File::open(self.path.join(SPEC))?;
        file.try_lock()?;
        if file.metadata()?.nlink() == 0 {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the container was given up",
            ));
        }
        let spec = serde_json::from_str(&io::read_to_string(&file)?)?;
        Ok((spec, file))
    }

    /// Says who runs.
    pub fn record_processes(&self, launcher: u32, command: u32) -> io::Result<()> {
        self.write_atomically(PROCESSES, &format!("{launcher} {command}\n"))
    }

    /// Says that nobody runs any more.
    pub fn forget_processes(&self) -> io::Result<()> {
        self.remove_files(&[PROCESSES])
    }

    /// Takes the space that the status will need.
    pub fn reserve_status(&self) -> io::Result<()> {
        fs::write(self.path.join(RESERVED_STATUS), [b' '; RESERVED_BYTES])
    }

    /// Says how it ended. If nobody is there who writes it down, it is on disk when this returns.
    pub fn record_status(&self, raw: i32, is_alone: bool) -> io::Result<()> {
        let reserved = self.path.join(RESERVED_STATUS);
        let mut file = OpenOptions::new().write(true).open(&reserved)?;
        file.write_all(format!("{raw}\n").as_bytes())?;
        if is_alone {
            file.sync_data()?;
        }
        fs::rename(&reserved, self.path.join(STATUS))?;
        if is_alone {
            File::open(&self.path)?.sync_all()?;
        }
        Ok(())
    }

    /// Says that it ended for lack of memory; before the status.
    pub fn record_limitation(&self, exceeded: &LimitExceeded) -> io::Result<()> {
        self.write_atomically(LIMITATION, &serde_json::to_string(exceeded)?)
    }

    /// Whether it ended for lack of memory.
    pub fn limitation(&self) -> Option<LimitExceeded> {
        let text = fs::read_to_string(self.path.join(LIMITATION)).ok()?;
        serde_json::from_str(&text).ok()
    }

    /// Notes that there will be a control group, so that any later agent can remove it.
    pub fn record_group(&self, group: &GroupRecord) -> io::Result<()> {
        self.make()?;
        self.write_atomically(GROUP, &serde_json::to_string(group)?)
    }

    /// The control group that there may be.
    pub fn group(&self) -> Option<GroupRecord> {
        let text = fs::read_to_string(self.path.join(GROUP)).ok()?;
        serde_json::from_str(&text).ok()
    }

    /// The control group is gone.
    pub fn forget_group(&self) -> io::Result<()> {
        self.remove_files(&[GROUP])
    }

    /// Makes the folder of the bundle, empty.
    pub fn make_bundle_dir(&self) -> io::Result<PathBuf> {
        self.forget_bundle()?;
        let path = self.path.join(BUNDLE_DIR);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        Ok(path)
    }

    /// Notes that a Docker engine is to run the container.
    pub fn record_engine(&self, handed: &Handed) -> io::Result<()> {
        self.write_atomically(ENGINE, &serde_json::to_string(handed)?)
    }

    /// Of a container that a Docker engine runs, or has run.
    pub fn engine(&self) -> Option<Handed> {
        let text = fs::read_to_string(self.path.join(ENGINE)).ok()?;
        serde_json::from_str(&text).ok()
    }

    /// The engine has no such container, and what it read is gone.
    pub fn forget_engine(&self) -> io::Result<()> {
        self.forget_bundle()?;
        self.remove_files(&[ENGINE])
    }

    /// Notes that a runtime is to run the container.
    pub fn record_bundle(&self, record: &BundleRecord) -> io::Result<()> {
        self.write_atomically(BUNDLE, &serde_json::to_string(record)?)
    }

    /// Of a container that a runtime runs, or has run.
    pub fn bundle(&self) -> io::Result<Option<BundleRecord>> {
        match fs::read_to_string(self.path.join(BUNDLE)) {
            Ok(text) => Ok(Some(serde_json::from_str(&text)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes the bundle, with all that the container has written to its root.
    pub fn forget_bundle(&self) -> io::Result<()> {
        match fs::remove_dir_all(self.path.join(BUNDLE_DIR)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        self.remove_files(&[BUNDLE])
    }

    /// From now on the other processes need not end with the command.
    pub fn begin_grace(&self, grace: Grace) -> io::Result<()> {
        match grace {
            Grace::Signalled => self.write_atomically(GRACE, "signalled"),
            // Who has got SIGTERM must not get it again.
            Grace::WhenCommandEnds if self.grace().is_some() => Ok(()),
            Grace::WhenCommandEnds => self.write_atomically(GRACE, "when the command ends"),
        }
    }

    /// From now on nothing may go on without the command.
    pub fn end_grace(&self) -> io::Result<()> {
        self.remove_files(&[GRACE])
    }

    /// The grace period that there is.
    pub fn grace(&self) -> Option<Grace> {
        let text = fs::read_to_string(self.path.join(GRACE)).ok()?;
        Some(match text.as_str() {
            "signalled" => Grace::Signalled,
            _ => Grace::WhenCommandEnds,
        })
    }

    /// How the command ended, if that is known.
    pub fn status(&self) -> Option<i32> {
        fs::read_to_string(self.path.join(STATUS))
            .ok()?
            .trim()
            .parse()
            .ok()
    }

    /// The pids, if the command was started.
    pub fn processes(&self) -> Option<Processes> {
        let text = fs::read_to_string(self.path.join(PROCESSES)).ok()?;
        let (launcher, command) = text.trim().split_once(' ')?;
        Some(Processes {
            launcher: launcher.parse().ok()?,
            command: command.parse().ok()?,
        })
    }

    /// Looks whether the container runs. If it does not, a launcher that is late finds no spec.
    pub fn probe(&self) -> Found {
        let spec = self.path.join(SPEC);
        if let Ok(file) = File::open(&spec) {
            match file.try_lock() {
                Err(fs::TryLockError::WouldBlock) => return Found::Alive(self.processes()),
                // With the lock in hand: no launcher lives, and none can start after this.
                Ok(()) | Err(fs::TryLockError::Error(_)) => {
                    if let Err(error) = fs::remove_file(&spec) {
                        tracing::warn!("cannot remove {}: {error}", spec.display());
                    }
                }
            }
        }
        self.status().map_or(Found::Unknown, Found::Exited)
    }

    fn make(&self) -> io::Result<()> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.path)
    }

    fn write_atomically(&self, name: &str, text: &str) -> io::Result<()> {
        let temporary = unique_sibling(&self.path.join(name));
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temporary)?;
        let written = file.write_all(text.as_bytes());
        if written.is_err() {
            // On a full disk: its name alone takes space.
            let _ = fs::remove_file(&temporary);
        }
        written?;
        fs::rename(&temporary, self.path.join(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> LaunchInfo {
        LaunchInfo {
            program: "/bin/true".into(),
            arguments: vec!["true".into()],
            environment: vec![("A".into(), "b".into())],
            directory: "/".into(),
            account: None,
            read_only: vec![],
            rlimits: vec![],
            group: None,
            inside: None,
            log_rotation: None,
            launcher_arguments: vec![],
        }
    }

    #[test]
    fn a_held_lock_means_alive() {
        let temporary = tempfile::tempdir().unwrap();
        let run = RunDir::new(temporary.path(), &ContainerId::from("c1"));
        let path = run.create(&spec()).unwrap();
        assert_eq!(
            RunDir::list(temporary.path()).unwrap(),
            [ContainerId::from("c1")]
        );
        let (read, lock) = RunDir::of_spec(&path).open_locked().unwrap();
        assert_eq!(read, spec());
        assert_eq!(run.probe(), Found::Alive(None));
        run.record_processes(7, 8).unwrap();
        assert_eq!(
            run.probe(),
            Found::Alive(Some(Processes {
                launcher: 7,
                command: 8
            }))
        );
        run.reserve_status().unwrap();
        assert_eq!(run.status(), None);
        run.record_status(256, true).unwrap();
        assert!(
            matches!(run.probe(), Found::Alive(Some(_))),
            "it may still reap"
        );
        drop(lock);
        assert_eq!(run.probe(), Found::Exited(256));
        run.remove().unwrap();
        run.remove().unwrap();
        assert_eq!(run.probe(), Found::Unknown);
    }

    #[test]
    fn a_launcher_that_comes_late_does_not_start() {
        let temporary = tempfile::tempdir().unwrap();
        let run = RunDir::new(temporary.path(), &ContainerId::from("c1"));
        run.create(&spec()).unwrap();
        assert_eq!(run.probe(), Found::Unknown);
        assert!(run.open_locked().is_err());
    }

    #[test]
    fn two_launchers_do_not_run_one_container() {
        let temporary = tempfile::tempdir().unwrap();
        let run = RunDir::new(temporary.path(), &ContainerId::from("c1"));
        run.create(&spec()).unwrap();
        let _first = run.open_locked().unwrap();
        assert!(run.open_locked().is_err());
    }

    #[test]
    fn who_has_got_sigterm_does_not_get_it_again() {
        let temporary = tempfile::tempdir().unwrap();
        let run = RunDir::new(temporary.path(), &ContainerId::from("c1"));
        run.create(&spec()).unwrap();
        assert_eq!(run.grace(), None);
        run.begin_grace(Grace::WhenCommandEnds).unwrap();
        assert_eq!(run.grace(), Some(Grace::WhenCommandEnds));
        run.begin_grace(Grace::Signalled).unwrap();
        run.begin_grace(Grace::WhenCommandEnds).unwrap();
        assert_eq!(run.grace(), Some(Grace::Signalled));
        run.end_grace().unwrap();
        assert_eq!(run.grace(), None);
    }

    #[test]
    fn earlier_versions_and_this_one_read_each_others_specs() {
        let temporary = tempfile::tempdir().unwrap();
        let run = RunDir::new(temporary.path(), &ContainerId::from("c1"));
        run.create(&spec()).unwrap();
        let written = fs::read_to_string(temporary.path().join("c1").join(SPEC)).unwrap();
        assert!(written.contains(r#""shim_arguments":[]"#), "{written}");
        let text = r#"{"program":"/bin/true","arguments":["true"],"environment":[["A","b"]],
            "directory":"/","account":null,"shim_arguments":[]}"#;
        fs::write(temporary.path().join("c1").join(SPEC), text).unwrap();
        assert_eq!(run.read_spec().unwrap(), spec());
    }
}

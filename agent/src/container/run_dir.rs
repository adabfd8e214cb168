//! A container's run directory holds the files that its launcher and the agent share, so that
//! either process can die without losing state. The files are `spec.json` (what to run; the
//! launcher holds a lock on it), `processes` (the PIDs), `status` (the raw wait(2) status of the
//! command) and `grace` (present during a grace period). A short task has only lines in a
//! [ledger](super::ledger) instead.

mod unreadable;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use caprock_agent_core::gpus::Meter;
use caprock_model::exit::Consumption;
use caprock_model::job_task::slurm::TMPDIR_PREFIX;
use caprock_model::{Confinement, ContainerId, Millis};
use caprock_process::atomic_file::{self, Survives};
use caprock_runtime::{Bundle, ExecRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::unreadable::ok_or_report;
use super::account::Account;
use super::engine::EngineContainer;
use super::rlimit::ResourceLimit;
use super::view::{TEMPORARY, View};
use crate::logs::Rotation;
use crate::processes::Identity;

const SPEC: &str = "spec.json";
const PROCESSES: &str = "processes";
/// The identity of a command that no cgroup of its own encloses.
const COMMAND: &str = "command.json";
const STATUS: &str = "status";
/// A placeholder that is later renamed to the status file. It is allocated before the command can
/// fill the disk.
const RESERVED_STATUS: &str = ".status";
const RESERVED_BYTES: usize = 16;
/// Follows the exit status if the launcher has received SIGTERM. Both fit into the reserved bytes.
const SIGNALLED: &str = " sigterm";
const GRACE: &str = "grace";
/// The processes that have received a stop signal which the others have not.
const STOPPING: &str = "stopping.json";
/// The limit that the container was killed for exceeding.
const LIMITATION: &str = "limitation";
/// The bundle of an OCI container.
const BUNDLE: &str = "bundle.json";
/// The record of a container in a Docker engine.
const ENGINE: &str = "engine.json";
/// The bundle directory, which also holds the container's writable layer.
const BUNDLE_DIR: &str = "bundle";
/// The record of the container's cgroup. It is kept for as long as the cgroup may exist.
const GROUP: &str = "cgroup";
/// The path of the sandbox, if the container has its own.
const SANDBOX: &str = "sandbox";
/// The termination time, in milliseconds.
const ENDED: &str = "ended";
/// Marks a standalone container.
const STANDALONE: &str = "standalone";
/// Holds the run directories of nested containers.
const BELOW: &str = "containers";

/// The path of the directory with a plain container's secret files.
const SECRETS: &str = "secrets.json";
/// Marks a container whose sandbox has results, which are stored after its exit.
const RESULTS: &str = "results";
/// The path of a batch script's `TMPDIR`.
const TMPDIR: &str = "tmpdir.json";

/// The disk limit of a container with its own sandbox.
pub const DISK: &str = "disk.json";
/// What the container has used.
pub const CONSUMPTION: &str = "consumption.json";
/// The user and system CPU seconds that a reused cgroup had when this directory was written.
pub const EARLIER_CPU: &str = "earlier-cpu.json";
/// How long the container has run so far, in milliseconds.
const AGE: &str = "age";
/// The GPUs that are assigned to the container.
pub const GPUS: &str = "gpus.json";
/// What it has used of them. The agent measures that, not the launcher.
pub const GPU_USE: &str = "gpu-use.json";
/// The PID and IPC namespaces of a pod.
pub const NAMESPACES: &str = "namespaces.json";
/// The thread that holds the namespaces of a confined plain container.
pub const HOLDER: &str = "holder.json";
/// How long a reader waits for that record, and how often it looks.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(2);
const HOLDER_INTERVAL: Duration = Duration::from_millis(5);

/// The command that the launcher runs, and its context.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchInfo {
    pub program: String,
    /// `argv`, with the name of the program first.
    pub arguments: Vec<String>,
    /// The environment variables. Later entries override earlier ones.
    pub environment: Vec<(String, String)>,
    /// The working directory, which is the sandbox.
    pub directory: PathBuf,
    /// `None` means the agent's user.
    pub account: Option<Account>,
    /// Directories that are made read-only.
    #[serde(default)]
    pub read_only: Vec<PathBuf>,
    #[serde(default)]
    pub rlimits: Vec<ResourceLimit>,
    #[serde(default)]
    pub group: Option<GroupPaths>,
    #[serde(default)]
    pub confinement: Confinement,
    /// The namespaces of a confined container without an image.
    #[serde(default)]
    pub view: Option<View>,
    /// Set if the command runs inside another container.
    #[serde(default)]
    pub inside: Option<Box<ExecSpec>>,
    /// The log rotation settings. If `None`, logs are rotated only if the task has `log-opt`
    /// settings.
    #[serde(default)]
    pub log_rotation: Option<Rotation>,
    /// Whether the launcher records what the container has used, in [`CONSUMPTION`].
    #[serde(default)]
    pub is_measured: bool,
    /// The arguments that make this binary a launcher. The field is serialized under the name that
    /// the first release used, so that a downgraded agent can still run checks.
    #[serde(rename = "shim_arguments", alias = "launcher_arguments")]
    pub launcher_arguments: Vec<String>,
}

impl LaunchInfo {
    /// Returns whether a check or a session runs in other namespaces than the process that the
    /// agent starts for it. That process then waits for the command.
    pub fn runs_apart(&self) -> bool {
        self.inside.is_some() || self.view.is_some()
    }
}

/// Cgroup paths, relative to the root of each hierarchy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPaths {
    /// The container's cgroup, which has the limits. Its processes are in a child cgroup.
    pub container: PathBuf,
    /// The cgroup of all launchers.
    pub launchers: PathBuf,
    /// The cgroup that sets a check or a session apart from its container's other processes.
    #[serde(default)]
    pub enclosure: Option<PathBuf>,
}

/// A container's cgroup, recorded so that a restarted agent can find it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecord {
    /// The cgroup's path, relative to the root of each hierarchy.
    pub path: PathBuf,
    /// Whether limits apply regardless of `--isolation`.
    pub is_always_limited: bool,
    /// Whether the confinement demands every limit that the host can enforce.
    #[serde(default)]
    pub is_confined: bool,
}

/// An OCI container and the image layers that it uses.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BundleRecord {
    pub bundle: Bundle,
    /// Layer directories that must be kept while the container exists.
    pub layers: Vec<PathBuf>,
}

/// The container was killed because it exceeded its memory or disk limit, or has failed after it
/// reached its limit on processes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitExceeded {
    pub message: String,
    pub used_bytes: u64,
    #[serde(default)]
    pub is_disk: bool,
    #[serde(default)]
    pub is_processes: bool,
}

/// What happens to a container's other processes when its command exits during a grace period.
/// Without a grace period, they are killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Grace {
    /// All processes have received SIGTERM.
    Signalled,
    /// Only the command was asked to exit. The other processes receive SIGTERM after it exits.
    WhenCommandEnds,
}

/// The pids of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Processes {
    pub launcher: u32,
    /// The command's PID, which is also its process group.
    pub command: u32,
}

impl Processes {
    /// Parses the two PIDs as a launcher writes them.
    pub fn parse(text: &str) -> Option<Self> {
        let (launcher, command) = text.trim().split_once(' ')?;
        Some(Self {
            launcher: launcher.parse().ok()?,
            command: command.parse().ok()?,
        })
    }
}

/// The state of a container according to its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// The launcher is running. It may not have started the command yet.
    Alive(Option<Processes>),
    /// The command has exited with this wait(2) status.
    Exited(i32),
    /// No process is running, and the exit status is unknown.
    Unknown,
}

/// The run directory of one container.
#[derive(Debug, Clone)]
pub struct RunDir {
    path: PathBuf,
}

impl RunDir {
    /// Returns the run directory of a container, which need not exist.
    pub fn new(containers_dir: &Path, container: &ContainerId) -> Self {
        Self {
            path: containers_dir.join(container.as_str()),
        }
    }

    /// Returns the run directory that contains a spec file.
    pub fn of_spec(spec_path: &Path) -> Self {
        Self {
            path: spec_path.parent().unwrap_or(Path::new(".")).to_path_buf(),
        }
    }

    /// Returns the run directory of a nested container.
    pub fn below(&self, name: &str) -> Self {
        Self {
            path: self.path.join(BELOW).join(name),
        }
    }

    /// Returns the names of the nested containers.
    pub fn names_below(&self) -> Vec<String> {
        let path = self.path.join(BELOW);
        let found = ok_or_report(&path, Self::list(&path)).unwrap_or_default();
        found.iter().map(ToString::to_string).collect()
    }

    /// Returns the containers that have a run directory.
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

    /// Creates the directory and the spec. Only the agent's user can read them, because the
    /// environment may contain secrets.
    pub fn create(&self, info: &LaunchInfo) -> io::Result<PathBuf> {
        self.make()?;
        let text = serde_json::to_string(info)?;
        self.write_atomically(SPEC, &text)?;
        Ok(self.path.join(SPEC))
    }

    /// Returns the directory, which includes those of the nested containers.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the spec, which need not exist.
    pub fn spec_path(&self) -> PathBuf {
        self.path.join(SPEC)
    }

    /// Returns the directory with an OCI container's writable layer, its anonymous volumes and its
    /// temporary files.
    pub fn bundle_dir(&self) -> PathBuf {
        self.path.join(BUNDLE_DIR)
    }

    /// Returns the temporary directories of a confined plain container. They are not in the bundle
    /// directory, because each directory on the disk adds noticeably to a short command.
    pub fn temporary_dirs(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let found = entries.filter(|it| it.file_name().to_string_lossy().starts_with(TEMPORARY));
        found.map(|it| it.path()).collect()
    }

    /// Writes a record, such as [`CONSUMPTION`].
    pub fn write_record(&self, name: &str, record: &impl Serialize) -> io::Result<()> {
        self.make()?;
        self.write_atomically(name, &serde_json::to_string(record)?)
    }

    /// Reads a record. Returns `None` if it is missing or unreadable, for example because a power
    /// failure has truncated it. The latter is logged.
    pub fn read_record<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        // The parser's message is omitted, because it may quote a secret.
        self.read(name, |text| serde_json::from_str(text).ok())
    }

    fn read<T>(&self, name: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let path = self.path.join(name);
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "truncated or malformed");
        let read = fs::read_to_string(&path).and_then(|text| parse(&text).ok_or_else(malformed));
        ok_or_report(&path, read)
    }

    /// Records how long the container has run. The file is overwritten in place and keeps its size,
    /// so a power failure leaves an earlier value, not an empty file.
    pub fn record_age(&self, age: Duration) -> io::Result<()> {
        let mut options = OpenOptions::new();
        let options = options.write(true).create(true).truncate(false);
        let mut file = options.open(self.path.join(AGE))?;
        file.write_all(format!("{:20}", age.as_millis()).as_bytes())
    }

    /// Returns what an exited container has used. Without a launcher, only its age is known.
    pub fn consumption(&self) -> Consumption {
        let gpus: Meter = self.read_record(GPU_USE).unwrap_or_default();
        gpus.complete(Consumption {
            ran_ms: self.read_record(AGE),
            ..self.read_record(CONSUMPTION).unwrap_or_default()
        })
    }

    /// Removes a record, if it exists.
    pub fn remove_record(&self, name: &str) -> io::Result<()> {
        self.remove_files(&[name])
    }

    /// Records the sandbox's path, so that a restarted agent can garbage-collect it.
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

    /// Records the directory of the secret files, which is deleted with the launcher's files.
    pub fn record_secrets(&self, directory: &Path) -> io::Result<()> {
        self.write_record(SECRETS, &directory)
    }

    /// Deletes the secret files of this container and of those nested in it.
    fn remove_secrets(&self) -> io::Result<()> {
        for name in self.names_below() {
            self.below(&name).remove_secrets()?;
        }
        match self.read_record::<PathBuf>(SECRETS) {
            Some(secrets) => Ok(caprock_process::tree::remove(&secrets)?),
            None => Ok(()),
        }
    }

    /// Returns a random path that is deleted with the launcher's files. The task creates the
    /// directory itself, because it may have its own `/tmp`.
    pub fn choose_tmpdir(&self) -> io::Result<String> {
        let path = format!("{TMPDIR_PREFIX}{:012x}", rand::random::<u64>() >> 16);
        self.write_record(TMPDIR, &path)?;
        Ok(path)
    }

    /// Deletes that directory for this container and for those nested in it.
    fn remove_tmpdir(&self) -> io::Result<()> {
        for name in self.names_below() {
            self.below(&name).remove_tmpdir()?;
        }
        let Some(path) = self.read_record::<PathBuf>(TMPDIR) else {
            return Ok(());
        };
        // A mount that the task has left there must not keep its sandbox from being collected.
        if let Err(error) = caprock_process::tree::remove(&path) {
            tracing::warn!(%error, "cannot delete the TMPDIR of a script");
        }
        self.remove_record(TMPDIR)
    }

    /// Marks a container that has no parent and that the state machine does not know.
    pub fn mark_standalone(&self) -> io::Result<()> {
        self.make()?;
        self.write_atomically(STANDALONE, "")
    }

    /// Returns whether the container is standalone.
    pub fn is_standalone(&self) -> bool {
        self.path.join(STANDALONE).exists()
    }

    /// Returns the path of the container's own sandbox.
    pub fn sandbox(&self) -> Option<PathBuf> {
        self.read(SANDBOX, |text| Some(text.into()))
    }

    /// Returns the command's working directory.
    pub fn directory(&self) -> Option<PathBuf> {
        let spec = self.read_record::<LaunchInfo>(SPEC);
        spec.map(|spec| spec.directory).or_else(|| self.sandbox())
    }

    /// Records the termination, and keeps only what garbage collection needs. Returns whether the
    /// container has a sandbox.
    pub fn record_end(&self, now: Millis) -> io::Result<bool> {
        if !self.path.join(SANDBOX).exists() {
            self.remove()?;
            return Ok(false);
        }
        // Clear first, to free space on a full disk.
        self.clear()?;
        self.write_atomically(ENDED, &now.0.to_string())?;
        Ok(true)
    }

    /// Keeps the sandbox after the container's exit, until the state machine releases it.
    pub fn mark_results(&self) -> io::Result<()> {
        self.make()?;
        self.write_atomically(RESULTS, "")
    }

    /// Returns whether all processes have exited, the exit status is known, and no results wait.
    pub fn has_terminated(&self) -> bool {
        let ended = self.status().is_some() && self.processes().is_none();
        (ended && !self.path.join(RESULTS).exists()) || self.collect_after().is_some()
    }

    /// Returns the time at which the container terminated, if it has.
    pub fn collect_after(&self) -> Option<Millis> {
        self.read_record(ENDED).map(Millis)
    }

    /// Removes the launcher's files. The others stay for garbage collection.
    pub fn clear(&self) -> io::Result<()> {
        self.remove_secrets()?;
        self.remove_tmpdir()?;
        // A bundle is deleted by the cleanup, which needs its files until then.
        if self.bundle_dir().exists() && !self.path.join(BUNDLE).exists() {
            caprock_process::tree::remove(&self.bundle_dir())?;
        }
        for dir in self.temporary_dirs() {
            // Most are empty, which saves the walk.
            fs::remove_dir(&dir).or_else(|_| caprock_process::tree::remove(&dir))?;
        }
        self.remove_files(&[
            HOLDER,
            SPEC,
            PROCESSES,
            COMMAND,
            STATUS,
            RESERVED_STATUS,
            GRACE,
            STOPPING,
            LIMITATION,
            CONSUMPTION,
            EARLIER_CPU,
            AGE,
            DISK,
        ])
    }

    /// Prevents any further launch from this directory.
    pub fn abandon(&self) -> io::Result<()> {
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

    /// Removes the run directory.
    pub fn remove(&self) -> io::Result<()> {
        self.remove_secrets()?;
        self.remove_tmpdir()?;
        Ok(caprock_process::tree::remove(&self.path)?)
    }

    /// Reads the spec without locking it.
    pub fn read_spec(&self) -> io::Result<LaunchInfo> {
        Ok(serde_json::from_str(&fs::read_to_string(
            self.path.join(SPEC),
        )?)?)
    }

    /// Reads and locks the spec. The lock is held while the file is open. Fails if the agent has
    /// abandoned the container.
    pub fn open_locked(&self) -> io::Result<(LaunchInfo, File)> {
        let file = File::open(self.path.join(SPEC))?;
        file.try_lock()?;
        if file.metadata()?.nlink() == 0 {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the container was abandoned by the agent",
            ));
        }
        let spec = serde_json::from_str(&io::read_to_string(&file)?)?;
        Ok((spec, file))
    }

    /// Records the PIDs.
    pub fn record_processes(&self, launcher: u32, command: u32) -> io::Result<()> {
        self.write_atomically(PROCESSES, &format!("{launcher} {command}\n"))
    }

    /// Records the command, so that it can be killed if its launcher dies.
    pub fn record_command(&self, command: &Identity) -> io::Result<()> {
        self.write_atomically(COMMAND, &serde_json::to_string(command)?)
    }

    /// Returns the command, if it was recorded.
    pub fn command(&self) -> Option<Identity> {
        self.read_record(COMMAND)
    }

    /// Returns the thread that holds the namespaces of a confined plain container. The launcher
    /// starts it shortly after the command, so this blocks for a container that has just started.
    pub fn holder(&self) -> Option<Identity> {
        let deadline = Instant::now() + HOLDER_TIMEOUT;
        loop {
            let holder = self.read_record(HOLDER);
            if holder.is_some() || !self.expects_holder() || Instant::now() >= deadline {
                return holder;
            }
            std::thread::sleep(HOLDER_INTERVAL);
        }
    }

    /// Returns whether the command of a confined plain container is starting or running.
    fn expects_holder(&self) -> bool {
        let is_confined = |info: LaunchInfo| info.view.is_some() && info.inside.is_none();
        self.path.join(RESERVED_STATUS).exists()
            && !self.path.join(BUNDLE).exists()
            && self.read_record(SPEC).is_some_and(is_confined)
    }

    /// Records that all processes have exited.
    pub fn forget_processes(&self) -> io::Result<()> {
        self.remove_files(&[COMMAND, PROCESSES])
    }

    /// Allocates disk space for the exit status.
    pub fn reserve_status(&self) -> io::Result<()> {
        fs::write(self.path.join(RESERVED_STATUS), [b' '; RESERVED_BYTES])
    }

    /// Returns whether a launcher has begun to set up the container. Until then, another launcher
    /// can take its place.
    pub fn has_begun(&self) -> bool {
        // The first file is renamed to the second, so the order matters.
        self.path.join(RESERVED_STATUS).exists() || self.path.join(STATUS).exists()
    }

    /// Records the exit status, and whether the launcher has received SIGTERM. `is_alone` means
    /// that no agent will checkpoint the status, so the file is synced to disk.
    pub fn record_status(&self, raw: i32, is_signalled: bool, is_alone: bool) -> io::Result<()> {
        let reserved = self.path.join(RESERVED_STATUS);
        let mut file = OpenOptions::new().write(true).open(&reserved)?;
        let suffix = if is_signalled { SIGNALLED } else { "" };
        file.write_all(format!("{raw}{suffix}\n").as_bytes())?;
        if is_alone {
            file.sync_data()?;
        }
        fs::rename(&reserved, self.path.join(STATUS))?;
        if is_alone {
            File::open(&self.path)?.sync_all()?;
        }
        Ok(())
    }

    /// Records an exceeded limit. This must precede the exit status.
    pub fn record_limitation(&self, exceeded: &LimitExceeded) -> io::Result<()> {
        self.write_atomically(LIMITATION, &serde_json::to_string(exceeded)?)
    }

    /// Returns the limit that the container exceeded, if any.
    pub fn limitation(&self) -> Option<LimitExceeded> {
        self.read_record(LIMITATION)
    }

    /// Records a cgroup before it is created, so that a restarted agent can remove it.
    pub fn record_group(&self, group: &GroupRecord) -> io::Result<()> {
        self.make()?;
        self.write_atomically(GROUP, &serde_json::to_string(group)?)
    }

    /// Returns the recorded cgroup, which may not exist.
    pub fn group(&self) -> Option<GroupRecord> {
        self.read_record(GROUP)
    }

    /// Records that the cgroup was removed.
    pub fn forget_group(&self) -> io::Result<()> {
        self.remove_files(&[GROUP])
    }

    /// Creates an empty bundle directory.
    pub fn make_bundle_dir(&self) -> io::Result<PathBuf> {
        self.forget_bundle()?;
        let path = self.path.join(BUNDLE_DIR);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)?;
        Ok(path)
    }

    /// Records that a Docker engine runs the container.
    pub fn record_engine(&self, delegated: &EngineContainer) -> io::Result<()> {
        self.write_atomically(ENGINE, &serde_json::to_string(delegated)?)
    }

    /// Returns the container's record in a Docker engine, if any.
    pub fn engine(&self) -> Option<EngineContainer> {
        self.read_record(ENGINE)
    }

    /// Removes the engine record and the files that the engine read.
    pub fn forget_engine(&self) -> io::Result<()> {
        self.forget_bundle()?;
        self.remove_files(&[ENGINE])
    }

    /// Records that an OCI runtime runs the container.
    pub fn record_bundle(&self, record: &BundleRecord) -> io::Result<()> {
        self.write_atomically(BUNDLE, &serde_json::to_string(record)?)
    }

    /// Returns the bundle of an OCI container.
    pub fn bundle(&self) -> io::Result<Option<BundleRecord>> {
        match fs::read_to_string(self.path.join(BUNDLE)) {
            Ok(text) => Ok(Some(serde_json::from_str(&text)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Deletes the bundle, including the container's writable layer.
    pub fn forget_bundle(&self) -> io::Result<()> {
        caprock_process::tree::remove(&self.path.join(BUNDLE_DIR))?;
        self.remove_files(&[BUNDLE])
    }

    /// Starts a grace period, in which other processes may outlive the command.
    pub fn begin_grace(&self, grace: Grace) -> io::Result<()> {
        match grace {
            Grace::Signalled => self.write_atomically(GRACE, "signalled"),
            // A process must not receive SIGTERM twice.
            Grace::WhenCommandEnds if self.grace().is_some() => Ok(()),
            Grace::WhenCommandEnds => self.write_atomically(GRACE, "when the command ends"),
        }
    }

    /// Records that only these processes receive the stop signal.
    pub fn record_stopping(&self, programs: &[Identity]) -> io::Result<()> {
        self.write_atomically(STOPPING, &serde_json::to_string(programs)?)
    }

    /// Returns the processes that have received the stop signal, if the others have not.
    pub fn stopping(&self) -> Option<Vec<Identity>> {
        self.read_record(STOPPING)
    }

    /// Ends the grace period, so that all processes are killed when the command exits.
    pub fn end_grace(&self) -> io::Result<()> {
        self.remove_files(&[GRACE])
    }

    /// Returns the current grace period.
    pub fn grace(&self) -> Option<Grace> {
        self.read(GRACE, |text| match text {
            "signalled" => Some(Grace::Signalled),
            _ => Some(Grace::WhenCommandEnds),
        })
    }

    /// Returns the command's wait(2) status, if it has exited.
    pub fn status(&self) -> Option<i32> {
        self.read(STATUS, |text| text.split_whitespace().next()?.parse().ok())
    }

    /// Returns whether the launcher received SIGTERM before the command exited, as all processes do
    /// at a shutdown of the machine.
    pub fn was_signalled(&self) -> bool {
        self.read(STATUS, |text| Some(text.contains(SIGNALLED))) == Some(true)
    }

    /// Returns the PIDs, if the command was started.
    pub fn processes(&self) -> Option<Processes> {
        self.read(PROCESSES, Processes::parse)
    }

    /// Returns whether the container's launcher is running, but has locked another directory. The
    /// records in this one then prove nothing.
    pub fn is_copy(&self) -> bool {
        let Some(Processes { launcher, command }) = self.processes() else {
            return false;
        };
        // The PIDs alone may have been reused.
        let cgroups = fs::read_to_string(format!("/proc/{command}/cgroup")).unwrap_or_default();
        let is_same = self.command().is_some_and(|it| it.is_running())
            || self
                .group()
                .is_some_and(|it| cgroups.contains(&*it.path.to_string_lossy()));
        is_same
            && crate::processes::find(command).is_some_and(|it| it.parent == launcher)
            && File::open(self.path.join(SPEC)).is_ok_and(|spec| spec.try_lock().is_ok())
    }

    /// Checks whether the container is running. If not, removes the spec so that a late launcher
    /// cannot start.
    pub fn probe(&self) -> Found {
        let spec = self.path.join(SPEC);
        if let Some(file) = ok_or_report(&spec, File::open(&spec)) {
            match file.try_lock() {
                Err(fs::TryLockError::WouldBlock) => return Found::Alive(self.processes()),
                // While the lock is held here, no launcher is running and none can start.
                Ok(()) | Err(fs::TryLockError::Error(_)) => {
                    if let Err(error) = fs::remove_file(&spec) {
                        tracing::warn!(path = %spec.display(), %error, "cannot remove the spec");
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
        let path = self.path.join(name);
        atomic_file::replace_concurrently(&path, text.as_bytes(), Survives::ProcessCrash)
    }
}

/// A command that the launcher runs inside an existing container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecSpec {
    pub bundle: Bundle,
    pub request: ExecRequest,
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
            confinement: Confinement::NONE,
            view: None,
            inside: None,
            log_rotation: None,
            is_measured: false,
            launcher_arguments: vec![],
        }
    }

    #[test]
    fn tmpdir_of_a_script_is_deleted_with_the_files_of_its_launcher() {
        let temporary = tempfile::tempdir().unwrap();
        let run = RunDir::new(temporary.path(), &ContainerId::from("c1"));
        let tmpdir = PathBuf::from(run.choose_tmpdir().unwrap());
        fs::create_dir_all(tmpdir.join("scratch")).unwrap();
        run.clear().unwrap();
        assert!(!tmpdir.exists());
    }

    #[test]
    fn locked_spec_means_that_the_launcher_is_running() {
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
        run.record_status(256, false, true).unwrap();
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
    fn reader_waits_for_the_holder_only_while_a_confined_command_runs() {
        let temporary = tempfile::tempdir().unwrap();
        let run = RunDir::new(temporary.path(), &ContainerId::from("c1"));
        run.create(&spec()).unwrap();
        run.reserve_status().unwrap();
        assert!(!run.expects_holder(), "it is not confined");
        let view = Some(View::default());
        run.create(&LaunchInfo { view, ..spec() }).unwrap();
        assert!(run.expects_holder());
        let holder = Identity::of(std::process::id()).unwrap();
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| run.holder());
            run.write_record(HOLDER, &holder).unwrap();
            assert_eq!(reader.join().unwrap(), Some(holder));
        });
        run.record_status(0, false, false).unwrap();
        assert!(!run.expects_holder(), "it has exited");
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
    fn sigterm_is_not_sent_twice() {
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

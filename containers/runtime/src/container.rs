//! What a container is, after all rules of Mesos and Docker: plain data, which the agent writes
//! and the launcher reads.

use std::collections::BTreeMap;
use std::path::PathBuf;

use oci_spec::runtime::{
    Capabilities, LinuxCapabilities, LinuxDeviceCgroup, LinuxResources, PosixRlimit,
};
use serde::{Deserialize, Serialize};

use crate::cdi::Hook;

/// The description of one container. What only the machine knows (users of the image, numbers of
/// devices, files) is still named here, and is looked up when the container is prepared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// Each name once.
    pub environment: Vec<(String, String)>,
    /// As the container sees it.
    pub working_dir: PathBuf,
    pub user: User,
    /// Groups by name or number, beside those of the user.
    #[serde(default)]
    pub extra_groups: Vec<String>,
    /// None: the one of the host, or of the network.
    pub hostname: Option<String>,
    /// Its standard input, output and error are a terminal of this size.
    pub terminal: Option<WindowSize>,
    /// In this order, after those of the system (`/proc`, `/dev`, ...).
    pub mounts: Vec<Mount>,
    pub namespaces: Namespaces,
    pub capabilities: LinuxCapabilities,
    /// Those that somebody asked for by name: the machine must have them. Others may be missing.
    #[serde(default)]
    pub required_capabilities: Capabilities,
    pub no_new_privileges: bool,
    pub seccomp: Seccomp,
    pub apparmor_profile: Option<String>,
    pub selinux_label: Option<String>,
    pub devices: Vec<Device>,
    /// Rules beside those of the devices above.
    #[serde(default)]
    pub device_rules: Vec<LinuxDeviceCgroup>,
    /// All devices of the host, `/proc` and `/sys` without masks.
    #[serde(default)]
    pub privileged: bool,
    #[serde(default)]
    pub unmasked: bool,
    #[serde(default)]
    pub read_only_root: bool,
    /// Of `/dev/shm`; 0: there is none.
    pub shm_size_bytes: u64,
    /// A folder of the host that is `/dev/shm` instead.
    #[serde(default)]
    pub shm: Option<PathBuf>,
    pub rlimits: Vec<PosixRlimit>,
    pub sysctls: BTreeMap<String, String>,
    pub oom_score_adj: Option<i32>,
    pub labels: BTreeMap<String, String>,
    /// How much it may swap, where that is counted.
    #[serde(default)]
    pub swap_bytes: Option<u64>,
    /// Limits beside those of the task's resources, which the agent sets.
    pub resources: LinuxResources,
    /// The control group of its processes: `/<root>/<container>/run`, or `/<root>/<container>` if
    /// it begins there. None: it has none of its own.
    pub cgroup: Option<PathBuf>,
    /// What asks the program to end; none is SIGTERM.
    pub stop_signal: Option<i32>,
    /// The program runs below a small init that reaps its children and passes signals on.
    #[serde(default)]
    pub init: bool,
    /// NVIDIA's hook gives it the GPUs that its environment names.
    #[serde(default)]
    pub gpus: bool,
    /// Hooks that CDI devices need.
    #[serde(default)]
    pub hooks: Vec<Hook>,
    /// The `VOLUME` paths of the image.
    #[serde(default)]
    pub image_volumes: Vec<PathBuf>,
    #[serde(default)]
    pub log: LogOptions,
    /// Another program than the agent's to run this container with.
    pub runtime: Option<PathBuf>,
}

/// Docker's `log-opt` settings, which override those of the agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogOptions {
    /// `max-size`; 0 disables rotation.
    pub max_bytes: Option<u64>,
    /// `max-file`, including the current file.
    pub max_files: Option<u32>,
}

impl LogOptions {
    /// Maximum number of files for one stream.
    pub const MAX_FILES: u32 = 1000;
}

/// Which part of a mount's source is given to a non-root user that is defined by the image.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ownership {
    #[default]
    Unchanged,
    /// The directory, but not its contents.
    Directory,
    /// The directory and its contents.
    Recursive,
}

/// Who the program runs as.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum User {
    /// Numbers that were looked up on the host.
    Account(Account),
    /// `user[:group]`, names or numbers, looked up in the files of the image.
    Named(String),
}

/// Numbers of a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
    /// All groups, the primary one included.
    pub groups: Vec<u32>,
}

/// Rows and columns of a terminal; 0 is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    pub rows: u16,
    pub columns: u16,
}

/// Something of the host that the container sees.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Absolute path on the host; empty for a `tmpfs`.
    pub source: PathBuf,
    /// Absolute path in the container. A relative one is below the sandbox.
    pub target: PathBuf,
    pub read_only: bool,
    /// Of the file system, and `rshared`, `rslave`, `nosuid`, ... as mount(8) has them.
    #[serde(default)]
    pub options: Vec<String>,
    /// `None` binds the source.
    #[serde(default)]
    pub file_system: Option<String>,
    /// The source is made if it is missing, with what the image has at the target.
    #[serde(default)]
    pub begins_as_image: bool,
    /// In the place of a source: the unpacked layers of an image, lowest first. What is written
    /// there goes with the container.
    #[serde(default)]
    pub layers: Vec<PathBuf>,
    #[serde(default)]
    pub ownership: Ownership,
}

impl Mount {
    pub(crate) fn has_option(&self, option: &str) -> bool {
        self.file_system.is_none() && self.options.iter().any(|known| known == option)
    }
}

impl Container {
    /// Whether it has limits beside those of the task's resources.
    pub fn has_more_limits(&self) -> bool {
        self.resources != LinuxResources::default()
    }

    /// Makes the CPU quota visible inside the container, where language runtimes read it to size
    /// their thread pools. A quota from a Docker option takes precedence.
    pub fn show_cpu_quota(&mut self, quota_us: u64, period_us: u64) {
        let mut cpu = self.resources.cpu().clone().unwrap_or_default();
        if cpu.quota().is_none() && cpu.period().is_none() {
            cpu.set_quota(i64::try_from(quota_us).ok())
                .set_period(Some(period_us));
            self.resources.set_cpu(Some(cpu));
        }
    }

    /// What its programs find as the limit of their memory. The agent holds them to it.
    pub fn show_memory_limit(&mut self, bytes: Option<u64>) {
        let limit = bytes.and_then(|bytes| i64::try_from(bytes).ok());
        if let Some(limit) = limit {
            let mut memory = self.resources.memory().unwrap_or_default();
            memory.set_limit(Some(limit));
            self.resources.set_memory(Some(memory));
        }
    }
}

/// What the container has for itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespaces {
    pub pid: Namespace,
    pub ipc: Namespace,
    pub uts: Namespace,
    pub network: Namespace,
    pub cgroup: Namespace,
}

/// One namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Namespace {
    /// A new one.
    Private,
    /// That of the launcher.
    Host,
    /// The one that this file stands for: `/run/netns/x`, `/proc/PID/ns/ipc`.
    At(PathBuf),
}

/// Which system calls are allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// Docker's default profile for the capabilities that the container has.
    Default,
    Unconfined,
    /// A file on the host in Docker's format.
    Profile(PathBuf),
}

/// A device of the host, or a folder of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    pub source: PathBuf,
    pub target: PathBuf,
    /// `r`, `w` and `m` (make nodes of it).
    pub access: String,
}

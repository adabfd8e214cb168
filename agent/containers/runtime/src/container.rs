//! The resolved description of a container: plain data that the agent writes and the launcher
//! reads.

use std::collections::BTreeMap;
use std::path::PathBuf;

use oci_spec::runtime::{
    Capabilities, LinuxCapabilities, LinuxDeviceCgroup, LinuxDeviceType, LinuxResources,
    PosixRlimit,
};
use serde::{Deserialize, Serialize};

use crate::cdi::Hook;

/// The description of one container. Users, devices and files are given by name, and are looked up
/// when the bundle is prepared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// The environment variables. Their names are unique.
    pub environment: Vec<(String, String)>,
    /// The working directory inside the container.
    pub working_dir: PathBuf,
    pub user: User,
    /// If set, the user gets an entry in the image and a writable home directory.
    #[serde(default)]
    pub login: Option<Login>,
    /// Supplementary groups, by name or number.
    #[serde(default)]
    pub extra_groups: Vec<String>,
    /// If `None`, the container keeps the host's name.
    pub hostname: Option<String>,
    /// If set, the standard streams are a terminal of this size.
    pub terminal: Option<WindowSize>,
    /// Mounted in this order, after the system mounts such as `/proc` and `/dev`.
    pub mounts: Vec<Mount>,
    pub namespaces: Namespaces,
    pub capabilities: LinuxCapabilities,
    /// Explicitly requested capabilities. The launch fails if the host cannot grant one of them.
    #[serde(default)]
    pub required_capabilities: Capabilities,
    pub no_new_privileges: bool,
    pub seccomp: Seccomp,
    pub apparmor_profile: Option<String>,
    pub selinux_label: Option<String>,
    pub devices: Vec<Device>,
    /// Additional device cgroup rules.
    #[serde(default)]
    pub device_rules: Vec<LinuxDeviceCgroup>,
    /// Grants all host devices, and unmasks `/proc` and `/sys`.
    #[serde(default)]
    pub privileged: bool,
    #[serde(default)]
    pub unmasked: bool,
    /// Whether it has the host's `/dev`, and its root receives the host's later mounts.
    #[serde(default)]
    pub is_ordinary: bool,
    #[serde(default)]
    pub read_only_root: bool,
    /// The size of `/dev/shm`; 0 omits the mount.
    pub shm_size_bytes: u64,
    /// A host directory to mount at `/dev/shm` instead.
    #[serde(default)]
    pub shm: Option<PathBuf>,
    pub rlimits: Vec<PosixRlimit>,
    pub sysctls: BTreeMap<String, String>,
    pub oom_score_adj: Option<i32>,
    pub labels: BTreeMap<String, String>,
    /// The swap limit, which only cgroup v2 applies.
    #[serde(default)]
    pub swap_bytes: Option<u64>,
    /// Limits in addition to those that the agent derives from the task's resources.
    pub resources: LinuxResources,
    /// The cgroup of its processes: `/<root>/<container>/run`, or `/<root>/<container>` if it
    /// starts there. `None` without cgroups.
    pub cgroup: Option<PathBuf>,
    /// The signal that stops the container; SIGTERM by default.
    pub stop_signal: Option<i32>,
    /// Runs the command under an init that reaps children and forwards signals.
    #[serde(default)]
    pub init: bool,
    /// Uses NVIDIA's hook to add the GPUs that the environment names.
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
    /// An OCI runtime that overrides the agent's.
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

/// Which part of a mount's source changes its owner to a non-root user that the image defines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ownership {
    #[default]
    Unchanged,
    /// The directory, but not its contents.
    Directory,
    /// The directory and its contents.
    Recursive,
}

/// The user that the command runs as.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum User {
    /// IDs that were resolved on the host.
    Account(Account),
    /// `user[:group]`, by name or number, to be resolved in the image.
    Named(String),
}

/// What a user gets if the image does not provide it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The user's name on the host, if it has one.
    pub name: Option<String>,
    /// A directory in the container that the user can write.
    pub spare_home: PathBuf,
    /// Whether a `HOME` variable stays even if the user cannot write to its directory.
    pub keeps_home: bool,
}

/// The numeric IDs of a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub uid: u32,
    pub gid: u32,
    /// All groups, the primary one included. Empty for a user ID that the host does not know.
    pub groups: Vec<u32>,
}

impl User {
    /// Returns whether the image's `/etc/passwd` determines the user or its groups.
    pub(crate) fn depends_on_image(&self) -> bool {
        match self {
            Self::Account(account) => account.uid != 0 && account.groups.is_empty(),
            Self::Named(_) => true,
        }
    }
}

/// Rows and columns of a terminal; 0 is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    pub rows: u16,
    pub columns: u16,
}

/// A mount in the container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Absolute path on the host; empty for a `tmpfs`.
    pub source: PathBuf,
    /// Absolute path in the container. A relative one is below the sandbox.
    pub target: PathBuf,
    pub read_only: bool,
    /// Options in the syntax of mount(8), such as `rshared` or `nosuid`.
    #[serde(default)]
    pub options: Vec<String>,
    /// The file system type, or `None` for a bind mount.
    #[serde(default)]
    pub file_system: Option<String>,
    /// A missing source is created as a copy of the image's contents at the target.
    #[serde(default)]
    pub begins_as_image: bool,
    /// The unpacked layers of an image, lowest first, to mount instead of a source. Writes are
    /// discarded with the container.
    #[serde(default)]
    pub layers: Vec<PathBuf>,
    #[serde(default)]
    pub ownership: Ownership,
}

impl Mount {
    pub(crate) fn has_option(&self, option: &str) -> bool {
        self.file_system.is_none() && self.options.iter().any(|known| known == option)
    }

    pub(crate) fn has_propagation(&self) -> bool {
        let kinds = ["private", "slave", "shared"];
        let is_kind = |option: &String| kinds.iter().any(|kind| option.ends_with(kind));
        self.options.iter().any(is_kind)
    }
}

impl Container {
    /// Lifts Docker's default restrictions from a container that has the host's root, so that it
    /// can do what its user can do on the host.
    pub fn make_ordinary(&mut self) {
        (self.is_ordinary, self.unmasked) = (true, true);
        self.capabilities = crate::capabilities::unrestricted();
        if self.seccomp == Seccomp::Default {
            self.seccomp = Seccomp::Unconfined;
        }
    }

    /// Lets the host's later mounts appear in the volumes. They would be writable in a read-only
    /// volume, so that gets them only if the container reaches them through the host's root anyway.
    pub fn follow_mounts(&mut self) {
        for mount in &mut self.mounts {
            let is_undecided = mount.file_system.is_none() && !mount.has_propagation();
            if is_undecided && (self.is_ordinary || !mount.read_only) {
                mount.options.push("rslave".into());
            }
        }
    }

    /// Returns whether the container has limits in addition to those of the task's resources.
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

    /// Makes the memory limit, which the agent enforces, visible inside the container.
    pub fn show_memory_limit(&mut self, bytes: Option<u64>) {
        let limit = bytes.and_then(|bytes| i64::try_from(bytes).ok());
        if let Some(limit) = limit {
            let mut memory = self.resources.memory().unwrap_or_default();
            memory.set_limit(Some(limit));
            self.resources.set_memory(Some(memory));
        }
    }
}

/// The namespaces of a container.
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
    /// A new namespace.
    Private,
    /// The launcher's namespace.
    Host,
    /// The namespace of a file, such as `/run/netns/x` or `/proc/PID/ns/ipc`.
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

/// A host device, or a directory of devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    pub source: PathBuf,
    pub target: PathBuf,
    /// Any of `r`, `w` and `m` (mknod).
    pub access: String,
    #[serde(default)]
    pub node: NodeSettings,
}

/// What a device node in a container has instead of the host's values. The names are those of CDI.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeSettings {
    pub r#type: Option<LinuxDeviceType>,
    pub major: Option<i64>,
    pub minor: Option<i64>,
    pub file_mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

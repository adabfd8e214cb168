//! Translates a Mesos container description into a [`Container`], by the rules of Mesos and Docker.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use caprock_proto::mesos::v1::container_info::{DockerInfo, Type};
use caprock_proto::mesos::v1::linux_info::IpcMode;
use caprock_proto::mesos::v1::{
    CommandInfo, ContainerInfo, LinuxInfo, RLimitInfo, SeccompInfo, TtyInfo,
};
use oci_spec::image::Config;
use oci_spec::runtime::{
    Capabilities, LinuxCapabilities, LinuxResources, PosixRlimit, PosixRlimitBuilder,
    PosixRlimitType,
};

use crate::container::{
    Account, Container, Device, LogOptions, Mount, Namespace, Namespaces, Ownership, Seccomp, User,
    WindowSize,
};
use crate::error::DescribeError;
use crate::{capabilities, command, docker};

#[cfg(test)]
pub(crate) mod tests;

/// The default `PATH`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// As in Docker, any user may bind low ports and send pings in the container's own network.
const NETWORK_SYSCTLS: [(&str, &str); 2] = [
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.ping_group_range", "0 2147483647"),
];

/// The container that a framework requests.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub info: &'a ContainerInfo,
    pub command: &'a CommandInfo,
    /// The image's configuration. Without an image, the container uses the host's root.
    pub image: Option<&'a Config>,
}

/// The values that the agent has resolved or created for the container.
#[derive(Debug, Clone, Default)]
pub struct Resolved {
    /// The host directory of the sandbox.
    pub sandbox: PathBuf,
    /// The agent's variables, followed by the command's, which override them. It must not contain a
    /// default `PATH`, which would override the image's.
    pub environment: Vec<(String, String)>,
    /// The user of a `MESOS` container. `None` means the agent's user.
    pub account: Option<Account>,
    /// The network namespace file, or `None` in the host network.
    pub network_namespace: Option<PathBuf>,
    /// The default host name.
    pub hostname: Option<String>,
    /// All volumes, including those of [`crate::docker::volumes`], and network files such as
    /// `/etc/hosts`, which default to the host's.
    pub mounts: Vec<Mount>,
    /// Devices from the task's resources or the agent's flags.
    pub devices: Vec<Device>,
    /// `/<root>/<container>/run`, or `None` without cgroups.
    pub cgroup: Option<PathBuf>,
    /// The parent's namespace files, for a container that shares them. `None` means the agent's
    /// namespace.
    pub pid_namespace: Option<PathBuf>,
    pub ipc_namespace: Option<PathBuf>,
    /// The host directory that serves as `/dev/shm` in that IPC namespace.
    pub shm: Option<PathBuf>,
    /// The hard memory limit, which `memory-swap` includes.
    pub memory_bytes: Option<u64>,
}

/// Defaults and restrictions from the agent's flags.
#[derive(Debug, Clone)]
pub struct Defaults {
    /// The sandbox path inside containers that have an image (`--sandbox-directory`).
    pub sandbox_directory: PathBuf,
    /// `--effective-capabilities`, `--bounding-capabilities`: names with or without `CAP_`.
    pub effective_capabilities: Option<Vec<String>>,
    pub bounding_capabilities: Option<Vec<String>>,
    /// The directory of seccomp profiles (`--seccomp-config-dir`). The next field is
    /// `--seccomp-profile-name`.
    pub seccomp_dir: Option<PathBuf>,
    pub seccomp_profile: Option<String>,
    /// The default size of `/dev/shm` (`--default-container-shm-size`).
    pub shm_size_bytes: u64,
    /// False with `--disallow-sharing-agent-pid-namespace`. The next field is the same for IPC.
    pub may_share_pid: bool,
    pub may_share_ipc: bool,
    /// Whether `privileged` containers are allowed.
    pub may_be_privileged: bool,
}

impl Default for Defaults {
    fn default() -> Self {
        Self {
            sandbox_directory: "/mnt/mesos/sandbox".into(),
            effective_capabilities: None,
            bounding_capabilities: None,
            seccomp_dir: None,
            seccomp_profile: None,
            shm_size_bytes: 64 << 20,
            may_share_pid: true,
            may_share_ipc: true,
            may_be_privileged: true,
        }
    }
}

/// Resolves a request. An error names the field or Docker parameter that cannot be applied.
pub fn describe(
    request: Request<'_>,
    resolved: Resolved,
    defaults: &Defaults,
) -> Result<Container, DescribeError> {
    let docker = match (request.info.r#type(), &request.info.docker) {
        (Type::Mesos, _) => None,
        (Type::Docker, Some(docker)) => Some(docker),
        (Type::Docker, None) => return Err(DescribeError::MissingDockerInfo),
    };
    let linux = request.info.linux_info.as_ref();
    let memory_bytes = resolved.memory_bytes;
    let shared = Shared::of(&resolved);
    let mut container = base(request, resolved, defaults)?;
    if let Some(docker) = docker {
        of_docker(request, docker, memory_bytes, &mut container)?;
    } else {
        container.args = command::mesos(request.command, request.image)?;
        let granted = capabilities::mesos(linux, defaults)?;
        (container.capabilities, container.required_capabilities) = granted;
    }
    if container.privileged {
        if !defaults.may_be_privileged {
            return Err(DescribeError::PrivilegedForbidden);
        }
        container.unmasked = true;
        if container.seccomp == Seccomp::Default {
            container.seccomp = Seccomp::Unconfined;
        }
    }
    shared.join(&mut container, defaults)?;
    check_sysctls(&container)?;
    if request.image.is_some() && container.namespaces.network != Namespace::Host {
        for (name, value) in NETWORK_SYSCTLS {
            let mut given = container.sysctls.keys();
            if !given.any(|given| given.replace('/', ".") == name) {
                container.sysctls.insert(name.into(), value.into());
            }
        }
    }
    complete_environment(&mut container, docker.is_some());
    arrange_mounts(&mut container)?;
    Ok(container)
}

/// Builds the parts that both container types share, before Docker options are applied.
fn base(
    request: Request<'_>,
    resolved: Resolved,
    defaults: &Defaults,
) -> Result<Container, DescribeError> {
    let info = request.info;
    let linux = info.linux_info.as_ref();
    let namespaces = namespaces_of(linux, &resolved);
    // Without an image, the sandbox keeps its host path.
    let (inside, sandbox) = match request.image {
        Some(_) => (defaults.sandbox_directory.clone(), true),
        None => (resolved.sandbox.clone(), false),
    };
    let sandbox = sandbox.then(|| Mount {
        source: resolved.sandbox.clone(),
        target: inside.clone(),
        ownership: Ownership::Recursive,
        ..Mount::default()
    });
    let mounts = sandbox.into_iter().chain(resolved.mounts);
    let mounts = mounts.map(|mount| Mount {
        target: inside.join(&mount.target),
        ..mount
    });
    let image = request.image;
    let working_dir = image.and_then(|image| image.working_dir().as_deref());
    let working_dir = working_dir.filter(|dir| !dir.is_empty());
    let stop_signal = image.and_then(|image| image.stop_signal().as_deref());
    let stop_signal = stop_signal.filter(|name| !name.is_empty());
    let hostname = Some(info.hostname()).filter(|name| !name.is_empty());
    Ok(Container {
        args: Vec::new(),
        environment: environment(image, resolved.environment, &resolved.sandbox, &inside),
        working_dir: working_dir.map_or(inside.clone(), |dir| Path::new("/").join(dir)),
        user: User::Account(resolved.account.unwrap_or_default()),
        login: None,
        extra_groups: Vec::new(),
        hostname: hostname.map(str::to_string).or(resolved.hostname),
        terminal: info.tty_info.as_ref().map(WindowSize::from),
        mounts: mounts.collect(),
        namespaces,
        capabilities: LinuxCapabilities::default(),
        required_capabilities: Capabilities::default(),
        no_new_privileges: false,
        seccomp: seccomp_of(linux, defaults)?,
        apparmor_profile: None,
        selinux_label: None,
        devices: resolved.devices,
        device_rules: Vec::new(),
        privileged: false,
        unmasked: false,
        is_ordinary: false,
        read_only_root: false,
        shm_size_bytes: shm_size_of(linux, defaults)?,
        shm: None,
        rlimits: rlimits_of(info.rlimit_info.as_ref())?,
        sysctls: BTreeMap::new(),
        oom_score_adj: None,
        labels: BTreeMap::new(),
        swap_bytes: None,
        resources: LinuxResources::default(),
        cgroup: resolved.cgroup,
        stop_signal: stop_signal.map(docker::signal).transpose()?,
        init: false,
        gpus: false,
        hooks: Vec::new(),
        image_volumes: image_volumes(image),
        log: LogOptions::default(),
        runtime: None,
    })
}

fn namespaces_of(linux: Option<&LinuxInfo>, resolved: &Resolved) -> Namespaces {
    Namespaces {
        pid: match linux.and_then(|linux| linux.share_pid_namespace) {
            Some(true) => Namespace::Host,
            _ => Namespace::Private,
        },
        ipc: match linux.map(LinuxInfo::ipc_mode) {
            Some(IpcMode::Private) => Namespace::Private,
            Some(IpcMode::ShareParent) => Namespace::Host,
            // The tasks of a pod share its IPC namespace by default.
            _ if resolved.ipc_namespace.is_some() => Namespace::Host,
            _ => Namespace::Private,
        },
        uts: Namespace::Private,
        network: resolved
            .network_namespace
            .clone()
            .map_or(Namespace::Host, Namespace::At),
        cgroup: Namespace::Private,
    }
}

fn of_docker(
    request: Request<'_>,
    docker: &DockerInfo,
    memory_bytes: Option<u64>,
    container: &mut Container,
) -> Result<(), DescribeError> {
    let image = request.image.ok_or(DescribeError::MissingImage)?;
    // As in Docker, the image sets the user and the working directory, which default to root and
    // '/'. Mesos does not pass the capabilities in `linux_info` to Docker, so they are ignored.
    container.user = User::Named(image.user().clone().unwrap_or_default());
    if image.working_dir().as_ref().is_none_or(String::is_empty) {
        container.working_dir = "/".into();
    }
    container.privileged = docker.privileged();
    for volume in docker::volumes(docker)? {
        let target = Path::new(&volume.container_path);
        if !container.mounts.iter().any(|mount| mount.target == target) {
            return Err(DescribeError::VolumeNotMounted(target.into()));
        }
    }
    let parameters = docker::parameters(docker)?;
    let applied = docker::Applied::new(&parameters, container, memory_bytes)?;
    container.args = command::docker(request.command, image, applied.entrypoint.as_deref())?;
    let granted = capabilities::docker(&applied.capabilities, container.privileged);
    (container.capabilities, container.required_capabilities) =
        granted.map_err(DescribeError::CapabilityOption)?;
    Ok(())
}

/// Returns the image's volumes, sorted so that each comes before the volumes inside it.
fn image_volumes(image: Option<&Config>) -> Vec<PathBuf> {
    let declared = image.and_then(|image| image.volumes().as_ref());
    let declared = declared.into_iter().flatten();
    let mut paths: Vec<PathBuf> = declared.map(|path| Path::new("/").join(path)).collect();
    paths.sort();
    paths
}

/// Returns the image's variables, overridden by the given ones.
fn environment(
    image: Option<&Config>,
    given: Vec<(String, String)>,
    sandbox: &Path,
    inside: &Path,
) -> Vec<(String, String)> {
    let of_image = image.and_then(|image| image.env().as_ref());
    let of_image = of_image.into_iter().flatten();
    let of_image = of_image.filter_map(|text| text.split_once('='));
    let of_image = of_image.map(|(name, value)| (name.to_string(), value.to_string()));
    let mut all: Vec<(String, String)> = Vec::new();
    for (name, mut value) in of_image.chain(given) {
        if name == "MESOS_SANDBOX" && Path::new(&value) == sandbox {
            value = inside.to_string_lossy().into_owned();
        }
        match all.iter_mut().find(|(known, _)| *known == name) {
            Some(known) => known.1 = value,
            None => all.push((name, value)),
        }
    }
    all
}

fn complete_environment(container: &mut Container, is_docker: bool) {
    let of_host = || {
        rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned()
    };
    let hostname = is_docker.then(|| container.hostname.clone().unwrap_or_else(of_host));
    let terminal = container.terminal.map(|_| "xterm".to_string());
    let usual = [
        ("PATH", Some(DEFAULT_PATH.to_string())),
        ("HOSTNAME", hostname),
        ("TERM", terminal),
    ];
    for (name, value) in usual {
        let is_set = container.environment.iter().any(|(known, _)| known == name);
        if let Some(value) = value.filter(|_| !is_set) {
            container.environment.push((name.into(), value));
        }
    }
}

/// Validates the mounts and sorts parents first. The runtime resolves symbolic links in a target
/// within the container.
fn arrange_mounts(container: &mut Container) -> Result<(), DescribeError> {
    let mounts = &mut container.mounts;
    for mount in mounts.iter() {
        let mut parts = mount.target.components();
        if parts.any(|part| part == Component::ParentDir) {
            return Err(DescribeError::TargetWithParent(mount.target.clone()));
        }
        if mount.target == Path::new("/") {
            return Err(DescribeError::TargetIsRoot);
        }
    }
    mounts.sort_by_key(|mount| mount.target.components().count());
    let twice = mounts.iter().enumerate().find(|(index, mount)| {
        let before = &mounts[..*index];
        before.iter().any(|other| other.target == mount.target)
    });
    match twice {
        Some((_, mount)) => Err(DescribeError::DuplicateTarget(mount.target.clone())),
        None => Ok(()),
    }
}

impl From<&TtyInfo> for WindowSize {
    fn from(tty: &TtyInfo) -> Self {
        let size = tty.window_size.as_ref();
        let cells = |count: Option<u32>| u16::try_from(count.unwrap_or(0)).unwrap_or(u16::MAX);
        Self {
            rows: cells(size.map(|size| size.rows)),
            columns: cells(size.map(|size| size.columns)),
        }
    }
}

fn seccomp_of(linux: Option<&LinuxInfo>, defaults: &Defaults) -> Result<Seccomp, DescribeError> {
    let asked = linux.and_then(|linux| linux.seccomp.as_ref());
    let is_unconfined = asked.is_some_and(SeccompInfo::unconfined);
    let named = asked.and_then(|asked| asked.profile_name.as_ref());
    let name = match (is_unconfined, named.or(defaults.seccomp_profile.as_ref())) {
        (true, _) if named.is_some() => {
            return Err(DescribeError::SeccompConflict);
        }
        (true, _) => return Ok(Seccomp::Unconfined),
        (false, None) => return Ok(Seccomp::Default),
        (false, Some(name)) => Path::new(name),
    };
    let Some(dir) = &defaults.seccomp_dir else {
        return Err(DescribeError::NoSeccompDir);
    };
    let is_inside = name
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    if !is_inside || name.as_os_str().is_empty() {
        return Err(DescribeError::SeccompProfileName(name.into()));
    }
    Ok(Seccomp::Profile(dir.join(name)))
}

/// Returns the size of `/dev/shm` in bytes. `LinuxInfo.shm_size` is in megabytes.
fn shm_size_of(linux: Option<&LinuxInfo>, defaults: &Defaults) -> Result<u64, DescribeError> {
    let Some(megabytes) = linux.and_then(|linux| linux.shm_size) else {
        return Ok(defaults.shm_size_bytes);
    };
    if linux.is_some_and(|linux| linux.ipc_mode() == IpcMode::ShareParent) {
        return Err(DescribeError::SharedShmSize);
    }
    Ok(u64::from(megabytes) << 20)
}

fn rlimits_of(info: Option<&RLimitInfo>) -> Result<Vec<PosixRlimit>, DescribeError> {
    let limits = info.into_iter().flat_map(|info| &info.rlimits);
    let limits = limits.map(|limit| {
        let name = limit.r#type().as_str_name();
        let kind = name
            .strip_prefix("RLMT_")
            .map(|kind| format!("RLIMIT_{kind}").parse());
        let Some(Ok(kind)) = kind else {
            return Err(DescribeError::UnknownRlimit);
        };
        let (soft, hard) = match (limit.soft, limit.hard) {
            (Some(soft), Some(hard)) if soft <= hard => (soft, hard),
            (None, None) => (u64::MAX, u64::MAX),
            (Some(_), Some(_)) => return Err(DescribeError::RlimitSoftAboveHard(name)),
            _ => return Err(DescribeError::IncompleteRlimit(name)),
        };
        Ok(rlimit(kind, soft, hard))
    });
    limits.collect()
}

pub(crate) fn rlimit(kind: PosixRlimitType, soft: u64, hard: u64) -> PosixRlimit {
    let limit = PosixRlimitBuilder::default()
        .typ(kind)
        .soft(soft)
        .hard(hard);
    limit.build().expect("all parts are there")
}

/// The namespaces that a container joins if it shares with its parent.
#[derive(Debug)]
struct Shared {
    pid: Namespace,
    ipc: Namespace,
    shm: Option<PathBuf>,
}

impl Shared {
    fn of(resolved: &Resolved) -> Self {
        let of_pod = |file: &Option<PathBuf>| file.clone().map_or(Namespace::Host, Namespace::At);
        Self {
            pid: of_pod(&resolved.pid_namespace),
            ipc: of_pod(&resolved.ipc_namespace),
            shm: match resolved.ipc_namespace {
                Some(_) => resolved.shm.clone(),
                None => Some("/dev/shm".into()),
            },
        }
    }

    /// Joins the shared namespaces, unless they are the agent's and its flags forbid that.
    fn join(self, container: &mut Container, defaults: &Defaults) -> Result<(), DescribeError> {
        let namespaces = &mut container.namespaces;
        if namespaces.pid == Namespace::Host {
            if self.pid == Namespace::Host && !defaults.may_share_pid {
                return Err(DescribeError::SharingForbidden("PID"));
            }
            namespaces.pid = self.pid;
        }
        if namespaces.ipc == Namespace::Host {
            if self.ipc == Namespace::Host && !defaults.may_share_ipc {
                return Err(DescribeError::SharingForbidden("IPC"));
            }
            namespaces.ipc = self.ipc;
            container.shm = self.shm;
        }
        Ok(())
    }
}

/// Rejects sysctls that would change the host.
fn check_sysctls(container: &Container) -> Result<(), DescribeError> {
    let namespaces = &container.namespaces;
    for name in container.sysctls.keys() {
        let name = name.replace('/', ".");
        let is_ipc = name.starts_with("fs.mqueue.")
            || name.starts_with("kernel.msg")
            || name.starts_with("kernel.shm")
            || name == "kernel.sem";
        let (namespace, what) = if name.starts_with("net.") {
            (&namespaces.network, "network")
        } else if is_ipc {
            (&namespaces.ipc, "IPC namespace")
        } else if name == "kernel.domainname" {
            (&namespaces.uts, "UTS namespace")
        } else {
            return Err(DescribeError::HostSysctl(name));
        };
        if *namespace == Namespace::Host {
            return Err(DescribeError::SysctlNeedsNamespace {
                name,
                namespace: what,
            });
        }
    }
    Ok(())
}

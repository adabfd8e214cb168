//! The rules of Mesos and Docker: which container a description means.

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
use crate::{capabilities, command, docker};

#[cfg(test)]
mod tests;

/// What a container gets where nothing sets `PATH`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// As in Docker, any user may bind low ports and send pings in the container's own network.
const NETWORK_SYSCTLS: [(&str, &str); 2] = [
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.ping_group_range", "0 2147483647"),
];

/// What somebody wants.
#[derive(Debug, Clone, Copy)]
pub struct Wanted<'a> {
    pub info: &'a ContainerInfo,
    pub command: &'a CommandInfo,
    /// The configuration of the image; none without an image: then `/` of the host is its root.
    pub image: Option<&'a Config>,
}

/// What the agent has found out or made before.
#[derive(Debug, Clone, Default)]
pub struct Resolved {
    /// Folder of the host that the container sees as its sandbox.
    pub sandbox: PathBuf,
    /// The agent's variables and then the command's; a later one wins. Without a `PATH` that nobody
    /// asked for: the image's is to win over that, and without any there is a default.
    pub environment: Vec<(String, String)>,
    /// The user of a container that is not Docker's. None: who the agent is.
    pub account: Option<Account>,
    /// The file of its network namespace; none: the host's network.
    pub network_namespace: Option<PathBuf>,
    /// Name of a container in a network of its own that has none.
    pub hostname: Option<String>,
    /// `ContainerInfo.volumes`, persistent ones, those of [`crate::docker::volumes`], and files of
    /// the network such as `/etc/hosts`: without them, those of the host.
    pub mounts: Vec<Mount>,
    /// Devices that the task's resources or the agent's flags give it.
    pub devices: Vec<Device>,
    /// `/<root>/<container>/run`; none without control groups.
    pub cgroup: Option<PathBuf>,
    /// Files of namespaces that it may share: those of the pod that it is nested in. None: the
    /// agent's.
    pub pid_namespace: Option<PathBuf>,
    pub ipc_namespace: Option<PathBuf>,
    /// The folder of the host that is `/dev/shm` in that IPC namespace.
    pub shm: Option<PathBuf>,
    /// Hard limit of memory, for `memory-swap`, which counts both.
    pub memory_bytes: Option<u64>,
}

/// What containers get that do not ask for something else: flags of the agent.
#[derive(Debug, Clone)]
pub struct Defaults {
    /// `--sandbox-directory`
    pub sandbox_directory: PathBuf,
    /// `--effective-capabilities`, `--bounding-capabilities`: names with or without `CAP_`.
    pub effective_capabilities: Option<Vec<String>>,
    pub bounding_capabilities: Option<Vec<String>>,
    /// `--seccomp-config-dir` and `--seccomp-profile-name`
    pub seccomp_dir: Option<PathBuf>,
    pub seccomp_profile: Option<String>,
    /// `--default-container-shm-size`
    pub shm_size_bytes: u64,
    /// `--disallow-sharing-agent-pid-namespace`, `--disallow-sharing-agent-ipc-namespace`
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

/// The container that is wanted, or which field or docker parameter cannot be done, and why.
pub fn describe(
    wanted: Wanted<'_>,
    resolved: Resolved,
    defaults: &Defaults,
) -> Result<Container, String> {
    let docker = match (wanted.info.r#type(), &wanted.info.docker) {
        (Type::Mesos, _) => None,
        (Type::Docker, Some(docker)) => Some(docker),
        (Type::Docker, None) => return Err("'ContainerInfo.docker' is missing".into()),
    };
    let linux = wanted.info.linux_info.as_ref();
    let memory_bytes = resolved.memory_bytes;
    let shared = Shared::of(&resolved);
    let mut container = basis(wanted, resolved, defaults)?;
    if let Some(docker) = docker {
        of_docker(wanted, docker, memory_bytes, &mut container)?;
    } else {
        container.args = command::mesos(wanted.command, wanted.image)?;
        let granted = capabilities::mesos(linux, defaults)?;
        (container.capabilities, container.required_capabilities) = granted;
    }
    if container.privileged {
        if !defaults.may_be_privileged {
            return Err("privileged containers are not allowed on this agent".into());
        }
        container.unmasked = true;
        if container.seccomp == Seccomp::Default {
            container.seccomp = Seccomp::Unconfined;
        }
    }
    shared.give(&mut container, defaults)?;
    check_sysctls(&container)?;
    if wanted.image.is_some() && container.namespaces.network != Namespace::Host {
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

/// What both types have in common, before any option of Docker.
fn basis(wanted: Wanted<'_>, resolved: Resolved, defaults: &Defaults) -> Result<Container, String> {
    let info = wanted.info;
    let linux = info.linux_info.as_ref();
    // Without an image it stays where it is on the host.
    let (inside, sandbox) = match wanted.image {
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
    let image = wanted.image;
    let working_dir = image.and_then(|image| image.working_dir().as_deref());
    let working_dir = working_dir.filter(|folder| !folder.is_empty());
    let stop_signal = image.and_then(|image| image.stop_signal().as_deref());
    let stop_signal = stop_signal.filter(|name| !name.is_empty());
    let hostname = Some(info.hostname()).filter(|name| !name.is_empty());
    Ok(Container {
        args: Vec::new(),
        environment: environment(image, resolved.environment, &resolved.sandbox, &inside),
        working_dir: working_dir.map_or(inside.clone(), |folder| Path::new("/").join(folder)),
        user: User::Account(resolved.account.unwrap_or_default()),
        extra_groups: Vec::new(),
        hostname: hostname.map(str::to_string).or(resolved.hostname),
        terminal: info.tty_info.as_ref().map(WindowSize::from),
        mounts: mounts.collect(),
        namespaces: Namespaces {
            pid: match linux.and_then(|linux| linux.share_pid_namespace) {
                Some(true) => Namespace::Host,
                _ => Namespace::Private,
            },
            ipc: match linux.map(LinuxInfo::ipc_mode) {
                Some(IpcMode::Private) => Namespace::Private,
                Some(IpcMode::ShareParent) => Namespace::Host,
                // Tasks of a pod share what they have.
                _ if resolved.ipc_namespace.is_some() => Namespace::Host,
                _ => Namespace::Private,
            },
            uts: Namespace::Private,
            network: resolved
                .network_namespace
                .map_or(Namespace::Host, Namespace::At),
            cgroup: Namespace::Private,
        },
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

fn of_docker(
    wanted: Wanted<'_>,
    docker: &DockerInfo,
    memory_bytes: Option<u64>,
    container: &mut Container,
) -> Result<(), String> {
    let image = wanted
        .image
        .ok_or("a container of the type DOCKER needs an image")?;
    // As Docker: the image says who it runs as and where, and else it is root in '/'. Mesos passes
    // no capabilities of `linux_info` on to Docker, and frameworks fill them with other things.
    container.user = User::Named(image.user().clone().unwrap_or_default());
    if image.working_dir().as_ref().is_none_or(String::is_empty) {
        container.working_dir = "/".into();
    }
    container.privileged = docker.privileged();
    for volume in docker::volumes(docker)? {
        let target = Path::new(&volume.container_path);
        if !container.mounts.iter().any(|mount| mount.target == target) {
            let target = target.display();
            return Err(format!(
                "the volume at '{target}' was asked for, but not mounted"
            ));
        }
    }
    let parameters = docker::parameters(docker)?;
    let applied = docker::Applied::new(&parameters, container, memory_bytes)?;
    container.args = command::docker(wanted.command, image, applied.entrypoint.as_deref())?;
    let granted = capabilities::docker(&applied.capabilities, container.privileged);
    (container.capabilities, container.required_capabilities) =
        granted.map_err(|why| format!("docker parameters 'cap-add', 'cap-drop': {why}"))?;
    Ok(())
}

/// Sorted, so that a volume comes before the volumes inside it.
fn image_volumes(image: Option<&Config>) -> Vec<PathBuf> {
    let declared = image.and_then(|image| image.volumes().as_ref());
    let declared = declared.into_iter().flatten();
    let mut paths: Vec<PathBuf> = declared.map(|path| Path::new("/").join(path)).collect();
    paths.sort();
    paths
}

/// Variables of the image, and on top of them the others.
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
    let hostname = container.hostname.clone().filter(|_| is_docker);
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

/// A mount comes after those that its target is in. What a link in a target leads to is the
/// runtime's to find out: it does not leave the container.
fn arrange_mounts(container: &mut Container) -> Result<(), String> {
    let mounts = &mut container.mounts;
    for mount in mounts.iter() {
        let target = mount.target.display();
        let mut parts = mount.target.components();
        if parts.any(|part| part == Component::ParentDir) {
            return Err(format!(
                "the target '{target}' of a volume is not to have '..' in it"
            ));
        }
        if mount.target == Path::new("/") {
            return Err("nothing can be mounted on '/'".into());
        }
    }
    mounts.sort_by_key(|mount| mount.target.components().count());
    let twice = mounts.iter().enumerate().find(|(index, mount)| {
        let before = &mounts[..*index];
        before.iter().any(|other| other.target == mount.target)
    });
    match twice {
        Some((_, mount)) => {
            let target = mount.target.display();
            Err(format!(
                "more than one volume is to be mounted at '{target}'"
            ))
        }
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

fn seccomp_of(linux: Option<&LinuxInfo>, defaults: &Defaults) -> Result<Seccomp, String> {
    let asked = linux.and_then(|linux| linux.seccomp.as_ref());
    let is_unconfined = asked.is_some_and(SeccompInfo::unconfined);
    let named = asked.and_then(|asked| asked.profile_name.as_ref());
    let name = match (is_unconfined, named.or(defaults.seccomp_profile.as_ref())) {
        (true, _) if named.is_some() => {
            return Err("'SeccompInfo' has a profile and is 'unconfined'".into());
        }
        (true, _) => return Ok(Seccomp::Unconfined),
        (false, None) => return Ok(Seccomp::Default),
        (false, Some(name)) => Path::new(name),
    };
    let Some(folder) = &defaults.seccomp_dir else {
        return Err("'SeccompInfo.profile_name' needs an agent with --seccomp-config-dir".into());
    };
    let is_inside = name
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    if !is_inside || name.as_os_str().is_empty() {
        let name = name.display();
        return Err(format!(
            "'SeccompInfo.profile_name': '{name}' is not a file in --seccomp-config-dir"
        ));
    }
    Ok(Seccomp::Profile(folder.join(name)))
}

/// In MB, as other memory of Mesos.
fn shm_size_of(linux: Option<&LinuxInfo>, defaults: &Defaults) -> Result<u64, String> {
    let Some(megabytes) = linux.and_then(|linux| linux.shm_size) else {
        return Ok(defaults.shm_size_bytes);
    };
    if linux.is_some_and(|linux| linux.ipc_mode() == IpcMode::ShareParent) {
        return Err("'LinuxInfo.shm_size' needs the 'ipc_mode' PRIVATE".into());
    }
    Ok(u64::from(megabytes) << 20)
}

fn rlimits_of(info: Option<&RLimitInfo>) -> Result<Vec<PosixRlimit>, String> {
    let limits = info.into_iter().flat_map(|info| &info.rlimits);
    let limits = limits.map(|limit| {
        let name = limit.r#type().as_str_name();
        let kind = name
            .strip_prefix("RLMT_")
            .map(|kind| format!("RLIMIT_{kind}").parse());
        let Some(Ok(kind)) = kind else {
            return Err("'RLimitInfo.RLimit.type' is unknown".into());
        };
        let (soft, hard) = match (limit.soft, limit.hard) {
            (Some(soft), Some(hard)) if soft <= hard => (soft, hard),
            (None, None) => (u64::MAX, u64::MAX),
            (Some(_), Some(_)) => {
                return Err(format!(
                    "the soft limit of {name} is higher than the hard one"
                ));
            }
            _ => {
                return Err(format!(
                    "{name} needs both limits, 'soft' and 'hard', or none"
                ));
            }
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

/// What a container gets that shares namespaces.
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

    /// Puts the shared ones where the description says so, if the agent's may be.
    fn give(self, container: &mut Container, defaults: &Defaults) -> Result<(), String> {
        let namespaces = &mut container.namespaces;
        if namespaces.pid == Namespace::Host {
            if self.pid == Namespace::Host && !defaults.may_share_pid {
                return Err("sharing the PID namespace of this agent is not allowed".into());
            }
            namespaces.pid = self.pid;
        }
        if namespaces.ipc == Namespace::Host {
            if self.ipc == Namespace::Host && !defaults.may_share_ipc {
                return Err("sharing the IPC namespace of this agent is not allowed".into());
            }
            namespaces.ipc = self.ipc;
            container.shm = self.shm;
        }
        Ok(())
    }
}

/// A setting that is not the container's own would be one of the host.
fn check_sysctls(container: &Container) -> Result<(), String> {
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
            return Err(format!("the sysctl '{name}' is one of the whole machine"));
        };
        if *namespace == Namespace::Host {
            return Err(format!(
                "the sysctl '{name}' needs a container with its own {what}"
            ));
        }
    }
    Ok(())
}

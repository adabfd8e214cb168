//! Converts a container description to the runtime's `config.json`.

use std::path::{Path, PathBuf};

use oci_spec::runtime::{
    BoxBuilder, Capabilities, Hook, Hooks, Linux, LinuxNamespace, LinuxNamespaceType, LinuxSeccomp,
    Mount as SpecMount, Process, Root, Spec, User as SpecUser,
};

use crate::container::{Account, Container, Mount, Namespace, WindowSize};
use crate::{capabilities, devices};

const VERSION: &str = "1.0.2";

/// The path of the init binary inside the container.
pub const INIT: &str = "/sbin/docker-init";

/// Paths that Docker masks, because they expose host information.
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];
/// Paths through which a container could change the host.
const READ_ONLY: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// The parts of a container that were resolved on the host and in the image.
#[derive(Debug, Clone, Default)]
pub struct Found {
    /// The mounted root filesystem.
    pub root: PathBuf,
    /// Whether the root filesystem is the host's.
    pub is_host: bool,
    /// Whether the host has `/dev/mqueue`.
    pub has_host_queues: bool,
    pub account: Account,
    /// Whether the image has no account for the user, from which the runtime would take `HOME`.
    pub lacks_home: bool,
    pub devices: Vec<devices::Found>,
    /// The capabilities that the host can grant.
    pub capabilities: Capabilities,
    pub seccomp: Option<LinuxSeccomp>,
    /// The mounts of network files such as `/etc/hosts`.
    pub files: Vec<Mount>,
    /// The host path of the init binary.
    pub init: Option<PathBuf>,
    pub gpu_hook: Option<PathBuf>,
    /// Whether the kernel supports recursive read-only mounts (Linux 5.12).
    pub has_recursive_read_only: bool,
    /// Mount sources that are not directories. crun refuses to mount them recursively read-only.
    pub single_files: Vec<PathBuf>,
    /// Whether the host uses only cgroup v2.
    pub is_unified: bool,
}

impl Container {
    /// Builds the OCI runtime specification.
    pub fn to_spec(&self, found: &Found) -> Spec {
        let mut root = Root::default();
        root.set_path(found.root.clone())
            .set_readonly(Some(self.read_only_root));
        let mut spec = Spec::default();
        spec.set_version(VERSION.into())
            .set_root(Some(root))
            .set_process(Some(self.process(found)))
            .set_hostname(self.own_hostname())
            .set_mounts(Some(self.all_mounts(found)))
            .set_annotations(Some(self.labels.clone().into_iter().collect()))
            .set_hooks(self.all_hooks(found))
            .set_linux(Some(self.linux(found)));
        spec
    }

    fn all_hooks(&self, found: &Found) -> Option<Hooks> {
        let mut hooks = found.gpu_hook.as_deref().map(gpu_hooks);
        for hook in &self.hooks {
            hook.add_to(hooks.get_or_insert_default());
        }
        hooks
    }

    /// Returns the propagation of the root. Runtimes make all mounts private unless the root has
    /// the propagation that a volume needs.
    fn root_propagation(&self) -> Option<String> {
        let is_used = |option: &&str| self.mounts.iter().any(|mount| mount.has_option(option));
        let modes = ["rshared", "rslave"];
        let mode = modes.into_iter().find(is_used);
        mode.or(self.is_ordinary.then_some("rslave"))
            .map(str::to_string)
    }

    fn own_hostname(&self) -> Option<String> {
        let is_own = self.namespaces.uts != Namespace::Host;
        self.hostname.clone().filter(|_| is_own)
    }

    fn process(&self, found: &Found) -> Process {
        let account = &found.account;
        let mut user = SpecUser::default();
        user.set_uid(account.uid)
            .set_gid(account.gid)
            .set_additional_gids(Some(account.groups.clone()));
        let init = found.init.as_ref();
        let init = init.map(|_| [INIT.to_string(), "--".to_string()]);
        let args = init.into_iter().flatten().chain(self.args.iter().cloned());
        let variables = self.environment.iter();
        let variables = variables.map(|(name, value)| format!("{name}={value}"));
        let has_home = self.environment.iter().any(|(name, _)| name == "HOME");
        let home = (found.lacks_home && !has_home).then(|| "HOME=/".to_owned());
        let variables = variables.chain(home);
        let granted = capabilities::limited(&self.capabilities, &found.capabilities);
        let mut process = Process::default();
        process
            .set_terminal(Some(self.terminal.is_some()))
            .set_console_size(self.terminal.and_then(console_size))
            .set_user(user)
            .set_args(Some(args.collect()))
            .set_env(Some(variables.collect()))
            .set_cwd(self.working_dir.clone())
            .set_capabilities(Some(granted))
            .set_rlimits(Some(self.rlimits.clone()).filter(|limits| !limits.is_empty()))
            .set_no_new_privileges(Some(self.no_new_privileges))
            .set_apparmor_profile(self.apparmor_profile.clone())
            .set_selinux_label(self.selinux_label.clone())
            .set_oom_score_adj(self.oom_score_adj);
        process
    }

    fn linux(&self, found: &Found) -> Linux {
        let has_all = self.privileged || self.is_ordinary;
        let rules = devices::rules(&found.devices, &self.device_rules, has_all);
        let mut resources = self.resources.clone();
        resources.set_devices(Some(rules));
        if let Some(swap) = self.swap_bytes.filter(|_| found.is_unified) {
            let limit = ("memory.swap.max".to_string(), swap.to_string());
            resources.set_unified(Some([limit].into()));
        }
        let nodes = found.devices.iter().map(|device| device.node.clone());
        let paths = |paths: &[&str]| {
            let paths: Vec<String> = paths.iter().map(ToString::to_string).collect();
            (!self.unmasked).then_some(paths)
        };
        let mut linux = Linux::default();
        linux
            .set_namespaces(Some(self.all_namespaces()))
            .set_resources(Some(resources))
            .set_cgroups_path(self.cgroup.clone())
            .set_devices(Some(nodes.collect()))
            .set_seccomp(found.seccomp.clone())
            .set_sysctl(Some(self.sysctls.clone().into_iter().collect()))
            .set_rootfs_propagation(self.root_propagation())
            .set_mount_label(self.selinux_label.clone())
            .set_masked_paths(paths(&MASKED))
            .set_readonly_paths(paths(&READ_ONLY));
        linux
    }

    fn all_namespaces(&self) -> Vec<LinuxNamespace> {
        let own = &self.namespaces;
        let all = [
            (LinuxNamespaceType::Mount, &Namespace::Private),
            (LinuxNamespaceType::Pid, &own.pid),
            (LinuxNamespaceType::Ipc, &own.ipc),
            (LinuxNamespaceType::Uts, &own.uts),
            (LinuxNamespaceType::Network, &own.network),
            (LinuxNamespaceType::Cgroup, &own.cgroup),
        ];
        let all = all.into_iter().filter_map(|(kind, namespace)| {
            let path = match namespace {
                Namespace::Host => return None,
                Namespace::Private => None,
                Namespace::At(path) => Some(path.clone()),
            };
            let mut namespace = LinuxNamespace::default();
            namespace.set_typ(kind).set_path(path);
            Some(namespace)
        });
        all.collect()
    }

    fn all_mounts(&self, found: &Found) -> Vec<SpecMount> {
        let given: Vec<&Mount> = found.files.iter().chain(&self.mounts).collect();
        let is_free =
            |mount: &SpecMount| given.iter().all(|one| one.target != *mount.destination());
        let mut all = self.system_mounts(found);
        all.retain(is_free);
        let given = given.into_iter();
        all.extend(given.map(|mount| {
            let is_file = found.single_files.contains(&mount.source);
            bound(mount, found.has_recursive_read_only && !is_file)
        }));
        if let Some(init) = &found.init {
            let init = Mount {
                source: init.clone(),
                target: INIT.into(),
                read_only: true,
                ..Mount::default()
            };
            all.push(bound(&init, false));
        }
        all
    }

    /// Returns the standard mounts, with Docker's options.
    fn system_mounts(&self, found: &Found) -> Vec<SpecMount> {
        let safe = ["nosuid", "noexec", "nodev"];
        let access = if self.privileged { "rw" } else { "ro" };
        let mut all = vec![
            self.kernel_mount(found, "/proc", "proc", &safe),
            self.kernel_mount(found, "/sys", "sysfs", &[&safe[..], &[access]].concat()),
            of_kind(
                "/sys/fs/cgroup",
                "cgroup",
                &[&safe[..], &["relatime", access]].concat(),
            ),
        ];
        all.extend(self.device_mounts(found));
        if let Some(dir) = &self.shm {
            let shared = Mount {
                source: dir.clone(),
                target: "/dev/shm".into(),
                ..Mount::default()
            };
            all.push(bound(&shared, false));
        } else if self.shm_size_bytes > 0 {
            let size = format!("size={}", self.shm_size_bytes);
            let mut options = [&safe[..], &["mode=1777", &size]].concat();
            options.retain(|option| !self.is_ordinary || *option != "noexec");
            all.push(of_kind("/dev/shm", "tmpfs", &options));
        }
        all
    }

    /// Returns `/dev` with its terminals and message queues.
    fn device_mounts(&self, found: &Found) -> Vec<SpecMount> {
        let queues = of_kind("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]);
        if self.is_ordinary {
            let of_host = Mount {
                source: "/dev".into(),
                target: "/dev".into(),
                options: vec!["rslave".into()],
                ..Mount::default()
            };
            let has_own = found.has_host_queues && self.namespaces.ipc != Namespace::Host;
            let mounts = [Some(bound(&of_host, false)), has_own.then_some(queues)];
            return mounts.into_iter().flatten().collect();
        }
        let nodes = ["nosuid", "strictatime", "mode=755", "size=65536k"];
        let terminals = [
            "nosuid",
            "noexec",
            "newinstance",
            "ptmxmode=0666",
            "mode=0620",
            "gid=5",
        ];
        let terminals = of_kind("/dev/pts", "devpts", &terminals);
        vec![of_kind("/dev", "tmpfs", &nodes), terminals, queues]
    }

    /// Mounts `/proc` or `/sys`. A container with the host's root and the host's namespace gets a
    /// bind mount, because a second mount would fail.
    fn kernel_mount(&self, found: &Found, path: &str, kind: &str, options: &[&str]) -> SpecMount {
        let shown = match kind {
            "proc" => &self.namespaces.pid,
            _ => &self.namespaces.network,
        };
        if !found.is_host || *shown != Namespace::Host {
            return of_kind(path, kind, options);
        }
        let of_host = Mount {
            source: path.into(),
            target: path.into(),
            read_only: options.contains(&"ro"),
            ..Mount::default()
        };
        bound(&of_host, found.has_recursive_read_only)
    }
}

/// Returns `None` if the size is unknown.
pub fn console_size(size: WindowSize) -> Option<oci_spec::runtime::Box> {
    let console = BoxBuilder::default().height(size.rows).width(size.columns);
    let console = console.build().expect("all parts are there");
    (size.rows > 0 && size.columns > 0).then_some(console)
}

fn of_kind(target: &str, kind: &str, options: &[&str]) -> SpecMount {
    let mut mount = SpecMount::default();
    mount
        .set_destination(target.into())
        .set_typ(Some(kind.into()))
        .set_source(Some(kind.into()))
        .set_options(Some(options.iter().map(ToString::to_string).collect()));
    mount
}

fn bound(mount: &Mount, has_recursive_read_only: bool) -> SpecMount {
    let mut options = mount.options.clone();
    let is_bound = mount.file_system.is_none();
    if is_bound {
        options.insert(0, "rbind".into());
        if !mount.has_propagation() {
            options.push("rprivate".into());
        }
    }
    options.push(
        match (mount.read_only, is_bound && has_recursive_read_only) {
            (true, true) => "rro".into(),
            (true, false) => "ro".into(),
            (false, _) => "rw".into(),
        },
    );
    let kind = mount.file_system.as_deref().unwrap_or("bind");
    let has_source = !mount.source.as_os_str().is_empty();
    let source = if has_source {
        mount.source.as_path()
    } else {
        Path::new(kind)
    };
    let mut spec = SpecMount::default();
    spec.set_destination(mount.target.clone())
        .set_typ(Some(kind.into()))
        .set_source(Some(source.into()))
        .set_options(Some(options));
    spec
}

/// Returns the GPU hook, which mounts the driver and creates the device nodes before the command
/// starts.
fn gpu_hooks(program: &Path) -> Hooks {
    let mut hook = Hook::default();
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    hook.set_path(program.to_path_buf())
        .set_args(Some(vec![name.into_owned(), "prestart".into()]));
    let mut hooks = Hooks::default();
    hooks.set_prestart(Some(vec![hook]));
    hooks
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;
    use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo};

    use super::*;
    use crate::describe::{Defaults, Request, Resolved, describe};

    fn spec(parameters: &str, found: &Found) -> Spec {
        let info =
            format!(r#"{{"type":"DOCKER","docker":{{"image":"a","parameters":[{parameters}]}}}}"#);
        let request = Request {
            info: &ContainerInfo::from_json(info.as_bytes()).unwrap(),
            command: &CommandInfo::from_json(br#"{"value":"ls"}"#).unwrap(),
            image: Some(&serde_json::from_str("{}").unwrap()),
        };
        let resolved = Resolved {
            sandbox: "/sandbox".into(),
            memory_bytes: Some(1 << 20),
            ..Resolved::default()
        };
        let container = describe(request, resolved, &Defaults::default()).unwrap();
        container.to_spec(found)
    }

    #[test]
    fn host_init_and_gpu_hook_are_added() {
        let found = Found {
            init: Some("/usr/bin/tini-static".into()),
            gpu_hook: Some("/usr/bin/nvidia-container-runtime-hook".into()),
            is_unified: true,
            ..Found::default()
        };
        let swap = r#"{"key":"memory-swap","value":"3m"}"#;
        let spec = spec(swap, &found);
        let args = spec.process().as_ref().unwrap().args().as_ref().unwrap();
        assert_eq!(args.join(" "), "/sbin/docker-init -- /bin/sh -c ls");
        let hooks = serde_json::to_string(spec.hooks()).unwrap();
        let expected = r#""args":["nvidia-container-runtime-hook","prestart"]"#;
        assert!(
            hooks.contains("prestart") && hooks.contains(expected),
            "{hooks}"
        );
        let mounts = spec.mounts().as_ref().unwrap();
        let init = mounts
            .iter()
            .find(|mount| mount.destination() == Path::new(INIT));
        assert!(init.is_some());
        let resources = spec.linux().as_ref().unwrap().resources().as_ref().unwrap();
        let unified = resources.unified().as_ref().unwrap();
        assert_eq!(unified["memory.swap.max"], (2 << 20).to_string());
    }

    #[test]
    fn volume_replaces_a_standard_mount() {
        let tmpfs = r#"{"key":"tmpfs","value":"/dev/shm:size=1m"}"#;
        let spec = spec(tmpfs, &Found::default());
        let mounts = spec.mounts().as_ref().unwrap().iter();
        let at_shm = mounts.filter(|mount| mount.destination() == Path::new("/dev/shm"));
        assert_eq!(at_shm.count(), 1);
        let namespaces = spec
            .linux()
            .as_ref()
            .unwrap()
            .namespaces()
            .as_ref()
            .unwrap();
        let has_network = |one: &LinuxNamespace| one.typ() == LinuxNamespaceType::Network;
        assert!(
            !namespaces.iter().any(has_network),
            "the network is that of the host"
        );
    }

    #[test]
    fn file_systems_keep_their_devices() {
        let source = |source: &str, kind: &str| {
            let mount = Mount {
                source: source.into(),
                target: "/data".into(),
                file_system: Some(kind.into()),
                ..Mount::default()
            };
            bound(&mount, true).source().clone().unwrap()
        };
        assert_eq!(source(":/export", "nfs"), Path::new(":/export"));
        assert_eq!(source("", "tmpfs"), Path::new("tmpfs"));
    }
}

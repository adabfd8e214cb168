//! What only the machine and the mounted image know about a container.

use std::fs;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{Capabilities, PosixRlimit, PosixRlimitType};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::bundle::Root;
use crate::container::{Container, Mount, Seccomp, User};
use crate::spec::Found;
use crate::users::Users;
use crate::{capabilities, devices, programs, seccomp};

/// Looks everything up, and refuses what the machine cannot do.
pub fn look_up(
    container: &Container,
    kind: &Root,
    root: PathBuf,
    bundle: &Path,
) -> Result<Found, String> {
    if *kind == Root::Host {
        check_targets(container)?;
    }
    let users = Users::read(&root).map_err(|error| format!("the users of the image: {error}"))?;
    let mut account = match &container.user {
        User::Account(account) => account.clone(),
        User::Named(name) => users.account(name)?,
    };
    for group in &container.extra_groups {
        account.groups.push(users.group(group)?);
    }
    let available = available_capabilities()?;
    let missing = container.required_capabilities.difference(&available);
    if let Some(missing) = missing.into_iter().next() {
        return Err(format!("this machine has no capability {missing} to give"));
    }
    check_security_modules(container)?;
    container.rlimits.iter().try_for_each(allow)?;
    let release = rustix::system::uname()
        .release()
        .to_string_lossy()
        .into_owned();
    let target = seccomp::Target {
        capabilities: container
            .capabilities
            .effective()
            .as_ref()
            .unwrap_or(&available),
        kernel: &release,
        arch: std::env::consts::ARCH,
    };
    let devices = if container.privileged {
        devices::all()?
    } else {
        Vec::new()
    };
    Ok(Found {
        account,
        devices: [devices, devices::find(&container.devices)?].concat(),
        seccomp: match &container.seccomp {
            Seccomp::Unconfined => None,
            Seccomp::Default => Some(seccomp::default_profile(&target)),
            Seccomp::Profile(path) => Some(seccomp::read(path, &target)?),
        },
        files: files(container, kind, bundle)?,
        init: optional(
            container.init,
            &["docker-init", "tini-static", "catatonit"],
            "the docker parameter 'init' needs the package 'tini'",
        )?,
        gpu_hook: optional(
            container.gpus,
            &["nvidia-container-runtime-hook"],
            "the docker parameter 'gpus' needs NVIDIA's container toolkit",
        )?,
        can_protect_all: seccomp::version(&release) >= (5, 12),
        single_files: container
            .mounts
            .iter()
            .map(|mount| mount.source.clone())
            .filter(|source| !source.is_dir())
            .collect(),
        is_unified: is_unified(container),
        capabilities: available,
        is_host: *kind == Root::Host,
        root,
    })
}

/// Finds a program of the host that a container asks for.
fn optional(is_wanted: bool, names: &[&str], missing: &str) -> Result<Option<PathBuf>, String> {
    if !is_wanted {
        return Ok(None);
    }
    programs::find(names)
        .map(Some)
        .ok_or_else(|| format!("{missing}, which this agent does not have"))
}

/// Runtimes make the targets of mounts that are missing, and here that would be on the host.
fn check_targets(container: &Container) -> Result<(), String> {
    // The working directory is the sandbox, where mount points may be created.
    let is_missing = |mount: &&Mount| {
        !mount.target.exists() && !mount.target.starts_with(&container.working_dir)
    };
    let missing = container.mounts.iter().find(is_missing);
    match missing {
        None => Ok(()),
        Some(mount) => Err(format!(
            "the container has the root of the host, and there is no '{}' for its volume: make \
             it, use a path below the sandbox, or an image",
            mount.target.display()
        )),
    }
}

/// What this process may give away.
fn available_capabilities() -> Result<Capabilities, String> {
    let failed = |why: &str| format!("the capabilities of the agent: {why}");
    let status = fs::read_to_string("/proc/self/status");
    let status = status.map_err(|error| failed(&error.to_string()))?;
    let mask = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let mask = line.and_then(|text| u64::from_str_radix(text.trim(), 16).ok());
        mask.ok_or_else(|| failed("/proc/self/status does not tell"))
    };
    Ok(capabilities::of_mask(mask("CapPrm:")? & mask("CapBnd:")?))
}

fn check_security_modules(container: &Container) -> Result<(), String> {
    let profile = container.apparmor_profile.as_deref();
    let needs_apparmor = profile.is_some_and(|name| !["", "unconfined"].contains(&name));
    if needs_apparmor && !Path::new("/sys/kernel/security/apparmor").exists() {
        return Err("'security-opt': this machine has no AppArmor".into());
    }
    if container.selinux_label.is_some() && !Path::new("/sys/fs/selinux/enforce").exists() {
        return Err("'security-opt': this machine has no SELinux".into());
    }
    Ok(())
}

/// Limits of swap are known to version 2 only; version 1 counts memory and swap in one.
fn is_unified(container: &Container) -> bool {
    let is_unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    if container.swap_bytes.is_some() && !is_unified {
        eprintln!("caprock launch: 'memory-swap' is not counted with cgroup v1");
    }
    is_unified
}

/// The files in `/etc` that are about the network and not about the image, as the host has them.
fn files(container: &Container, kind: &Root, bundle: &Path) -> Result<Vec<Mount>, String> {
    if *kind == Root::Host {
        return Ok(Vec::new());
    }
    let mut files = Vec::new();
    for name in ["hosts", "hostname", "resolv.conf"] {
        let target = Path::new("/etc").join(name);
        if container.mounts.iter().any(|mount| mount.target == target) {
            continue;
        }
        let text = match (&container.hostname, name) {
            (Some(own), "hostname") => format!("{own}\n"),
            // A host without the file has nothing to tell.
            _ => fs::read_to_string(&target).unwrap_or_default(),
        };
        let source = bundle.join(name);
        fs::write(&source, text)
            .map_err(|error| format!("Failed to write {}: {error}", source.display()))?;
        files.push(Mount {
            source,
            target,
            ..Mount::default()
        });
    }
    Ok(files)
}

/// Makes sure that the container may have a limit: it cannot be above this process's own.
fn allow(limit: &PosixRlimit) -> Result<(), String> {
    let resource = resource_of(limit.typ());
    let wanted = Some(limit.hard()).filter(|hard| *hard != u64::MAX);
    let mut own = getrlimit(resource);
    let is_enough = match (wanted, own.maximum) {
        (_, None) => true,
        (None, Some(_)) => false,
        (Some(wanted), Some(allowed)) => wanted <= allowed,
    };
    if is_enough {
        return Ok(());
    }
    let (before, name) = (own.maximum.unwrap_or(u64::MAX), limit.typ());
    own.maximum = wanted;
    setrlimit(resource, own).map_err(|error| {
        let wanted = wanted.map_or("unlimited".into(), |wanted| wanted.to_string());
        format!("{name}: {wanted} is above the hard limit of the agent, {before}: {error}")
    })
}

fn resource_of(kind: PosixRlimitType) -> Resource {
    match kind {
        PosixRlimitType::RlimitCpu => Resource::Cpu,
        PosixRlimitType::RlimitFsize => Resource::Fsize,
        PosixRlimitType::RlimitData => Resource::Data,
        PosixRlimitType::RlimitStack => Resource::Stack,
        PosixRlimitType::RlimitCore => Resource::Core,
        PosixRlimitType::RlimitRss => Resource::Rss,
        PosixRlimitType::RlimitNproc => Resource::Nproc,
        PosixRlimitType::RlimitNofile => Resource::Nofile,
        PosixRlimitType::RlimitMemlock => Resource::Memlock,
        PosixRlimitType::RlimitAs => Resource::As,
        PosixRlimitType::RlimitLocks => Resource::Locks,
        PosixRlimitType::RlimitSigpending => Resource::Sigpending,
        PosixRlimitType::RlimitMsgqueue => Resource::Msgqueue,
        PosixRlimitType::RlimitNice => Resource::Nice,
        PosixRlimitType::RlimitRtprio => Resource::Rtprio,
        PosixRlimitType::RlimitRttime => Resource::Rttime,
    }
}

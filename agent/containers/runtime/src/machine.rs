//! Resolves the parts of a container that depend on the host and on the mounted image.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{Capabilities, PosixRlimit, PosixRlimitType};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::bundle::Root;
use crate::container::{Account, Container, Mount, Seccomp, User};
use crate::error::Error;
use crate::spec::Found;
use crate::users::Users;
use crate::{capabilities, devices, programs, seccomp};

/// Looks up users, devices and helper binaries, and rejects what the host cannot provide.
pub fn look_up(
    container: &Container,
    kind: &Root,
    root: PathBuf,
    bundle: &Path,
) -> Result<Found, Error> {
    if *kind == Root::Host {
        check_targets(container)?;
    }
    let users = Users::read(&root).map_err(|error| Error::io("read the image's users", error))?;
    let account = account_of(container, &users)?;
    let available = available_capabilities()?;
    let missing = container.required_capabilities.difference(&available);
    if let Some(missing) = missing.into_iter().next() {
        return Err(Error::MissingCapability(*missing));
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
    Ok(Found {
        lacks_home: *kind != Root::Host && !users.has_account(account.uid),
        account,
        devices: devices_of(container)?,
        seccomp: match &container.seccomp {
            Seccomp::Unconfined => None,
            Seccomp::Default => Some(seccomp::default_profile(&target)),
            Seccomp::Profile(path) => Some(seccomp::read(path, &target)?),
        },
        files: files(container, kind, bundle)?,
        init: optional(
            container.init,
            &["docker-init", "tini-static", "catatonit"],
            "init",
            "the package 'tini'",
        )?,
        gpu_hook: optional(
            container.gpus,
            &["nvidia-container-runtime-hook"],
            "gpus",
            "NVIDIA's container toolkit",
        )?,
        has_recursive_read_only: seccomp::version(&release) >= (5, 12),
        single_files: container
            .mounts
            .iter()
            .map(|mount| mount.source.clone())
            .filter(|source| !source.is_dir())
            .collect(),
        is_unified: is_unified(container),
        capabilities: available,
        has_host_queues: Path::new("/dev/mqueue").is_dir(),
        is_host: *kind == Root::Host,
        root,
    })
}

fn account_of(container: &Container, users: &Users) -> Result<Account, Error> {
    let mut account = match &container.user {
        User::Account(account) if container.user.depends_on_image() => users.of_uid(account.uid),
        User::Account(account) => account.clone(),
        User::Named(name) => users.account(name)?,
    };
    for group in &container.extra_groups {
        account.groups.push(users.group(group)?);
    }
    Ok(account)
}

fn devices_of(container: &Container) -> Result<Vec<devices::Found>, Error> {
    let of_host = match container.privileged {
        true => devices::all()?,
        false => Vec::new(),
    };
    Ok([of_host, devices::find(&container.devices)?].concat())
}

/// Finds the host binary that a Docker parameter needs, if the parameter is used.
fn optional(
    is_used: bool,
    names: &[&str],
    parameter: &'static str,
    package: &'static str,
) -> Result<Option<PathBuf>, Error> {
    if !is_used {
        return Ok(None);
    }
    programs::find(names)
        .map(Some)
        .ok_or(Error::MissingPackage { parameter, package })
}

/// Checks that the mount targets exist. Without an image, the runtime would create missing mount
/// points on the host.
fn check_targets(container: &Container) -> Result<(), Error> {
    // The working directory is the sandbox, where mount points may be created.
    let is_missing = |mount: &&Mount| {
        !mount.target.exists() && !mount.target.starts_with(&container.working_dir)
    };
    let missing = container.mounts.iter().find(is_missing);
    match missing {
        None => Ok(()),
        Some(mount) => Err(Error::MissingTarget(mount.target.clone())),
    }
}

/// Returns the capabilities that this process can grant.
fn available_capabilities() -> Result<Capabilities, Error> {
    let status = procfs::process::Process::myself().and_then(|process| process.status());
    let status = status
        .map_err(|error| Error::io("read the agent's capabilities", io::Error::other(error)))?;
    Ok(capabilities::of_mask(
        status.capprm & status.capbnd.unwrap_or(u64::MAX),
    ))
}

fn check_security_modules(container: &Container) -> Result<(), Error> {
    let profile = container.apparmor_profile.as_deref();
    let needs_apparmor = profile.is_some_and(|name| !["", "unconfined"].contains(&name));
    if needs_apparmor && !Path::new("/sys/kernel/security/apparmor").exists() {
        return Err(Error::NoSecurityModule("AppArmor"));
    }
    if container.selinux_label.is_some() && !Path::new("/sys/fs/selinux/enforce").exists() {
        return Err(Error::NoSecurityModule("SELinux"));
    }
    Ok(())
}

/// Returns whether the host uses only cgroup v2, which alone has a separate swap limit.
fn is_unified(container: &Container) -> bool {
    let is_unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    if container.swap_bytes.is_some() && !is_unified {
        eprintln!("caprock launch: 'memory-swap' is ignored with cgroup v1");
    }
    is_unified
}

/// Copies the host's network files in `/etc`, unless the container has its own.
fn files(container: &Container, kind: &Root, bundle: &Path) -> Result<Vec<Mount>, Error> {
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
            // A file that the host lacks stays empty.
            _ => fs::read_to_string(&target).unwrap_or_default(),
        };
        let source = bundle.join(name);
        fs::write(&source, text)
            .map_err(|error| Error::io(format!("write {}", source.display()), error))?;
        files.push(Mount {
            source,
            target,
            ..Mount::default()
        });
    }
    Ok(files)
}

/// Raises this process's hard limit if needed, because the container's cannot exceed it.
fn allow(limit: &PosixRlimit) -> Result<(), Error> {
    let resource = resource_of(limit.typ());
    let requested = Some(limit.hard()).filter(|hard| *hard != u64::MAX);
    let mut own = getrlimit(resource);
    let is_enough = match (requested, own.maximum) {
        (_, None) => true,
        (None, Some(_)) => false,
        (Some(requested), Some(allowed)) => requested <= allowed,
    };
    if is_enough {
        return Ok(());
    }
    let allowed = own.maximum.unwrap_or(u64::MAX);
    own.maximum = requested;
    setrlimit(resource, own).map_err(|error| Error::Rlimit {
        kind: limit.typ(),
        requested: requested.map_or("unlimited".into(), |requested| requested.to_string()),
        allowed,
        source: error.into(),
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

//! Applies the confinement of a team to one container, with or without an OCI runtime.

use std::io;
use std::path::{Path, PathBuf};

use caprock_agent_core::VolumeMount;
use caprock_model::{Confinement, Protection};
use caprock_proto::mesos::v1::container_info::Type;
use caprock_proto::mesos::v1::{ContainerInfo, Volume};
use caprock_runtime::container::{Namespace, User};
use caprock_runtime::{Container, Mount};

use super::error::Error;
use super::gpus::Grant;
use super::limits;
use super::settings::Settings;
use crate::container::account::Account;
use crate::container::run_dir::{LaunchInfo, RunDir};
use crate::container::view::{self, Kind, View};
use crate::volumes;

/// What belongs to a container, and so stays visible to it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Own<'a> {
    pub id: &'a str,
    /// `None` is the default team.
    pub team: Option<&'a str>,
    pub sandbox: &'a Path,
    pub info: &'a ContainerInfo,
    pub volumes: &'a [VolumeMount],
    /// The paths that its parent sees.
    pub inherited: &'a [PathBuf],
    /// Its memory limit in megabytes, unless that can change while it runs.
    pub memory: Option<f64>,
    pub gpus: &'a Grant,
}

/// Returns the view of a container without an image.
pub(super) fn view_of(settings: &Settings, wanted: Confinement, own: Own<'_>) -> Option<View> {
    if wanted.is_none() {
        return None;
    }
    let persistent = own.volumes.iter();
    let persistent = persistent.flat_map(|it| volumes::path_of(&settings.work_dir, &it.volume));
    let of_host = own.info.volumes.iter().filter_map(host_path);
    // A link may lead into a covered directory.
    let of_host = of_host.flat_map(|path| path.canonicalize().into_iter().chain([path]));
    let shown = [own.sandbox.to_path_buf(), settings.secrets_dir(own.id)].into_iter();
    let shown = shown.chain(own.inherited.iter().cloned());
    let shown = shown.chain(persistent).chain(of_host);
    let protections = &settings.tools.protections;
    let view = protections.view(wanted, shm_bytes(settings, own.memory), shown)?;
    Some(View {
        team_file: view.has_own_processes.then(|| settings.team_file(own.team)),
        blocked: own.gpus.blocked.clone(),
        ..view
    })
}

fn host_path(volume: &Volume) -> Option<PathBuf> {
    let source = volume.source.as_ref().and_then(|it| it.host_path.as_ref());
    let path = volume.host_path.as_ref().or(source.map(|it| &it.path))?;
    Some(PathBuf::from(path)).filter(|path| path.is_absolute())
}

/// Rejects a nested container that would have more privileges than a confined parent that is not
/// root. An executor launches one with its own token, to which no ACL applies.
pub(super) fn check_nested(
    parent: &LaunchInfo,
    info: &ContainerInfo,
    account: Option<&Account>,
) -> Result<(), Error> {
    if !parent.confinement.has(Protection::Privileges) || parent.account.is_none() {
        return Ok(());
    }
    let is_of_host = |volume: &Volume| {
        let is_named = volume.source.iter().any(|it| it.docker_volume.is_some());
        is_named || host_path(volume).is_some()
    };
    let request = if account != parent.account.as_ref() || info.r#type() == Type::Docker {
        "nested containers of another user"
    } else if info.volumes.iter().any(is_of_host) {
        "host paths and named volumes in nested containers"
    } else {
        return Ok(());
    };
    Err(Error::Confined(request, Protection::Privileges.name()))
}

/// Returns the paths that the containers nested in this one see too.
pub(super) fn inherited_from(parent: Option<&LaunchInfo>) -> Vec<PathBuf> {
    let view = parent.and_then(|parent| parent.view.as_ref());
    view.map(View::shown).unwrap_or_default()
}

/// Returns the size of a `/dev/shm` that may use all of a container's memory, to which its files
/// are charged.
pub(super) fn shm_bytes(settings: &Settings, megabytes: Option<f64>) -> u64 {
    let of_machine = || {
        let info = rustix::system::sysinfo();
        info.totalram.saturating_mul(info.mem_unit.into())
    };
    let least = settings.tools.allowed.defaults.shm_size_bytes;
    megabytes.map_or_else(of_machine, limits::bytes).max(least)
}

/// Shows a volume to a running container whose view covers it.
pub(super) fn show_late(run: &RunDir, info: &LaunchInfo, volume: &Path) -> io::Result<()> {
    if !info.view.as_ref().is_some_and(|view| view.covers(volume)) {
        return Ok(());
    }
    let holder = run.holder();
    let holder = holder.ok_or_else(|| io::Error::other("the container has not started"))?;
    view::show_to(&holder, volume)
}

/// Adds the mounts of a view to those of an OCI container that has the host's root. The runtime
/// provides the namespaces and `/dev/shm`.
pub(super) fn add_mounts(view: &View, scratch: &Path, mounts: &mut Vec<Mount>) -> io::Result<()> {
    let mut added: Vec<Mount> = Vec::new();
    for layer in &view.layers {
        let is_taken = mounts.iter().any(|mount| mount.target == layer.path);
        if is_taken || matches!(layer.kind, Kind::Memory(_)) {
            continue;
        }
        let mut mount = Mount {
            target: layer.path.clone(),
            ..Mount::default()
        };
        match layer.source(scratch)? {
            Some(source) => mount.source = source,
            None => {
                mount.file_system = Some("tmpfs".into());
                mount.options = ["nosuid", "nodev", "mode=755"].map(String::from).into();
            }
        }
        added.retain(|earlier| earlier.target != mount.target);
        added.push(mount);
    }
    mounts.splice(..0, added);
    mounts.retain(|mount| !view.blocked.contains(&mount.target));
    mounts.extend(view.blocked.iter().map(|node| Mount {
        source: node.clone(),
        target: node.clone(),
        options: vec!["nodev".into()],
        ..Mount::default()
    }));
    Ok(())
}

/// Restricts an OCI container, and rejects a request that contradicts its confinement.
pub(super) fn restrict(container: &mut Container, confinement: Confinement) -> Result<(), Error> {
    let is_unprivileged = matches!(&container.user, User::Account(account) if account.uid != 0);
    let inherited = container.capabilities.ambient().iter().flatten();
    let requests = [
        (
            container.privileged,
            "privileged containers",
            Protection::Privileges,
        ),
        (
            is_unprivileged && inherited.count() > 0,
            "capabilities",
            Protection::Privileges,
        ),
        (
            container.namespaces.pid == Namespace::Host,
            "sharing the agent's PID namespace",
            Protection::Processes,
        ),
        (
            container.namespaces.ipc == Namespace::Host,
            "sharing the agent's IPC namespace",
            Protection::Tmp,
        ),
    ];
    let mut requests = requests.into_iter();
    if let Some((_, request, protection)) = requests.find(|it| it.0 && confinement.has(it.2)) {
        return Err(Error::Confined(request, protection.name()));
    }
    if confinement.has(Protection::Privileges) {
        forbid_new_privileges(container);
    }
    Ok(())
}

/// Keeps the programs of an OCI container from gaining privileges that it was not started with.
pub(super) fn forbid_new_privileges(container: &mut Container) {
    container.no_new_privileges = true;
    // The first program would otherwise get those of its file capabilities that the runtime still
    // holds when it starts the program.
    if matches!(&container.user, User::Account(account) if account.uid != 0) {
        let capabilities = &mut container.capabilities;
        let granted = capabilities.ambient().clone().unwrap_or_default();
        capabilities.set_effective(Some(granted.clone()));
        capabilities.set_permitted(Some(granted));
    }
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;
    use caprock_proto::mesos::v1::CommandInfo;
    use caprock_runtime::{Defaults, Request, Resolved, describe};

    use super::*;

    fn restricted(linux: &str, confinement: Confinement) -> Result<Container, Error> {
        let info = format!(r#"{{"type":"MESOS","linux_info":{{{linux}}}}}"#);
        let request = Request {
            info: &ContainerInfo::from_json(info.as_bytes()).unwrap(),
            command: &CommandInfo::from_json(br#"{"value":"ls"}"#).unwrap(),
            image: None,
        };
        let resolved = Resolved {
            account: Some(caprock_runtime::Account {
                uid: 999,
                ..caprock_runtime::Account::default()
            }),
            ..Resolved::default()
        };
        let mut container = describe(request, resolved, &Defaults::default()).unwrap();
        restrict(&mut container, confinement).map(|()| container)
    }

    #[test]
    fn request_against_a_protection_is_refused_until_that_is_relaxed() {
        let raw = r#"{"capabilities":["NET_RAW"]}"#;
        for (linux, protection) in [
            (format!(r#""effective_capabilities":{raw}"#), "privileges"),
            (format!(r#""bounding_capabilities":{raw}"#), "privileges"),
            (r#""share_pid_namespace":true"#.into(), "processes"),
            (r#""ipc_mode":"SHARE_PARENT""#.into(), "tmp"),
        ] {
            let error = restricted(&linux, Confinement::FULL).unwrap_err();
            assert!(error.to_string().contains(protection), "{error}");
            let relaxed = Confinement::FULL.without(protection.parse().ok());
            restricted(&linux, relaxed).unwrap();
        }
        let usual = restricted("", Confinement::FULL).unwrap();
        assert!(usual.no_new_privileges);
        assert_eq!(usual.capabilities.permitted().iter().flatten().count(), 0);
        assert!(!restricted("", Confinement::NONE).unwrap().no_new_privileges);
    }
}

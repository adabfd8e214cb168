//! Determines what a container needs, and rejects what this agent cannot provide. The tables in
//! docs/mesos/containers.md list the rules.

use std::collections::BTreeMap;
use std::path::Path;

use caprock_networks::Request as NetworkRequest;
use caprock_proto::mesos::v1::container_info::Type;
use caprock_proto::mesos::v1::environment::variable;
use caprock_proto::mesos::v1::linux_info::IpcMode;
use caprock_proto::mesos::v1::mount_propagation::Mode as Propagation;
use caprock_proto::mesos::v1::volume::source;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo, LinuxInfo, Volume};

use super::error::Error;

/// Returns the field that makes a container need an OCI runtime, or `None` if it can run as a plain
/// process.
pub(super) fn needs_root(
    info: &ContainerInfo,
    sandbox: &Path,
) -> Result<Option<&'static str>, Error> {
    let image = info.mesos.as_ref().and_then(|mesos| mesos.image.as_ref());
    let needs = match info.r#type() {
        Type::Docker => Some("ContainerInfo.type"),
        Type::Mesos if image.is_some() => Some("ContainerInfo.mesos.image"),
        Type::Mesos if !info.hostname().is_empty() => Some("ContainerInfo.hostname"),
        Type::Mesos if info.tty_info.is_some() => Some("ContainerInfo.tty_info"),
        Type::Mesos => info.linux_info.as_ref().and_then(linux),
    };
    if needs.is_some() {
        return Ok(needs);
    }
    if NetworkRequest::of(info)?.needs_namespace() {
        return Ok(Some("ContainerInfo.network_infos"));
    }
    let is_mount = |volume: &&Volume| needs_mount(volume, sandbox);
    let mounted = info.volumes.iter().find(is_mount);
    Ok(mounted.map(|_| "ContainerInfo.volumes"))
}

/// Returns whether a volume cannot be a link in the sandbox.
fn needs_mount(volume: &Volume, sandbox: &Path) -> bool {
    let target = Path::new(&volume.container_path);
    let source = volume.source.as_ref();
    let host_path = source.and_then(|source| source.host_path.as_ref());
    let propagation = host_path.and_then(|found| found.mount_propagation.as_ref());
    let seen = volume
        .host_path
        .as_ref()
        .or(host_path.map(|found| &found.path));
    let is_elsewhere = target.is_absolute()
        && !target.starts_with(sandbox)
        && seen.is_none_or(|path| Path::new(path) != target);
    is_elsewhere
        || volume.image.is_some()
        || source.is_some_and(|source| source.r#type() == source::Type::DockerVolume)
        || propagation.is_some_and(|found| found.mode() == Propagation::Bidirectional)
}

/// Validates a pod's `ContainerInfo`. A pod has no process, only volumes and networks.
pub(super) fn pod(info: &ContainerInfo) -> Result<(), Error> {
    if info.tty_info.is_some() {
        return Err(Error::PodTerminal);
    }
    let linux_info = info.linux_info.clone().map(|linux| LinuxInfo {
        ipc_mode: None,
        ..linux
    });
    session(&ContainerInfo {
        hostname: None,
        linux_info,
        ..info.clone()
    })
}

/// Validates a session's `ContainerInfo`. It may have a terminal, and otherwise uses its parent's
/// settings.
pub(super) fn session(info: &ContainerInfo) -> Result<(), Error> {
    let image = info.mesos.as_ref().and_then(|mesos| mesos.image.as_ref());
    let field = match info.r#type() {
        Type::Docker => Some("ContainerInfo.type"),
        Type::Mesos if image.is_some() => Some("ContainerInfo.mesos.image"),
        Type::Mesos if !info.hostname().is_empty() => Some("ContainerInfo.hostname"),
        Type::Mesos => info.linux_info.as_ref().and_then(linux),
    };
    match field {
        Some(field) => Err(Error::NotForShared(field)),
        None => Ok(()),
    }
}

fn linux(info: &LinuxInfo) -> Option<&'static str> {
    let seccomp = info.seccomp.as_ref();
    let asked = [
        (info.capability_info.is_some(), "LinuxInfo.capability_info"),
        (
            info.bounding_capabilities.is_some(),
            "LinuxInfo.bounding_capabilities",
        ),
        (
            info.effective_capabilities.is_some(),
            "LinuxInfo.effective_capabilities",
        ),
        (
            seccomp.is_some_and(|info| !info.unconfined()),
            "LinuxInfo.seccomp",
        ),
        (info.ipc_mode() == IpcMode::Private, "LinuxInfo.ipc_mode"),
        (info.shm_size.is_some(), "LinuxInfo.shm_size"),
    ];
    asked
        .iter()
        .find(|(is_asked, _)| *is_asked)
        .map(|(_, field)| *field)
}

/// Validates the secrets in a command's environment.
pub(super) fn command(command: &CommandInfo) -> Result<(), Error> {
    let variables = command.environment.iter().flat_map(|all| &all.variables);
    for variable in variables.filter(|one| one.r#type() == variable::Type::Secret) {
        let value = variable.secret.as_ref().and_then(|one| one.value.as_ref());
        let name = &variable.name;
        let Some(value) = value else {
            return Err(Error::SecretReference(name.clone()));
        };
        if str::from_utf8(&value.data).is_err() || value.data.contains(&0) {
            return Err(Error::SecretEncoding(name.clone()));
        }
    }
    Ok(())
}

/// Validates `TaskInfo.limits` for an agent without cgroups, which accepts only infinite limits.
pub(super) fn limits(limits: &BTreeMap<String, f64>) -> Result<(), Error> {
    match limits.values().any(|limit| limit.is_finite()) {
        true => Err(Error::LimitsNeedCgroups),
        false => Ok(()),
    }
}

/// Returns the program of a command, and its arguments including `argv[0]`.
pub(super) fn program_of(command: &CommandInfo) -> Result<(String, Vec<String>), Error> {
    let value = command.value.clone().unwrap_or_default();
    let (program, arguments) = if command.shell() {
        (
            "/bin/sh".to_string(),
            vec!["sh".to_string(), "-c".to_string(), value],
        )
    } else if command.arguments.is_empty() {
        (value.clone(), vec![value])
    } else {
        (value, command.arguments.clone())
    };
    if program.is_empty() {
        return Err(Error::EmptyCommand);
    }
    Ok((program, arguments))
}

/// Returns the description of a container without any options.
pub(super) fn plain() -> ContainerInfo {
    ContainerInfo {
        r#type: Type::Mesos.into(),
        ..ContainerInfo::default()
    }
}

/// Returns whether the container runs in an image. The field of the other type has no effect.
pub(super) fn has_image(info: &ContainerInfo) -> bool {
    let mesos = info.mesos.as_ref();
    info.r#type() == Type::Docker || mesos.is_some_and(|mesos| mesos.image.is_some())
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    fn needs(fields: &str) -> Option<&'static str> {
        let json = format!(r#"{{"type":"MESOS",{fields}}}"#);
        let info = ContainerInfo::from_json(json.as_bytes()).unwrap();
        needs_root(&info, Path::new("/w/sandbox")).unwrap()
    }

    #[test]
    fn field_that_needs_a_runtime_is_named() {
        for (fields, field) in [
            (r#""tty_info":{}"#, "tty_info"),
            (r#""hostname":"h""#, "hostname"),
            (r#""mesos":{"image":{"type":"DOCKER"}}"#, "image"),
            (r#""network_infos":[{"name":"weave"}]"#, "network_infos"),
            (r#""linux_info":{"capability_info":{}}"#, "capability_info"),
            (
                r#""linux_info":{"seccomp":{"profile_name":"p"}}"#,
                "seccomp",
            ),
            (r#""linux_info":{"ipc_mode":"PRIVATE"}"#, "ipc_mode"),
            (r#""linux_info":{"shm_size":64}"#, "shm_size"),
            (
                r#""volumes":[{"mode":"RO","container_path":"/etc/app","host_path":"/tmp"}]"#,
                "volumes",
            ),
            (
                r#""volumes":[{"mode":"RO","container_path":"x","source":{"type":"DOCKER_VOLUME",
                    "docker_volume":{"name":"db"}}}]"#,
                "volumes",
            ),
        ] {
            assert!(needs(fields).unwrap().contains(field), "{fields}");
        }
        let docker = ContainerInfo::from_json(br#"{"type":"DOCKER"}"#).unwrap();
        assert!(needs_root(&docker, Path::new("/w")).unwrap().is_some());
        assert!(session(&docker).is_err() && pod(&docker).is_err());
    }

    #[test]
    fn other_containers_run_as_plain_processes() {
        for fields in [
            r#""network_infos":[{"ip_addresses":[{"protocol":"IPv4"}]}]"#,
            r#""linux_info":{"share_pid_namespace":true,"share_cgroups":true}"#,
            r#""linux_info":{"seccomp":{"unconfined":true},"ipc_mode":"SHARE_PARENT"}"#,
            r#""volumes":[{"mode":"RW","container_path":"data","host_path":"/tmp"},
                {"mode":"RW","container_path":"/tmp","host_path":"/tmp"},
                {"mode":"RW","container_path":"/w/sandbox/data","host_path":"/tmp"}]"#,
        ] {
            assert_eq!(needs(fields), None, "{fields}");
        }
    }

    #[test]
    fn docker_field_gives_a_plain_container_no_image() {
        let json = br#"{"type":"MESOS","docker":{"image":"app"}}"#;
        assert!(!has_image(&ContainerInfo::from_json(json).unwrap()));
    }

    #[test]
    fn secrets_need_a_value_and_limits_need_cgroups() {
        let secret = |secret: &str| {
            let variable = format!(r#"{{"name":"KEY","type":"SECRET","secret":{secret}}}"#);
            let json = format!(r#"{{"environment":{{"variables":[{variable}]}}}}"#);
            command(&CommandInfo::from_json(json.as_bytes()).unwrap())
        };
        secret(r#"{"type":"VALUE","value":{"data":"YQ=="}}"#).unwrap();
        let error = secret(r#"{"type":"REFERENCE","reference":{"name":"n"}}"#)
            .unwrap_err()
            .to_string();
        assert!(error.contains("'KEY'"), "{error}");
        let error = secret(r#"{"type":"VALUE","value":{"data":"/w=="}}"#)
            .unwrap_err()
            .to_string();
        assert!(error.contains("'KEY' is not UTF-8"), "{error}");
        let of = |limit| limits(&BTreeMap::from([("cpus".to_string(), limit)]));
        of(f64::INFINITY).unwrap();
        assert!(
            of(2.0)
                .unwrap_err()
                .to_string()
                .contains("'TaskInfo.limits'")
        );
    }
}

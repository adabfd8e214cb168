//! Builds the command line of `docker run` (Mesos: `Docker::RunOptions` in src/docker/docker.cpp).

use std::path::Path;

use caprock_agent_core::ContainerResources;
use caprock_proto::mesos::v1::container_info::DockerInfo;
use caprock_proto::mesos::v1::container_info::docker_info::Network;
use caprock_proto::mesos::v1::volume::source::DockerVolume;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo, Parameter};
use caprock_runtime::{Mount, docker::options};

use crate::containerizer::error::Error;
use crate::containerizer::limits;

/// The minimum CPU shares that Docker accepts.
const LEAST_SHARES: f64 = 2.0;
const SHARES_PER_CPU: f64 = 1024.0;

/// A `DOCKER` container and the files that were prepared for it.
#[derive(Debug)]
pub struct Described<'a> {
    pub name: &'a str,
    pub info: &'a ContainerInfo,
    pub docker: &'a DockerInfo,
    pub command: &'a CommandInfo,
    pub resources: &'a ContainerResources,
    /// Bind mounts from the host.
    pub mounts: &'a [Mount],
    /// Named volumes, each with its target and whether it is read-only.
    pub volumes: &'a [(DockerVolume, String, bool)],
    /// The path of the environment file.
    pub environment: &'a Path,
    /// The variables that the client takes from its own environment.
    pub inherited: &'a [(String, String)],
    /// The sandbox's path inside the container.
    pub sandbox: &'a Path,
}

/// Returns the arguments of `docker`, starting with `run`.
pub fn run(described: &Described<'_>) -> Result<Vec<String>, Error> {
    let Described {
        name,
        info,
        docker,
        command,
        ..
    } = described;
    let mut all = vec!["run".to_owned(), format!("--name={name}")];
    all.extend(resources(described.resources));
    if described.resources.is_revocable {
        all.push("--oom-score-adj=1000".to_owned());
    }
    all.push(format!("--env-file={}", described.environment.display()));
    let variables = described.inherited.iter();
    all.extend(variables.map(|(name, _)| format!("--env={name}")));
    for mount in described.mounts {
        all.push(bind(mount, described.sandbox)?);
    }
    all.extend(
        described
            .volumes
            .iter()
            .map(|volume| kept(volume, described.sandbox)),
    );
    all.push(format!("--network={}", network(info, docker)?));
    all.extend(docker.port_mappings.iter().map(|port| {
        let protocol = port.protocol.as_deref().unwrap_or("tcp").to_lowercase();
        format!(
            "--publish={}:{}/{protocol}",
            port.host_port, port.container_port
        )
    }));
    all.extend(
        info.hostname
            .iter()
            .map(|name| format!("--hostname={name}")),
    );
    if docker.privileged() {
        all.push("--privileged".to_owned());
    }
    if docker.force_pull_image() {
        all.push("--pull=always".to_owned());
    }
    all.extend(
        docker
            .parameters
            .iter()
            .filter(|one| !is_volume(one))
            .map(option),
    );
    let is_shell = command.shell() && command.value.is_some();
    if is_shell {
        all.push("--entrypoint=/bin/sh".to_owned());
    }
    all.push(docker.image.clone());
    if is_shell {
        all.push("-c".to_owned());
    }
    all.extend(command.value.clone());
    if !is_shell {
        all.extend(command.arguments.iter().cloned());
    }
    Ok(all)
}

/// Returns the options that enforce a task's resources.
pub fn resources(resources: &ContainerResources) -> Vec<String> {
    let cpus = resources.requests.get("cpus").copied().unwrap_or_default();
    let cpus = if resources.borrows_cpus { 0.0 } else { cpus };
    let shares = (cpus * SHARES_PER_CPU).max(LEAST_SHARES) as u64;
    let mut all = vec![format!("--cpu-shares={shares}")];
    let limit = resources
        .limits
        .get("cpus")
        .filter(|limit| limit.is_finite());
    all.extend(limit.map(|cpus| format!("--cpus={cpus}")));
    all.extend(resources.limit("mem").into_iter().flat_map(memory));
    all
}

/// Returns the memory options. They include Docker's default swap limit, which an update would
/// otherwise leave unchanged.
pub fn memory(megabytes: f64) -> [String; 2] {
    let bytes = limits::bytes(megabytes);
    [
        format!("--memory={bytes}"),
        format!("--memory-swap={}", bytes.saturating_mul(2)),
    ]
}

/// Returns whether a parameter is a volume, which the agent resolves itself.
pub fn is_volume(parameter: &Parameter) -> bool {
    let is_bind = !parameter.value.contains("type=tmpfs");
    match name_of(&parameter.key).as_str() {
        "volume" | "volume-driver" => true,
        "mount" => is_bind,
        _ => false,
    }
}

/// Returns the canonical name of an option.
pub fn name_of(key: &str) -> String {
    match options::find(key) {
        Some(known) => known.name.to_owned(),
        None => key.trim_start_matches('-').replace('_', "-"),
    }
}

fn option(parameter: &Parameter) -> String {
    let name = name_of(&parameter.key);
    match parameter.value.as_str() {
        "" => format!("--{name}"),
        value => format!("--{name}={value}"),
    }
}

fn network(info: &ContainerInfo, docker: &DockerInfo) -> Result<String, Error> {
    match docker.network() {
        Network::Host => Ok("host".into()),
        Network::Bridge => Ok("bridge".into()),
        Network::None => Ok("none".into()),
        Network::User => {
            let name = info
                .network_infos
                .first()
                .and_then(|network| network.name.clone());
            name.ok_or(Error::EngineUnnamedNetwork)
        }
    }
}

fn bind(mount: &Mount, sandbox: &Path) -> Result<String, Error> {
    if mount.file_system.is_some() || !mount.layers.is_empty() {
        return Err(Error::EngineImageVolume(mount.target.clone()));
    }
    let mut fields = vec![
        "type=bind".to_owned(),
        format!("source={}", mount.source.display()),
        format!("target={}", sandbox.join(&mount.target).display()),
    ];
    if mount.read_only {
        fields.push("readonly".to_owned());
    }
    let propagation = mount
        .options
        .iter()
        .find(|one| ["rshared", "rslave"].contains(&one.as_str()));
    fields.extend(propagation.map(|one| format!("bind-propagation={one}")));
    Ok(list(&fields))
}

fn kept((volume, target, read_only): &(DockerVolume, String, bool), sandbox: &Path) -> String {
    let mut fields = vec![
        "type=volume".to_owned(),
        format!("source={}", volume.name),
        format!("target={}", sandbox.join(target).display()),
    ];
    if *read_only {
        fields.push("readonly".to_owned());
    }
    fields.extend(
        volume
            .driver
            .iter()
            .map(|driver| format!("volume-driver={driver}")),
    );
    let options = volume
        .driver_options
        .iter()
        .flat_map(|options| &options.parameter);
    fields.extend(options.map(|one| format!("volume-opt={}={}", one.key, one.value)));
    list(&fields)
}

/// Formats `--mount` as a CSV record, because a path may contain commas.
fn list(fields: &[String]) -> String {
    let quoted = fields.iter().map(|field| match field.contains([',', '"']) {
        true => format!("\"{}\"", field.replace('"', "\"\"")),
        false => field.clone(),
    });
    format!("--mount={}", quoted.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    fn arguments(info: &str, command: &str) -> Result<Vec<String>, Error> {
        let info = ContainerInfo::from_json(info.as_bytes()).unwrap();
        let command = CommandInfo::from_json(command.as_bytes()).unwrap();
        let mounts = [Mount {
            source: "/srv/a,b".into(),
            target: "data".into(),
            read_only: true,
            ..Mount::default()
        }];
        run(&Described {
            name: "caprock-c1",
            info: &info,
            docker: info.docker.as_ref().unwrap(),
            command: &command,
            resources: &ContainerResources {
                requests: [("cpus".to_owned(), 0.5), ("mem".to_owned(), 64.0)].into(),
                ..ContainerResources::default()
            },
            mounts: &mounts,
            volumes: &[],
            environment: Path::new("/private/environment"),
            inherited: &[],
            sandbox: Path::new("/mnt/mesos/sandbox"),
        })
    }

    #[test]
    fn container_is_translated_to_docker_run_arguments() {
        let info = r#"{"type":"DOCKER","docker":{"image":"nginx:1","network":"BRIDGE",
            "port_mappings":[{"host_port":31000,"container_port":80}],"force_pull_image":true,
            "parameters":[{"key":"cap_add","value":"NET_ADMIN"},{"key":"e","value":"A=b"},
                {"key":"blkio-weight","value":"300"},{"key":"v","value":"/etc:/x"}]}}"#;
        let all = arguments(info, r#"{"value":"nginx -t"}"#).unwrap();
        let expected = [
            "run",
            "--name=caprock-c1",
            "--cpu-shares=512",
            "--memory=67108864",
            "--memory-swap=134217728",
            "--env-file=/private/environment",
            "--mount=type=bind,\"source=/srv/a,b\",target=/mnt/mesos/sandbox/data,readonly",
            "--network=bridge",
            "--publish=31000:80/tcp",
            "--pull=always",
            "--cap-add=NET_ADMIN",
            "--env=A=b",
            "--blkio-weight=300",
            "--entrypoint=/bin/sh",
            "nginx:1",
            "-c",
            "nginx -t",
        ];
        assert_eq!(all, expected);
    }

    #[test]
    fn a_command_without_a_shell_follows_the_image() {
        let info = r#"{"type":"DOCKER","docker":{"image":"app"}}"#;
        let command = r#"{"shell":false,"arguments":["serve","--all"]}"#;
        let all = arguments(info, command).unwrap();
        assert!(all.ends_with(&[
            "--network=host".into(),
            "app".into(),
            "serve".into(),
            "--all".into()
        ]));
        let info = r#"{"type":"DOCKER","docker":{"image":"app","network":"USER"}}"#;
        assert!(
            arguments(info, command)
                .unwrap_err()
                .to_string()
                .contains("'network_infos'")
        );
    }
}

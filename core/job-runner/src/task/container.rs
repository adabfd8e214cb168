//! The container of a task: its image, network, files and volumes, and references to secrets.

use caprock_jobs::spec::{Contents, Spec, Volume};
use caprock_model::job_task::{PseudoSecret, slurm};
use caprock_model::task::container_of;
use caprock_model::template::Filled;
use caprock_proto::mesos::v1::container_info::docker_info;
use caprock_proto::mesos::v1::environment::{Variable, variable};
use caprock_proto::mesos::v1::network_info::PortMapping;
use caprock_proto::mesos::v1::volume::{Mode, Source, source};
use caprock_proto::mesos::v1::{self, ContainerInfo, NetworkInfo, Secret, container_info, secret};

use super::templates::{self, Values};
use super::{AssignedPorts, volumes};

/// Builds the container info, or returns `None` for a task that needs only a sandbox.
pub(super) fn info(spec: &Spec, values: Values<'_>) -> Option<ContainerInfo> {
    let plain = ContainerInfo {
        r#type: container_info::Type::Mesos as i32,
        ..ContainerInfo::default()
    };
    let mut info = spec.image.as_deref().map_or(plain.clone(), container_of);
    let image = info.mesos.as_mut().and_then(|mesos| mesos.image.as_mut());
    if let Some(image) = image {
        image.cached = spec.force_pull.then_some(false);
        if let Some(docker) = &mut image.docker {
            docker.config = spec.image_secret.as_deref().map(|it| reference(spec, it));
        }
    }
    if spec.image_user {
        info = docker(spec);
    }
    let files = spec
        .files
        .iter()
        .map(|(path, it)| file(path, secret_of(spec, &it.contents, values)));
    info.volumes = spec.volumes.iter().filter_map(mount).chain(files).collect();
    if spec.slurm.is_some() {
        let placeholder = |(path, _)| file(path, by_value(slurm::PLACEHOLDER.to_owned()));
        info.volumes.extend(slurm::FILES.map(placeholder));
    }
    if let Some(name) = spec.stored_environment() {
        let secret = by_name(name.to_owned());
        info.volumes.push(file(slurm::ENVIRONMENT, secret));
    }
    info.network_infos.extend(
        spec.own_network()
            .map(|name| network(spec, name, values.ports)),
    );
    (info != plain).then_some(info)
}

/// Builds a container of the type `DOCKER`, which is the only one that runs as its image's user.
fn docker(spec: &Spec) -> ContainerInfo {
    let network = match spec.own_network() {
        Some(_) => docker_info::Network::User,
        None => docker_info::Network::Host,
    };
    ContainerInfo {
        r#type: container_info::Type::Docker as i32,
        docker: Some(container_info::DockerInfo {
            image: spec.image.clone().unwrap_or_default(),
            network: Some(network as i32),
            force_pull_image: spec.force_pull.then_some(true),
            ..container_info::DockerInfo::default()
        }),
        ..ContainerInfo::default()
    }
}

pub(super) fn secret_variable(name: String, secret: Secret) -> Variable {
    Variable {
        name,
        r#type: Some(variable::Type::Secret as i32),
        secret: Some(secret),
        value: None,
    }
}

/// Returns the number of one of the agent's ports inside the container.
pub(super) fn inner_port(spec: &Spec, (name, number): &(Option<String>, u64)) -> u32 {
    let mapped = name.as_ref().and_then(|it| spec.container_ports.get(it));
    mapped.map_or(u32::try_from(*number).unwrap_or_default(), |it| {
        (*it).into()
    })
}

pub(super) fn reference(spec: &Spec, name: &str) -> Secret {
    by_name(spec.qualified_secret(name))
}

fn by_value(text: String) -> Secret {
    Secret {
        r#type: Some(secret::Type::Value as i32),
        value: Some(secret::Value { data: text.into() }),
        reference: None,
    }
}

fn by_name(name: String) -> Secret {
    Secret {
        r#type: Some(secret::Type::Reference as i32),
        reference: Some(secret::Reference { name, key: None }),
        value: None,
    }
}

/// Returns the contents of a file. Text is passed as a secret by value, which is the only way to
/// pass a file in Mesos' API.
fn secret_of(spec: &Spec, contents: &Contents, values: Values<'_>) -> Secret {
    match contents {
        Contents::Secret(name) => reference(spec, name),
        Contents::Text(text) => by_value(text.clone()),
        Contents::Template(text) => match templates::fill(spec, text, values) {
            Filled::Text(text) => by_value(text),
            Filled::Template(rest) => PseudoSecret::Template(&rest).encode(),
        },
    }
}

fn file(path: &str, secret: Secret) -> v1::Volume {
    v1::Volume {
        mode: Mode::Ro as i32,
        container_path: path.to_owned(),
        source: Some(Source {
            r#type: Some(source::Type::Secret as i32),
            secret: Some(secret),
            ..Source::default()
        }),
        ..v1::Volume::default()
    }
}

/// Builds a mount, or returns `None` for a persistent volume that is already at the requested path
/// in the sandbox.
pub(super) fn mount(volume: &Volume) -> Option<v1::Volume> {
    let in_sandbox = || Some(volumes::sandbox_path(volume)).filter(|path| *path != volume.path);
    let mode = match volume.read_only {
        true => Mode::Ro,
        false => Mode::Rw,
    };
    Some(v1::Volume {
        mode: mode as i32,
        container_path: volume.path.clone(),
        host_path: Some(volume.host_path.clone().or_else(in_sandbox)?),
        ..v1::Volume::default()
    })
}

/// Builds the network info. A task owns its ports for both protocols, as it does on the host
/// network.
pub(super) fn network(spec: &Spec, name: &str, ports: &AssignedPorts) -> NetworkInfo {
    let mappings = ports.iter().flat_map(|port| {
        ["tcp", "udp"].map(|protocol| PortMapping {
            host_port: u32::try_from(port.1).unwrap_or_default(),
            container_port: inner_port(spec, port),
            protocol: Some(protocol.to_owned()),
        })
    });
    NetworkInfo {
        name: Some(name.to_owned()),
        port_mappings: mappings.collect(),
        ..NetworkInfo::default()
    }
}

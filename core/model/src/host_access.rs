//! What a container gets on its host beyond the rights of its user.

use caprock_proto::mesos::v1::{ContainerInfo, Volume, container_info};

/// Names the part of a container with which it can get the rights of root, whichever user it names.
pub fn privileges(container: &ContainerInfo) -> Option<&'static str> {
    // Its parameters and its image can choose the user, devices and capabilities.
    if container.r#type() == container_info::Type::Docker || container.docker.is_some() {
        return Some("a container of the type DOCKER");
    }
    // Without effective capabilities, the bounding ones are also effective.
    let linux = container.linux_info.as_ref()?;
    let sets = [
        &linux.capability_info,
        &linux.effective_capabilities,
        &linux.bounding_capabilities,
    ];
    let mut sets = sets.into_iter().flatten();
    sets.any(|set| !set.capabilities.is_empty())
        .then_some("capabilities")
}

/// Names the part of a container with which it reaches files that its confinement hides.
pub fn files(container: &ContainerInfo) -> Option<&'static str> {
    let is_of_host = |volume: &Volume| {
        let source = volume.source.as_ref();
        let of_source = source.and_then(|it| it.host_path.as_ref());
        let mut paths = volume.host_path.iter().chain(of_source.map(|it| &it.path));
        paths.any(|it| it.starts_with('/')) || source.is_some_and(|it| it.docker_volume.is_some())
    };
    let mut volumes = container.volumes.iter();
    volumes
        .any(is_of_host)
        .then_some("a host path or a named volume")
}

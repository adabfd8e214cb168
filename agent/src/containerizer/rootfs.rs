//! Containers that an OCI runtime runs: those with an image, and those that need namespaces. Their
//! images, networks and volumes are set up before the launcher starts.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use caprock_agent_core::{ContainerResources, VolumeMount};
use caprock_images::{Image, Request as ImageRequest};
use caprock_model::{Confinement, Protection};
use caprock_networks::{Attached, Peers, Request as NetworkRequest};
use caprock_proto::mesos::v1::container_info::Type;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo, NetworkInfo, Volume};
use caprock_runtime::docker;
use tokio::sync::watch;

use super::container_config::ContainerConfig;
use super::description::Description;
use super::error::Error;
use super::pod::Pod;
use super::registry_login;
use super::state::Containerizer;
use super::templates::Templates;
use crate::container::account::Account;
use crate::volumes::mounted;

const NO_NAME_SERVER: &str = "the container has no name server, because the host has none that is \
                              reachable from a container network; set --default-container-dns";

/// The description of an OCI container.
#[derive(Debug)]
pub(super) struct OciContainer {
    /// An ID that is unique on this machine.
    pub id: String,
    /// `None` is the default team.
    pub team: Option<String>,
    pub batch_job: Option<String>,
    pub confinement: Confinement,
    pub description: Description,
    pub info: ContainerInfo,
    pub command: CommandInfo,
    pub environment: Vec<(String, String)>,
    pub templates: Templates,
    pub account: Option<Account>,
    pub sandbox: PathBuf,
    pub parent_sandbox: Option<PathBuf>,
    pub persistent_volumes: Vec<VolumeMount>,
    /// Whether the container runs an executor, which must be able to reach the agent.
    pub is_executor: bool,
    /// The ancestor container whose network this container uses.
    pub network_of: Option<String>,
    /// The pod whose network this container shares.
    pub pod: Option<Pod>,
    /// The container's resources, including the host ports that it may map.
    pub resources: ContainerResources,
    /// The cgroup that enforces the container's limits.
    pub group: Option<PathBuf>,
    /// The main process of the parent, for a nested container whose parent has a root filesystem.
    pub parent_pid: Option<u32>,
}

/// A container's pulled images and attached networks.
#[derive(Debug)]
pub(super) struct Provided {
    pub image: Option<Image>,
    pub volume_images: BTreeMap<String, Image>,
    pub network: Option<Attached>,
}

impl Provided {
    /// Returns the networks and addresses for status updates.
    pub fn networks(&self) -> Vec<NetworkInfo> {
        let attached = self.network.as_ref();
        attached
            .map(|found| found.networks.clone())
            .unwrap_or_default()
    }
}

impl OciContainer {
    pub fn new(config: ContainerConfig, description: Description) -> Self {
        Self {
            confinement: config.confinement,
            description,
            id: config.id,
            team: config.team,
            batch_job: config.batch_job,
            info: config.info,
            command: config.command,
            environment: config.environment,
            templates: config.templates,
            account: config.account,
            sandbox: config.sandbox.path,
            parent_sandbox: config.parent_sandbox,
            persistent_volumes: config.persistent_volumes,
            is_executor: config.is_executor,
            network_of: config.network_of,
            pod: config.pod,
            resources: config.resources,
            group: config.group.map(|group| group.record.path),
            parent_pid: config.parent_pid,
        }
    }

    fn image(&self) -> Result<Option<ImageRequest>, Error> {
        let of_mesos = self
            .info
            .mesos
            .as_ref()
            .and_then(|mesos| mesos.image.as_ref());
        match (self.info.r#type(), &self.info.docker) {
            (Type::Docker, Some(docker)) => Ok(Some(ImageRequest {
                force_pull: docker.force_pull_image(),
                ..ImageRequest::new(&docker.image)
            })),
            (Type::Docker, None) => Err(caprock_runtime::DescribeError::MissingDockerInfo.into()),
            (Type::Mesos, _) => Ok(of_mesos.map(ImageRequest::try_from).transpose()?),
        }
    }

    /// Returns who alone may reach the container's unpublished ports, if they are closed.
    fn peers(&self) -> Option<Peers> {
        self.confinement.has(Protection::Network).then(|| Peers {
            team: self.team.clone(),
            uid: self.account.as_ref().map_or(0, |account| account.uid),
        })
    }

    /// Returns the volumes from `ContainerInfo.volumes` and from Docker options.
    pub fn volumes(&self) -> Result<Vec<Volume>, Error> {
        let docker = self.info.docker.as_ref();
        let docker = docker.filter(|_| self.info.r#type() == Type::Docker);
        let of_docker = docker.map(docker::volumes).transpose()?.unwrap_or_default();
        let driver = docker.and_then(|docker| docker.volume_driver.as_deref());
        let described = self.info.volumes.iter().cloned();
        let described = described.map(|volume| mounted::with_driver(volume, driver));
        Ok(described.chain(of_docker).collect())
    }
}

impl Containerizer {
    /// Pulls a container's images and joins its networks concurrently. Progress goes to `stderr`.
    pub(super) async fn provide(
        &self,
        root: &OciContainer,
        stderr: &File,
        is_fetched: watch::Receiver<bool>,
    ) -> Result<Provided, Error> {
        let images = async {
            let image = match root.image()? {
                Some(request) => Some(self.main_image(root, request, stderr, is_fetched).await?),
                None => None,
            };
            let mut volume_images = BTreeMap::new();
            for image in mounted::images(&root.volumes()?) {
                let request = ImageRequest::try_from(image)?;
                let found = self.image(root, &request, stderr).await?;
                volume_images.insert(mounted::name_of(image), found);
            }
            Ok::<_, Error>((image, volume_images))
        };
        let (images, network) = tokio::join!(images, self.join_networks(root));
        let (image, volume_images) = images?;
        let network = network?;
        if network.as_ref().is_some_and(Attached::lacks_name_server) {
            tracing::warn!(container = %root.id, "no name server; set --default-container-dns");
            // The agent's log has the warning, even if the sandbox is full.
            let _ = writeln!(&mut { stderr }, "Warning: {NO_NAME_SERVER}");
        }
        Ok(Provided {
            image,
            volume_images,
            network,
        })
    }

    /// Pulls the container's image while its URIs are fetched. If the pull fails, it is repeated
    /// with the registry login that the URIs have put into the sandbox, if there is one.
    async fn main_image(
        &self,
        root: &OciContainer,
        mut request: ImageRequest,
        stderr: &File,
        mut is_fetched: watch::Receiver<bool>,
    ) -> Result<Image, Error> {
        let error = match self.image(root, &request, stderr).await {
            Err(error) if request.pull_secret.is_none() && !root.command.uris.is_empty() => error,
            other => return other,
        };
        if is_fetched.wait_for(|done| *done).await.is_err() {
            return Err(error);
        }
        let login = match registry_login::read(&root.sandbox) {
            Ok(login) => login,
            Err(source) => {
                return Err(Error::SandboxLogin {
                    pull: Box::new(error),
                    source,
                });
            }
        };
        request.pull_secret = Some(login.ok_or(error)?);
        self.image(root, &request, stderr).await
    }

    async fn image(
        &self,
        root: &OciContainer,
        request: &ImageRequest,
        stderr: &File,
    ) -> Result<Image, Error> {
        let images = self.settings().tools.images.as_ref().map_err(Arc::clone)?;
        // A failure to write progress must not fail the launch.
        let progress = |line: &str| drop(writeln!(&mut { stderr }, "{line}"));
        let request = ImageRequest {
            team: root.team.clone(),
            batch_job: root.batch_job.clone(),
            ..request.clone()
        };
        Ok(images.provide(&request, progress).await?)
    }

    async fn join_networks(&self, root: &OciContainer) -> Result<Option<Attached>, Error> {
        if let Some(above) = &root.network_of {
            if NetworkRequest::of(&root.info)?.needs_namespace() {
                return Err(Error::NestedNetwork);
            }
            let networks = self.settings().tools.networks.as_ref().ok();
            return Ok(networks.and_then(|networks| networks.attached(above)));
        }
        let (id, info) = match &root.pod {
            Some(pod) => (&pod.id, &pod.info),
            None => (&root.id, &root.info),
        };
        let mut request = NetworkRequest::of(info)?;
        if request == NetworkRequest::default() {
            return Ok(None);
        }
        request.peers = root.peers();
        let networks = self
            .settings()
            .tools
            .networks
            .as_ref()
            .map_err(Arc::clone)?;
        if let Some(pod) = &root.pod {
            if let Some(attached) = networks.attached(id) {
                return Ok(Some(attached));
            }
            request.take_ports(&pod.ports)?;
            networks.wait_for_ports(id, &request).await?;
            // The first task of a pod attaches the pod to its networks, and the other tasks wait
            // for it.
            let _alone = self.shared.joining_pod.lock().await;
            if let Some(attached) = networks.attached(id) {
                return Ok(Some(attached));
            }
            return Ok(Some(networks.attach(id, &request).await?));
        }
        request.take_ports(&root.resources.ports)?;
        let endpoint = &self.settings().environment.endpoint;
        if root.is_executor && request.needs_namespace() && is_loopback(endpoint) {
            return Err(Error::AgentOnLoopback(endpoint.clone()));
        }
        networks.wait_for_ports(id, &request).await?;
        Ok(Some(networks.attach(id, &request).await?))
    }
}

fn is_loopback(endpoint: &str) -> bool {
    let address = endpoint.parse::<SocketAddr>();
    address.is_ok_and(|address| address.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use caprock_agent_core::{Volume as Persistent, VolumeDisk};
    use caprock_proto::MesosMessage;

    use super::*;
    use crate::containerizer::pod::split_volumes;

    #[test]
    fn persistent_volume_of_a_pod_is_mounted_directly() {
        let volume = |path: &str, inner: &str| {
            format!(
                r#"{{"mode":"RO","container_path":"{path}","source":{{"type":"SANDBOX_PATH",
                    "sandbox_path":{{"type":"PARENT","path":"{inner}"}}}}}}"#
            )
        };
        let volumes = [volume("/db", "data"), volume("/common", "common")].join(",");
        let json = format!(r#"{{"type":"MESOS","volumes":[{volumes}]}}"#);
        let info = ContainerInfo::from_json(json.as_bytes()).unwrap();
        let of_pod = VolumeMount {
            volume: Persistent {
                role: "eng".into(),
                id: "v1".into(),
                disk: VolumeDisk::WorkDir,
            },
            container_path: "data".into(),
            read_only: false,
            shared: false,
        };
        let root = OciContainer {
            batch_job: None,
            id: "c1".into(),
            confinement: Confinement::NONE,
            description: Description::default(),
            team: None,
            info: info.clone(),
            command: CommandInfo::default(),
            environment: Vec::new(),
            templates: Templates::default(),
            account: None,
            sandbox: "/w/c1".into(),
            parent_sandbox: Some("/w".into()),
            persistent_volumes: Vec::new(),
            is_executor: false,
            network_of: None,
            pod: Some(Pod {
                id: "pod".into(),
                info: info.clone(),
                volumes: vec![of_pod.clone()],
                ports: Vec::new(),
            }),
            resources: ContainerResources::default(),
            group: None,
            parent_pid: None,
        };
        let (others, mounts) = split_volumes(root.pod.as_ref(), root.volumes().unwrap());
        let expected = VolumeMount {
            container_path: "/db".into(),
            read_only: true,
            ..of_pod
        };
        assert_eq!(mounts, [expected]);
        assert_eq!(others, info.volumes[1..]);
    }
}

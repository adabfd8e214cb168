//! Containers that an OCI runtime runs: those with an image, and those that need namespaces. Their
//! images, networks and volumes are set up before the launcher starts.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use caprock_agent_core::{ContainerResources, VolumeMount};
use caprock_images::{Image, Request as ImageRequest};
use caprock_networks::{Attached, Request as NetworkRequest};
use caprock_proto::mesos::v1::container_info::Type;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo, NetworkInfo, Volume};
use caprock_runtime::{Bundle, Mount, Request, Resolved, Root, Runtime, docker};
use tokio::sync::watch;

use super::container_config::ContainerConfig;
use super::error::Error;
use super::namespaces::Sharing;
use super::pod::{Pod, split_volumes};
use super::state::Containerizer;
use super::templates::{Location, Templates};
use super::{limits, registry_login};
use crate::container::account::Account;
use crate::container::run_dir::{BundleRecord, RunDir};
use crate::volumes::mounted::{self, Place};

/// The child cgroup for a container's processes, below the cgroup that has its limits.
const PROCESSES: &str = "run";

const NO_NAME_SERVER: &str = "the container has no name server, because the host has none that is \
                              reachable from a container network; set --default-container-dns";

/// The description of an OCI container.
#[derive(Debug)]
pub(super) struct OciContainer {
    /// An ID that is unique on this machine.
    pub id: String,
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
    /// The GPU devices that are assigned to the container.
    pub gpus: Vec<String>,
}

/// A container's pulled images and attached networks.
#[derive(Debug)]
pub(super) struct Provided {
    image: Option<Image>,
    volume_images: BTreeMap<String, Image>,
    network: Option<Attached>,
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

impl From<ContainerConfig> for OciContainer {
    fn from(config: ContainerConfig) -> Self {
        Self {
            id: config.id,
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
            gpus: Vec::new(),
        }
    }
}

impl OciContainer {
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

    /// Returns the volumes from `ContainerInfo.volumes` and from Docker options.
    fn volumes(&self) -> Result<Vec<Volume>, Error> {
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
                let found = self.image(&request, stderr).await?;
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
        let error = match self.image(&request, stderr).await {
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
        self.image(&request, stderr).await
    }

    async fn image(&self, request: &ImageRequest, stderr: &File) -> Result<Image, Error> {
        let images = self.settings().tools.images.as_ref().map_err(Arc::clone)?;
        // A failure to write progress must not fail the launch.
        let progress = |line: &str| drop(writeln!(&mut { stderr }, "{line}"));
        Ok(images.provide(request, progress).await?)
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

    fn fill_templates(&self, root: &mut OciContainer, provided: &Provided) -> Result<(), Error> {
        let host_address = self.settings().environment.address();
        let network = provided
            .network
            .as_ref()
            .filter(|it| it.namespace.is_some());
        let location = Location {
            address: network.map_or(Some(host_address), first_address),
            host_address,
            sandbox: match provided.image {
                Some(_) => &self.settings().tools.allowed.defaults.sandbox_directory,
                None => &root.sandbox,
            },
        };
        let templates = std::mem::take(&mut root.templates);
        Ok(templates.fill(location, &mut root.environment, &mut root.info)?)
    }

    /// Builds and records the container's bundle, and creates the directories of its volumes.
    pub(super) fn make_bundle(
        &self,
        mut root: OciContainer,
        provided: &Provided,
        run: &RunDir,
    ) -> Result<Bundle, Error> {
        self.fill_templates(&mut root, provided)?;
        let tools = &self.settings().tools;
        let failed = |error| Error::io("write the bundle", error);
        let path = run.make_bundle_dir().map_err(failed)?;
        let images = provided.volume_images.iter();
        let images: BTreeMap<String, Vec<PathBuf>> = images
            .map(|(name, image)| (name.clone(), image.layers.clone()))
            .collect();
        let place = Place {
            work_dir: &self.settings().work_dir,
            sandbox: &root.sandbox,
            parent: root.parent_sandbox.as_deref(),
            private: &path,
            account: root.account.as_ref(),
            host_paths: &tools.allowed.host_paths,
            is_docker: root.info.r#type() == Type::Docker,
            images: &images,
        };
        let (volumes, of_pod) = split_volumes(root.pod.as_ref(), root.volumes()?);
        let persistent = [root.persistent_volumes.clone(), of_pod].concat();
        let mut mounts = place.mounts(&volumes, &persistent)?;
        mounts.extend(super::identity::mount(run));
        let network = provided.network.as_ref();
        for (source, target) in network.into_iter().flat_map(|attached| &attached.files) {
            // As in Docker, a volume replaces the generated file.
            if !mounts.iter().any(|mount| mount.target == Path::new(target)) {
                mounts.push(Mount {
                    source: source.clone(),
                    target: target.into(),
                    ..Mount::default()
                });
            }
        }
        let mut environment = in_network(root.environment, network);
        if root.info.r#type() == Type::Docker {
            environment.insert(0, super::environment::container_name(&root.id));
        }
        let image = provided.image.as_ref();
        let request = Request {
            info: &root.info,
            command: &root.command,
            image: image.map(|image| &image.config),
        };
        let account = root.account.as_ref();
        let memory_bytes = root.resources.limit("mem").map(limits::bytes);
        let group = root.group.map(|group| Path::new("/").join(group));
        let mut resolved = Resolved {
            sandbox: root.sandbox.clone(),
            environment,
            account: account.map(|account| caprock_runtime::Account {
                uid: account.uid,
                gid: account.gid,
                groups: account.groups.clone(),
            }),
            network_namespace: network.and_then(|attached| attached.namespace.clone()),
            hostname: network.map(|attached| attached.hostname.clone()),
            mounts,
            cgroup: group.as_ref().map(|group| group.join(PROCESSES)),
            memory_bytes,
            ..Resolved::default()
        };
        if let Some(pod) = &root.pod {
            self.share_with_pod(&root.info, &pod.id, &pod.info, &mut resolved)
                .map_err(|error| Error::io("create the pod's namespaces", error))?;
        } else if let Some(parent) = root.parent_pid {
            Sharing::of(&root.info).join(parent, &mut resolved);
        }
        let mut container = caprock_runtime::describe(request, resolved, &tools.allowed.defaults)?;
        let injected = tools
            .gpus
            .inject(&root.gpus, image.is_some(), &mut container);
        injected.map_err(Error::InjectGpus)?;
        let has_more_limits = container.has_more_limits();
        container.show_memory_limit(memory_bytes.map(caprock_cgroups::shown_memory));
        let mut runtime = tools.runtime.clone()?;
        if let Some(named) = &container.runtime {
            runtime = Runtime::find(Some(named), runtime.state_dir)?;
        }
        let groups = tools.groups.as_ref();
        if let (Some(path), Ok(groups)) = (&group, groups)
            && let Some((quota, period)) = groups.group(path).cpu_quota().map_err(Error::Cgroup)?
        {
            container.show_cpu_quota(quota, period);
        }
        let is_in_group = group.is_some()
            && !has_more_limits
            && runtime.can_skip_cgroups()
            && groups.is_ok_and(|groups| groups.can_begin_in_group(&root.resources));
        if is_in_group {
            container.cgroup = group;
        }
        let layers = image.map(|image| image.layers.clone());
        let bundle = Bundle {
            path,
            id: root.id,
            root: layers.clone().map_or(Root::Host, Root::Layers),
            runtime,
            container,
            is_in_group,
        };
        let record = BundleRecord {
            layers: layers
                .into_iter()
                .chain(images.into_values())
                .flatten()
                .collect(),
            bundle: bundle.clone(),
        };
        run.record_bundle(&record).map_err(failed)?;
        Ok(bundle)
    }
}

fn is_loopback(endpoint: &str) -> bool {
    let address = endpoint.parse::<SocketAddr>();
    address.is_ok_and(|address| address.ip().is_loopback())
}

fn first_address(network: &Attached) -> Option<&str> {
    let mut addresses = network.networks.iter().flat_map(|one| &one.ip_addresses);
    addresses.find_map(|one| one.ip_address.as_deref())
}

/// Replaces the agent's address with the container's if the container is in a private network.
fn in_network(
    mut environment: Vec<(String, String)>,
    network: Option<&Attached>,
) -> Vec<(String, String)> {
    let Some(network) = network.filter(|network| network.namespace.is_some()) else {
        return environment;
    };
    for (name, value) in &mut environment {
        match name.as_str() {
            "LIBPROCESS_IP" => *value = "0.0.0.0".into(),
            "MESOS_CONTAINER_IP" => *value = first_address(network).unwrap_or_default().into(),
            _ => {}
        }
    }
    environment
}

#[cfg(test)]
mod tests {
    use caprock_agent_core::{Volume as Persistent, VolumeDisk};
    use caprock_proto::MesosMessage;

    use super::*;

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
            id: "c1".into(),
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
            gpus: Vec::new(),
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

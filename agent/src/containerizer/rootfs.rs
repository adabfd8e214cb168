//! Containers with a root of their own: those with an image, and those that ask for what only
//! namespaces can give. Their images, networks and volumes are there before the launcher starts.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use caprock_agent_core::{ContainerResources, VolumeMount};
use caprock_images::{Image, Wanted as WantedImage};
use caprock_networks::{Attached, Wanted as WantedNetwork};
use caprock_proto::mesos::v1::container_info::Type;
use caprock_proto::mesos::v1::volume::Mode;
use caprock_proto::mesos::v1::volume::source::sandbox_path;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo, NetworkInfo, Volume};
use caprock_runtime::{Bundle, Mount, Resolved, Root, Runtime, Wanted, docker};
use tokio::sync::watch;

use super::Containerizer;
use super::account::Account;
use super::container_config::{ContainerConfig, no_group};
use super::namespaces::Sharing;
use super::pod::Pod;
use super::run_dir::{BundleRecord, RunDir};
use super::{limits, registry_login};
use crate::volumes::mounted::{self, Place};

/// The group into which runtimes put a container's processes, below the one that has its limits.
const PROCESSES: &str = "run";

const NO_NAME_SERVER: &str = "the container has no name server, because the host has none that is \
                              reachable from a container network; set --default-container-dns";

/// What such a container is made of.
#[derive(Debug)]
pub(super) struct OwnRoot {
    /// Unique on this machine.
    pub id: String,
    pub info: ContainerInfo,
    pub command: CommandInfo,
    pub environment: Vec<(String, String)>,
    pub account: Option<Account>,
    pub sandbox: PathBuf,
    pub parent_sandbox: Option<PathBuf>,
    pub persistent_volumes: Vec<VolumeMount>,
    /// It has to reach the agent.
    pub is_executor: bool,
    /// The container above it whose network it has.
    pub network_of: Option<String>,
    /// Whose network it shares.
    pub pod: Option<Pod>,
    /// With the ports of the host that it may map to.
    pub resources: ContainerResources,
    /// The control group that has its limits.
    pub group: Option<PathBuf>,
    /// The main process of the parent, for a nested container whose parent has a root filesystem.
    pub parent_pid: Option<u32>,
    /// The devices that are assigned to it.
    pub gpus: Vec<String>,
}

/// What takes time to get.
#[derive(Debug)]
pub(super) struct Provided {
    image: Option<Image>,
    volume_images: BTreeMap<String, Image>,
    network: Option<Attached>,
}

impl Provided {
    /// Its networks with their addresses, for the status.
    pub fn networks(&self) -> Vec<NetworkInfo> {
        let attached = self.network.as_ref();
        attached
            .map(|found| found.networks.clone())
            .unwrap_or_default()
    }
}

impl From<ContainerConfig> for OwnRoot {
    fn from(config: ContainerConfig) -> Self {
        Self {
            id: config.id,
            info: config.info,
            command: config.command,
            environment: config.environment,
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

impl OwnRoot {
    fn image(&self) -> Result<Option<WantedImage>, String> {
        let of_mesos = self
            .info
            .mesos
            .as_ref()
            .and_then(|mesos| mesos.image.as_ref());
        match (self.info.r#type(), &self.info.docker) {
            (Type::Docker, Some(docker)) => Ok(Some(WantedImage {
                force_pull: docker.force_pull_image(),
                ..WantedImage::new(&docker.image)
            })),
            (Type::Docker, None) => Err("'ContainerInfo.docker' is missing".into()),
            (Type::Mesos, _) => of_mesos.map(WantedImage::try_from).transpose(),
        }
    }

    /// Takes out the volumes that show a persistent one of the pod. In the pod's sandbox that is a
    /// link, which a container with a root of its own cannot follow.
    fn volumes_of_pod(&self, volumes: Vec<Volume>) -> (Vec<Volume>, Vec<VolumeMount>) {
        let persistent = self.pod.as_ref().map(|pod| pod.volumes.as_slice());
        let persistent = persistent.unwrap_or_default();
        let mut of_pod = Vec::new();
        let mut others = Vec::new();
        for volume in volumes {
            let source = volume.source.as_ref();
            let shared = source.and_then(|source| source.sandbox_path.as_ref());
            let shared = shared.filter(|shared| shared.r#type() == sandbox_path::Type::Parent);
            let found = shared.and_then(|shared| {
                let mut all = persistent.iter();
                all.find(|mount| Path::new(&mount.container_path) == Path::new(&shared.path))
            });
            match found {
                Some(found) => of_pod.push(VolumeMount {
                    container_path: volume.container_path.clone(),
                    read_only: found.read_only || volume.mode() == Mode::Ro,
                    ..found.clone()
                }),
                None => others.push(volume),
            }
        }
        (others, of_pod)
    }

    /// Those of the description, and those that options of Docker name.
    fn volumes(&self) -> Result<Vec<Volume>, String> {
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
    /// Gets the images of a container and puts it into its networks, at the same time. People read
    /// in `stderr` how a pull goes on.
    pub(super) async fn provide(
        &self,
        root: &OwnRoot,
        stderr: &File,
        is_fetched: watch::Receiver<bool>,
    ) -> Result<Provided, String> {
        let images = async {
            let image = match root.image()? {
                Some(wanted) => Some(self.main_image(root, wanted, stderr, is_fetched).await?),
                None => None,
            };
            let mut volume_images = BTreeMap::new();
            for image in mounted::images(&root.volumes()?) {
                let wanted = WantedImage::try_from(image)?;
                let found = self.image(&wanted, stderr).await?;
                volume_images.insert(mounted::name_of(image), found);
            }
            Ok::<_, String>((image, volume_images))
        };
        let (images, network) = tokio::join!(images, self.join_networks(root));
        let (image, volume_images) = images?;
        let network = network?;
        if network.as_ref().is_some_and(Attached::lacks_name_server) {
            tracing::warn!(container = %root.id, "{NO_NAME_SERVER}");
            // The agent's log has the warning, even if the sandbox is full.
            let _ = writeln!(&mut { stderr }, "Warning: {NO_NAME_SERVER}");
        }
        Ok(Provided {
            image,
            volume_images,
            network,
        })
    }

    /// The pull runs while URIs are fetched. If it fails, it is repeated with the registry login
    /// that the URIs have put into the sandbox, if there is one.
    async fn main_image(
        &self,
        root: &OwnRoot,
        mut wanted: WantedImage,
        stderr: &File,
        mut is_fetched: watch::Receiver<bool>,
    ) -> Result<Image, String> {
        let error = match self.image(&wanted, stderr).await {
            Err(error) if wanted.pull_secret.is_none() && !root.command.uris.is_empty() => error,
            other => return other,
        };
        if is_fetched.wait_for(|done| *done).await.is_err() {
            return Err(error);
        }
        let login = registry_login::read(&root.sandbox).map_err(|cause| {
            format!("{error}; cannot read the Docker configuration in the sandbox: {cause}")
        })?;
        wanted.pull_secret = Some(login.ok_or(error)?);
        self.image(&wanted, stderr).await
    }

    async fn image(&self, wanted: &WantedImage, mut stderr: &File) -> Result<Image, String> {
        let images = self.settings().tools.images.as_ref()?;
        // A line that cannot be written is not worth a container.
        let progress = |line: &str| drop(writeln!(&mut { stderr }, "{line}"));
        let image = images.provide(wanted, progress).await;
        stderr.flush().map_err(|error| error.to_string())?;
        image.map_err(|error| error.to_string())
    }

    async fn join_networks(&self, root: &OwnRoot) -> Result<Option<Attached>, String> {
        if let Some(above) = &root.network_of {
            if WantedNetwork::of(&root.info)?.needs_namespace() {
                return Err(
                    "a nested container has the network of the one above it, and no \
                            'network_infos' of its own"
                        .into(),
                );
            }
            let networks = self.settings().tools.networks.as_ref().ok();
            return Ok(networks.and_then(|networks| networks.attached(above)));
        }
        let (id, info) = match &root.pod {
            Some(pod) => (&pod.id, &pod.info),
            None => (&root.id, &root.info),
        };
        let mut wanted = WantedNetwork::of(info)?;
        if wanted == WantedNetwork::default() {
            return Ok(None);
        }
        let networks = self.settings().tools.networks.as_ref()?;
        if let Some(pod) = &root.pod {
            // The first task of a pod brings it into its networks, and the others wait for that.
            let _alone = self.shared.joining_pod.lock().await;
            if let Some(attached) = networks.attached(id) {
                return Ok(Some(attached));
            }
            wanted.take_ports(&pod.ports)?;
            return networks.attach(id, &wanted).await.map(Some);
        }
        wanted.take_ports(&root.resources.ports)?;
        let endpoint = &self.settings().environment.endpoint;
        if root.is_executor && wanted.needs_namespace() && is_loopback(endpoint) {
            return Err(format!(
                "an executor with a network of its own cannot reach the agent at {endpoint}: start \
                 the agent with another --listen or --advertise"
            ));
        }
        networks.attach(id, &wanted).await.map(Some)
    }

    /// Describes the container to the runtime, and notes what it uses. Makes the folders of
    /// volumes.
    pub(super) fn make_bundle(
        &self,
        root: OwnRoot,
        provided: &Provided,
        run: &RunDir,
    ) -> Result<Bundle, String> {
        let tools = &self.settings().tools;
        let failed = |error: std::io::Error| format!("Failed to write the bundle: {error}");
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
            makes_host_folders: root.info.r#type() == Type::Docker,
            images: &images,
        };
        let (volumes, of_pod) = root.volumes_of_pod(root.volumes()?);
        let persistent = [root.persistent_volumes.clone(), of_pod].concat();
        let mut mounts = place.mounts(&volumes, &persistent)?;
        let network = provided.network.as_ref();
        mounts.extend(network.into_iter().flat_map(|attached| {
            attached.files.iter().map(|(source, target)| Mount {
                source: source.clone(),
                target: target.into(),
                ..Mount::default()
            })
        }));
        let image = provided.image.as_ref();
        let wanted = Wanted {
            info: &root.info,
            command: &root.command,
            image: image.map(|image| &image.config),
        };
        let account = root.account.as_ref();
        let memory_bytes = root.resources.limit("mem").map(limits::bytes);
        let group = root.group.map(|group| Path::new("/").join(group));
        let mut resolved = Resolved {
            sandbox: root.sandbox.clone(),
            environment: in_network(root.environment, network),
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
            self.share_with_pod(&root.info, pod, &mut resolved)
                .map_err(|error| format!("Failed to create the pod's namespaces: {error}"))?;
        } else if let Some(parent) = root.parent_pid {
            Sharing::of(&root.info).join(parent, &mut resolved);
        }
        let mut container = caprock_runtime::describe(wanted, resolved, &tools.allowed.defaults)?;
        let injected = tools
            .gpus
            .inject(&root.gpus, image.is_some(), &mut container);
        injected.map_err(|error| format!("Failed to add GPUs: {error}"))?;
        let has_more_limits = container.has_more_limits();
        container.show_memory_limit(memory_bytes.map(caprock_cgroups::shown_memory));
        let mut runtime = tools.runtime.clone()?;
        if let Some(named) = &container.runtime {
            runtime = Runtime::find(Some(named), runtime.state_dir)?;
        }
        let groups = tools.groups.as_ref();
        if let (Some(path), Ok(groups)) = (&group, groups)
            && let Some((quota, period)) = groups.group(path).cpu_quota().map_err(no_group)?
        {
            container.show_cpu_quota(quota, period);
        }
        let is_in_group = group.is_some()
            && !has_more_limits
            && runtime.can_leave_groups_alone()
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

/// The agent's address is not that of a container with a network of its own.
fn in_network(
    mut environment: Vec<(String, String)>,
    network: Option<&Attached>,
) -> Vec<(String, String)> {
    let Some(network) = network.filter(|network| network.namespace.is_some()) else {
        return environment;
    };
    let addresses = network.networks.iter().flat_map(|one| &one.ip_addresses);
    let address = addresses.filter_map(|one| one.ip_address.clone()).next();
    for (name, value) in &mut environment {
        match name.as_str() {
            "LIBPROCESS_IP" => *value = "0.0.0.0".into(),
            "MESOS_CONTAINER_IP" => *value = address.clone().unwrap_or_default(),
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
    fn a_persistent_volume_of_the_pod_is_mounted_itself() {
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
        let root = OwnRoot {
            id: "c1".into(),
            info: info.clone(),
            command: CommandInfo::default(),
            environment: Vec::new(),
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
        let (others, mounts) = root.volumes_of_pod(root.volumes().unwrap());
        let expected = VolumeMount {
            container_path: "/db".into(),
            read_only: true,
            ..of_pod
        };
        assert_eq!(mounts, [expected]);
        assert_eq!(others, info.volumes[1..]);
    }
}

//! Builds the bundle from which an OCI runtime starts a container, once the container's images and
//! networks are ready.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use caprock_networks::Attached;
use caprock_proto::mesos::v1::container_info::Type;
use caprock_runtime::container::Namespace;
use caprock_runtime::{Bundle, Container, Mount, Request, Resolved, Root, Runtime};

use super::description::Scope;
use super::error::Error;
use super::namespaces::Sharing;
use super::pod::split_volumes;
use super::rootfs::{OciContainer, Provided};
use super::state::Containerizer;
use super::templates::Location;
use super::{confinement, environment, limits};
use crate::container::run_dir::{BundleRecord, RunDir};
use crate::volumes::files::Files;
use crate::volumes::mounted::Place;

/// The child cgroup for a container's processes, below the cgroup that has its limits.
const PROCESSES: &str = "run";

impl Containerizer {
    /// Builds and records the container's bundle, and creates the directories of its volumes.
    pub(super) fn make_bundle(
        &self,
        mut root: OciContainer,
        provided: &Provided,
        run: &RunDir,
    ) -> Result<Bundle, Error> {
        self.fill_templates(&mut root, provided)?;
        let (marks, account) = (&root.templates.marks, root.account.as_ref());
        let pod = root.parent_sandbox.as_deref();
        let files = Files::of(&root.info, marks, &root.sandbox, pod, account);
        let private = self.settings().secrets_dir(&root.id);
        files.into_copies().place(run, &private)?;
        let description = &root.description;
        root.environment
            .extend(description.gpus.environment.clone());
        description.home.add_to(&mut root.environment);
        let tools = &self.settings().tools;
        let failed = |error| Error::io("write the bundle", error);
        let path = run.make_bundle_dir().map_err(failed)?;
        let mut mounts = self.bundle_mounts(&root, provided, &path, run)?;
        if let Some(view) = description.view.clone() {
            confinement::add_mounts(&view.without_missing(), &path, &mut mounts).map_err(failed)?;
        }
        let group = root.group.as_ref().map(|group| Path::new("/").join(group));
        let resolved = self.resolve_on_host(&root, provided, mounts, group.as_deref())?;
        let memory_bytes = resolved.memory_bytes;
        let image = provided.image.as_ref();
        let request = Request {
            info: &root.info,
            command: &root.command,
            image: image.map(|image| &image.config),
        };
        let mut defaults = tools.allowed.defaults.clone();
        defaults.shm_size_bytes = description.shm_bytes.unwrap_or(defaults.shm_size_bytes);
        let mut container = caprock_runtime::describe(request, resolved, &defaults)?;
        self.apply_description(&root, image.is_some(), &mut container)?;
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
        let bundle = Bundle {
            path,
            id: root.id,
            root: image.map_or(Root::Host, |image| Root::Layers(image.layers.clone())),
            runtime,
            container,
            is_in_group,
        };
        let images = image.into_iter().chain(provided.volume_images.values());
        let record = BundleRecord {
            layers: images.flat_map(|image| image.layers.clone()).collect(),
            bundle: bundle.clone(),
        };
        run.record_bundle(&record).map_err(failed)?;
        Ok(bundle)
    }

    /// Replaces the defaults of Mesos and Docker with what the description says.
    fn apply_description(
        &self,
        root: &OciContainer,
        has_image: bool,
        container: &mut Container,
    ) -> Result<(), Error> {
        let description = &root.description;
        let namespaces = &mut container.namespaces;
        if description.pids == Scope::Machine && namespaces.pid == Namespace::Private {
            namespaces.pid = Namespace::Host;
        }
        if description.ipc == Scope::Machine && namespaces.ipc == Namespace::Private {
            namespaces.ipc = Namespace::Host;
            container.shm = Some("/dev/shm".into());
        }
        if description.is_ordinary {
            container.make_ordinary();
        } else {
            let gpus = &self.settings().tools.gpus;
            let injected = gpus.inject(&description.gpus.devices, has_image, container);
            injected.map_err(Error::InjectGpus)?;
        }
        if description.follows_mounts {
            container.follow_mounts();
        }
        environment::add_missing(&mut container.environment, &description.default_variables);
        container.login = description.home.login(&root.environment);
        if let Some(signal) = description.stop_signal {
            container.stop_signal = Some(signal.as_raw());
        }
        if let Some(directory) = &description.working_dir {
            container.working_dir.clone_from(directory);
        }
        if description.no_new_privileges {
            confinement::forbid_new_privileges(container);
        }
        confinement::restrict(container, root.confinement)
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
        let (templates, command) = (&root.templates, &mut root.command);
        Ok(templates.fill(location, &mut root.environment, command, &mut root.info)?)
    }

    /// Returns the mounts of the container's volumes, its identity and its network's files.
    fn bundle_mounts(
        &self,
        root: &OciContainer,
        provided: &Provided,
        bundle_dir: &Path,
        run: &RunDir,
    ) -> Result<Vec<Mount>, Error> {
        let images = provided.volume_images.iter();
        let images: BTreeMap<String, Vec<PathBuf>> = images
            .map(|(name, image)| (name.clone(), image.layers.clone()))
            .collect();
        let place = Place {
            work_dir: &self.settings().work_dir,
            sandbox: &root.sandbox,
            parent: root.parent_sandbox.as_deref(),
            private: bundle_dir,
            account: root.account.as_ref(),
            host_paths: &self.settings().tools.allowed.host_paths,
            is_docker: root.info.r#type() == Type::Docker,
            modes: &root.templates.marks.modes,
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
        Ok(mounts)
    }

    /// Collects the values that the agent has chosen for the container. This starts the init
    /// process of a pod whose namespaces the container is the first to share.
    fn resolve_on_host(
        &self,
        root: &OciContainer,
        provided: &Provided,
        mounts: Vec<Mount>,
        group: Option<&Path>,
    ) -> Result<Resolved, Error> {
        let network = provided.network.as_ref();
        let mut environment = in_network(root.environment.clone(), network);
        if root.info.r#type() == Type::Docker {
            environment.insert(0, environment::container_name(&root.id));
        }
        let account = root.account.as_ref();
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
            cgroup: group.map(|group| group.join(PROCESSES)),
            memory_bytes: root.resources.limit("mem").map(limits::bytes),
            ..Resolved::default()
        };
        if let Some(pod) = &root.pod {
            self.share_with_pod(&root.info, &pod.id, &pod.info, &mut resolved)
                .map_err(|error| Error::io("create the pod's namespaces", error))?;
        } else if let Some(parent) = root.parent_pid {
            Sharing::of(&root.info).join(parent, &mut resolved);
        }
        Ok(resolved)
    }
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

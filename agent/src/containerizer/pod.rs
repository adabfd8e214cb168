//! The container of a pod. It has no process, and holds what its tasks share: a sandbox, volumes,
//! limits and a network.

use std::ops::RangeInclusive;
use std::path::Path;

use caprock_agent_core::{LaunchSpec, VolumeMount};
use caprock_model::{ContainerId, Protection};
use caprock_networks::Request as NetworkRequest;
use caprock_proto::mesos::v1::volume::Mode;
use caprock_proto::mesos::v1::volume::source::sandbox_path;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo, Volume};

use super::confinement::{self, Own};
use super::error::Error;
use super::namespaces::Sharing;
use super::state::Containerizer;
use super::supported::plain;
use super::{cgroups, environment, supported};
use crate::container::account::Account;
use crate::container::run_dir::{GroupPaths, GroupRecord, LaunchInfo, RunDir};
use crate::container::sandbox::Sandbox;
use crate::container::view::View;
use crate::volumes;
use crate::volumes::files::{Files, Marks};

/// The pod that a container belongs to.
#[derive(Debug, Clone)]
pub(super) struct Pod {
    pub id: String,
    pub info: ContainerInfo,
    /// The pod's persistent volumes.
    pub volumes: Vec<VolumeMount>,
    /// The host ports that the pod may map.
    pub ports: Vec<RangeInclusive<u64>>,
}

impl Pod {
    /// Returns the field for which a task of the pod needs an OCI runtime, if there is one.
    pub fn needs_root(&self, task: &ContainerInfo) -> Result<Option<&'static str>, Error> {
        if Sharing::of(task).with_private(&self.info).is_any() {
            return Ok(Some("ExecutorInfo.container.linux_info"));
        }
        let network = NetworkRequest::of(&self.info)?;
        Ok(network
            .needs_namespace()
            .then_some("ExecutorInfo.container.network_infos"))
    }
}

/// Separates the volumes that refer to a persistent volume of the pod. In the pod's sandbox that is
/// a symbolic link, and the agent follows none there, because tasks can create them.
pub(super) fn split_volumes(
    pod: Option<&Pod>,
    volumes: Vec<Volume>,
) -> (Vec<Volume>, Vec<VolumeMount>) {
    let persistent = pod.map(|pod| pod.volumes.as_slice()).unwrap_or_default();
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

impl Containerizer {
    /// Returns the cgroup of an executor or a task. A pod's tasks share the pod's limits, unless
    /// they request their own.
    pub(super) fn group_of(
        &self,
        spec: &LaunchSpec,
        pod: Option<&LaunchInfo>,
        has_root: bool,
    ) -> Result<Option<cgroups::Request>, Error> {
        let Ok(groups) = &self.settings().tools.groups else {
            return supported::limits(&spec.resources.limits).map(|()| None);
        };
        let (path, has_own_limits) = match pod {
            None => (groups.path_of(&spec.container), true),
            Some(pod) => {
                let Some(group) = &pod.group else {
                    return Ok(None);
                };
                let info = spec.container_info.as_ref();
                let linux = info.and_then(|info| info.linux_info.as_ref());
                let shares = linux.is_none_or(|linux| linux.share_cgroups());
                (group.container.join(spec.container.as_str()), !shares)
            }
        };
        Ok(Some(cgroups::Request {
            container: spec.container.clone(),
            record: GroupRecord {
                path,
                is_always_limited: has_root,
                is_confined: spec.confinement.has(Protection::Limits),
            },
            resources: has_own_limits.then(|| spec.resources.clone()),
        }))
    }

    /// Creates a pod's container if it does not exist. Its launch information gives tasks and
    /// nested containers their directory and user.
    pub(super) fn make_pod(
        &self,
        pod: &ContainerId,
        spec: &LaunchSpec,
        sandbox: &Sandbox,
        account: Option<&Account>,
    ) -> Result<LaunchInfo, Error> {
        // A pod's tasks launch concurrently.
        let _making = self.shared.making_pod.lock();
        let work_dir = &self.settings().work_dir;
        let run = self.run_dir(pod);
        run.record_sandbox(&sandbox.path).map_err(Error::Sandbox)?;
        sandbox.create(account).map_err(Error::Sandbox)?;
        volumes::link(work_dir, &sandbox.path, &spec.pod_volumes, account)?;
        if let Ok(known) = run.read_spec() {
            return Ok(known);
        }
        let info = spec.pod_container_info.clone().unwrap_or_else(plain);
        supported::pod(&info)?;
        let described = volumes::described::attach(&info, &sandbox.path, None, account)?;
        let files = Files::of(&info, &Marks::default(), &sandbox.path, None, account);
        files.place(&run, &self.settings().secrets_dir(pod.as_str()))?;
        let read_only = volumes::read_only(work_dir, spec.pod_volumes.iter(), &described);
        let mounts = [spec.pod_volumes.as_slice(), &spec.volumes].concat();
        self.record_disk_limit(&run, &spec.pod_resources, &mounts)?;
        let group = self.make_group_of_pod(pod, spec, &run)?;
        let tools = &self.settings().tools;
        let provided = tools.protections.of(spec.confinement);
        let own = Own {
            team: spec.owner.as_ref().and_then(|it| it.team.as_deref()),
            gpus: &tools.gpus.on_machine(Vec::new(), provided),
            id: pod.as_str(),
            sandbox: &sandbox.path,
            info: &info,
            volumes: &spec.pod_volumes,
            inherited: &[],
            memory: None,
        };
        let launch_info = LaunchInfo {
            program: String::new(),
            arguments: Vec::new(),
            environment: environment::of_nested(&CommandInfo::default(), &sandbox.path),
            directory: sandbox.path.clone(),
            account: account.cloned(),
            read_only: read_only.map_err(Error::Volumes)?,
            rlimits: Vec::new(),
            group,
            confinement: spec.confinement,
            view: confinement::view_of(self.settings(), spec.confinement, own)
                .map(View::without_missing),
            inside: None,
            log_rotation: None,
            is_measured: false,
            launcher_arguments: self.settings().launcher_arguments.clone(),
        };
        run.create(&launch_info).map_err(Error::Sandbox)?;
        Ok(launch_info)
    }

    fn make_group_of_pod(
        &self,
        pod: &ContainerId,
        spec: &LaunchSpec,
        run: &RunDir,
    ) -> Result<Option<GroupPaths>, Error> {
        let Ok(groups) = &self.settings().tools.groups else {
            return Ok(None);
        };
        let path = groups.path_of(pod);
        let info = spec.container_info.as_ref();
        let image = info.is_some_and(supported::has_image);
        let request = cgroups::Request {
            container: pod.clone(),
            record: GroupRecord {
                path,
                is_always_limited: image,
                is_confined: spec.confinement.has(Protection::Limits),
            },
            resources: Some(spec.pod_resources.clone()),
        };
        groups.create(&request, false, run).map_err(Error::Cgroup)?;
        Ok(Some(GroupPaths {
            container: request.record.path,
            launchers: groups.launchers(),
            enclosure: None,
        }))
    }
}

//! The one description of a container, whoever wants it: an executor, a task, or a user of the
//! agent's API. `launch` knows nothing else (Mesos: `ContainerConfig` in
//! include/mesos/slave/containerizer.proto).

use std::io;
use std::path::PathBuf;

use caprock_agent_core::{ContainerResources, LaunchSpec, VolumeMount};
use caprock_proto::mesos::v1::container_info::Type;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo};

use super::account::{self, Account};
use super::exec::Inside;
use super::pod::Pod;
use super::run_dir::RunDir;
use super::sandbox::Sandbox;
use super::{Containerizer, cgroups, environment, supported};
use crate::volumes;

/// What is to be launched, and where.
#[derive(Debug)]
pub(super) struct ContainerConfig {
    /// Unique on this machine.
    pub id: String,
    /// The field for which it has to have a root of its own, if there is one.
    pub needs_root: Option<&'static str>,
    /// It runs in the container of another one.
    pub inside: Option<Box<Inside>>,
    /// It has to reach the agent.
    pub is_executor: bool,
    /// The container above it whose network it has.
    pub network_of: Option<String>,
    /// The pod that it shares a network with.
    pub pod: Option<Pod>,
    pub resources: ContainerResources,
    /// The files that it shares with its launcher.
    pub run: RunDir,
    pub sandbox: Sandbox,
    pub command: CommandInfo,
    /// Volumes, networks, images and limits of the system.
    pub info: ContainerInfo,
    /// None: it stays in that of the agent.
    pub group: Option<cgroups::Wanted>,
    /// In order; later entries override earlier ones.
    pub environment: Vec<(String, String)>,
    /// None: as the agent's own user.
    pub account: Option<Account>,
    pub persistent_volumes: Vec<VolumeMount>,
    /// Folders that it may not write to, beside those that `info` names.
    pub read_only: Vec<PathBuf>,
    /// The sandbox of the container that it is nested in.
    pub parent_sandbox: Option<PathBuf>,
    /// The main process of that container, if it has namespaces of its own.
    pub parent_pid: Option<u32>,
}

impl Containerizer {
    /// The container of an executor or of a task.
    pub(super) fn config_of(&self, spec: LaunchSpec) -> Result<ContainerConfig, String> {
        let settings = self.settings();
        let work_dir = &settings.work_dir;
        let account = self.account_in(spec.container_info.as_ref(), spec.user.as_deref())?;
        let run = self.run_dir(&spec.container);
        let mut sandbox = Sandbox::of_run(work_dir, &spec).map_err(no_sandbox)?;
        let mut parent = None;
        if let Some(pod) = &spec.parent {
            let pod = self.make_pod(pod, &spec, &sandbox, account.as_ref())?;
            sandbox = Sandbox::of_pod_task(&pod.directory, &spec).map_err(no_sandbox)?;
            parent = Some(pod);
        } else {
            // One that lies in another's goes with that.
            run.record_sandbox(&sandbox.path).map_err(no_sandbox)?;
            self.record_disk_limit(&run, &spec.resources, &spec.volumes)?;
        }
        let info = spec.container_info.clone().unwrap_or_else(plain);
        let pod = spec.parent.as_ref().map(|pod| Pod {
            id: pod.to_string(),
            info: spec.pod_container_info.clone().unwrap_or_else(plain),
            volumes: spec.pod_volumes.clone(),
            ports: spec.pod_resources.ports.clone(),
        });
        let mut needs_root = supported::needs_root(&info, &sandbox.path)?;
        if let Some(pod) = &pod
            && needs_root.is_none()
        {
            needs_root = pod.needs_root(&info)?;
        }
        let group = self.group_of(&spec, parent.as_ref(), needs_root.is_some())?;
        let inherited = parent.as_ref().map(|pod| pod.read_only.as_slice());
        let mounts = spec.pod_volumes.iter().chain(&spec.volumes);
        let read_only = volumes::read_only(work_dir, mounts, inherited.unwrap_or_default())
            .map_err(no_volumes)?;
        Ok(ContainerConfig {
            id: spec.container.to_string(),
            needs_root,
            is_executor: spec.task_id.is_none(),
            inside: None,
            network_of: None,
            pod,
            run,
            environment: environment::environment(&settings.environment, &spec, &sandbox.path),
            sandbox,
            command: spec.command,
            info,
            group,
            resources: spec.resources,
            account,
            persistent_volumes: spec.volumes,
            read_only,
            parent_sandbox: parent.map(|pod| pod.directory),
            parent_pid: None,
        })
    }

    /// In a container with an image, a numeric user needs no account on the host.
    pub(super) fn account_in(
        &self,
        info: Option<&ContainerInfo>,
        user: Option<&str>,
    ) -> Result<Option<Account>, String> {
        self.account_of(user).or_else(|error| {
            let user = user.filter(|_| info.is_some_and(super::nested::has_image));
            user.and_then(account::numeric).map(Some).ok_or(error)
        })
    }

    /// The account of a user, if containers run as their users.
    pub(super) fn account_of(&self, user: Option<&str>) -> Result<Option<Account>, String> {
        match user.filter(|_| self.settings().switch_user) {
            Some(user) => account::lookup(user).map_err(|error| error.to_string()),
            None => Ok(None),
        }
    }
}

/// A container that asks for nothing.
pub(super) fn plain() -> ContainerInfo {
    ContainerInfo {
        r#type: Type::Mesos.into(),
        ..ContainerInfo::default()
    }
}

#[expect(clippy::needless_pass_by_value, reason = "as map_err hands it over")]
pub(super) fn no_volumes(error: io::Error) -> String {
    format!("Failed to mount persistent volumes: {error}")
}

#[expect(clippy::needless_pass_by_value, reason = "as map_err hands it over")]
pub(super) fn no_group(error: io::Error) -> String {
    format!("Failed to make the control group: {error}")
}

#[expect(clippy::needless_pass_by_value, reason = "as map_err hands it over")]
pub(super) fn no_sandbox(error: io::Error) -> String {
    format!("Failed to create the sandbox: {error}")
}

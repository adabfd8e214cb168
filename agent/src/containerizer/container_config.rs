//! The common description of a container, whether it is for an executor, a task or the operator API
//! (Mesos: `ContainerConfig` in include/mesos/slave/containerizer.proto).

use std::path::{Path, PathBuf};

use caprock_agent_core::{ContainerResources, LaunchSpec, VolumeMount};
use caprock_model::job_task::Transfers;
use caprock_model::{Confinement, Protection};
use caprock_proto::caprock::store::TaskName;
use caprock_proto::mesos::v1::{CommandInfo, ContainerInfo};

use super::error::Error;
use super::namespaces::Sharing;
use super::pod::Pod;
use super::state::Containerizer;
use super::supported::plain;
use super::templates::Templates;
use super::{cgroups, confinement, environment, java_library, supported};
use crate::container::account::{self, Account};
use crate::container::run_dir::{ExecSpec, RunDir};
use crate::container::sandbox::Sandbox;
use crate::container::trees::Place;
use crate::volumes;

/// Everything that is needed to launch a container.
#[derive(Debug)]
pub(super) struct ContainerConfig {
    /// An ID that is unique on this machine.
    pub id: String,
    /// `None` is the default team.
    pub team: Option<String>,
    /// The field that requires an OCI runtime, if any.
    pub needs_root: Option<&'static str>,
    /// The protections of its team. This agent may lack some of them.
    pub confinement: Confinement,
    /// The paths that the parent container sees in spite of its confinement.
    pub inherited: Vec<PathBuf>,
    /// Set if the command runs inside another container.
    pub inside: Option<Box<ExecSpec>>,
    /// Whether the container runs an executor, which must be able to reach the agent.
    pub is_executor: bool,
    /// Whether the launcher records what the container has used.
    pub is_measured: bool,
    /// See [`LaunchSpec::batch_job`].
    pub batch_job: Option<String>,
    /// Set if it has a workspace, inputs or results.
    pub trees: Option<Box<Trees>>,
    /// The ancestor container whose network this container uses.
    pub network_of: Option<String>,
    /// The pod whose network this container shares.
    pub pod: Option<Pod>,
    pub resources: ContainerResources,
    /// The files that the agent shares with the container's launcher.
    pub run: RunDir,
    pub sandbox: Sandbox,
    pub command: CommandInfo,
    /// Volumes, networks, images and rlimits.
    pub info: ContainerInfo,
    /// If `None`, the container stays in the agent's cgroup.
    pub group: Option<cgroups::Request>,
    /// The environment variables. Later entries override earlier ones.
    pub environment: Vec<(String, String)>,
    /// The variables and files that are filled in once the address is known.
    pub templates: Templates,
    /// `None` means the agent's user.
    pub account: Option<Account>,
    pub persistent_volumes: Vec<VolumeMount>,
    /// Read-only directories in addition to those in `info`.
    pub read_only: Vec<PathBuf>,
    /// The sandbox of the parent container.
    pub parent_sandbox: Option<PathBuf>,
    /// The main process of the parent container, if the parent has its own namespaces.
    pub parent_pid: Option<u32>,
}

/// The stored directories that a task gets in its sandbox.
#[derive(Debug, Clone)]
pub(super) struct Trees {
    pub task: TaskName,
    pub transfers: Transfers,
    /// The task's user is part of this, because a Docker engine's client runs as the agent's.
    pub place: Place,
    /// The path at which the task finds its sandbox.
    pub seen_at: PathBuf,
}

impl ContainerConfig {
    /// Returns whether the container belongs to a job or is confined. The frameworks of the default
    /// team expect the defaults of Mesos and Docker instead.
    pub fn has_job_defaults(&self) -> bool {
        self.is_measured || !self.confinement.is_none()
    }

    /// Returns the memory limit in megabytes. Those of executors and pods change with their tasks.
    pub fn fixed_memory(&self) -> Option<f64> {
        let is_fixed = !self.is_executor && self.pod.is_none();
        self.resources.limit("mem").filter(|_| is_fixed)
    }
}

impl Containerizer {
    /// Describes the container of an executor or a task. Without `records_sandbox`, the caller has
    /// recorded the sandbox in a ledger.
    pub(super) fn config_of(
        &self,
        spec: LaunchSpec,
        templates: Templates,
        records_sandbox: bool,
    ) -> Result<ContainerConfig, Error> {
        let settings = self.settings();
        let work_dir = &settings.work_dir;
        let account = self.account_in(spec.container_info.as_ref(), spec.user.as_deref())?;
        let run = self.run_dir(&spec.container);
        let mut sandbox = Sandbox::of_run(work_dir, &spec).map_err(Error::Sandbox)?;
        let provided = settings.tools.protections.of(spec.confinement);
        if provided.has(Protection::Files) {
            sandbox.make_private();
        }
        // A Docker container runs as its image's user, who has to keep the files.
        if spec.container_info.iter().all(|it| it.docker.is_none()) {
            let mounts = spec.pod_volumes.iter().chain(&spec.volumes);
            volumes::hand_over(work_dir, mounts, account.as_ref())?;
        }
        let mounted = &settings.tools.allowed.defaults.sandbox_directory;
        let trees = trees_of(&spec, (&sandbox.path, mounted), account.as_ref());
        if spec.transfers.iter().any(|it| !it.results.is_empty()) {
            run.mark_results().map_err(Error::Sandbox)?;
        }
        let mut parent = None;
        if let Some(pod) = &spec.parent {
            let pod = self.make_pod(pod, &spec, &sandbox, account.as_ref())?;
            sandbox = Sandbox::of_pod_task(&pod.directory, &spec).map_err(Error::Sandbox)?;
            parent = Some(pod);
        } else {
            // A pod task's sandbox is removed with the pod's, so it is not recorded.
            if records_sandbox {
                run.record_sandbox(&sandbox.path).map_err(Error::Sandbox)?;
            }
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
        needs_root = needs_root.or(Sharing::of(&info).needs_root(provided));
        let group = self.group_of(&spec, parent.as_ref(), needs_root.is_some())?;
        let inherited = parent.as_ref().map(|pod| pod.read_only.as_slice());
        let mounts = spec.pod_volumes.iter().chain(&spec.volumes);
        let read_only = volumes::read_only(work_dir, mounts, inherited.unwrap_or_default())
            .map_err(Error::Volumes)?;
        let mut environment = environment::environment(&settings.environment, &spec, &sandbox.path);
        crate::lookup_url::add(settings, &spec, &mut environment);
        environment.extend(super::sandbox_ignore::variable(&spec));
        // An image has its own files, and does not see the machine's library.
        if spec.task_id.is_none() && !supported::has_image(&info) {
            environment.extend(java_library::variable(Path::new("/"), &environment));
        }
        Ok(ContainerConfig {
            id: spec.container.to_string(),
            team: spec.owner.clone().and_then(|owner| owner.team),
            needs_root,
            confinement: spec.confinement,
            inherited: confinement::inherited_from(parent.as_ref()),
            is_measured: spec.is_job,
            batch_job: spec.batch_job,
            trees,
            is_executor: spec.task_id.is_none(),
            inside: None,
            network_of: None,
            pod,
            run,
            environment,
            sandbox,
            templates,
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

    /// Looks up a user. In a container with an image, a numeric user needs no account on the host.
    pub(super) fn account_in(
        &self,
        info: Option<&ContainerInfo>,
        user: Option<&str>,
    ) -> Result<Option<Account>, Error> {
        self.account_of(user).or_else(|error| {
            let user = user.filter(|_| info.is_some_and(supported::has_image));
            user.and_then(account::numeric).map(Some).ok_or(error)
        })
    }

    /// Looks up a user, unless `--switch-user` is off.
    pub(super) fn account_of(&self, user: Option<&str>) -> Result<Option<Account>, Error> {
        match user.filter(|_| self.settings().switch_user) {
            Some(user) => Ok(account::lookup(user)?),
            None => Ok(None),
        }
    }
}

/// `sandbox` is that of the pod, if the task has one. One with an image has its own at `mounted`.
fn trees_of(
    spec: &LaunchSpec,
    (sandbox, mounted): (&Path, &Path),
    account: Option<&Account>,
) -> Option<Box<Trees>> {
    let transfers = spec.transfers.as_deref()?;
    let member = spec.parent.as_ref().map(|_| &spec.container);
    let place = Place::new(sandbox.to_owned(), member, account.cloned());
    let seen_at = if spec.container_info.iter().any(supported::has_image) {
        mounted.to_owned()
    } else {
        place.root.join(&place.inner)
    };
    Some(Box::new(Trees {
        task: TaskName {
            agent_id: spec.agent_id.clone(),
            task_id: spec.task_id.clone().unwrap_or_default(),
        },
        transfers: transfers.clone(),
        place,
        seen_at,
    }))
}

//! Decides what a task sees of the machine, however it is launched. The paths for plain commands
//! (`prepare`), an OCI runtime (`oci_bundle`) and a Docker engine (`engine`) only apply the result.
//! docs/reference/containers.md lists the differences that remain between them.

use std::path::PathBuf;

use caprock_model::Protection;
use caprock_proto::mesos::v1::container_info::Type;
use caprock_proto::mesos::v1::linux_info::IpcMode;
use caprock_proto::mesos::v1::{ContainerInfo, LinuxInfo};
use rustix::process::Signal;

use super::confinement::{self, Own};
use super::container_config::ContainerConfig;
use super::error::Error;
use super::gpus::Grant;
use super::home::Home;
use super::settings::Settings;
use super::{environment, supported};
use crate::container::signal;
use crate::container::view::View;

/// With whom a container shares a namespace, unless it asks for that of its parent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Scope {
    #[default]
    Own,
    /// The team's other tasks without an image. The view names the namespace.
    Team,
    Machine,
}

/// The surroundings of a task.
#[derive(Debug, Clone, Default)]
pub(super) struct Description {
    /// Whether it has the machine's devices, system calls and capabilities, like any program of its
    /// user. Otherwise it has those of a Docker container.
    pub is_ordinary: bool,
    pub pids: Scope,
    /// System V IPC and `/dev/shm`.
    pub ipc: Scope,
    /// The size of its own `/dev/shm`. `None` is the default of Mesos and Docker.
    pub shm_bytes: Option<u64>,
    /// What is replaced or hidden for a confined task without an image.
    pub view: Option<View>,
    /// Whether file systems that the machine mounts later appear below its host paths.
    pub follows_mounts: bool,
    pub home: Home,
    /// The variables that it gets unless it or its image sets them.
    pub default_variables: Vec<(String, String)>,
    pub gpus: Grant,
    pub no_new_privileges: bool,
    pub process_limit: Option<u64>,
    /// The signal that replaces SIGTERM and the image's stop signal.
    pub stop_signal: Option<Signal>,
    /// The directory that replaces the image's `WORKDIR`.
    pub working_dir: Option<PathBuf>,
}

impl Description {
    /// Describes a container, and reserves its GPUs.
    pub fn of(settings: &Settings, config: &ContainerConfig) -> Result<Self, Error> {
        let (info, wanted) = (&config.info, config.confinement);
        let has_machine_root = !supported::has_image(info) && config.inside.is_none();
        let is_plain = config.needs_root.is_none();
        let is_restricted = info.linux_info.as_ref().is_some_and(restricts_itself);
        let is_ordinary =
            has_machine_root && (is_plain || (config.has_job_defaults() && !is_restricted));
        let gpus = gpus_of(settings, config, is_ordinary)?;
        let own = Own {
            id: &config.id,
            team: config.team.as_deref(),
            sandbox: &config.sandbox.path,
            info,
            volumes: &config.persistent_volumes,
            inherited: &config.inherited,
            memory: config.fixed_memory(),
            gpus: &gpus,
        };
        let view = has_machine_root.then(|| confinement::view_of(settings, wanted, own));
        let view = view.flatten();
        // An administrator has relaxed nothing for the default team if it is not confined at all.
        let may_share = is_ordinary || config.team.is_some() || !wanted.is_none();
        let scope = |protection, asks_for_own: bool, confined| match wanted.has(protection) {
            _ if asks_for_own && !is_plain => Scope::Own,
            false if may_share => Scope::Machine,
            _ => confined,
        };
        let of_team = view.as_ref().and_then(|it| it.team_file.as_ref());
        let of_team = of_team.map_or(Scope::Own, |_| Scope::Team);
        let groups = settings.tools.groups.as_ref().ok();
        let limiting = groups.filter(|_| wanted.has(Protection::Limits));
        let shm_bytes = || confinement::shm_bytes(settings, config.fixed_memory());
        let cpus = config
            .resources
            .requests
            .get("cpus")
            .copied()
            .unwrap_or_default();
        let of_job = config.is_measured.then(|| environment::job_defaults(cpus));
        // The workspace, the inputs and the results are all relative to the sandbox.
        let starts_in_sandbox = config.trees.is_some() && !has_machine_root;
        let mounted_sandbox = &settings.tools.allowed.defaults.sandbox_directory;
        Ok(Self {
            is_ordinary,
            working_dir: starts_in_sandbox.then(|| mounted_sandbox.clone()),
            default_variables: of_job.unwrap_or_default(),
            pids: scope(Protection::Processes, asks_for_own_pids(info), of_team),
            ipc: scope(Protection::Tmp, asks_for_own_ipc(info), Scope::Own),
            shm_bytes: config.has_job_defaults().then(shm_bytes),
            follows_mounts: is_ordinary || config.has_job_defaults(),
            home: Home::of(settings, config, view.as_ref()),
            view,
            gpus,
            no_new_privileges: wanted.has(Protection::Privileges) || brings_programs(config),
            process_limit: limiting.and_then(|it| it.process_limit(&config.resources)),
            stop_signal: signal::stop_signal_in(&config.environment),
        })
    }
}

/// Returns whether a task that is not root brings files that root owns, in an image or in a volume
/// from one. A set-user-ID program among them would make its submitter root.
///
/// A container of the type `DOCKER` needs the right to be root anyway. For a team other than the
/// default one, its confinement decides.
fn brings_programs(config: &ContainerConfig) -> bool {
    let info = &config.info;
    let has_image = supported::has_image(info) || info.volumes.iter().any(|it| it.image.is_some());
    has_image
        && info.r#type() == Type::Mesos
        && config.team.is_none()
        && config.account.as_ref().is_some_and(|it| it.uid != 0)
}

fn gpus_of(
    settings: &Settings,
    config: &ContainerConfig,
    is_ordinary: bool,
) -> Result<Grant, Error> {
    let gpus = &settings.tools.gpus;
    let assigned = gpus.assign(&config.id.as_str().into(), &config.resources);
    let mut devices = assigned.map_err(Error::AssignGpus)?;
    if !is_ordinary {
        return Ok(Grant {
            devices,
            ..Grant::default()
        });
    }
    // A nested container uses the resources of its executor.
    if let Some(executor) = &config.network_of {
        devices = gpus.assigned_to(&executor.as_str().into());
    }
    let provided = settings.tools.protections.of(config.confinement);
    let may_become_root = config.account.is_none() || !provided.has(Protection::Privileges);
    let checked = gpus.check_nodes(&devices, may_become_root);
    checked.map_err(Error::AssignGpus)?;
    Ok(gpus.on_machine(devices, provided))
}

fn restricts_itself(linux: &LinuxInfo) -> bool {
    linux.capability_info.is_some()
        || linux.bounding_capabilities.is_some()
        || linux.effective_capabilities.is_some()
        || linux.seccomp.as_ref().is_some_and(|it| !it.unconfined())
}

fn asks_for_own_pids(info: &ContainerInfo) -> bool {
    let mut linux = info.linux_info.iter();
    linux.any(|it| it.share_pid_namespace == Some(false)) || has_option(info, &["pid"])
}

fn asks_for_own_ipc(info: &ContainerInfo) -> bool {
    let mut linux = info.linux_info.iter();
    linux.any(|it| it.ipc_mode() == IpcMode::Private || it.shm_size.is_some())
        || has_option(info, &["ipc", "shm-size", "sysctl"])
}

fn has_option(info: &ContainerInfo, names: &[&str]) -> bool {
    let mut options = info.docker.iter().flat_map(|it| &it.parameters);
    options.any(|it| names.contains(&it.key.trim_start_matches('-')))
}

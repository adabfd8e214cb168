//! What this machine has for containers. It is looked for once, when the agent starts; in the place
//! of what is missing is the reason, for the log and for the tasks that need it.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use caprock_images::{Images, Settings as ImageSettings};
use caprock_model::Resources;
use caprock_networks::{Networks, Settings as NetworkSettings};
use caprock_runtime::{Defaults, Runtime};

use super::cgroups::Groups;
use super::disk;
use super::engine::Engine;
use super::gpus::Gpus;
use super::limits::Policy;
use crate::config::{AgentConfig, Containers, Launcher};
use crate::fetcher::cache::Cache;
use crate::launcher::NETWORK_NAMESPACE;
use crate::logs::Rotation;
use crate::volumes::host_paths::HostPaths;

/// Bounds the list of device indexes that is derived from `--resources`.
const GPUS_MAX: usize = 65_536;

/// A tool, or why it is missing.
pub type Tool<T> = Result<T, String>;

/// The tools of the containerizer.
#[derive(Debug, Clone)]
pub struct Tools {
    /// Limits, and an end for all processes.
    pub groups: Tool<Arc<Groups>>,
    /// Roots and namespaces of their own.
    pub runtime: Tool<Runtime>,
    pub images: Tool<Images>,
    pub networks: Tool<Networks>,
    /// Runs the containers of the type DOCKER, if there is one.
    pub engine: Option<Engine>,
    pub allowed: Allowed,
    pub gpus: Arc<Gpus>,
    pub disk: disk::Policy,
    /// None: logs are only rotated for tasks that ask for it.
    pub log_rotation: Option<Rotation>,
    /// None: `--fetcher-cache-size` is 0.
    pub fetcher_cache: Option<Cache>,
}

/// What containers may have, and get without asking.
#[derive(Debug, Clone)]
pub struct Allowed {
    pub host_paths: HostPaths,
    /// Whether containers of the type DOCKER may run.
    pub docker: bool,
    /// `--docker_config`
    pub docker_config: Option<String>,
    pub defaults: Defaults,
}

impl Tools {
    /// Fails if the operator asks for something that is missing.
    pub fn find(config: &AgentConfig) -> Result<Self, String> {
        let settings = &config.containers;
        let unusable = |error| format!("cannot use {}: {error}", config.work_dir.display());
        let log_rotation = Rotation::of_agent(
            settings.container_log_max_size,
            settings.container_log_max_files,
            &config.work_dir,
            !config.work_dir.join("containers").exists(),
        );
        let log_rotation = log_rotation.map_err(unusable)?;
        let fetcher_cache = Cache::open(&config.work_dir, settings.fetcher_cache_size);
        let fetcher_cache = fetcher_cache.map_err(unusable)?;
        let groups = groups(settings);
        if let Err(reason) = &groups {
            let isolation = &settings.isolation;
            if isolation.cpu || isolation.memory {
                return Err(format!("--isolation={isolation} cannot be done: {reason}"));
            }
            if settings.launcher == Some(Launcher::Linux) {
                return Err(format!("--launcher=linux cannot be done: {reason}"));
            }
        }
        let runtime = runtime(settings, &groups);
        if let (Some(name), Err(reason)) = (&settings.oci_runtime, &runtime) {
            let name = name.display();
            return Err(format!("--oci-runtime={name} cannot be used: {reason}"));
        }
        let (images, networks) = match &runtime {
            Ok(_) => (Ok(images(config)?), networks(config)),
            Err(reason) => (Err(reason.clone()), Err(reason.clone())),
        };
        Ok(Self {
            groups,
            runtime,
            images,
            networks,
            gpus: Arc::new(gpus(config)?),
            disk: disk_policy(settings)?,
            log_rotation,
            fetcher_cache,
            engine: settings
                .docker_socket
                .as_deref()
                .map(Engine::at)
                .transpose()?,
            allowed: Allowed {
                host_paths: settings.host_path_volumes.clone(),
                docker: settings.has_containerizer("docker"),
                docker_config: settings.docker_config.clone(),
                defaults: Defaults {
                    sandbox_directory: settings.sandbox_directory.clone(),
                    may_be_privileged: settings.allow_privileged,
                    seccomp_dir: settings.seccomp_config_dir.clone(),
                    seccomp_profile: settings.seccomp_profile_name.clone(),
                    ..Defaults::default()
                },
            },
        })
    }

    /// Tells an operator what tasks cannot have here.
    pub fn log_missing(&self) {
        if let Err(reason) = &self.groups {
            tracing::warn!(
                "containers have no limits, and end with the service of this agent: {reason}"
            );
        }
        match (&self.runtime, &self.networks) {
            (Err(reason), _) => tracing::warn!("tasks cannot have images or networks: {reason}"),
            (_, Err(reason)) => tracing::warn!("tasks have only the host's network: {reason}"),
            (Ok(_), Ok(networks)) => {
                for problem in networks.problems() {
                    tracing::warn!("networks of tasks: {problem}");
                }
            }
        }
    }
}

fn gpus(config: &AgentConfig) -> Result<Gpus, String> {
    let given = config.resources.as_deref().unwrap_or_default();
    let given = Resources::parse(given, &config.default_role);
    let given = given.map_err(|error| format!("bad --resources: {error}"))?;
    let given = given
        .to_protos()
        .into_iter()
        .filter(|one| one.name == "gpus");
    let count: f64 = given
        .filter_map(|one| one.scalar)
        .map(|one| one.value)
        .sum();
    let spec_dirs = config.containers.cdi_spec_dirs.clone();
    let containers_dir = config.work_dir.join("containers");
    Gpus::open(spec_dirs, (count as usize).min(GPUS_MAX), containers_dir)
        .map_err(|error| format!("cannot discover GPUs: {error}"))
}

fn disk_policy(settings: &Containers) -> Result<disk::Policy, String> {
    if settings.enforce_container_disk_quota && !settings.isolation.disk {
        return Err("--enforce-container-disk-quota needs disk/du in --isolation".into());
    }
    let interval = u64::try_from(settings.container_disk_watch_interval.0).ok();
    let interval = interval.filter(|milliseconds| *milliseconds > 0);
    let interval = interval.ok_or("--container-disk-watch-interval must be more than 0")?;
    Ok(disk::Policy {
        measures_all: settings.isolation.disk,
        enforces: settings.enforce_container_disk_quota,
        interval: Duration::from_millis(interval),
    })
}

fn groups(settings: &Containers) -> Tool<Arc<Groups>> {
    if settings.launcher == Some(Launcher::Posix) {
        return Err("the agent runs with --launcher=posix".into());
    }
    let policy = Policy {
        isolation: settings.isolation.clone(),
        cpu_quota: settings.cgroups_enable_cfs,
        limit_swap: settings.cgroups_limit_swap,
    };
    let root = settings.cgroups_root.clone();
    match Groups::open(root, policy) {
        Ok(groups) => Ok(Arc::new(groups)),
        Err(error) => Err(format!("control groups cannot be made: {error}")),
    }
}

fn runtime(settings: &Containers, groups: &Tool<Arc<Groups>>) -> Tool<Runtime> {
    if !rustix::process::geteuid().is_root() {
        return Err("containers of their own need an agent that runs as root".into());
    }
    groups.as_ref().map_err(Clone::clone)?;
    let state_dir = settings.runtime_dir.join("containers");
    Runtime::find(settings.oci_runtime.as_deref(), state_dir)
}

fn images(config: &AgentConfig) -> Result<Images, String> {
    let settings = &config.containers;
    let usual = config.work_dir.join("images");
    let dir = settings.docker_store_dir.clone().unwrap_or(usual);
    let stall_timeout = u64::try_from(config.fetcher_stall_timeout.0).unwrap_or_default();
    let opened = Images::open(ImageSettings {
        registry: settings.docker_registry.parse()?,
        docker_config: settings.docker_config.clone(),
        ca_files: settings.registry_ca_files.clone(),
        insecure_registries: settings.insecure_registries.clone(),
        stall_timeout: Duration::from_millis(stall_timeout),
        ..ImageSettings::new(&dir)
    });
    opened.map_err(|error| format!("images cannot be kept in {}: {error}", dir.display()))
}

fn networks(config: &AgentConfig) -> Tool<Networks> {
    let settings = &config.containers;
    let launcher = config.launcher_program.clone().into_os_string();
    let arguments = config.launcher_arguments.iter().map(OsString::from);
    let command = std::iter::once(launcher)
        .chain(arguments)
        .chain([NETWORK_NAMESPACE.into()]);
    let state_dir = config.work_dir.join("networks");
    let mut wanted = NetworkSettings::new(state_dir, command.collect());
    wanted
        .config_dirs
        .clone_from(&settings.network_cni_config_dir);
    if !settings.network_cni_plugins_dir.is_empty() {
        wanted
            .plugin_dirs
            .clone_from(&settings.network_cni_plugins_dir);
    }
    wanted.default_dns = settings.default_dns()?;
    wanted.bridge.subnet = settings.bridge_subnet;
    // Masters that are named by their address must not be in the subnet that is chosen.
    let masters = config.masters.iter();
    let masters = masters.filter_map(|master| master.parse::<SocketAddr>().ok());
    wanted.bridge.reachable = masters.map(|master| master.ip()).collect();
    Networks::open(wanted).map_err(|error| format!("their folder cannot be used: {error}"))
}

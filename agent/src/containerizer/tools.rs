//! Detects at startup what this host provides for containers. For a missing feature, the reason is
//! kept for the log and for the tasks that need it.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use caprock_images::{Images, Settings as ImageSettings};
use caprock_networks::{Networks, Settings as NetworkSettings};
use caprock_runtime::{Defaults, Runtime};

use super::cgroups::Groups;
use super::error::SetupError;
use super::gpus::{Gpus, policy as gpu_policy};
use super::limits::Policy;
use super::protections::{Gap, Protections};
use crate::config::{AgentConfig, Containers, Launcher};
use crate::container::engine::Engine;
use crate::fetcher::cache::Cache;
use crate::helpers::Helpers;
use crate::launcher::NETWORK_NAMESPACE;
use crate::logs::Rotation;
use crate::volumes::host_paths::HostPaths;

/// A feature, or the reason why it is unavailable.
pub type Tool<T> = Result<T, Arc<SetupError>>;

/// The components with which the containerizer isolates, provisions and runs containers.
#[derive(Debug, Clone)]
pub struct Tools {
    /// Enforces limits and kills all processes of a container.
    pub groups: Tool<Arc<Groups>>,
    /// Provides root filesystems and namespaces.
    pub runtime: Tool<Runtime>,
    pub images: Tool<Images>,
    pub networks: Tool<Networks>,
    /// The Docker engine that runs `DOCKER` containers, if one is configured.
    pub engine: Option<Engine>,
    pub helpers: Helpers,
    pub allowed: Allowed,
    pub protections: Protections,
    pub gpus: Arc<Gpus>,
    pub disk: DiskPolicy,
    /// The log rotation settings. If `None`, logs are rotated only for tasks that ask for it.
    pub log_rotation: Option<Rotation>,
    /// The fetcher cache, or `None` if `--fetcher-cache-size` is 0.
    pub fetcher_cache: Option<Cache>,
}

/// The permissions and defaults of containers.
#[derive(Debug, Clone)]
pub struct Allowed {
    pub host_paths: HostPaths,
    /// Whether containers of the type DOCKER may run.
    pub docker: bool,
    /// The registry logins (`--docker_config`).
    pub docker_config: Option<String>,
    pub defaults: Defaults,
}

impl Tools {
    /// Fails if a flag requires a feature that is unavailable.
    pub fn find(config: &AgentConfig, helpers: Helpers) -> Result<Self, SetupError> {
        let settings = &config.containers;
        let log_rotation = log_rotation(config)?;
        let fetcher_cache = fetcher_cache(config)?;
        let required_by = |flag: String, reason: &Arc<SetupError>| SetupError::Required {
            flag,
            source: Arc::clone(reason),
        };
        let groups = groups(settings);
        if let Err(reason) = &groups {
            let isolation = &settings.isolation;
            if isolation.cpu || isolation.memory {
                return Err(required_by(format!("--isolation={isolation}"), reason));
            }
            if settings.launcher == Some(Launcher::Linux) {
                return Err(required_by("--launcher=linux".into(), reason));
            }
        }
        let runtime = runtime(settings, &groups);
        if let (Some(name), Err(reason)) = (&settings.oci_runtime, &runtime) {
            let name = name.display();
            return Err(required_by(format!("--oci-runtime={name}"), reason));
        }
        let (images, networks) = match &runtime {
            Ok(_) => (
                Ok(images(config)?),
                networks(config, &helpers).map_err(Arc::new),
            ),
            Err(reason) => (Err(reason.clone()), Err(reason.clone())),
        };
        let stores = images.iter().map(Images::dir);
        let stores = stores.chain(fetcher_cache.iter().map(Cache::dir));
        let without_limits = match &groups {
            Ok(groups) => groups.require_controllers().err().map(|it| it.to_string()),
            Err(reason) => Some(reason.to_string()),
        };
        let protections = Protections::find(config, stores, without_limits)?;
        Ok(Self {
            protections,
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
            helpers,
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

    /// Logs the features that are unavailable.
    pub fn log_missing(&self) {
        for Gap { protection, reason } in &self.protections.gaps {
            let protection = protection.name();
            tracing::warn!(protection, %reason, "tasks of teams run without a protection");
        }
        if let Err(reason) = &self.groups {
            tracing::warn!(%reason, "no cgroups; tasks have no limits and stop with the agent");
        }
        match (&self.runtime, &self.networks) {
            (Err(reason), _) => tracing::warn!(%reason, "tasks cannot use images or networks"),
            (_, Err(reason)) => tracing::warn!(%reason, "tasks can only use the host network"),
            (Ok(_), Ok(networks)) => {
                for problem in networks.problems() {
                    tracing::warn!(%problem, "some container networks are unavailable");
                }
            }
        }
    }
}

fn log_rotation(config: &AgentConfig) -> Result<Option<Rotation>, SetupError> {
    let rotation = Rotation::of_agent(
        config.containers.container_log_max_size,
        config.containers.container_log_max_files,
        &config.work_dir,
        !config.work_dir.join("containers").exists(),
    );
    rotation.map_err(|source| SetupError::Directory {
        path: config.work_dir.clone(),
        source,
    })
}

fn fetcher_cache(config: &AgentConfig) -> Result<Option<Cache>, SetupError> {
    let settings = &config.containers;
    let default_dir = config.work_dir.join("fetcher-cache");
    let path = settings.fetcher_cache_dir.clone().unwrap_or(default_dir);
    let cache = Cache::open(path.clone(), settings.fetcher_cache_size);
    cache.map_err(|source| SetupError::Directory { path, source })
}

fn gpus(config: &AgentConfig) -> Result<Gpus, SetupError> {
    let policy = gpu_policy::of(config).map_err(SetupError::Resources)?;
    let spec_dirs = config.containers.cdi_spec_dirs.clone();
    let containers_dir = config.work_dir.join("containers");
    Gpus::open(policy, spec_dirs, containers_dir).map_err(SetupError::Gpus)
}

fn disk_policy(settings: &Containers) -> Result<DiskPolicy, SetupError> {
    if settings.enforce_container_disk_quota && !settings.isolation.disk {
        return Err(SetupError::DiskQuotaWithoutIsolator);
    }
    let interval = u64::try_from(settings.container_disk_watch_interval.0).ok();
    let interval = interval.filter(|milliseconds| *milliseconds > 0);
    let interval = interval.ok_or(SetupError::ZeroDiskInterval)?;
    Ok(DiskPolicy {
        measures_all: settings.isolation.disk,
        enforces: settings.enforce_container_disk_quota,
        interval: Duration::from_millis(interval),
    })
}

fn groups(settings: &Containers) -> Tool<Arc<Groups>> {
    if settings.launcher == Some(Launcher::Posix) {
        return Err(SetupError::PosixLauncher.into());
    }
    let policy = Policy {
        isolation: settings.isolation.clone(),
        cpu_quota: settings.cgroups_enable_cfs,
        limit_swap: settings.cgroups_limit_swap,
    };
    let root = settings.cgroups_root.clone();
    match Groups::open(root, policy) {
        Ok(groups) => Ok(Arc::new(groups)),
        Err(error) => Err(SetupError::Cgroups(error).into()),
    }
}

fn runtime(settings: &Containers, groups: &Tool<Arc<Groups>>) -> Tool<Runtime> {
    if !rustix::process::geteuid().is_root() {
        return Err(SetupError::NotRoot.into());
    }
    groups.as_ref().map_err(Clone::clone)?;
    let state_dir = settings.runtime_dir.join("containers");
    Runtime::find(settings.oci_runtime.as_deref(), state_dir)
        .map_err(|error| SetupError::Runtime(error).into())
}

fn images(config: &AgentConfig) -> Result<Images, SetupError> {
    let settings = &config.containers;
    let default_dir = config.work_dir.join("images");
    let dir = settings.docker_store_dir.clone().unwrap_or(default_dir);
    let stall_timeout = u64::try_from(config.fetcher_stall_timeout.0).unwrap_or_default();
    let opened = Images::open(ImageSettings {
        registry: settings.docker_registry.parse()?,
        docker_config: settings.docker_config.clone(),
        ca_files: settings.registry_ca_files.clone(),
        insecure_registries: settings.insecure_registries.clone(),
        stall_timeout: Duration::from_millis(stall_timeout),
        ..ImageSettings::new(&dir)
    });
    opened.map_err(SetupError::Images)
}

fn networks(config: &AgentConfig, helpers: &Helpers) -> Result<Networks, SetupError> {
    let settings = &config.containers;
    let launcher = config.launcher_program.clone().into_os_string();
    let arguments = config.launcher_arguments.iter().map(OsString::from);
    let command = std::iter::once(launcher)
        .chain(arguments)
        .chain([NETWORK_NAMESPACE.into()]);
    let path = config.work_dir.join("networks");
    let mut options = NetworkSettings::new(path.clone(), command.collect());
    options
        .config_dirs
        .clone_from(&settings.network_cni_config_dir);
    options
        .plugin_dirs
        .clone_from(&settings.network_cni_plugins_dir);
    options.plugin_tracker = Some(Arc::new(helpers.clone()));
    options.default_dns = settings.default_dns()?;
    options.bridge.subnet = settings.bridge_subnet;
    // The chosen subnet must not contain the address of a master.
    let masters = config.masters.iter();
    let masters = masters.filter_map(|master| master.parse::<SocketAddr>().ok());
    options.bridge.reachable = masters.map(|master| master.ip()).collect();
    Networks::open(options).map_err(|source| SetupError::Directory { path, source })
}

/// The flags for disk isolation.
#[derive(Debug, Clone, Copy)]
pub struct DiskPolicy {
    /// `--isolation=disk/du`: measures all containers, and includes persistent volumes.
    pub measures_all: bool,
    pub enforces: bool,
    pub interval: Duration,
}

//! The container flags, with the names that Mesos uses.

use std::path::PathBuf;

use caprock_images::{Source, SourceError};
use caprock_model::units::parse_limit;
use caprock_model::{DurationMs, parse_duration};
use caprock_networks::{DefaultDns, Ipv4Net, PLUGIN_DIRS};
use caprock_process::source;
use caprock_runtime::LogOptions;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgAction, Args};

use super::error::ConfigError;
use super::image_gc::ImageGc;
use crate::config::isolation::Isolation;
use crate::volumes::host_paths::HostPaths;

/// How the processes of a container are tracked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Launcher {
    /// By a cgroup.
    Linux,
    /// Only by their parent processes.
    Posix,
}

/// Settings of containers.
#[derive(Debug, Clone, Args)]
pub struct Containers {
    /// Track the processes of containers with cgroups (linux) or without (posix). Default: linux
    /// if cgroups are available. With posix, the tasks of teams are not confined
    #[arg(long, value_name = "linux|posix", value_parser = launcher())]
    #[arg(help_heading = "Containers")]
    pub launcher: Option<Launcher>,
    /// Isolators to enable: auto, cgroups/cpu, cgroups/mem, cgroups/all, disk/du, gpu/nvidia. auto
    /// limits CPU and memory if cgroups are available, except in a work directory from 0.3.0 or
    /// earlier. Containers with an image always have these limits
    #[arg(long, default_value = "auto", value_name = "ISOLATOR,...")]
    #[arg(help_heading = "Containers")]
    pub isolation: Isolation,
    /// Name of the parent cgroup of all containers
    #[arg(long, default_value = "caprock", value_name = "NAME", value_parser = group_name)]
    #[arg(help_heading = "Containers")]
    pub cgroups_root: PathBuf,
    /// Limit containers to their requested CPUs, even when CPUs are idle
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true")]
    #[arg(help_heading = "Containers")]
    pub cgroups_enable_cfs: bool,
    /// Count swap against the memory limit of containers
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true")]
    #[arg(help_heading = "Containers")]
    pub cgroups_limit_swap: bool,

    /// Container types to accept: mesos, docker, or both
    #[arg(
        long,
        default_value = "mesos,docker",
        value_name = "TYPE,...",
        value_delimiter = ','
    )]
    #[arg(value_parser = PossibleValuesParser::new(["mesos", "docker"]))]
    #[arg(help_heading = "Containers")]
    pub containerizers: Vec<String>,
    /// Run DOCKER containers through the Docker engine at this socket. Requires the `docker` CLI
    #[arg(long, value_name = "PATH", help_heading = "Containers")]
    pub docker_socket: Option<PathBuf>,
    /// OCI runtime binary. Default: crun if it is installed, otherwise runc
    #[arg(long, value_name = "PROGRAM")]
    #[arg(help_heading = "Containers")]
    pub oci_runtime: Option<PathBuf>,
    /// Directory for runtime state that is cleared on reboot
    #[arg(long, default_value = "/run/caprock", value_name = "DIR")]
    #[arg(help_heading = "Containers")]
    pub runtime_dir: PathBuf,
    /// Path of the sandbox inside containers with an image
    #[arg(long, default_value = "/mnt/mesos/sandbox", value_name = "PATH")]
    #[arg(help_heading = "Containers")]
    pub sandbox_directory: PathBuf,
    /// Allow privileged containers, which have root access to the host
    #[arg(long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true")]
    #[arg(help_heading = "Containers")]
    pub allow_privileged: bool,
    /// Host paths that containers may mount as volumes: any, none, or a list of directories. Teams
    /// without the user root may mount only the listed ones
    #[arg(long, default_value = "any", value_name = "any|none|DIR,...")]
    #[arg(help_heading = "Containers")]
    pub host_path_volumes: HostPaths,
    /// Directory of the seccomp profiles that tasks can select by name
    #[arg(long, value_name = "DIR", help_heading = "Containers")]
    pub seccomp_config_dir: Option<PathBuf>,
    /// File in --seccomp-config-dir that replaces the built-in seccomp profile
    #[arg(long, value_name = "NAME", requires = "seccomp_config_dir")]
    #[arg(help_heading = "Containers")]
    pub seccomp_profile_name: Option<String>,
    /// Directories of CDI specs that describe GPUs; later ones take precedence
    #[arg(long, default_value = "/etc/cdi,/var/run/cdi", value_name = "DIR,...")]
    #[arg(value_delimiter = ',', help_heading = "Containers")]
    pub cdi_spec_dirs: Vec<PathBuf>,
    /// Size at which a container's stdout or stderr is rotated; 0 disables rotation. Default:
    /// 100MB, or 0 if the work directory was created by a version without rotation
    #[arg(long, value_name = "SIZE", value_parser = parse_limit::<{ 64 << 10 }>)]
    #[arg(help_heading = "Containers")]
    pub container_log_max_size: Option<u64>,
    /// Maximum number of files for each of stdout and stderr, including the current one
    #[arg(
        long,
        default_value_t = 5,
        value_name = "COUNT",
        help_heading = "Containers"
    )]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(LogOptions::MAX_FILES)))]
    pub container_log_max_files: u32,
    /// Kill containers that exceed their disk resource. Requires disk/du in --isolation
    #[arg(long, default_value_t = false, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", help_heading = "Containers")]
    pub enforce_container_disk_quota: bool,
    /// Interval between measurements of the disk usage of containers
    #[arg(long, default_value = "15secs", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Tuning")]
    pub container_disk_watch_interval: DurationMs,
    /// Maximum size of the cache for workspaces, inputs and URIs; 0 disables it
    #[arg(long, default_value = "2GB", value_name = "SIZE")]
    #[arg(value_parser = parse_limit::<{ 1 << 20 }>)]
    #[arg(help_heading = "Containers")]
    pub fetcher_cache_size: u64,
    /// Directory of that cache. Default: fetcher-cache in the work directory
    #[arg(long, value_name = "DIR", help_heading = "Containers")]
    pub fetcher_cache_dir: Option<PathBuf>,

    /// Image types to accept
    #[arg(
        long,
        default_value = "docker",
        value_name = "KIND",
        help_heading = "Images"
    )]
    #[arg(value_parser = PossibleValuesParser::new(["docker"]))]
    pub image_providers: String,
    /// URL of the default registry, or a directory or archive that provides all images
    #[arg(
        long,
        default_value = "https://registry-1.docker.io",
        value_name = "URL|PATH"
    )]
    #[arg(value_parser = registry, help_heading = "Images")]
    pub docker_registry: String,
    /// Registry credentials, as in ~/.docker/config.json: a file, or JSON
    #[arg(long, value_name = "FILE|JSON", help_heading = "Images")]
    pub docker_config: Option<String>,
    /// Directory for images. Default: images in the work directory
    #[arg(long, value_name = "DIR", help_heading = "Images")]
    pub docker_store_dir: Option<PathBuf>,
    /// Additional CA certificates, or self-signed server certificates, to trust for registries
    #[arg(
        long,
        value_name = "FILE,...",
        value_delimiter = ',',
        help_heading = "Images"
    )]
    pub registry_ca_files: Vec<PathBuf>,
    /// Registries (HOST:PORT or CIDR) whose certificate is not verified, and that may use plain
    /// HTTP if HTTPS fails. Registries on loopback always may
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        help_heading = "Images"
    )]
    pub insecure_registries: Vec<String>,
    /// Time to keep images that no container uses
    #[arg(long, default_value = "1weeks", value_parser = parse_duration)]
    #[arg(value_name = "DURATION", help_heading = "Images")]
    pub image_gc_delay: DurationMs,
    /// Policy for deleting unused images when disk space is low: a file, or JSON such as
    /// {"image_disk_headroom": 0.1}
    #[arg(long, value_name = "FILE|JSON", help_heading = "Images")]
    pub image_gc_config: Option<ImageGc>,

    /// Directories of CNI network configurations
    #[arg(
        long,
        value_name = "DIR,...",
        value_delimiter = ',',
        help_heading = "Networks"
    )]
    pub network_cni_config_dir: Vec<PathBuf>,
    /// Directories of CNI plugins
    #[arg(
        long,
        default_value = PLUGIN_DIRS.join(":"),
        value_name = "DIR:...",
        value_delimiter = ':',
        help_heading = "Networks"
    )]
    pub network_cni_plugins_dir: Vec<PathBuf>,
    /// Subnet of the BRIDGE network, such as 10.9.0.0/16. Default: an unused private subnet
    #[arg(long, value_name = "SUBNET", help_heading = "Networks")]
    pub bridge_subnet: Option<Ipv4Net>,
    /// Default name servers for container networks: a file, or JSON
    #[arg(long, value_name = "FILE|JSON", help_heading = "Networks")]
    #[arg(value_parser = |text: &str| name_servers(text).map(|_| text.to_string()))]
    pub default_container_dns: Option<String>,
}

impl Containers {
    /// Returns whether containers of a type may run.
    pub fn has_containerizer(&self, name: &str) -> bool {
        self.containerizers.iter().any(|known| known == name)
    }

    /// Returns the default name servers of container networks.
    pub fn default_dns(&self) -> Result<DefaultDns, ConfigError> {
        let value = self.default_container_dns.as_deref();
        value
            .map(name_servers)
            .transpose()
            .map(Option::unwrap_or_default)
    }
}

/// Parses `--default-container-dns` from a file or from inline JSON.
fn name_servers(value: &str) -> Result<DefaultDns, ConfigError> {
    Ok(source::read(value)?.parse()?)
}

/// Validates `--docker-registry`, and keeps the text for `/flags`.
fn registry(text: &str) -> Result<String, SourceError> {
    text.parse::<Source>().map(|_| text.to_string())
}

fn launcher() -> impl TypedValueParser<Value = Launcher> {
    PossibleValuesParser::new(["linux", "posix"]).map(|text| match text.as_str() {
        "posix" => Launcher::Posix,
        _ => Launcher::Linux,
    })
}

/// Parses a relative cgroup path, such as `caprock` or `machine/caprock`.
fn group_name(text: &str) -> Result<PathBuf, ConfigError> {
    let names: Vec<&str> = text.split('/').filter(|name| !name.is_empty()).collect();
    if names.is_empty() || names.iter().any(|name| matches!(*name, "." | "..")) {
        return Err(ConfigError::CgroupName);
    }
    Ok(names.iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cgroups_root_cannot_escape_the_hierarchy() {
        assert_eq!(group_name("/mesos").ok(), Some("mesos".into()));
        assert_eq!(
            group_name("machine//caprock/").ok(),
            Some("machine/caprock".into())
        );
        for bad in ["", "/", "..", "a/../b", "."] {
            assert!(group_name(bad).is_err(), "{bad:?}");
        }
    }
}

//! Errors of this crate. Each message includes its cause, because it becomes a task's status
//! message.

use std::io;
use std::net::{AddrParseError, IpAddr};
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use caprock_model::DurationMs;
use ipnet::Ipv4Net;
use tokio::task::JoinError;

/// The network settings in a `ContainerInfo` are invalid or unsupported.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("docker parameter '{key}': {source}")]
    Parameter { key: String, source: Box<Self> },
    #[error("'{field}': {source}")]
    Field {
        field: &'static str,
        source: Box<Self>,
    },
    #[error("a value is required")]
    MissingValue,
    #[error("invalid value '{}': expected {expected}", value.escape_debug())]
    InvalidValue {
        value: String,
        expected: &'static str,
    },
    #[error("'{value}' is not a valid IP address")]
    InvalidAddress {
        value: String,
        source: AddrParseError,
    },
    #[error("invalid {field} {port}: expected a port from 1 to 65535")]
    InvalidPort { field: &'static str, port: u32 },
    #[error(
        "invalid value '{value}': {problem}; expected \
         [[ADDRESS:]HOST_PORT:]CONTAINER_PORT[/PROTOCOL]"
    )]
    InvalidPublish {
        value: String,
        problem: &'static str,
    },
    #[error("not supported: {advice}")]
    Unsupported { advice: &'static str },
    #[error("'NetworkInfo.{0}' cannot be used in the host network: set 'NetworkInfo.name'")]
    FieldNeedsNetwork(&'static str),
    #[error("docker parameter '{0}' needs the network BRIDGE or USER, not HOST or NONE")]
    ParameterNeedsNetwork(&'static str),
    #[error("'DockerInfo.network' is USER, but no 'ContainerInfo.network_infos' has a name")]
    UnnamedUserNetwork,
    #[error("the network '{0}' cannot be combined with other networks")]
    ExclusiveNetwork(String),
    #[error("docker parameter 'network': '{0}' is not supported: use a pod to share a network")]
    ContainerNetwork(String),
    #[error("the network '{0}' is named more than once")]
    DuplicateNetwork(String),
    #[error("host port {0} is mapped more than once")]
    DuplicatePort(u16),
    /// The text matches Mesos.
    #[error(
        "'{field}': Port mappings are only supported for bridge and user-defined networks, not \
         for {network}"
    )]
    PortsNeedNetwork {
        field: &'static str,
        network: &'static str,
    },
    /// The beginning of the text matches Mesos.
    #[error("Port [{0}] not included in resources: a host port must be one of the task's 'ports'")]
    PortNotOffered(u16),
    #[error("no host port is free for container port {0}: add more 'ports' to the task")]
    NoFreePort(u16),
}

impl RequestError {
    pub(crate) fn invalid(value: &str, expected: &'static str) -> Self {
        Self::InvalidValue {
            value: value.into(),
            expected,
        }
    }

    pub(crate) fn in_field(self, field: &'static str) -> Self {
        Self::Field {
            field,
            source: Box::new(self),
        }
    }
}

/// A CNI configuration or `--default-container-dns` is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("invalid JSON: {0}")]
    Json(#[from] serde_json::Error),
    #[error("expected a JSON object")]
    NotAnObject,
    #[error("'{0}' is missing")]
    Missing(&'static str),
    #[error("'{key}' must be {expected}")]
    WrongType {
        key: &'static str,
        expected: &'static str,
    },
    #[error("invalid {kind} name '{name}'")]
    InvalidName { kind: &'static str, name: String },
    #[error("'{0}' in 'args' is reserved for the agent")]
    ReservedArgument(&'static str),
    #[error("another file already defines the network '{0}'")]
    DuplicateNetwork(String),
    #[error("'network_mode' must be CNI, USER or BRIDGE, not '{0}'")]
    NetworkMode(String),
}

/// A CNI plugin failed.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    #[error("not found in {search_path}")]
    NotFound { search_path: String },
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("timed out after {}", DurationMs::from(*.0))]
    Timeout(Duration),
    #[error("expected a JSON result, but got {output}")]
    NoResult { output: String },
    /// The plugin printed an error in the format of the CNI specification.
    #[error("{message}")]
    Reported { message: String },
    #[error("{status}, with {output}")]
    Exited { status: ExitStatus, output: String },
}

/// A container cannot be attached to its networks or detached from them.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("only the host network is available: other networks need an agent that runs as root")]
    NotRoot,
    #[error("bridge networks need iptables: install the package iptables")]
    NoIptables,
    #[error(
        "bridge networks need the table '{0}', which `iptables -t {0} -S` cannot read: if \
         /etc/nftables.conf has a table 'ip {0}', give it another name and reload the firewall"
    )]
    UnreadableTable(&'static str),
    #[error(
        "cannot close the container's ports to other teams, because the plugin 'ptp' has reported \
         no interface on the host: install the standard CNI plugins"
    )]
    NoHostInterface,
    #[error(
        "host port {port} is still mapped to the container {container}: stop that container, or \
         look in the agent's log for the reason why it cannot be detached"
    )]
    PortInUse { port: u16, container: String },
    #[error(
        "the CNI plugins {} are not in {search_path}: install the package \
         containernetworking-plugins, or set --network-cni-plugins-dir",
        plugins.join(", ")
    )]
    MissingPlugins {
        plugins: Vec<String>,
        search_path: String,
    },
    #[error("this agent has no such network: set --network-cni-config-dir")]
    NoConfigDir,
    #[error(
        "no configuration found in {searched}{}{}",
        list(", only for ", known, ", "),
        list("; invalid files: ", problems, "; ")
    )]
    UnknownNetwork {
        searched: String,
        known: Vec<String>,
        problems: Vec<String>,
    },
    #[error("{0}")]
    Config(#[from] ConfigError),
    #[error("'{}': {source}", path.display())]
    ConfigFile { path: PathBuf, source: ConfigError },
    #[error("{0}")]
    Request(#[from] RequestError),
    #[error("invalid container ID '{0}'")]
    InvalidContainerId(String),
    #[error("network '{network}': {source}")]
    Network { network: String, source: Box<Self> },
    #[error("Failed to join the network '{network}': {source}")]
    Join { network: String, source: Box<Self> },
    #[error("CNI plugin '{name}': {source}")]
    Plugin { name: String, source: PluginError },
    #[error("the CNI plugin returned the invalid address '{value}'")]
    InvalidResult {
        value: String,
        source: AddrParseError,
    },
    #[error(
        "the container requested the address {requested} but got {assigned:?}: the network's \
         plugins do not support static addresses"
    )]
    AddressIgnored {
        requested: IpAddr,
        assigned: Vec<IpAddr>,
    },
    #[error("the network's plugins ignored the requested MAC address {0}")]
    MacAddressIgnored(String),
    #[error(
        "the bridge {device} has the subnet {actual}, not {configured}: stop its containers, \
         then run `ip link delete {device}`"
    )]
    BridgeSubnet {
        device: String,
        actual: Ipv4Net,
        configured: Ipv4Net,
    },
    #[error(
        "the container subnet {subnet} overlaps with {route} on {device}: choose another \
         --bridge-subnet"
    )]
    SubnetOverlap {
        subnet: Ipv4Net,
        route: Ipv4Net,
        device: String,
    },
    #[error(
        "this host has routes into all of {}: set --bridge-subnet to a free subnet",
        .0.join(", ")
    )]
    NoFreeSubnet(&'static [&'static str]),
    #[error("cannot read the routing table: {0}")]
    Routes(#[source] procfs::ProcError),
    #[error("Failed to create a network namespace: {output}")]
    Namespace { output: String },
    #[error("{program} failed: {stderr}")]
    Iptables {
        program: &'static str,
        stderr: String,
    },
    #[error("cannot {action}: {source}")]
    Io { action: String, source: io::Error },
    #[error("a background task failed: {0}")]
    Task(#[from] JoinError),
    #[error("{}", list("", .0, "; "))]
    Multiple(Vec<Self>),
}

impl Error {
    /// Returns whether a requested address can be the cause. Plugins have no error code for that.
    pub(crate) fn may_concern_an_address(&self) -> bool {
        match self {
            Self::Join { source, .. } => source.may_concern_an_address(),
            Self::Plugin { source, .. } => matches!(source, PluginError::Reported { .. }),
            Self::AddressIgnored { .. } => true,
            _ => false,
        }
    }

    pub(crate) fn io(action: impl Into<String>, source: impl Into<io::Error>) -> Self {
        Self::Io {
            action: action.into(),
            source: source.into(),
        }
    }

    pub(crate) fn in_network(self, network: &str) -> Self {
        Self::Network {
            network: network.into(),
            source: Box::new(self),
        }
    }
}

/// Joins the items after a prefix. Without items, the prefix is omitted too.
fn list(prefix: &str, items: &[impl ToString], separator: &str) -> String {
    if items.is_empty() {
        return String::new();
    }
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    format!("{prefix}{}", items.join(separator))
}

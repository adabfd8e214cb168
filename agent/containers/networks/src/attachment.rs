//! One container's membership in one network: the plugins' input and their result. It is stored on
//! disk, because the configuration may change before the container is detached.

use std::path::Path;

use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::NetworkInfo;
use caprock_proto::mesos::v1::network_info::{self, IpAddress};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::configuration::{Configuration, has_capability, type_of};
use crate::error::{ConfigError, Error};
use crate::plugin::{Call, Plugins};
use crate::ports::PortMapping;
use crate::request::Joined;
use crate::result::Outcome;
use crate::teams::{self, Peers};

/// The key in `args` under which Mesos passes data to plugins.
const MESOS: &str = "org.apache.mesos";

/// A network that a container has joined or is about to join.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Attachment {
    pub network: String,
    /// Name of the interface in the container.
    pub interface: String,
    /// The container's `NetworkInfo`, including its port mappings.
    info: Value,
    #[serde(default)]
    pub aliases: Vec<String>,
    #[serde(default)]
    version: Option<String>,
    /// The input of each plugin, without `prevResult`.
    pub plugins: Vec<Map<String, Value>>,
    /// The result of the last plugin, once all have succeeded.
    #[serde(default)]
    pub result: Option<Value>,
    /// Set if the container's unpublished ports are closed to all others.
    #[serde(default)]
    pub peers: Option<Peers>,
}

impl Attachment {
    /// Computes the plugins' input for a container that joins a network.
    pub fn plan(
        configuration: &Configuration,
        joined: &Joined,
        interface: String,
        peers: Option<Peers>,
    ) -> Result<Self, ConfigError> {
        let info = info_of(joined);
        let plugins = configuration.plugins.iter();
        Ok(Self {
            network: joined.name.clone(),
            interface,
            aliases: joined.aliases.clone(),
            version: configuration.version.clone(),
            plugins: plugins
                .map(|plugin| plugin_input(configuration, plugin, joined, &info))
                .collect::<Result<_, _>>()?,
            info,
            result: None,
            peers,
        })
    }

    /// Runs ADD on each plugin in order.
    pub async fn add(
        &mut self,
        plugins: &Plugins,
        container: &str,
        namespace: &Path,
        joined: &Joined,
    ) -> Result<(), Error> {
        let call = Call {
            command: "ADD",
            container,
            namespace: Some(namespace),
            interface: &self.interface,
        };
        let mut result = Value::Null;
        for plugin in &self.plugins {
            let input = with_result(plugin, Some(&result));
            result = plugins.run(&type_of(plugin)?, call, &input).await?;
        }
        let outcome = Outcome::of(&result)?;
        self.result = Some(result);
        teams::disable_ipv6(self)?;
        crate::firewall::allow_mapped_ports(self, plugins).await?;
        check_addresses(&outcome, joined)
    }

    /// Runs DEL on each plugin in reverse order, and continues after a failure.
    pub async fn delete(
        &self,
        plugins: &Plugins,
        container: &str,
        namespace: Option<&Path>,
    ) -> Result<(), Error> {
        let call = Call {
            command: "DEL",
            container,
            namespace,
            interface: &self.interface,
        };
        // Plugins before version 0.4 do not expect `prevResult` in DEL.
        let result = self.result.as_ref().filter(|_| self.is_since(0, 4));
        let mut failures = Vec::new();
        for plugin in self.plugins.iter().rev() {
            let input = with_result(plugin, result);
            if let Err(failure) = plugins.run(&type_of(plugin)?, call, &input).await {
                failures.push(failure);
            }
        }
        match failures.is_empty() {
            true => Ok(()),
            false => Err(Error::Multiple(failures)),
        }
    }

    fn is_since(&self, major: u32, minor: u32) -> bool {
        let version = self.version.as_deref().unwrap_or_default();
        let mut numbers = version.split('.').map(|part| part.parse().unwrap_or(0));
        let found: (u32, u32) = (
            numbers.next().unwrap_or_default(),
            numbers.next().unwrap_or_default(),
        );
        found >= (major, minor)
    }

    /// Returns the parsed result, which is empty until ADD has succeeded.
    pub fn outcome(&self) -> Outcome {
        let outcome = self.result.as_ref().map(Outcome::of);
        outcome.and_then(Result::ok).unwrap_or_default()
    }

    /// Returns the requested `NetworkInfo` with the assigned addresses, for status updates.
    pub fn status(&self) -> NetworkInfo {
        let info = NetworkInfo::from_json_value(&self.info).unwrap_or_default();
        let addresses = self.outcome().addresses.into_iter();
        NetworkInfo {
            ip_addresses: addresses
                .map(|address| IpAddress {
                    protocol: Some(match address.is_ipv4() {
                        true => network_info::Protocol::IPv4.into(),
                        false => network_info::Protocol::IPv6.into(),
                    }),
                    ip_address: Some(address.to_string()),
                })
                .collect(),
            ..info
        }
    }
}

/// Returns the `NetworkInfo` with the resolved network name and all port mappings.
fn info_of(joined: &Joined) -> Value {
    let mapping = |mapping: &PortMapping| network_info::PortMapping {
        host_port: mapping.host_port.into(),
        container_port: mapping.container_port.into(),
        protocol: Some(mapping.protocol.as_str().into()),
    };
    let info = NetworkInfo {
        name: Some(joined.name.clone()),
        port_mappings: joined.ports.iter().map(mapping).collect(),
        ..joined.info.clone()
    };
    serde_json::from_str(&info.to_json()).unwrap_or_default()
}

fn plugin_input(
    configuration: &Configuration,
    plugin: &Map<String, Value>,
    joined: &Joined,
    info: &Value,
) -> Result<Map<String, Value>, ConfigError> {
    let mut input = plugin.clone();
    input.insert("name".into(), json!(configuration.name));
    if let Some(version) = &configuration.version {
        input.insert("cniVersion".into(), json!(version));
    }
    input.remove("capabilities");
    let mut runtime = Map::new();
    let known = [
        ("portMappings", mappings(&joined.ports)),
        ("ips", json!(joined.addresses)),
        ("aliases", json!(joined.aliases)),
        ("mac", json!(joined.mac_address)),
    ];
    for (capability, value) in known {
        let is_known = !value.is_null() && value != json!([]);
        if is_known && has_capability(plugin, capability) {
            runtime.insert(capability.into(), value);
        }
    }
    if !runtime.is_empty() {
        input.insert("runtimeConfig".into(), Value::Object(runtime));
    }
    let args = input.entry("args").or_insert_with(|| json!({}));
    let not_an_object = |key| ConfigError::WrongType {
        key,
        expected: "an object",
    };
    let args = args.as_object_mut().ok_or_else(|| not_an_object("args"))?;
    if args.contains_key(MESOS) {
        return Err(ConfigError::ReservedArgument(MESOS));
    }
    args.insert(MESOS.into(), json!({"network_info": info}));
    let cni = args.entry("cni").or_insert_with(|| json!({}));
    let cni = cni
        .as_object_mut()
        .ok_or_else(|| not_an_object("args.cni"))?;
    if !joined.addresses.is_empty() {
        cni.insert("ips".into(), json!(joined.addresses));
    }
    if let Some(mac) = &joined.mac_address {
        cni.insert("mac".into(), json!(mac));
    }
    if let Some(labels) = info["labels"]["labels"].as_array() {
        cni.insert("labels".into(), json!(labels));
    }
    if cni.is_empty() {
        args.remove("cni");
    }
    Ok(input)
}

fn mappings(ports: &[PortMapping]) -> Value {
    let mapping = |mapping: &PortMapping| {
        let mut input = json!({
            "hostPort": mapping.host_port,
            "containerPort": mapping.container_port,
            "protocol": mapping.protocol.as_str(),
        });
        if let Some(address) = mapping.host_address {
            input["hostIP"] = json!(address);
        }
        input
    };
    ports.iter().map(mapping).collect()
}

pub(crate) fn with_result(plugin: &Map<String, Value>, result: Option<&Value>) -> Value {
    let mut input = plugin.clone();
    if let Some(result) = result.filter(|result| !result.is_null()) {
        input.insert("prevResult".into(), result.clone());
    }
    Value::Object(input)
}

/// Checks the assigned addresses. Plugins may ignore a requested address, which must fail the
/// launch.
fn check_addresses(outcome: &Outcome, joined: &Joined) -> Result<(), Error> {
    let has = |address| outcome.addresses.contains(address);
    if let Some(missing) = joined.addresses.iter().find(|address| !has(address)) {
        return Err(Error::AddressIgnored {
            requested: *missing,
            assigned: outcome.addresses.clone(),
        });
    }
    match &joined.mac_address {
        Some(mac) if !outcome.mac_addresses.contains(mac) => {
            Err(Error::MacAddressIgnored(mac.clone()))
        }
        _ => Ok(()),
    }
}

//! One network of one container: what its plugins are told, what they answered, and how all of it
//! is undone. It is kept on disk, because the configuration may have changed until then.

use std::path::Path;

use caprock_proto::MesosMessage;
use caprock_proto::mesos::v1::NetworkInfo;
use caprock_proto::mesos::v1::network_info::{self, IpAddress};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::configuration::{Configuration, has_capability, type_of};
use crate::plugin::{Order, Plugins};
use crate::ports::PortMapping;
use crate::request::Joined;
use crate::result::Outcome;

/// What Mesos tells plugins stands below this name.
const MESOS: &str = "org.apache.mesos";

/// A network that a container is in, or is about to join.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Attachment {
    pub network: String,
    /// Name of the interface in the container.
    pub interface: String,
    /// As the container's description has it, with the ports that are mapped.
    info: Value,
    #[serde(default)]
    pub aliases: Vec<String>,
    #[serde(default)]
    version: Option<String>,
    /// What each plugin is told, but for the result of the one before it.
    pub plugins: Vec<Map<String, Value>>,
    /// What the last one answered; none as long as they are at work.
    #[serde(default)]
    pub result: Option<Value>,
}

impl Attachment {
    /// What is to be done for a container that joins a network.
    pub fn plan(
        configuration: &Configuration,
        joined: &Joined,
        interface: String,
    ) -> Result<Self, String> {
        let info = info_of(joined);
        let plugins = configuration.plugins.iter();
        Ok(Self {
            network: joined.name.clone(),
            interface,
            aliases: joined.aliases.clone(),
            version: configuration.version.clone(),
            plugins: plugins
                .map(|plugin| told(configuration, plugin, joined, &info))
                .collect::<Result<_, _>>()?,
            info,
            result: None,
        })
    }

    /// Has the plugins add the container, one after the other.
    pub async fn add(
        &mut self,
        plugins: &Plugins,
        container: &str,
        namespace: &Path,
        joined: &Joined,
    ) -> Result<(), String> {
        let order = Order {
            command: "ADD",
            container,
            namespace: Some(namespace),
            interface: &self.interface,
        };
        let mut result = Value::Null;
        for plugin in &self.plugins {
            let input = with_result(plugin, Some(&result));
            result = plugins.run(&type_of(plugin)?, order, &input).await?;
        }
        let outcome = Outcome::of(&result)?;
        self.result = Some(result);
        crate::firewall::allow_mapped_ports(self, plugins).await?;
        keeps_promises(&outcome, joined)
    }

    /// Has the plugins remove the container, in reverse order. All are asked, even if one fails.
    pub async fn delete(
        &self,
        plugins: &Plugins,
        container: &str,
        namespace: Option<&Path>,
    ) -> Result<(), String> {
        let order = Order {
            command: "DEL",
            container,
            namespace,
            interface: &self.interface,
        };
        // Older plugins do not expect it.
        let result = self.result.as_ref().filter(|_| self.is_since(0, 4));
        let mut failures = Vec::new();
        for plugin in self.plugins.iter().rev() {
            let input = with_result(plugin, result);
            if let Err(failure) = plugins.run(&type_of(plugin)?, order, &input).await {
                failures.push(failure);
            }
        }
        match failures.is_empty() {
            true => Ok(()),
            false => Err(failures.join("; ")),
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

    /// What the container has got; nothing until it is there.
    pub fn outcome(&self) -> Outcome {
        let outcome = self.result.as_ref().map(Outcome::of);
        outcome.and_then(Result::ok).unwrap_or_default()
    }

    /// As the status of the container says it: what was asked for, with the addresses that it has.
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

/// The description under the network's own name, with all ports that are mapped.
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

fn told(
    configuration: &Configuration,
    plugin: &Map<String, Value>,
    joined: &Joined,
    info: &Value,
) -> Result<Map<String, Value>, String> {
    let mut told = plugin.clone();
    told.insert("name".into(), json!(configuration.name));
    if let Some(version) = &configuration.version {
        told.insert("cniVersion".into(), json!(version));
    }
    told.remove("capabilities");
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
        told.insert("runtimeConfig".into(), Value::Object(runtime));
    }
    let args = told.entry("args").or_insert_with(|| json!({}));
    let args = args.as_object_mut().ok_or("'args' is to be an object")?;
    if args.contains_key(MESOS) {
        return Err(format!(
            "'{MESOS}' in 'args' is reserved for what the agent says"
        ));
    }
    args.insert(MESOS.into(), json!({"network_info": info}));
    let cni = args.entry("cni").or_insert_with(|| json!({}));
    let cni = cni.as_object_mut().ok_or("'args.cni' is to be an object")?;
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
    Ok(told)
}

fn mappings(ports: &[PortMapping]) -> Value {
    let mapping = |mapping: &PortMapping| {
        let mut told = json!({
            "hostPort": mapping.host_port,
            "containerPort": mapping.container_port,
            "protocol": mapping.protocol.as_str(),
        });
        if let Some(address) = mapping.host_address {
            told["hostIP"] = json!(address);
        }
        told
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

/// Plugins may pass over what they do not know; who asked for it has to hear that.
fn keeps_promises(outcome: &Outcome, joined: &Joined) -> Result<(), String> {
    let has = |address| outcome.addresses.contains(address);
    if let Some(missing) = joined.addresses.iter().find(|address| !has(address)) {
        return Err(format!(
            "the container did not get the address {missing} that it asks for, but {:?}: its \
             plugins do not take addresses",
            outcome.addresses
        ));
    }
    match &joined.mac_address {
        Some(wanted) if !outcome.mac_addresses.contains(wanted) => Err(format!(
            "the container did not get the MAC address {wanted} that it asks for"
        )),
        _ => Ok(()),
    }
}

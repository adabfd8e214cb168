//! Determines a container's networks from its `ContainerInfo`. Every network field and Docker
//! option is either applied or rejected by name, except for those in [`Optional`].

use std::net::IpAddr;
use std::ops::RangeInclusive;

use caprock_proto::mesos::v1::container_info::docker_info::Network as DockerNetwork;
use caprock_proto::mesos::v1::container_info::{DockerInfo, Type};
use caprock_proto::mesos::v1::{ContainerInfo, NetworkInfo};

use crate::error::RequestError;
use crate::optional::Optional;
use crate::options::{self, Dns, ExtraHost, Options, host_name};
use crate::ports::{self, PortMapping};
use crate::teams::Peers;

/// The name of the built-in network, which Docker calls BRIDGE.
pub const BRIDGE: &str = "bridge";
/// An alias for the built-in network, unless a configured network has this name.
pub(crate) const DEFAULT: &str = "default";

/// The network settings that a container requests.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Request {
    pub network: Network,
    pub hostname: Option<String>,
    pub dns: Dns,
    pub extra_hosts: Vec<ExtraHost>,
    /// If set, only they can reach the container's unpublished ports in the built-in network.
    pub peers: Option<Peers>,
}

/// A container's network mode.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Network {
    /// The host's network namespace.
    #[default]
    Host,
    /// A private namespace with only a loopback interface.
    None,
    /// A private namespace with one interface for each network, in this order.
    Joined(Vec<Joined>),
}

/// A network that a container joins.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Joined {
    /// The name in the CNI configuration, or [`BRIDGE`].
    pub name: String,
    /// The request as the framework sent it, with labels and groups.
    pub info: NetworkInfo,
    pub ports: Vec<PortMapping>,
    /// Static addresses. If empty, the plugin chooses.
    pub addresses: Vec<IpAddr>,
    /// Names by which other containers in the network can reach this one.
    pub aliases: Vec<String>,
    pub mac_address: Option<String>,
    /// Further ports and addresses, which the container gets only if they are available.
    pub optional: Optional,
}

impl Request {
    /// Parses and validates the network settings of a container.
    pub fn of(info: &ContainerInfo) -> Result<Self, RequestError> {
        let docker = info
            .docker
            .as_ref()
            .filter(|_| info.r#type() == Type::Docker);
        let parameters = docker.map(|docker| docker.parameters.as_slice());
        let mut options = Options::of(parameters.unwrap_or_default())?;
        let hostname = match info.hostname() {
            "" => options.hostname.take(),
            name => {
                let valid = host_name(name);
                Some(valid.map_err(|error| error.in_field("ContainerInfo.hostname"))?)
            }
        };
        let network = match docker {
            Some(docker) => of_docker(docker, &info.network_infos, &mut options)?,
            None => of_mesos(&info.network_infos)?,
        };
        Ok(Self {
            network,
            hostname,
            dns: options.dns,
            extra_hosts: options.extra_hosts,
            peers: None,
        })
    }

    /// Returns whether the container needs a network namespace, and therefore an OCI runtime.
    pub fn needs_namespace(&self) -> bool {
        self.network != Network::Host
    }

    /// Checks that mapped host ports are among the task's `ports`, and assigns one of them to each
    /// mapping that has none. Optional mappings are added if the task has a port for them.
    pub fn take_ports(&mut self, offered: &[RangeInclusive<u64>]) -> Result<(), RequestError> {
        let Network::Joined(joined) = &mut self.network else {
            return Ok(());
        };
        Optional::add_ports(joined, offered);
        let mut all: Vec<PortMapping> = joined
            .iter()
            .flat_map(|joined| joined.ports.clone())
            .collect();
        ports::take_offered(&mut all, offered)?;
        let mut taken = all.into_iter();
        for joined in joined {
            let count = joined.ports.len();
            joined.ports = taken.by_ref().take(count).collect();
        }
        Ok(())
    }
}

/// Determines the network of a `MESOS` container. In Mesos, a `NetworkInfo` without a name means
/// the host network.
fn of_mesos(infos: &[NetworkInfo]) -> Result<Network, RequestError> {
    let mut joined = Vec::new();
    for info in infos {
        let one = Joined::of(info)?;
        if !one.name.is_empty() {
            joined.push(one);
            continue;
        }
        let asked = [
            (!one.addresses.is_empty(), "ip_addresses"),
            (!info.groups.is_empty(), "groups"),
        ];
        if let Some((_, field)) = asked.iter().find(|(is_asked, _)| *is_asked) {
            return Err(RequestError::FieldNeedsNetwork(field));
        }
        on_host(&one.ports, "NetworkInfo.port_mappings")?;
    }
    joined_once(joined)
}

fn of_docker(
    docker: &DockerInfo,
    infos: &[NetworkInfo],
    options: &mut Options,
) -> Result<Network, RequestError> {
    let mut ports = Vec::new();
    for mapping in &docker.port_mappings {
        let described = ports::described(
            mapping.host_port,
            mapping.container_port,
            mapping.protocol(),
        );
        ports.extend(described.map_err(|error| error.in_field("DockerInfo.port_mappings"))?);
    }
    ports.append(&mut options.ports);
    let read = |info: &NetworkInfo| match docker.network() {
        DockerNetwork::Bridge => Ok(Joined {
            optional: Optional::of(info),
            ..Joined::named(info)
        }),
        _ => Joined::of(info),
    };
    let infos: Vec<Joined> = infos.iter().map(read).collect::<Result<_, _>>()?;
    let mut joined = match networks_of_docker(docker, &infos, &options.networks)? {
        Network::Joined(joined) => joined,
        other => {
            let has_aliases = !options.aliases.is_empty();
            let asked = [
                (has_aliases, "net-alias"),
                (!options.addresses.is_empty(), "ip"),
                (options.mac_address.is_some(), "mac-address"),
            ];
            if let Some((_, key)) = asked.iter().find(|(is_asked, _)| *is_asked) {
                return Err(RequestError::ParameterNeedsNetwork(key));
            }
            if other == Network::None && !ports.is_empty() {
                return Err(RequestError::PortsNeedNetwork {
                    field: "DockerInfo.port_mappings",
                    network: "NONE",
                });
            }
            on_host(&ports, "DockerInfo.port_mappings")?;
            return Ok(other);
        }
    };
    // As in `docker run`, options that name no network apply to the first one.
    if let Some(first) = joined.first_mut() {
        first.ports.append(&mut ports);
        first.addresses.append(&mut options.addresses);
        first.mac_address = options.mac_address.take();
    }
    for one in &mut joined {
        one.aliases.clone_from(&options.aliases);
    }
    joined_once(joined)
}

/// Selects the networks. The option `network` overrides `DockerInfo.network`.
fn networks_of_docker(
    docker: &DockerInfo,
    infos: &[Joined],
    named: &[String],
) -> Result<Network, RequestError> {
    let names: Vec<&str> = if !named.is_empty() {
        named.iter().map(String::as_str).collect()
    } else {
        match docker.network() {
            DockerNetwork::Host => vec!["host"],
            DockerNetwork::None => vec!["none"],
            DockerNetwork::Bridge => vec![BRIDGE],
            DockerNetwork::User => {
                let names = infos.iter().map(|one| one.name.as_str());
                names.filter(|name| !name.is_empty()).collect()
            }
        }
    };
    match names[..] {
        [] => return Err(RequestError::UnnamedUserNetwork),
        ["host"] => return Ok(Network::Host),
        ["none"] => return Ok(Network::None),
        _ => {}
    }
    let mut joined = Vec::new();
    for name in names {
        if ["host", "none"].contains(&name) {
            return Err(RequestError::ExclusiveNetwork(name.into()));
        }
        if name.starts_with("container:") {
            return Err(RequestError::ContainerNetwork(name.into()));
        }
        // If no `NetworkInfo` has this name, the first one applies to the first network.
        let info = infos.iter().find(|one| one.name == name);
        let info = info.or(infos.first().filter(|_| joined.is_empty()));
        let info = info.cloned().unwrap_or_default();
        joined.push(Joined {
            name: name.to_string(),
            ..info
        });
    }
    Ok(Network::Joined(joined))
}

impl Joined {
    fn of(info: &NetworkInfo) -> Result<Self, RequestError> {
        let mut ports = Vec::new();
        for mapping in &info.port_mappings {
            let described = ports::described(
                mapping.host_port,
                mapping.container_port,
                mapping.protocol(),
            );
            ports.extend(described.map_err(|error| error.in_field("NetworkInfo.port_mappings"))?);
        }
        let mut addresses = Vec::new();
        for text in info
            .ip_addresses
            .iter()
            .filter_map(|ip| ip.ip_address.as_deref())
        {
            let address = options::address(text.trim());
            addresses.push(address.map_err(|error| error.in_field("NetworkInfo.ip_addresses"))?);
        }
        Ok(Self {
            ports,
            addresses,
            ..Self::named(info)
        })
    }

    /// Joins the network of a `NetworkInfo` without its ports and addresses.
    fn named(info: &NetworkInfo) -> Self {
        Self {
            name: info.name().trim().to_string(),
            info: info.clone(),
            ..Self::default()
        }
    }
}

/// Validates port mappings in the host network, where a port can only be mapped to itself.
fn on_host(ports: &[PortMapping], field: &'static str) -> Result<(), RequestError> {
    let is_changed = |mapping: &PortMapping| mapping.host_port != mapping.container_port;
    if ports.iter().any(is_changed) {
        return Err(RequestError::PortsNeedNetwork {
            field,
            network: "HOST",
        });
    }
    Ok(())
}

fn joined_once(mut joined: Vec<Joined>) -> Result<Network, RequestError> {
    if joined.is_empty() {
        return Ok(Network::Host);
    }
    for (index, one) in joined.iter().enumerate() {
        if joined[..index].iter().any(|other| other.name == one.name) {
            return Err(RequestError::DuplicateNetwork(one.name.clone()));
        }
    }
    let mut taken: Vec<PortMapping> = Vec::new();
    for one in &mut joined {
        one.ports.sort();
        one.ports.dedup();
        for mapping in one.ports.iter().filter(|mapping| mapping.host_port != 0) {
            if taken.iter().any(|other| other.conflicts_with(mapping)) {
                return Err(RequestError::DuplicatePort(mapping.host_port));
            }
            taken.push(*mapping);
        }
    }
    Ok(Network::Joined(joined))
}

#[cfg(test)]
mod tests {
    use caprock_proto::MesosMessage;

    use super::*;

    fn request(json: &str) -> Result<Request, RequestError> {
        Request::of(&ContainerInfo::from_json(json.as_bytes()).unwrap())
    }

    fn docker(
        network: &str,
        parameters: &[(&str, &str)],
        rest: &str,
    ) -> Result<Request, RequestError> {
        let parameters: Vec<String> = parameters
            .iter()
            .map(|(key, value)| format!(r#"{{"key":"{key}","value":"{value}"}}"#))
            .collect();
        let parameters = parameters.join(",");
        let docker =
            format!(r#"{{"image":"a","network":"{network}","parameters":[{parameters}]{rest}}}"#);
        request(&format!(r#"{{"type":"DOCKER","docker":{docker}}}"#))
    }

    fn joined(request: Result<Request, RequestError>) -> Vec<Joined> {
        match request.unwrap().network {
            Network::Joined(joined) => joined,
            other => panic!("{other:?}"),
        }
    }

    const MAPPED: &str = r#","port_mappings":[{"host_port":31000,"container_port":80}]"#;

    #[test]
    fn docker_network_modes_select_networks() {
        assert_eq!(docker("HOST", &[], "").unwrap().network, Network::Host);
        assert_eq!(docker("NONE", &[], "").unwrap().network, Network::None);
        let bridged = joined(docker("BRIDGE", &[("net-alias", "db")], MAPPED));
        assert_eq!(bridged[0].name, BRIDGE);
        assert_eq!(bridged[0].ports[0].host_port, 31000);
        assert_eq!(bridged[0].aliases, ["db"]);
        let named = joined(docker(
            "HOST",
            &[("network", "weave"), ("ip", "10.0.0.9")],
            "",
        ));
        assert_eq!(named[0].name, "weave");
        assert_eq!(named[0].addresses.len(), 1);
        // Some frameworks name the network only in this way.
        for (network, name, expected) in [
            ("USER", "weave", Some("weave")),
            ("USER", "default", Some(DEFAULT)),
            ("BRIDGE", "default", Some(BRIDGE)),
            ("BRIDGE", "", Some(BRIDGE)),
            ("HOST", "default", None),
            ("USER", "host", None),
        ] {
            let docker = format!(r#"{{"image":"a","network":"{network}"}}"#);
            let json = format!(
                r#"{{"type":"DOCKER","docker":{docker},"network_infos":[{{"name":"{name}"}}]}}"#
            );
            let found = match request(&json).unwrap().network {
                Network::Joined(joined) => Some(joined[0].name.clone()),
                _ => None,
            };
            assert_eq!(found.as_deref(), expected, "{network} {name}");
        }
    }

    #[test]
    fn mesos_network_infos_select_networks() {
        let json = r#"{"type":"MESOS","hostname":"web","network_infos":[
            {"name":"a","ip_addresses":[{"ip_address":"10.0.0.9"}],
             "port_mappings":[{"host_port":31000,"container_port":80,"protocol":"UDP"}]},
            {"name":"b"},{}]}"#;
        let both = joined(request(json));
        assert_eq!(
            both.iter().map(|one| &one.name).collect::<Vec<_>>(),
            ["a", "b"]
        );
        assert_eq!(both[0].ports[0].protocol, ports::Protocol::Udp);
        assert_eq!(both[0].addresses, ["10.0.0.9".parse::<IpAddr>().unwrap()]);
        let plain = r#"{"type":"MESOS","network_infos":[{"name":"","ip_addresses":[{}]}]}"#;
        assert_eq!(request(plain).unwrap(), Request::default());
        let same_port = r#"{"type":"MESOS","network_infos":[{"port_mappings":[
            {"host_port":31000,"container_port":31000}]}]}"#;
        assert!(!request(same_port).unwrap().needs_namespace());
    }

    #[test]
    fn unsupported_setting_is_named_in_the_error() {
        let mesos = |infos: &str| request(&format!(r#"{{"type":"MESOS",{infos}}}"#));
        for (refused, named) in [
            (docker("HOST", &[], MAPPED), "port_mappings"),
            (docker("NONE", &[], MAPPED), "port_mappings"),
            (docker("HOST", &[("net-alias", "a")], ""), "'net-alias'"),
            (docker("NONE", &[("ip", "10.0.0.9")], ""), "'ip'"),
            (docker("USER", &[], ""), "USER"),
            (docker("HOST", &[("net", "container:x")], ""), "container:x"),
            (
                docker("BRIDGE", &[("publish", "31000:81")], MAPPED),
                "port 31000",
            ),
            (mesos(r#""hostname":"a b""#), "hostname"),
            (mesos(r#""network_infos":[{"groups":["g"]}]"#), "groups"),
            (
                mesos(r#""network_infos":[{"name":"a"},{"name":"a"}]"#),
                "'a' is named more than once",
            ),
            (
                mesos(r#""network_infos":[{"ip_addresses":[{"ip_address":"10.0.0.9"}]}]"#),
                "ip_addresses",
            ),
            (
                mesos(
                    r#""network_infos":[{"port_mappings":[{"host_port":1,"container_port":2}]}]"#,
                ),
                "port_mappings",
            ),
        ] {
            let error = refused.unwrap_err().to_string();
            assert!(error.contains(named), "{error}");
        }
    }

    #[test]
    fn bridge_skips_the_ports_of_a_network_info_that_cannot_be_mapped() {
        type Pairs<'a> = &'a [(u16, u16)];
        let mappings = |pairs: Pairs<'_>| {
            let mapping = |(host, inner): &(u16, u16)| {
                format!(r#"{{"host_port":{host},"container_port":{inner}}}"#)
            };
            pairs.iter().map(mapping).collect::<Vec<_>>().join(",")
        };
        let mapped = |network: &str, own: Pairs<'_>, copied: Pairs<'_>| {
            let (own, copied) = (mappings(own), mappings(copied));
            let mut request = request(&format!(
                r#"{{"type":"DOCKER","network_infos":[{{"name":"n","port_mappings":[{copied}]}}],
                "docker":{{"image":"a","network":"{network}","port_mappings":[{own}]}}}}"#
            ))?;
            request.take_ports(std::slice::from_ref(&(31000..=31001)))?;
            let ports = joined(Ok(request)).remove(0).ports.into_iter();
            let mut pairs: Vec<_> = ports.map(|it| (it.host_port, it.container_port)).collect();
            pairs.sort_unstable();
            Ok::<_, RequestError>(pairs)
        };
        let (one, both) = (&[(31000, 80)], &[(31000, 80), (31001, 81)]);
        let available: [(Pairs<'_>, Pairs<'_>, Pairs<'_>); 4] = [
            (&[], one, one),
            (one, one, one),
            (one, &[(31001, 81)], both),
            (one, &[(0, 81)], both),
        ];
        for (own, copied, expected) in available {
            assert_eq!(mapped("BRIDGE", own, copied).unwrap(), expected);
            assert_eq!(mapped("USER", own, copied).unwrap(), expected);
        }
        let unavailable: [(Pairs<'_>, Pairs<'_>, Pairs<'_>); 5] = [
            (one, &[(30999, 80), (31001, 81)], both),
            (one, &[(31000, 81)], one),
            (one, &[(31001, 0)], one),
            (both, &[(0, 82)], both),
            (&[(0, 80), (0, 81)], &[(31000, 82)], both),
        ];
        for (own, copied, expected) in unavailable {
            assert_eq!(mapped("BRIDGE", own, copied).unwrap(), expected);
            assert!(mapped("USER", own, copied).is_err(), "{copied:?}");
        }
        assert!(mapped("BRIDGE", &[(30999, 80)], one).is_err());
    }

    #[test]
    fn ports_are_taken_from_the_offer() {
        let mut request = docker("BRIDGE", &[("publish", "81")], MAPPED).unwrap();
        request
            .take_ports(std::slice::from_ref(&(31000..=31001)))
            .unwrap();
        let ports = &joined(Ok(request.clone()))[0].ports;
        let mut found: Vec<_> = ports
            .iter()
            .map(|mapping| (mapping.container_port, mapping.host_port))
            .collect();
        found.sort_unstable();
        assert_eq!(found, [(80, 31000), (81, 31001)]);
        assert!(
            request
                .take_ports(std::slice::from_ref(&(31001..=31002)))
                .is_err()
        );
    }
}

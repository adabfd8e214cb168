//! Which networks a container is to be in, from its description. Each field and each option of
//! Docker that is about networks is done, or refused by its name.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use caprock_proto::mesos::v1::container_info::docker_info::Network as DockerNetwork;
use caprock_proto::mesos::v1::container_info::{DockerInfo, Type};
use caprock_proto::mesos::v1::{ContainerInfo, NetworkInfo};

use crate::options::{Dns, ExtraHost, Options, host_name};
use crate::ports::{self, PortMapping};

/// The name of the network that this crate makes itself: what Docker calls BRIDGE.
pub const BRIDGE: &str = "bridge";
/// Another name that Docker and frameworks have for it, unless an operator has given it away.
pub(crate) const DEFAULT: &str = "default";

/// What a container wants of the network.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Wanted {
    pub network: Network,
    pub hostname: Option<String>,
    pub dns: Dns,
    pub extra_hosts: Vec<ExtraHost>,
}

/// Where a container is.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Network {
    /// In the network of the host, as all that ask for nothing.
    #[default]
    Host,
    /// In one of its own that leads nowhere.
    None,
    /// In one of its own with an interface for each of these, in this order.
    Joined(Vec<Joined>),
}

/// A network that a container joins.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Joined {
    /// As in its configuration, or [`BRIDGE`].
    pub name: String,
    /// As it was asked for, with labels and groups.
    pub info: NetworkInfo,
    pub ports: Vec<PortMapping>,
    /// Those that the container is to get; none: any.
    pub addresses: Vec<IpAddr>,
    /// Names under which the other containers of the network find it.
    pub aliases: Vec<String>,
    pub mac_address: Option<String>,
}

impl Wanted {
    /// What a description says.
    pub fn of(info: &ContainerInfo) -> Result<Self, String> {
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
                Some(valid.map_err(|why| format!("'ContainerInfo.hostname': {why}"))?)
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
        })
    }

    /// Whether it gets a network namespace, and so a root of its own.
    pub fn needs_namespace(&self) -> bool {
        self.network != Network::Host
    }

    /// Checks that mapped ports of the host are among the `ports` that the task takes from its
    /// offer, and chooses one of them for each mapping that leaves it open.
    pub fn take_ports(&mut self, offered: &[RangeInclusive<u64>]) -> Result<(), String> {
        let Network::Joined(joined) = &mut self.network else {
            return Ok(());
        };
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

/// Mesos: networks without a name are that of the host.
fn of_mesos(infos: &[NetworkInfo]) -> Result<Network, String> {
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
            return Err(format!(
                "'NetworkInfo.{field}' needs a network other than the host's: 'NetworkInfo.name' \
                 is missing"
            ));
        }
        on_host(&one.ports, "NetworkInfo.port_mappings")?;
    }
    joined_once(joined)
}

fn of_docker(
    docker: &DockerInfo,
    infos: &[NetworkInfo],
    options: &mut Options,
) -> Result<Network, String> {
    let mut ports = Vec::new();
    for mapping in &docker.port_mappings {
        let described = ports::described(
            mapping.host_port,
            mapping.container_port,
            mapping.protocol(),
        );
        ports.extend(described.map_err(|why| format!("'DockerInfo.port_mappings': {why}"))?);
    }
    ports.append(&mut options.ports);
    let infos: Vec<Joined> = infos.iter().map(Joined::of).collect::<Result<_, _>>()?;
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
                return Err(format!(
                    "docker parameter '{key}' needs the network BRIDGE or USER, not HOST or NONE"
                ));
            }
            if other == Network::None && !ports.is_empty() {
                return Err(not_mapped("DockerInfo.port_mappings", "NONE"));
            }
            on_host(&ports, "DockerInfo.port_mappings")?;
            return Ok(other);
        }
    };
    // `docker run` means the first network with options that name none.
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

/// The networks without what options add to them. The option `network` wins over the field.
fn networks_of_docker(
    docker: &DockerInfo,
    infos: &[Joined],
    named: &[String],
) -> Result<Network, String> {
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
        [] => {
            return Err(
                "'DockerInfo.network' is USER, but no 'ContainerInfo.network_infos' has a name"
                    .into(),
            );
        }
        ["host"] => return Ok(Network::Host),
        ["none"] => return Ok(Network::None),
        _ => {}
    }
    let mut joined = Vec::new();
    for name in names {
        if ["host", "none"].contains(&name) {
            return Err(format!("the network '{name}' excludes all others"));
        }
        if name.starts_with("container:") {
            return Err(format!(
                "docker parameter 'network': '{name}' is not supported: tasks of one pod share \
                 their network"
            ));
        }
        // A framework may name another network than it asks for: the name says nothing then.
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
    fn of(info: &NetworkInfo) -> Result<Self, String> {
        let mut ports = Vec::new();
        for mapping in &info.port_mappings {
            let described = ports::described(
                mapping.host_port,
                mapping.container_port,
                mapping.protocol(),
            );
            ports.extend(described.map_err(|why| format!("'NetworkInfo.port_mappings': {why}"))?);
        }
        let mut addresses = Vec::new();
        for text in info
            .ip_addresses
            .iter()
            .filter_map(|ip| ip.ip_address.as_deref())
        {
            let address = text.trim().parse();
            addresses.push(
                address.map_err(|_| {
                    format!("'NetworkInfo.ip_addresses': '{text}' is no IP address")
                })?,
            );
        }
        Ok(Self {
            name: info.name().trim().to_string(),
            info: info.clone(),
            ports,
            addresses,
            ..Self::default()
        })
    }
}

/// In the network of the host a port is what it is.
fn on_host(ports: &[PortMapping], field: &str) -> Result<(), String> {
    let is_changed = |mapping: &PortMapping| mapping.host_port != mapping.container_port;
    if ports.iter().any(is_changed) {
        return Err(not_mapped(field, "HOST"));
    }
    Ok(())
}

fn not_mapped(field: &str, network: &str) -> String {
    format!(
        "'{field}': Port mappings are only supported for bridge and user-defined networks, not \
         for {network}"
    )
}

fn joined_once(mut joined: Vec<Joined>) -> Result<Network, String> {
    if joined.is_empty() {
        return Ok(Network::Host);
    }
    for (index, one) in joined.iter().enumerate() {
        if joined[..index].iter().any(|other| other.name == one.name) {
            return Err(format!(
                "the network '{}' is named more than once",
                one.name
            ));
        }
    }
    let mut taken: Vec<PortMapping> = Vec::new();
    for one in &mut joined {
        one.ports.sort();
        one.ports.dedup();
        for mapping in one.ports.iter().filter(|mapping| mapping.host_port != 0) {
            let is_same = |other: &&PortMapping| {
                (other.host_address, other.host_port, other.protocol)
                    == (mapping.host_address, mapping.host_port, mapping.protocol)
            };
            if taken.iter().any(|other| is_same(&other)) {
                return Err(format!(
                    "port {} of the host is mapped more than once",
                    mapping.host_port
                ));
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

    fn wanted(json: &str) -> Result<Wanted, String> {
        Wanted::of(&ContainerInfo::from_json(json.as_bytes()).unwrap())
    }

    fn docker(network: &str, parameters: &[(&str, &str)], rest: &str) -> Result<Wanted, String> {
        let parameters: Vec<String> = parameters
            .iter()
            .map(|(key, value)| format!(r#"{{"key":"{key}","value":"{value}"}}"#))
            .collect();
        let parameters = parameters.join(",");
        let docker =
            format!(r#"{{"image":"a","network":"{network}","parameters":[{parameters}]{rest}}}"#);
        wanted(&format!(r#"{{"type":"DOCKER","docker":{docker}}}"#))
    }

    fn joined(wanted: Result<Wanted, String>) -> Vec<Joined> {
        match wanted.unwrap().network {
            Network::Joined(joined) => joined,
            other => panic!("{other:?}"),
        }
    }

    const MAPPED: &str = r#","port_mappings":[{"host_port":31000,"container_port":80}]"#;

    #[test]
    fn what_docker_calls_its_networks() {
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
        // As frameworks write it that know only one way to name a network.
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
            let found = match wanted(&json).unwrap().network {
                Network::Joined(joined) => Some(joined[0].name.clone()),
                _ => None,
            };
            assert_eq!(found.as_deref(), expected, "{network} {name}");
        }
    }

    #[test]
    fn mesos_names_networks() {
        let json = r#"{"type":"MESOS","hostname":"web","network_infos":[
            {"name":"a","ip_addresses":[{"ip_address":"10.0.0.9"}],
             "port_mappings":[{"host_port":31000,"container_port":80,"protocol":"UDP"}]},
            {"name":"b"},{}]}"#;
        let both = joined(wanted(json));
        assert_eq!(
            both.iter().map(|one| &one.name).collect::<Vec<_>>(),
            ["a", "b"]
        );
        assert_eq!(both[0].ports[0].protocol, ports::Protocol::Udp);
        assert_eq!(both[0].addresses, ["10.0.0.9".parse::<IpAddr>().unwrap()]);
        let plain = r#"{"type":"MESOS","network_infos":[{"name":"","ip_addresses":[{}]}]}"#;
        assert_eq!(wanted(plain).unwrap(), Wanted::default());
        let same_port = r#"{"type":"MESOS","network_infos":[{"port_mappings":[
            {"host_port":31000,"container_port":31000}]}]}"#;
        assert!(!wanted(same_port).unwrap().needs_namespace());
    }

    #[test]
    fn what_cannot_be_done_is_named() {
        let mesos = |infos: &str| wanted(&format!(r#"{{"type":"MESOS",{infos}}}"#));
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
            let error = refused.unwrap_err();
            assert!(error.contains(named), "{error}");
        }
    }

    #[test]
    fn ports_are_taken_from_the_offer() {
        let mut wanted = docker("BRIDGE", &[("publish", "81")], MAPPED).unwrap();
        wanted.take_ports(&[31000..=31001]).unwrap();
        let ports = &joined(Ok(wanted.clone()))[0].ports;
        let mut found: Vec<_> = ports
            .iter()
            .map(|mapping| (mapping.container_port, mapping.host_port))
            .collect();
        found.sort_unstable();
        assert_eq!(found, [(80, 31000), (81, 31001)]);
        assert!(wanted.take_ports(&[31001..=31002]).is_err());
    }
}

//! Port mappings, and the syntax of `docker run --publish`.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::error::RequestError;

/// A mapping from a host port to a container port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortMapping {
    /// The host address to listen on, or `None` for all.
    pub host_address: Option<IpAddr>,
    /// The host port, or 0 until one of the task's ports is assigned.
    pub host_port: u16,
    pub container_port: u16,
    pub protocol: Protocol,
}

impl PortMapping {
    /// Returns whether both mappings listen on the same port of the host.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        let listener = |it: &Self| (it.host_address, it.host_port, it.protocol);
        self.host_port != 0 && listener(self) == listener(other)
    }
}

/// The transport protocol of a mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// Returns the name that CNI and Mesos use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

/// Converts an entry of `port_mappings`. The protocol `tcp,udp` yields two mappings.
pub(crate) fn described(
    host_port: u32,
    container_port: u32,
    protocol: &str,
) -> Result<Vec<PortMapping>, RequestError> {
    let host_port = port(host_port, "host_port")?;
    let container_port = port(container_port, "container_port")?;
    if container_port == 0 {
        return Err(RequestError::InvalidPort {
            field: "container_port",
            port: 0,
        });
    }
    let mapping = |protocol| PortMapping {
        host_address: None,
        host_port,
        container_port,
        protocol,
    };
    Ok(protocols(protocol)?.into_iter().map(mapping).collect())
}

fn port(number: u32, field: &'static str) -> Result<u16, RequestError> {
    u16::try_from(number).map_err(|_| RequestError::InvalidPort {
        field,
        port: number,
    })
}

/// Parses `[[address:]host port:]container port[/protocol]`. Both ports may be ranges.
pub(crate) fn published(text: &str) -> Result<Vec<PortMapping>, RequestError> {
    let failed = |problem| RequestError::InvalidPublish {
        value: text.into(),
        problem,
    };
    let (ports, protocol) = text.trim().split_once('/').unwrap_or((text.trim(), ""));
    let (before, container) = match ports.rsplit_once(':') {
        Some((before, container)) => (before, container),
        None => ("", ports),
    };
    let (address, host) = match before.rsplit_once(':') {
        // Brackets enclose an IPv6 address.
        Some(_) if before.ends_with(']') => (before, ""),
        Some((address, host)) => (address, host),
        None => ("", before),
    };
    let address = match address.trim_matches(['[', ']']) {
        "" => None,
        address => Some(address.parse::<IpAddr>()),
    };
    let host_address = address
        .transpose()
        .map_err(|_| failed("invalid address"))?
        .filter(|address| !address.is_unspecified());
    let container = range(container).ok_or_else(|| failed("invalid container port"))?;
    let host: Vec<u16> = match host {
        "" | "0" => vec![0; container.len()],
        host => range(host)
            .ok_or_else(|| failed("invalid host port"))?
            .collect(),
    };
    if host.len() != container.len() {
        return Err(failed("the port ranges differ in length"));
    }
    let protocols = protocols(protocol)?;
    let mut mappings = Vec::new();
    for (host_port, container_port) in host.into_iter().zip(container) {
        mappings.extend(protocols.iter().map(|protocol| PortMapping {
            host_address,
            host_port,
            container_port,
            protocol: *protocol,
        }));
    }
    Ok(mappings)
}

fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
    (first > 0 && first <= last).then_some(first..=last)
}

fn protocols(text: &str) -> Result<Vec<Protocol>, RequestError> {
    let mut found = Vec::new();
    for name in text.split(',') {
        found.push(match name.trim().to_ascii_lowercase().as_str() {
            "" | "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            "sctp" => Protocol::Sctp,
            _ => return Err(RequestError::invalid(name, "the protocol tcp, udp or sctp")),
        });
    }
    Ok(found)
}

/// Checks that the host ports are among the task's ports, and assigns a free one to each mapping
/// whose host port is 0 (Mesos: src/docker/docker.cpp).
pub(crate) fn take_offered(
    mappings: &mut [PortMapping],
    offered: &[RangeInclusive<u64>],
) -> Result<(), RequestError> {
    let is_offered = |port: u16| offered.iter().any(|range| range.contains(&port.into()));
    if let Some(mapping) = mappings
        .iter()
        .find(|mapping| mapping.host_port != 0 && !is_offered(mapping.host_port))
    {
        return Err(RequestError::PortNotOffered(mapping.host_port));
    }
    for index in 0..mappings.len() {
        if mappings[index].host_port != 0 {
            continue;
        }
        let is_taken = |port: &u16| mappings.iter().any(|mapping| mapping.host_port == *port);
        let mut ports = offered
            .iter()
            .flat_map(|range| range.clone().map_while(|port| u16::try_from(port).ok()));
        let free = ports.find(|port| *port != 0 && !is_taken(port));
        mappings[index].host_port =
            free.ok_or(RequestError::NoFreePort(mappings[index].container_port))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn excerpt(text: &str) -> Result<Vec<String>, RequestError> {
        let shown = |mapping: &PortMapping| {
            let address = mapping.host_address.map(|address| format!("{address} "));
            format!(
                "{}{}>{}/{}",
                address.unwrap_or_default(),
                mapping.host_port,
                mapping.container_port,
                mapping.protocol.as_str()
            )
        };
        published(text).map(|mappings| mappings.iter().map(shown).collect())
    }

    #[test]
    fn publish_accepts_docker_syntax() {
        for (text, expected) in [
            ("80", &["0>80/tcp"][..]),
            ("8080:80", &["8080>80/tcp"]),
            (" 8080:80/UDP ", &["8080>80/udp"]),
            ("8080:80/tcp,udp", &["8080>80/tcp", "8080>80/udp"]),
            ("127.0.0.1:8080:80", &["127.0.0.1 8080>80/tcp"]),
            ("127.0.0.1::80", &["127.0.0.1 0>80/tcp"]),
            ("0.0.0.0:8080:80", &["8080>80/tcp"]),
            ("[::1]:8080:80", &["::1 8080>80/tcp"]),
            ("9000-9001:80-81", &["9000>80/tcp", "9001>81/tcp"]),
        ] {
            assert_eq!(excerpt(text).unwrap(), expected, "{text}");
        }
        for text in [
            "", "a", "0", "80:", "1-2:3", "70000:80", "host:1:2", "1:2/http", "3-1:1-3",
        ] {
            let error = excerpt(text).unwrap_err().to_string();
            assert!(error.starts_with("invalid value '"), "{error}");
        }
    }

    #[test]
    fn host_ports_come_from_the_offer() {
        let mut mappings = published("31001:80").unwrap();
        mappings.extend(published("81-82").unwrap());
        take_offered(&mut mappings, &[31001..=31002, 31005..=31005]).unwrap();
        let ports: Vec<u16> = mappings.iter().map(|mapping| mapping.host_port).collect();
        assert_eq!(ports, [31001, 31002, 31005]);
        let error = take_offered(&mut mappings, std::slice::from_ref(&(31001..=31002)))
            .unwrap_err()
            .to_string();
        assert!(error.starts_with("Port [31005] not included"), "{error}");
        let mut none_left = published("80-81").unwrap();
        let error = take_offered(&mut none_left, std::slice::from_ref(&(31001..=31001)))
            .unwrap_err()
            .to_string();
        assert!(error.contains("container port 81"), "{error}");
    }
}

//! `--default-container-dns`: name servers for networks whose plugins return none (Mesos:
//! `ContainerDNSInfo` in src/slave/flags.proto).

use std::net::IpAddr;
use std::str::FromStr;

use serde::Deserialize;

use crate::error::ConfigError;

use crate::request::BRIDGE;
use crate::result::Outcome;

/// The default DNS settings of each network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DefaultDns {
    networks: Vec<Network>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Network {
    /// `None` matches all networks that have no entry of their own.
    name: Option<String>,
    dns: Servers,
}

/// The JSON form of the flag.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Flag {
    #[serde(default)]
    mesos: Vec<Entry>,
    #[serde(default)]
    docker: Vec<Entry>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    network_mode: String,
    network_name: Option<String>,
    dns: Servers,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Servers {
    #[serde(default)]
    nameservers: Vec<IpAddr>,
    domain: Option<String>,
    #[serde(default)]
    search: Vec<String>,
    #[serde(default)]
    options: Vec<String>,
}

impl FromStr for DefaultDns {
    type Err = ConfigError;

    fn from_str(json: &str) -> Result<Self, ConfigError> {
        let flag: Flag = serde_json::from_str(json)?;
        let entries = flag.mesos.into_iter().chain(flag.docker);
        let networks = entries.map(|entry| {
            let name = match entry.network_mode.as_str() {
                "CNI" | "USER" => entry.network_name,
                "BRIDGE" => Some(BRIDGE.into()),
                mode => return Err(ConfigError::NetworkMode(mode.into())),
            };
            Ok(Network {
                name,
                dns: entry.dns,
            })
        });
        Ok(Self {
            networks: networks.collect::<Result<_, _>>()?,
        })
    }
}

impl DefaultDns {
    /// Applies the defaults if the network's plugins returned no name server.
    pub(crate) fn complete(&self, network: &str, outcome: &mut Outcome) {
        if !outcome.name_servers.is_empty() {
            return;
        }
        let named = |name: Option<&str>| {
            let mut networks = self.networks.iter();
            networks.find(|one| one.name.as_deref() == name)
        };
        if let Some(found) = named(Some(network)).or_else(|| named(None)) {
            let dns = found.dns.clone();
            outcome.name_servers = dns.nameservers;
            outcome.search = dns.domain.into_iter().chain(dns.search).collect();
            outcome.options = dns.options;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_entry_takes_precedence_over_the_fallback() {
        let dns: DefaultDns = r#"{
            "mesos": [
                {"network_mode": "CNI", "dns": {"nameservers": ["10.0.0.1"], "domain": "lan"}},
                {"network_mode": "CNI", "network_name": "a", "dns": {"nameservers": ["10.0.0.2"]}}],
            "docker": [{"network_mode": "BRIDGE", "dns": {"nameservers": ["10.0.0.3"]}}]}"#
            .parse()
            .unwrap();
        let of = |network: &str, own: Option<&str>| {
            let mut outcome = Outcome {
                name_servers: own.map(|own| own.parse().unwrap()).into_iter().collect(),
                ..Outcome::default()
            };
            dns.complete(network, &mut outcome);
            outcome.name_servers[0].to_string()
        };
        assert_eq!(of("a", None), "10.0.0.2");
        assert_eq!(of("b", None), "10.0.0.1");
        assert_eq!(of("bridge", None), "10.0.0.3");
        assert_eq!(of("a", Some("10.0.0.9")), "10.0.0.9");
        for wrong in [
            "[{}]",
            r#"{"mesos":[{"network_mode":"HOST","dns":{}}]}"#,
            r#"{"docker":[{"network_mode":"BRIDGE","dns":{"nameservers":["ns1"]}}]}"#,
            r#"{"docker":[{"network_mode":"BRIDGE","dns":{"servers":[]}}]}"#,
        ] {
            assert!(wrong.parse::<DefaultDns>().is_err(), "{wrong}");
        }
    }
}

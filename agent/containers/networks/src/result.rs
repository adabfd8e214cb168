//! Parses plugin results of all CNI versions: `ip4` and `ip6` up to 0.2, and `ips` since 0.3.

use std::net::IpAddr;

use serde_json::Value;

use crate::error::Error;

/// The addresses and DNS settings that a network assigned to a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub addresses: Vec<IpAddr>,
    pub gateway: Option<IpAddr>,
    /// The MAC addresses of the interfaces inside the container.
    pub mac_addresses: Vec<String>,
    pub name_servers: Vec<IpAddr>,
    pub search: Vec<String>,
    pub options: Vec<String>,
}

impl Outcome {
    /// Parses a result. All fields are optional.
    pub fn of(result: &Value) -> Result<Self, Error> {
        let mut outcome = Self::default();
        let old = [("ip4", "ip"), ("ip6", "ip")].map(|(key, field)| (&result[key], field));
        let new = items(&result["ips"]).map(|ip| (ip, "address"));
        for (ip, field) in old.into_iter().chain(new) {
            if let Some(text) = ip[field].as_str() {
                outcome.addresses.push(address(text)?);
            }
            if let Some(text) = ip["gateway"].as_str() {
                outcome.gateway.get_or_insert(address(text)?);
            }
        }
        for interface in items(&result["interfaces"]) {
            let is_inside = interface["sandbox"]
                .as_str()
                .is_some_and(|path| !path.is_empty());
            if let Some(mac) = interface["mac"].as_str().filter(|_| is_inside) {
                outcome.mac_addresses.push(mac.to_ascii_lowercase());
            }
        }
        let dns = &result["dns"];
        for server in texts(&dns["nameservers"]) {
            outcome.name_servers.push(address(&server)?);
        }
        outcome.search = texts(&dns["search"]).collect();
        if let Some(domain) = dns["domain"].as_str().filter(|text| !text.is_empty())
            && !outcome.search.iter().any(|other| other == domain)
        {
            outcome.search.insert(0, domain.to_string());
        }
        outcome.options = texts(&dns["options"]).collect();
        Ok(outcome)
    }
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn texts(value: &Value) -> impl Iterator<Item = String> {
    items(value).filter_map(|item| item.as_str().map(str::to_string))
}

/// Parses an address with an optional prefix length.
fn address(text: &str) -> Result<IpAddr, Error> {
    let address = text.split('/').next().unwrap_or_default();
    address
        .trim()
        .parse()
        .map_err(|source| Error::InvalidResult {
            value: text.into(),
            source,
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn results_of_all_cni_versions_are_parsed() {
        let dns = json!({"nameservers": ["10.0.0.53"], "domain": "a.b", "search": ["c"]});
        let old = json!({
            "cniVersion": "0.2.0",
            "ip4": {"ip": "10.0.0.2/24", "gateway": "10.0.0.1"},
            "ip6": {"ip": "fd00::2/64"},
            "dns": dns,
        });
        let new = json!({
            "cniVersion": "1.0.0",
            "interfaces": [{"name": "br0", "mac": "aa:aa:aa:aa:aa:aa"},
                {"name": "eth0", "mac": "BB:bb:bb:bb:bb:bb", "sandbox": "/run/netns/x"}],
            "ips": [{"interface": 1, "address": "10.0.0.2/24", "gateway": "10.0.0.1"},
                {"address": "fd00::2/64"}],
            "dns": dns,
        });
        let (old, new) = (Outcome::of(&old).unwrap(), Outcome::of(&new).unwrap());
        assert_eq!(new.mac_addresses, ["bb:bb:bb:bb:bb:bb"]);
        assert_eq!(new.search, ["a.b", "c"]);
        assert_eq!(new.addresses.len(), 2);
        let without_interfaces = Outcome {
            mac_addresses: Vec::new(),
            ..new
        };
        assert_eq!(old, without_interfaces);
        assert_eq!(Outcome::of(&json!({})).unwrap(), Outcome::default());
        let error = Outcome::of(&json!({"ips": [{"address": "here"}]}))
            .unwrap_err()
            .to_string();
        assert!(error.contains("'here'"), "{error}");
    }
}

//! Which server has an image, and under which name.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::name::{DOCKER_HUB, Name};
use crate::source::DefaultRegistry;

/// The server of Docker Hub.
const DOCKER_HUB_SERVER: &str = "registry-1.docker.io";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// As names and logins call it.
    pub registry: String,
    /// Host and perhaps port.
    pub server: String,
    pub repository: String,
    /// It may do without encryption.
    pub plain_http: bool,
    /// It is in `--insecure-registries`, so its certificate is not verified.
    pub is_insecure: bool,
}

impl Endpoint {
    /// `insecure`: registries that may be used without encryption, as in Docker's configuration.
    pub fn of(name: &Name, default: &DefaultRegistry, insecure: &[String]) -> Self {
        let registry = name.registry.as_ref().unwrap_or(&default.host);
        let mut repository = name.repository_at(registry);
        let is_insecure = insecure.iter().any(|entry| is_listed(entry, registry));
        let mut plain_http = is_insecure;
        if name.registry.is_none() {
            plain_http |= default.plain_http;
            if !default.prefix.is_empty() {
                repository = format!("{}/{repository}", default.prefix);
            }
        }
        let server = match registry.as_str() {
            DOCKER_HUB => DOCKER_HUB_SERVER,
            registry => registry,
        };
        let endpoint = Self {
            registry: registry.clone(),
            server: server.to_owned(),
            repository,
            plain_http,
            is_insecure,
        };
        let plain_http = plain_http || endpoint.is_local();
        Self {
            plain_http,
            ..endpoint
        }
    }

    /// On this machine.
    pub fn is_local(&self) -> bool {
        is_local(&self.server)
    }
}

/// Whether an entry of `--insecure-registries`, `HOST[:PORT]` or a CIDR range, matches a registry.
fn is_listed(entry: &str, registry: &str) -> bool {
    let entry = entry.trim();
    if let Ok(range) = entry.parse::<IpNet>() {
        let address = host_of(registry).parse::<IpAddr>();
        return address.is_ok_and(|address| range.contains(&address));
    }
    let entry = entry.split_once("://").map_or(entry, |(_, rest)| rest);
    entry.trim_end_matches('/').eq_ignore_ascii_case(registry)
}

fn host_of(server: &str) -> &str {
    let host = match server.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => host,
        _ => server,
    };
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Whether a host, perhaps with a port, is this machine.
pub fn is_local(server: &str) -> bool {
    let host = host_of(server);
    host == "localhost"
        || host
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::Source;

    #[test]
    fn insecure_registries_match_by_name_or_range() {
        for (entry, registry, expected) in [
            ("lan:5000", "lan:5000", true),
            ("http://LAN:5000/", "lan:5000", true),
            ("lan", "lan:5000", false),
            ("10.1.0.0/16", "10.1.2.3:5000", true),
            ("10.1.0.0/16", "10.2.2.3:5000", false),
            ("fd00::/8", "[fd00::9]:5000", true),
        ] {
            assert_eq!(is_listed(entry, registry), expected, "{entry} {registry}");
        }
    }

    fn of(name: &str, default: &str) -> Endpoint {
        let Ok(Source::Registry(default)) = default.parse() else {
            panic!("{default}");
        };
        Endpoint::of(&name.parse().unwrap(), &default, &["lan:5000".into()])
    }

    #[test]
    fn names_lead_to_servers() {
        let hub = "https://registry-1.docker.io";
        let cases = [
            ("x", hub, "registry-1.docker.io", "library/x", false),
            ("a/x", hub, "registry-1.docker.io", "a/x", false),
            (
                "docker.io/x",
                "h.com",
                "registry-1.docker.io",
                "library/x",
                false,
            ),
            ("x", "h.com", "h.com", "x", false),
            ("x", "http://h:5000", "h:5000", "x", true),
            ("k.com/x", "http://h:5000", "k.com", "x", false),
            ("x", "https://h.com/mirror", "h.com", "mirror/x", false),
            ("127.0.0.1:5000/x", hub, "127.0.0.1:5000", "x", true),
            ("localhost/x", hub, "localhost", "x", true),
            ("[::1]:5000/x", hub, "[::1]:5000", "x", true),
            ("[::1]/x", hub, "[::1]", "x", true),
            ("lan:5000/x", hub, "lan:5000", "x", true),
            ("lan:5001/x", hub, "lan:5001", "x", false),
        ];
        for (name, default, server, repository, plain_http) in cases {
            let found = of(name, default);
            let found = (&*found.server, &*found.repository, found.plain_http);
            assert_eq!(found, (server, repository, plain_http), "{name}, {default}");
        }
    }
}

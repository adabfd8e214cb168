//! Resolves an image name to a server and a repository.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::name::{DOCKER_HUB, Name};
use crate::source::DefaultRegistry;

/// The server of Docker Hub.
const DOCKER_HUB_SERVER: &str = "registry-1.docker.io";

/// Whether a registry may be used without TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plaintext {
    Never,
    /// Only if HTTPS fails: the registry is insecure or on loopback.
    Fallback,
    /// The default registry is configured with `http://`.
    Preferred,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The registry's name in image names and logins.
    pub registry: String,
    /// The host and optional port.
    pub server: String,
    pub repository: String,
    pub plaintext: Plaintext,
    /// Whether the registry is in `--insecure-registries`, so that its certificate is not verified.
    pub is_insecure: bool,
}

impl Endpoint {
    /// Resolves an image name. `insecure` holds the entries of `--insecure-registries`.
    pub fn of(name: &Name, default: &DefaultRegistry, insecure: &[String]) -> Self {
        let registry = name.registry.as_ref().unwrap_or(&default.host);
        let mut repository = name.repository_at(registry);
        let is_insecure = insecure.iter().any(|entry| is_listed(entry, registry));
        let mut plaintext = if is_insecure || is_local(registry) {
            Plaintext::Fallback
        } else {
            Plaintext::Never
        };
        if name.registry.is_none() {
            if default.plain_http {
                plaintext = Plaintext::Preferred;
            }
            if !default.prefix.is_empty() {
                repository = format!("{}/{repository}", default.prefix);
            }
        }
        let server = match registry.as_str() {
            DOCKER_HUB => DOCKER_HUB_SERVER,
            registry => registry,
        };
        Self {
            registry: registry.clone(),
            server: server.to_owned(),
            repository,
            plaintext,
            is_insecure,
        }
    }

    /// Marks the registry as insecure if its host name resolves to an address in a listed CIDR
    /// range, as Docker does.
    pub async fn match_resolved(&mut self, insecure: &[String]) {
        let ranges = insecure
            .iter()
            .filter_map(|entry| entry.trim().parse().ok());
        let ranges: Vec<IpNet> = ranges.collect();
        if self.is_insecure || ranges.is_empty() {
            return;
        }
        // A name that only a proxy can resolve is treated as secure.
        let resolved = tokio::net::lookup_host((host_of(&self.server), 0)).await;
        let mut addresses = resolved.into_iter().flatten().map(|address| address.ip());
        self.is_insecure = addresses.any(|ip| ranges.iter().any(|range| range.contains(&ip)));
        if self.is_insecure && self.plaintext == Plaintext::Never {
            self.plaintext = Plaintext::Fallback;
        }
    }

    /// Returns whether the registry is on this host.
    pub fn is_local(&self) -> bool {
        is_local(&self.server)
    }
}

/// Returns whether an entry of `--insecure-registries`, `HOST[:PORT]` or a CIDR range, matches a
/// registry.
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

/// Returns whether a host, with an optional port, is a loopback address.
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

    #[tokio::test]
    async fn range_matches_a_host_name_by_its_address() {
        for (range, is_insecure) in [("127.0.0.0/8", true), ("10.0.0.0/8", false)] {
            let mut endpoint = of("localhost:5000/x", "h.com");
            endpoint.match_resolved(&[range.into()]).await;
            assert_eq!(endpoint.is_insecure, is_insecure, "{range}");
        }
    }

    #[test]
    fn only_an_http_url_puts_plaintext_before_https() {
        assert_eq!(of("lan:5000/x", "h.com").plaintext, Plaintext::Fallback);
        assert_eq!(of("localhost/x", "h.com").plaintext, Plaintext::Fallback);
        assert_eq!(of("x", "http://h:5000").plaintext, Plaintext::Preferred);
    }

    fn of(name: &str, default: &str) -> Endpoint {
        let Ok(Source::Registry(default)) = default.parse() else {
            panic!("{default}");
        };
        Endpoint::of(&name.parse().unwrap(), &default, &["lan:5000".into()])
    }

    #[test]
    fn names_resolve_to_servers() {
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
            let found = (
                &*found.server,
                &*found.repository,
                found.plaintext != Plaintext::Never,
            );
            assert_eq!(found, (server, repository, plain_http), "{name}, {default}");
        }
    }
}

//! The sources of connections that need no TLS.

use std::net::{IpAddr, SocketAddr};

use caprock_process::socket_owner;
use ipnet::IpNet;

/// The sources that a process treats differently from all others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Sources {
    /// The networks of the wide opening.
    pub(crate) open: Vec<IpNet>,
    /// The Unix users whose loopback sockets belong to the wide opening.
    pub(crate) users: Vec<u32>,
    /// The networks of narrow openings, which may use plaintext but are not open.
    pub(crate) narrow: Vec<IpNet>,
}

/// A text that names no network.
#[derive(Debug, thiserror::Error)]
#[error("invalid network '{0}': expected an IP address, or a CIDR block such as 10.0.0.0/8")]
pub struct BadNetwork(String);

/// Parses a CIDR block, or a single IP address.
///
/// # Errors
/// Fails if the text is neither.
pub fn parse_network(text: &str) -> Result<IpNet, BadNetwork> {
    let text = text.trim();
    let network = (text.parse()).or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    network.map_err(|_| BadNetwork(text.to_owned()))
}

/// Returns whether a host is in one of the networks, also as an IPv4-mapped address.
pub(crate) fn contains(networks: &[IpNet], host: IpAddr) -> bool {
    let host = host.to_canonical();
    networks.iter().any(|it| it.contains(&host))
}

impl Sources {
    /// Returns every address, which is what a client that serves nothing can use.
    pub(crate) fn all() -> Self {
        let any = [IpAddr::from([0u8; 4]), IpAddr::from([0u8; 16])];
        Self {
            open: any.map(|address| IpNet::new_assert(address, 0)).into(),
            ..Self::default()
        }
    }

    pub(crate) fn has_wide_opening(&self) -> bool {
        !self.open.is_empty() || !self.users.is_empty()
    }

    /// Returns whether a server at this address may have joined through the wide opening.
    pub(crate) fn covers(&self, host: IpAddr) -> bool {
        contains(&self.open, host) || (!self.users.is_empty() && is_loopback(host))
    }

    /// Returns whether one of the open users owns the other end of a connection.
    pub(crate) fn is_of_user(&self, peer: SocketAddr, local: SocketAddr) -> bool {
        if self.users.is_empty() || !is_loopback(peer.ip()) {
            return false;
        }
        match socket_owner::of(peer, local) {
            Ok(owner) => owner.is_some_and(|it| self.users.contains(&it.uid)),
            Err(error) => {
                tracing::warn!(%peer, %error, "cannot find the user of a connection");
                false
            }
        }
    }
}

fn is_loopback(host: IpAddr) -> bool {
    host.to_canonical().is_loopback()
}

/// Returns whether the value of a `Host` header names this machine in a way that no DNS server can
/// change. A web page whose name resolves to 127.0.0.1 sends its own name.
pub(crate) fn is_loopback_host(host: &str) -> bool {
    let Ok(authority) = host.parse::<http::uri::Authority>() else {
        return false;
    };
    let name = authority.host().trim_matches(['[', ']']);
    let name = name.to_ascii_lowercase();
    name == "localhost" || name.ends_with(".localhost") || name.parse().is_ok_and(is_loopback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_is_a_block_or_one_address() {
        let parsed = |text| parse_network(text).ok().map(|it| it.to_string());
        assert_eq!(parsed("10.0.0.0/8").as_deref(), Some("10.0.0.0/8"));
        assert_eq!(parsed(" 10.0.0.5").as_deref(), Some("10.0.0.5/32"));
        assert_eq!(parsed("::1").as_deref(), Some("::1/128"));
        for text in ["", "all", "10.0.0.0/33", "10.0.0"] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }

    #[test]
    fn only_loopback_names_and_addresses_are_loopback_hosts() {
        for host in ["localhost", "LOCALHOST:1", "a.localhost", "127.0.0.9:1"] {
            assert!(is_loopback_host(host), "{host}");
        }
        assert!(is_loopback_host("[::1]:5050"));
        for host in ["shoes.example", "localhost.example", "127.0.0.1.example"] {
            assert!(!is_loopback_host(host), "{host}");
        }
        assert!(!is_loopback_host("10.0.0.1:5050"));
    }
}

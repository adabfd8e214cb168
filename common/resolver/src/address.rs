//! The syntax of an address: `[https://][IP@]host:port`.

use std::borrow::Cow;
use std::io;
use std::net::{IpAddr, SocketAddr};

use crate::names::Names;

const HTTPS: &str = "https://";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Host<'a> {
    Ip(IpAddr),
    Name(&'a str),
}

/// Where a connection goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Address<'a> {
    pub host: Host<'a>,
    pub port: u16,
}

impl<'a> Address<'a> {
    pub fn parse(text: &'a str) -> io::Result<Self> {
        let invalid = || {
            let message = format!("invalid address '{text}': expected HOST:PORT");
            io::Error::new(io::ErrorKind::InvalidInput, message)
        };
        let (_, selected, rest) = parts(text);
        let (host, port) = rest.rsplit_once(':').ok_or_else(invalid)?;
        let host = host.trim_matches(['[', ']']);
        let ip = selected.or_else(|| host.parse().ok());
        Ok(Self {
            host: ip.map_or(Host::Name(host), Host::Ip),
            port: port.parse().map_err(|_| invalid())?,
        })
    }

    pub async fn resolve(self, names: &Names) -> io::Result<Vec<SocketAddr>> {
        if let Host::Name(name) = self.host {
            names.refresh(name).await;
        }
        self.last(names)
    }

    /// Returns the IP addresses that are known now.
    pub fn last(self, names: &Names) -> io::Result<Vec<SocketAddr>> {
        let mut found = match self.host {
            Host::Ip(ip) => vec![SocketAddr::new(ip, 0)],
            Host::Name(name) => names.last(name)?,
        };
        for address in &mut found {
            address.set_port(self.port);
        }
        Ok(found)
    }
}

/// Returns the scheme, the selected IP address and `host:port`. As in a URL, any other text before
/// an `@` is a user name, which does not affect the connection.
fn parts(address: &str) -> (&str, Option<IpAddr>, &str) {
    let (scheme, rest) = address.split_at(address.strip_prefix(HTTPS).map_or(0, |_| HTTPS.len()));
    match rest.rsplit_once('@') {
        Some((ip, rest)) => (scheme, ip.trim_matches(['[', ']']).parse().ok(), rest),
        None => (scheme, None, rest),
    }
}

/// Turns `IP@host:port` back into the `host:port` that a user knows.
pub fn without_ip(address: &str) -> Cow<'_, str> {
    match parts(address) {
        (scheme, Some(_), rest) => Cow::Owned(format!("{scheme}{rest}")),
        (_, None, _) => Cow::Borrowed(address),
    }
}

/// Returns `IP@host:port` for each IP address, unless they can belong to one server: one IPv4 and
/// one IPv6 address are the usual two of a single machine.
pub(crate) fn split(address: &str, found: &[SocketAddr]) -> Vec<String> {
    let ipv4 = found.iter().filter(|it| it.is_ipv4()).count();
    if ipv4 <= 1 && found.len() - ipv4 <= 1 {
        return vec![address.to_owned()];
    }
    let (scheme, _, rest) = parts(address);
    let server = |found: &SocketAddr| match found.ip() {
        IpAddr::V4(ip) => format!("{scheme}{ip}@{rest}"),
        IpAddr::V6(ip) => format!("{scheme}[{ip}]@{rest}"),
    };
    found.iter().map(server).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_into(address: &str, found: &[&str]) -> Vec<String> {
        let socket = |ip: &&str| SocketAddr::new(ip.parse().unwrap(), 1);
        split(address, &Vec::from_iter(found.iter().map(socket)))
    }

    #[test]
    fn each_server_behind_a_name_gets_an_address_that_keeps_the_name() {
        let servers = split_into("https://m:1", &["10.0.0.1", "fd00::1", "10.0.0.2"]);
        let expected = ["10.0.0.1@m:1", "[fd00::1]@m:1", "10.0.0.2@m:1"];
        assert_eq!(servers, expected.map(|it| format!("https://{it}")));
        for server in &servers {
            assert_eq!(without_ip(server), "https://m:1");
            assert!(matches!(Address::parse(server).unwrap().host, Host::Ip(_)));
        }
    }

    #[test]
    fn machine_with_both_protocols_is_one_server() {
        assert_eq!(split_into("m:1", &["::1", "127.0.0.1"]), ["m:1"]);
        assert_eq!(split_into("m:1", &[]), ["m:1"]);
    }

    #[test]
    fn only_names_need_a_lookup() {
        let host = |text| Address::parse(text).unwrap().host;
        assert_eq!(host("[::1]:1"), Host::Ip("::1".parse().unwrap()));
        assert_eq!(host("ann@m:1"), Host::Name("m"));
        assert_eq!(without_ip("ann@m:1"), "ann@m:1");
        assert!(Address::parse("m").is_err());
    }
}

//! The network options of `docker run`, from `DockerInfo.parameters`.

use std::net::IpAddr;

use caprock_proto::mesos::v1::Parameter;

use crate::error::RequestError;

use crate::ports::{self, PortMapping};

/// The parsed options.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Options {
    /// The network names from the `network` option, in order.
    pub networks: Vec<String>,
    pub aliases: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub mac_address: Option<String>,
    pub ports: Vec<PortMapping>,
    pub hostname: Option<String>,
    pub dns: Dns,
    pub extra_hosts: Vec<ExtraHost>,
}

/// Overrides for `/etc/resolv.conf`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dns {
    pub servers: Vec<IpAddr>,
    /// Search domains. A single `.` means none.
    pub search: Vec<String>,
    pub options: Vec<String>,
}

/// A line of `/etc/hosts`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExtraHost {
    pub name: String,
    /// `None` means the host that the container runs on.
    pub address: Option<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Name {
    Network,
    Alias,
    Address,
    MacAddress,
    Publish,
    Hostname,
    Dns,
    DnsSearch,
    DnsOption,
    AddHost,
    /// This option is informational only, as in Docker.
    Expose,
    Refused(&'static str),
}

/// Looks up an option in any spelling: `--net-alias`, `net_alias` or `netAlias`.
fn option(key: &str) -> Option<Name> {
    let key = key.trim().trim_start_matches('-');
    let letters = key.chars().filter(|letter| !matches!(letter, '-' | '_'));
    let letters: String = match key.len() {
        1 => key.into(),
        _ => letters.flat_map(char::to_lowercase).collect(),
    };
    let name = match letters.as_str() {
        "net" | "network" => Name::Network,
        "netalias" | "networkalias" => Name::Alias,
        "ip" | "ip6" => Name::Address,
        "macaddress" => Name::MacAddress,
        "p" | "publish" => Name::Publish,
        "h" | "hostname" => Name::Hostname,
        "dns" => Name::Dns,
        "dnssearch" => Name::DnsSearch,
        "dnsopt" | "dnsoption" => Name::DnsOption,
        "addhost" => Name::AddHost,
        "expose" => Name::Expose,
        "P" | "publishall" => {
            Name::Refused("name each port with 'publish' or in 'port_mappings' instead")
        }
        "link" => Name::Refused("give the other container a 'net-alias' instead"),
        "linklocalip" => Name::Refused("use 'ip' instead"),
        _ => return None,
    };
    Some(name)
}

impl Options {
    /// Parses the network options and ignores all others.
    pub fn of(parameters: &[Parameter]) -> Result<Self, RequestError> {
        let mut options = Self::default();
        for Parameter { key, value } in parameters {
            // The key may hold `name=value`, as on a command line.
            let pair = key.split_once('=').filter(|_| value.is_empty());
            let (key, value) = pair.unwrap_or((key, value));
            if let Some(name) = option(key) {
                options
                    .add(name, value.trim())
                    .map_err(|error| RequestError::Parameter {
                        key: key.into(),
                        source: Box::new(error),
                    })?;
            }
        }
        Ok(options)
    }

    fn add(&mut self, name: Name, value: &str) -> Result<(), RequestError> {
        if value.is_empty() && !matches!(name, Name::Refused(_)) {
            return Err(RequestError::MissingValue);
        }
        match name {
            Name::Network => self.add_network(value)?,
            Name::Alias => self.aliases.push(host_name(value)?),
            Name::Address => self.addresses.push(address(value)?),
            Name::MacAddress => self.mac_address = Some(mac_address(value)?),
            Name::Publish => self.ports.extend(ports::published(value)?),
            Name::Hostname => self.hostname = Some(host_name(value)?),
            Name::Dns => self.dns.servers.push(address(value)?),
            Name::DnsSearch => self.dns.search.push(word(value)?),
            Name::DnsOption => self.dns.options.push(word(value)?),
            Name::AddHost => self.extra_hosts.push(extra_host(value)?),
            Name::Expose => {}
            Name::Refused(advice) => return Err(RequestError::Unsupported { advice }),
        }
        Ok(())
    }

    /// Parses a name, or Docker's long form `name=NET,alias=A,ip=ADDRESS,...`.
    fn add_network(&mut self, value: &str) -> Result<(), RequestError> {
        if !value.contains('=') {
            self.networks.push(value.to_string());
            return Ok(());
        }
        for field in value.split(',') {
            let (key, value) = field.split_once('=').unwrap_or((field, ""));
            let name = match key.trim() {
                "name" => {
                    self.networks.push(value.trim().to_string());
                    continue;
                }
                "alias" => Name::Alias,
                "ip" | "ip6" => Name::Address,
                "mac-address" => Name::MacAddress,
                _ => {
                    return Err(RequestError::invalid(
                        key,
                        "name, alias, ip, ip6 or mac-address",
                    ));
                }
            };
            self.add(name, value.trim())?;
        }
        Ok(())
    }
}

pub(crate) fn address(text: &str) -> Result<IpAddr, RequestError> {
    text.parse().map_err(|source| RequestError::InvalidAddress {
        value: text.into(),
        source,
    })
}

fn mac_address(text: &str) -> Result<String, RequestError> {
    let text = text.replace('-', ":").to_ascii_lowercase();
    let parts: Vec<&str> = text.split(':').collect();
    let is_byte = |part: &&str| part.len() == 2 && u8::from_str_radix(part, 16).is_ok();
    if parts.len() == 6 && parts.iter().all(is_byte) {
        return Ok(text);
    }
    Err(RequestError::invalid(&text, "a MAC address"))
}

/// The maximum length of a Linux host name.
pub(crate) const HOST_NAME_MAX_BYTES: usize = 64;

/// Validates a name for `/etc/hosts`.
pub(crate) fn host_name(text: &str) -> Result<String, RequestError> {
    let text = word(text)?;
    if text.len() > HOST_NAME_MAX_BYTES || text.contains(['/', '#']) {
        return Err(RequestError::invalid(
            &text,
            "a host name of at most 64 bytes, without '/' or '#'",
        ));
    }
    Ok(text)
}

/// Validates a single word for a line-oriented file.
fn word(text: &str) -> Result<String, RequestError> {
    let text = text.trim();
    if text.is_empty() || text.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(RequestError::invalid(text, "one word"));
    }
    Ok(text.to_string())
}

/// Parses `name:address` or `name=address`.
fn extra_host(text: &str) -> Result<ExtraHost, RequestError> {
    let Some((name, address_text)) = text.split_once(['=', ':']) else {
        return Err(RequestError::invalid(text, "NAME:ADDRESS"));
    };
    Ok(ExtraHost {
        name: host_name(name)?,
        address: match address_text.trim().trim_matches(['[', ']']) {
            "host-gateway" => None,
            text => Some(address(text)?),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(pairs: &[(&str, &str)]) -> Result<Options, RequestError> {
        let parameters: Vec<Parameter> = pairs
            .iter()
            .map(|(key, value)| Parameter {
                key: (*key).into(),
                value: (*value).into(),
            })
            .collect();
        Options::of(&parameters)
    }

    #[test]
    fn options_are_accepted_in_common_spellings() {
        let read = options(&[
            ("--net", "weave"),
            ("network", "name=second,alias=other,ip=10.1.0.9"),
            ("netAlias", "db"),
            ("network_alias=database", ""),
            ("ip", "10.0.0.9"),
            ("mac-address", "02-42-AC-11-00-02"),
            ("-p", "31000:80"),
            ("dns", "10.0.0.53"),
            ("dns-search", "example.com"),
            ("dns-opt", "ndots:2"),
            ("hostname", "web"),
            ("add-host", "a:10.0.0.1"),
            ("add-host", "b=[fd00::1]"),
            ("add-host", "docker:host-gateway"),
            ("expose", "80"),
            ("memory-swap", "of others"),
        ])
        .unwrap();
        assert_eq!(read.networks, ["weave", "second"]);
        assert_eq!(read.aliases, ["other", "db", "database"]);
        assert_eq!(read.addresses.len(), 2);
        assert_eq!(read.mac_address.as_deref(), Some("02:42:ac:11:00:02"));
        assert_eq!(read.ports.len(), 1);
        assert_eq!(read.dns.search, ["example.com"]);
        let hosts: Vec<_> = read.extra_hosts.iter().map(|host| host.address).collect();
        assert_eq!(hosts[1], Some("fd00::1".parse().unwrap()));
        assert_eq!(hosts[2], None);
    }

    #[test]
    fn invalid_option_is_named_in_the_error() {
        for (key, value) in [
            ("dns", "resolver"),
            ("hostname", "two words"),
            ("add-host", "name"),
            ("mac-address", "1:2"),
            ("net-alias", ""),
            ("link", "db"),
            ("P", ""),
            ("network", "name=a,driver-opt=b"),
        ] {
            let error = options(&[(key, value)]).unwrap_err().to_string();
            assert!(error.contains(&format!("parameter '{key}'")), "{error}");
        }
    }
}

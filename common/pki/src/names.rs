//! The host names and IP addresses that a master or gateway requests for its certificate.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// Returns the names at which clients reach the master or gateway with this `host:port`.
pub fn names_of(address: &str, hostname: Option<&str>) -> Vec<String> {
    let machine = caprock_process::hostname::of_this_machine();
    let given = ["localhost", "127.0.0.1", "::1", host_of(address), &machine];
    let given = given.into_iter().chain(hostname).map(str::to_owned);
    let resolved = caprock_resolver::resolve_blocking(address).unwrap_or_default();
    let all = given.chain(resolved.iter().map(|address| address.ip().to_string()));
    let names: BTreeSet<String> = all.filter_map(|name| normalized(&name)).collect();
    names.into_iter().collect()
}

/// Returns the host part of `host:port`.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Returns the name as it reads back from a certificate, or `None` if it is not a host name or an
/// address.
pub fn normalized(name: &str) -> Option<String> {
    let name = name.trim().trim_matches(['[', ']']).trim_end_matches('.');
    if let Ok(ip) = name.parse::<IpAddr>() {
        return (!ip.is_unspecified()).then(|| ip.to_string());
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let is_label = |label: &str| !label.is_empty() && label.chars().all(is_allowed);
    (name.len() <= 253 && name.split('.').all(is_label)).then(|| name.to_ascii_lowercase())
}

//! The host names and IP addresses in certificates. Caprock's own processes check roles, but curl,
//! browsers and schedulers check these names.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use caprock_master_state::config::MasterConfig;
use caprock_master_state::machine::RegistryStore;
use caprock_pki::authority::NAMES_MAX;
use caprock_pki::names::{host_of, names_of, normalized};
use caprock_tls::{Peer, Role};
use tonic::Status;

use super::Pki;

/// Maximum number of names that an agent can request.
const AGENT_NAMES_MAX: usize = 4;

/// Returns the names of this master, including `--tls-extra-names` and the IP address that it
/// publishes.
pub fn of_master(config: &MasterConfig, ip: IpAddr) -> anyhow::Result<BTreeSet<String>> {
    let own = names_of(&config.advertised_address(), config.hostname.as_deref());
    let mut names = BTreeSet::from_iter(own);
    for name in config
        .tls_extra_names
        .iter()
        .filter(|it| !it.trim().is_empty())
    {
        names.insert(extra_name(name).with_context(|| {
            format!(
                "--tls-extra-names: '{name}' is not a DNS name or an IP address; give it without \
                 a scheme or a port, and international names in their xn-- form"
            )
        })?);
    }
    ensure!(
        names.len() <= NAMES_MAX,
        "--tls-extra-names: a certificate can have at most {NAMES_MAX} names including this \
         master's own, not {}",
        names.len()
    );
    // Flags that fill the certificate remain valid.
    if names.len() < NAMES_MAX {
        names.insert(ip.to_string());
    }
    Ok(names)
}

/// Returns the names that the leader certifies for a process that connects from this address.
pub(crate) async fn granted(pki: &Pki, role: Role, wanted: &[String], from: IpAddr) -> Vec<String> {
    match role {
        Role::Master | Role::Gateway => wanted.to_vec(),
        Role::Agent => of_agent(pki, wanted, from.to_canonical()).await,
        Role::Operator => Vec::new(),
    }
}

/// Returns an agent's source address and the names that it requests, except names with which it
/// could impersonate a master on another machine.
async fn of_agent(pki: &Pki, wanted: &[String], from: IpAddr) -> Vec<String> {
    let mut names = BTreeSet::from([from.to_string()]);
    let mut reserved = member_hosts(&pki.store).await;
    if from.is_loopback() || reserved.contains(&from.to_string()) {
        reserved.clear();
    } else {
        reserved.extend(pki.keystore.names());
    }
    let config = pki.published.config();
    let extra = config.tls_extra_names.iter();
    reserved.extend(extra.filter_map(|it| extra_name(it)));
    let wanted = wanted.iter().take(AGENT_NAMES_MAX);
    let wanted = wanted.filter_map(|name| normalized(name));
    names.extend(wanted.filter(|name| !reserved.contains(name)));
    names.into_iter().collect()
}

/// Returns the host names and IP addresses of all members.
pub(crate) async fn member_hosts(store: &RegistryStore) -> BTreeSet<String> {
    let mut hosts = BTreeSet::new();
    for member in store.status().members {
        hosts.extend(normalized(host_of(&member.address)));
        let resolved = caprock_resolver::confirmed(&member.address).await;
        hosts.extend(resolved.iter().map(|it| it.ip().to_canonical().to_string()));
    }
    hosts
}

/// Checks that the peer of a call for masters is a member. If TLS is not required, a member can be
/// identified only by its address.
///
/// # Errors
/// Fails if the peer has neither a certificate nor the address of a member.
pub async fn check_member(
    store: &RegistryStore,
    config: &MasterConfig,
    peer: Option<&Peer>,
) -> Result<(), Status> {
    let peer = peer.ok_or_else(|| Status::internal("the request has no peer"))?;
    let from = peer.address.ip().to_canonical().to_string();
    // Members on one machine connect from any of its addresses.
    let is_known = peer.identity().is_some()
        || member_hosts(store).await.contains(&from)
        || (peer.is_local && config.listen.ip().is_loopback());
    let unknown = || format!("no member has the address {from}: enable TLS on the masters");
    is_known
        .then_some(())
        .ok_or_else(|| Status::permission_denied(unknown()))
}

/// Normalizes an extra name, which can also be a wildcard such as `*.example.com`.
fn extra_name(name: &str) -> Option<String> {
    match name.trim().strip_prefix("*.") {
        Some(domain) => normalized(domain).map(|domain| format!("*.{domain}")),
        None => normalized(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_extra(names: &[String]) -> anyhow::Result<BTreeSet<String>> {
        let config = MasterConfig {
            tls_extra_names: names.to_vec(),
            ..MasterConfig::default()
        };
        of_master(&config, config.listen.ip())
    }

    #[test]
    fn extra_names_are_normalized_as_certificates_read_back() {
        for (given, expected) in [
            (" LB.Example.com. ", "lb.example.com"),
            ("[2001:DB8:0::1]", "2001:db8::1"),
            ("*.Example.com", "*.example.com"),
        ] {
            assert!(with_extra(&[given.to_owned()]).unwrap().contains(expected));
        }
        for bad in ["lb:5050", "https://lb", "0.0.0.0", "*", "a..b", "b\u{fc}ro"] {
            let error = with_extra(&[bad.to_owned()]).unwrap_err().to_string();
            assert!(error.contains("--tls-extra-names"), "{error}");
        }
    }

    #[test]
    fn the_number_of_names_is_limited() {
        let room = NAMES_MAX - with_extra(&[]).unwrap().len();
        let names: Vec<String> = (0..=room).map(|n| format!("lb{n}.test")).collect();
        assert_eq!(with_extra(&names[..room]).unwrap().len(), NAMES_MAX);
        assert!(with_extra(&names).is_err());
    }
}

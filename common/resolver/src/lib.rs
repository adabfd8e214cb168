//! Resolves host names for all connections of a process, so that a failover needs no name server.
//!
//! The system's resolver does the lookups, each in a background thread that nothing waits for at
//! exit. A name keeps its last addresses until a lookup returns others, so only the first
//! connection to a name can be delayed by a name server.
//!
//! Every function takes an *address*: `host:port`, optionally after `https://`. The form
//! `IP@host:port` selects one of the servers behind a name, and leaves the name for TLS to verify.
//!
//! Reading order: `address`, `names` (the cache), this file, `dial`.

mod address;
mod dial;
mod names;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::LazyLock;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;

pub use address::without_ip;
use address::{Address, Host};
pub use names::Trouble;
use names::{Names, Timing};

/// How long [`wait_for_any`] waits for the first address once another one is usable.
const HEAD_START: Duration = Duration::from_millis(150);

static NAMES: LazyLock<Names> = LazyLock::new(|| {
    let system = |name: &str| Ok((name, 0).to_socket_addrs()?.collect());
    Names::new(system, Timing::DEFAULT)
});

/// The addresses of some names, which one process can pass to another.
pub type Snapshot = BTreeMap<String, Vec<SocketAddr>>;

/// Connects to an address. The timeout starts after the lookup.
///
/// # Errors
/// Fails if the name has never resolved, or if none of its addresses accepts the connection.
pub async fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    dial::connect(&NAMES, Address::parse(address)?, timeout).await
}

/// Returns the last known IP addresses of an address, and waits for a lookup if there are none.
///
/// # Errors
/// Fails if the name has never resolved.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    Address::parse(address)?.resolve(&NAMES).await
}

/// Works like [`resolve`], for code that is not asynchronous.
///
/// # Errors
/// Fails if the name has never resolved.
pub fn resolve_blocking(address: &str) -> io::Result<Vec<SocketAddr>> {
    let address = Address::parse(address)?;
    if let Host::Name(name) = address.host {
        futures::executor::block_on(NAMES.first_lookup(name));
    }
    address.last(&NAMES)
}

/// Works like [`resolve`], but returns nothing for a name whose latest lookup has failed. Use it to
/// grant trust, because the IP address of a name that has vanished may pass to another machine.
pub async fn confirmed(address: &str) -> Vec<SocketAddr> {
    match resolve(address).await {
        Ok(found) if trouble(address) != Some(Trouble::Failed) => found,
        _ => Vec::new(),
    }
}

/// Returns the last known IP addresses without waiting, and refreshes them in the background if
/// they are some seconds old. Call it regularly for an address that a failover will need.
pub fn prefetch(address: &str) -> Vec<SocketAddr> {
    let Ok(address) = Address::parse(address) else {
        return Vec::new();
    };
    if let Host::Name(name) = address.host {
        NAMES.prefetch(name);
    }
    address.last(&NAMES).unwrap_or_default()
}

/// Waits until the first address is usable, or a little later any other one, or until all have
/// failed. A client of several equivalent servers calls it before it starts its timeouts.
pub async fn wait_for_any(addresses: &[String]) {
    let known: Vec<bool> = addresses
        .iter()
        .map(|it| !prefetch(it).is_empty())
        .collect();
    if known.first() != Some(&false) {
        return;
    }
    if let Ok(Ok(_)) = tokio::time::timeout(HEAD_START, resolve(&addresses[0])).await {
        return;
    }
    let mut lookups = FuturesUnordered::new();
    for address in addresses {
        lookups.push(resolve(address));
    }
    while let Some(Err(_)) = lookups.next().await {}
}

/// Returns one address for each server behind a name, or the address itself if it is not known to
/// have several.
pub fn servers(address: &str) -> Vec<String> {
    address::split(address, &prefetch(address))
}

/// Returns the next of the [`servers`] for each attempt, so that a frozen one, which still accepts
/// connections, is not chosen again and again.
pub async fn server_for_attempt(address: &str, attempt: usize) -> String {
    // If the name does not resolve, the connection reports it.
    let found = resolve(address).await.unwrap_or_default();
    let mut servers = address::split(address, &found);
    // A name server may change the order in each answer.
    servers.sort();
    servers.swap_remove(attempt % servers.len())
}

/// Returns what is wrong with the latest lookup of an address, without starting one.
pub fn trouble(address: &str) -> Option<Trouble> {
    match Address::parse(address).ok()?.host {
        Host::Name(name) => NAMES.trouble(name),
        Host::Ip(_) => None,
    }
}

/// Returns why the lookups of a name have found no IP address so far. A connection to it fails or
/// waits for that reason, which says nothing about its server.
pub fn unresolved(address: &str) -> Option<io::Error> {
    match Address::parse(address).ok()?.host {
        Host::Name(name) if NAMES.was_looked_up(name) => NAMES.last(name).err(),
        _ => None,
    }
}

/// Returns what this process knows about these addresses.
pub fn snapshot<'a>(addresses: impl IntoIterator<Item = &'a str>) -> Snapshot {
    let known = addresses.into_iter().filter_map(|address| {
        let Host::Name(name) = Address::parse(address).ok()?.host else {
            return None;
        };
        Some((name.to_owned(), NAMES.last(name).ok()?))
    });
    known.collect()
}

/// Adopts a [`snapshot`] as the result of lookups that have just finished.
pub fn restore(snapshot: Snapshot) {
    for (name, addresses) in snapshot {
        NAMES.record(&name, Ok(addresses));
    }
}

//! The IP address of this machine that a process publishes to other machines.
//!
//! Debian and Ubuntu resolve a machine's own name to 127.0.1.1, and packets to a master on the same
//! machine leave from 127.0.0.1. Such an address only means "this machine", so a process publishes
//! it only if it was told to, if it listens on nothing else, or if the machine has no other.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use procfs::net::RouteEntry;
use procfs::process::Process;
use tokio::task::JoinSet;

mod ipv6;

pub use ipv6::lasting;

/// The time for which the start of a process waits for the names of other machines.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Any port selects the same route.
const ANY_PORT: u16 = 9;

/// What a process knows about its own address.
#[derive(Debug, Clone)]
pub struct Own {
    /// The `host:port` at which other processes are told to connect.
    pub advertised: String,
    /// The address on which the process listens.
    pub bound: SocketAddr,
    /// The `host:port` of other masters, the route to which decides between several networks.
    pub masters: Vec<String>,
}

/// The numeric form of an advertised address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Published {
    pub address: SocketAddr,
    /// Whether the advertised name has resolved.
    pub is_resolved: bool,
    /// Whether a name server or a network that comes up later cannot change the address.
    is_final: bool,
}

impl Own {
    /// Determines the address to publish, without waiting long for the names of other machines.
    pub async fn published(&self) -> Published {
        self.determine(LOOKUP_TIMEOUT).await
    }

    /// Completes when an address that was a guess has to be corrected, and otherwise never.
    pub async fn corrected(&self, mut known: Published) -> Published {
        while !known.is_final {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let found = self.determine(Duration::MAX).await;
            // A name server that fails again must not replace a guess with a worse one.
            let is_better = found.is_final || known.address.ip().is_loopback();
            let has_moved = is_better && found.address != known.address;
            if found.is_resolved && (has_moved || !known.is_resolved) {
                return found;
            }
            known.is_final = found.is_final;
        }
        std::future::pending().await
    }

    async fn determine(&self, timeout: Duration) -> Published {
        let resolved = resolve(self.advertised.clone()).await;
        let host = self.advertised.rsplit_once(':').map_or("", |it| it.0);
        let is_usable = |ip: IpAddr| !ip.is_unspecified() && !means_this_machine(host, ip);
        let port = resolved.first().unwrap_or(&self.bound).port();
        let published = |ip, is_final| Published {
            address: SocketAddr::new(ip, port),
            is_resolved: !resolved.is_empty(),
            is_final,
        };
        if let Some(usable) = resolved.iter().find(|it| is_usable(it.ip())) {
            // A machine may resolve its own name to all its addresses, also the temporary ones.
            let is_free = self.bound.ip().is_unspecified() && !is_numeric(host);
            let ip = usable.ip();
            return published(if is_free { lasting(ip) } else { ip }, true);
        }
        let listen = self.bound.ip();
        let mut candidates = resolved.iter().map(SocketAddr::ip);
        let loopback = candidates.find(|ip| !ip.is_unspecified());
        if listen.is_loopback() {
            return published(loopback.unwrap_or(listen), true);
        }
        if !listen.is_unspecified() {
            return published(listen, true);
        }
        let masters = tokio::time::timeout(timeout, resolve_all(&self.masters)).await;
        let masters = masters.unwrap_or_else(|_| vec![Vec::new()]);
        if let Some(ip) = source_towards(listen, &masters.concat()) {
            return published(ip, !resolved.is_empty());
        }
        let is_alone = masters.iter().all(|found| is_on_loopback(found));
        match of_this_machine(listen) {
            Some(ip) => published(ip, is_alone && !resolved.is_empty()),
            None => published(loopback.unwrap_or(Ipv4Addr::LOCALHOST.into()), false),
        }
    }
}

/// Returns whether `host` has resolved to `ip` only because it is a name of this machine. An IP
/// address and `localhost` mean what they say.
pub fn means_this_machine(host: &str, ip: IpAddr) -> bool {
    let host = host.trim_end_matches('.');
    let is_explicit = is_numeric(host) || host.eq_ignore_ascii_case("localhost");
    ip.to_canonical().is_loopback() && !is_explicit
}

fn is_numeric(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// Returns whether a name has resolved, and only to loopback addresses.
pub fn is_on_loopback(found: &[SocketAddr]) -> bool {
    !found.is_empty() && found.iter().all(|it| it.ip().to_canonical().is_loopback())
}

/// Resolves each `host:port` concurrently, and keeps their order. A name that does not resolve has
/// no addresses.
pub async fn resolve_all(addresses: &[String]) -> Vec<Vec<SocketAddr>> {
    let mut lookups = JoinSet::new();
    for (place, address) in addresses.iter().enumerate() {
        let lookup = resolve(address.clone());
        lookups.spawn(async move { (place, lookup.await) });
    }
    let mut found = lookups.join_all().await;
    found.sort_by_key(|(place, _)| *place);
    found.into_iter().map(|(_, addresses)| addresses).collect()
}

async fn resolve(address: String) -> Vec<SocketAddr> {
    let found = caprock_resolver::resolve(&address).await;
    found.unwrap_or_default()
}

/// Returns the [`lasting`] address from which packets to the first routable target leave, unless
/// that is loopback. `listen` is an unspecified address, and selects the protocols.
pub fn source_towards(listen: IpAddr, targets: &[SocketAddr]) -> Option<IpAddr> {
    targets.iter().find_map(|target| {
        let socket = UdpSocket::bind((listen, 0)).ok()?;
        // This only queries the routing table; nothing is sent.
        socket.connect(target).ok()?;
        let source = socket.local_addr().ok()?.ip().to_canonical();
        (!source.is_loopback()).then(|| lasting(source))
    })
}

/// Returns the main address of this machine: that of its default route, or else of its first
/// network interface. Bridges for containers are created later, and so have higher indices.
pub fn of_this_machine(listen: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((listen, 0)).ok()?;
    let mut routes = Process::myself()
        .and_then(|it| it.route())
        .unwrap_or_default();
    routes.sort_by_cached_key(|route| {
        let is_default = route.mask.is_unspecified();
        let index = rustix::net::netdevice::name_to_index(&socket, &route.iface);
        let metric = is_default.then_some(route.metrics);
        (!is_default, metric, index.unwrap_or(u32::MAX))
    });
    let targets: Vec<_> = routes.iter().map(first_hop).collect();
    source_towards(listen, &targets).or_else(|| listen.is_ipv6().then(ipv6::first)?)
}

/// Returns an address on the network through which a route leads.
fn first_hop(route: &RouteEntry) -> SocketAddr {
    let on_link = route.destination | (!route.mask & Ipv4Addr::from_bits(1));
    let gateway = Some(route.gateway).filter(|it| !it.is_unspecified());
    SocketAddr::from((gateway.unwrap_or(on_link), ANY_PORT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_meant_only_if_it_is_spelled_out() {
        let ip = |text: &str| text.parse().unwrap();
        assert!(means_this_machine("m1", ip("127.0.1.1")));
        assert!(means_this_machine("m1.example.com", ip("::1")));
        assert!(!means_this_machine("m1", ip("10.0.0.1")));
        for explicit in ["127.0.1.1", "[::1]", "localhost", "LOCALHOST."] {
            assert!(!means_this_machine(explicit, ip("127.0.1.1")), "{explicit}");
        }
    }

    #[tokio::test]
    async fn explicit_addresses_are_published_as_they_are() {
        for (advertised, bound, expected) in [
            ("127.0.0.2:80", "0.0.0.0:5050", "127.0.0.2:80"),
            ("192.0.2.1:80", "127.0.0.1:5050", "192.0.2.1:80"),
            ("0.0.0.0:80", "192.0.2.1:5050", "192.0.2.1:80"),
            // An address without a port fails to resolve without a DNS query.
            ("unresolved", "192.0.2.1:5050", "192.0.2.1:5050"),
        ] {
            let own = Own {
                advertised: advertised.to_owned(),
                bound: bound.parse().unwrap(),
                masters: Vec::new(),
            };
            let published = own.published().await;
            assert_eq!(published.address.to_string(), expected);
            assert!(published.is_final);
        }
    }
}

//! Determines the address that an agent advertises to masters, frameworks and executors.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use caprock_agent_core::recovery;
use futures::future::join_all;
use tokio::net::lookup_host;

use crate::Recover;
use crate::checkpoint_store::{CheckpointStore, StoreError};
use crate::config::AgentConfig;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A warning is logged once per this many attempts.
const WARN_EVERY: u32 = 60;
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Returns `host:port` from `--advertise`, else from `--listen`, else the source address of packets
/// to a master. If no master resolves or has a route yet, the address from the previous run is used
/// so that running tasks are recovered without delay. If there is no previous address either, this
/// function waits.
pub async fn advertised(
    config: &AgentConfig,
    store: &CheckpointStore,
) -> Result<String, StoreError> {
    if let Some(address) = &config.advertise {
        return Ok(address.clone());
    }
    let listen = config.listen;
    if !listen.ip().is_unspecified() {
        return Ok(listen.to_string());
    }
    let mut masters = config.masters.clone();
    // Recovery reports damaged records.
    masters.extend(recovery::masters_in(&store.records()?).unwrap_or_default());
    let previous = store.last_ip()?.filter(|ip| is_local(*ip));
    let fallback = previous.or((config.recover == Recover::Cleanup).then_some(LOOPBACK));
    let mut attempts = 0_u32;
    let ip = loop {
        if let Some(ip) = source_ip(listen.ip(), &masters).await {
            store.note_ip(ip)?;
            break ip;
        }
        if let Some(ip) = fallback {
            tracing::warn!(%ip, "no master resolves or has a route; using the previous address");
            break ip;
        }
        if attempts.is_multiple_of(WARN_EVERY) {
            tracing::warn!(
                masters = masters.join(","),
                "waiting until a master resolves and has a route; set --advertise to start now"
            );
        }
        attempts = attempts.wrapping_add(1);
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    Ok(SocketAddr::new(ip, listen.port()).to_string())
}

/// Returns the address from which packets to the first routable master leave.
async fn source_ip(listen: IpAddr, masters: &[String]) -> Option<IpAddr> {
    let lookups = masters.iter().map(|master| {
        let master = master.strip_prefix("https://").unwrap_or(master);
        lookup_host(master.to_owned())
    });
    let found = join_all(lookups).await.into_iter().flatten().flatten();
    let targets: Vec<SocketAddr> = found.collect();
    let routed = targets.iter().find_map(|target| {
        let socket = UdpSocket::bind((listen, 0)).ok()?;
        // This only queries the routing table; nothing is sent.
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip().to_canonical())
    });
    // Waiting does not help an agent that listens on IPv4 and has only IPv6 masters.
    let other_family =
        listen.is_ipv4() && !targets.is_empty() && targets.iter().all(SocketAddr::is_ipv6);
    routed.or(other_family.then_some(LOOPBACK))
}

fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    /// An address without a port fails to resolve without a DNS query.
    const UNRESOLVED: &str = "unresolved";

    #[tokio::test]
    async fn source_address_comes_from_the_first_master_that_resolves() {
        let masters = [UNRESOLVED.to_owned(), "https://127.0.0.1:9".to_owned()];
        assert_eq!(source_ip(ANY, &masters).await, Some(LOOPBACK));
        assert_eq!(source_ip(ANY, &masters[..1]).await, None);
    }

    #[tokio::test]
    async fn agent_waits_for_a_master_to_resolve_unless_it_has_a_previous_address() {
        let dir = tempfile::tempdir().unwrap();
        let store = CheckpointStore::open(dir.path()).unwrap();
        let config = AgentConfig {
            listen: SocketAddr::new(ANY, 5051),
            masters: vec![UNRESOLVED.to_owned()],
            ..AgentConfig::default()
        };
        let waiting = tokio::time::timeout(RETRY_INTERVAL, advertised(&config, &store));
        assert!(waiting.await.is_err());
        store.note_ip(IpAddr::from([127, 0, 0, 9])).unwrap();
        assert_eq!(advertised(&config, &store).await.unwrap(), "127.0.0.9:5051");
    }
}

//! Determines the address that an agent advertises to masters, frameworks and executors.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use caprock_agent_core::recovery;
use caprock_pki::names::host_of;
use caprock_process::own_address;

use crate::Recover;
use crate::checkpoint_store::{CheckpointStore, StoreError};
use crate::config::AgentConfig;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A warning is logged once per this many attempts.
const WARN_EVERY: u32 = 60;
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// Returns `host:port` from `--advertise`, else from `--listen`, else an address of this machine:
/// see [`choose`]. If no master resolves or has a route yet, the address from the previous run is
/// used so that running tasks are recovered without delay. If there is no previous address either,
/// this function waits.
pub async fn advertised(
    config: &AgentConfig,
    store: &CheckpointStore,
) -> Result<String, StoreError> {
    let listen = config.listen;
    let given = config.advertise.clone().unwrap_or(listen.to_string());
    // `--advertise-port` leaves the IP address open.
    let port = match given.parse::<SocketAddr>() {
        Ok(open) if open.ip().is_unspecified() => open.port(),
        _ => return Ok(given),
    };
    let mut masters = config.masters.clone();
    // Recovery reports damaged records.
    masters.extend(recovery::masters_in(&store.records()?).unwrap_or_default());
    let previous = store.last_ip()?.map(own_address::lasting);
    let previous = previous.filter(|ip| is_local(*ip));
    let fallback = previous.or((config.recover == Recover::Cleanup).then_some(LOOPBACK));
    let mut attempts = 0_u32;
    let ip = loop {
        if let Some(ip) = choose(listen.ip(), &masters, previous).await {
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
    Ok(SocketAddr::new(ip, port).to_string())
}

/// Returns the address from which packets to the first master on another machine leave. If only a
/// master on this machine can be reached, other machines may still be in the cluster, so the result
/// is loopback only on a machine without another address.
async fn choose(listen: IpAddr, masters: &[String], previous: Option<IpAddr>) -> Option<IpAddr> {
    let found = own_address::resolve_all(masters).await;
    let targets = found.concat();
    if let Some(ip) = own_address::source_towards(listen, &targets) {
        return Some(ip);
    }
    // Waiting does not help an agent that listens on IPv4 and has only IPv6 masters.
    let other_family =
        listen.is_ipv4() && !targets.is_empty() && targets.iter().all(SocketAddr::is_ipv6);
    let (here, elsewhere): (Vec<_>, Vec<_>) = masters
        .iter()
        .zip(&found)
        .partition(|(_, found)| own_address::is_on_loopback(found));
    if here.is_empty() && !other_family {
        return None;
    }
    // Masters that cannot be reached suggest that the network is not up yet, unless a master is
    // given as a loopback address, as in a cluster on one machine.
    let is_explicit = |master: &str| {
        let host = host_of(master.trim_start_matches("https://"));
        !own_address::means_this_machine(host, LOOPBACK)
    };
    let is_alone = other_family || elsewhere.is_empty() || here.iter().any(|it| is_explicit(it.0));
    previous
        .filter(|ip| !ip.is_loopback())
        .or_else(|| own_address::of_this_machine(listen))
        .or(is_alone.then_some(LOOPBACK))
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
    async fn agent_beside_its_only_reachable_master_keeps_its_previous_address() {
        let masters = [UNRESOLVED.to_owned(), "https://127.0.0.1:9".to_owned()];
        let previous = Some(IpAddr::from([192, 0, 2, 1]));
        assert_eq!(choose(ANY, &masters, previous).await, previous);
        assert_eq!(choose(ANY, &masters[..1], previous).await, None);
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

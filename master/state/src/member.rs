//! The names and addresses of this master, as clients see them: `MasterInfo` and pid.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use caprock_process::hostname;
use caprock_process::version::MESOS_VERSION;
use caprock_proto::mesos::v1::{Address, DomainInfo, MasterInfo, master_info};

use crate::config::{MasterConfig, MemberId};

const RESOLVE_INTERVAL: Duration = Duration::from_secs(1);

/// The address and names of this member.
#[derive(Debug, Clone)]
pub struct MemberInfo {
    pub id: MemberId,
    /// The `host:port` address at which other members and agents reach this one.
    pub address: String,
    pub ip: IpAddr,
    pub port: u16,
    pub hostname: String,
    /// The region and zone, if `--domain` names them.
    pub domain: Option<DomainInfo>,
    /// `address` did not resolve, so `ip` is a placeholder that other hosts cannot reach.
    is_unresolved: bool,
}

impl MemberInfo {
    /// Determines the names of a member that listens on `bound`.
    pub fn new(config: &MasterConfig, bound: SocketAddr) -> Self {
        let address = config.advertised_address();
        let resolved = address
            .to_socket_addrs()
            .ok()
            .and_then(|mut found| found.next());
        let known = resolved.unwrap_or(bound);
        let ip = match (known.ip().is_unspecified(), bound.ip().is_unspecified()) {
            (false, _) => known.ip(),
            (true, false) => bound.ip(),
            (true, true) => IpAddr::V4(Ipv4Addr::LOCALHOST),
        };
        let hostname = config.hostname.clone().unwrap_or_else(|| {
            let named = hostname::named_address(&address);
            named
                .rsplit_once(':')
                .map_or(named.clone(), |(host, _)| host.to_owned())
        });
        Self {
            id: config.id,
            address,
            ip,
            port: known.port(),
            hostname,
            domain: config.domain.clone(),
            is_unresolved: resolved.is_none() && bound.ip().is_unspecified(),
        }
    }

    /// Completes when an address that did not resolve at startup resolves, and otherwise never.
    pub async fn resolved_late(&self) {
        if !self.is_unresolved {
            return std::future::pending().await;
        }
        tracing::warn!(
            address = self.address,
            "the address of this master does not resolve; publishing 127.0.0.1 until it does"
        );
        loop {
            tokio::time::sleep(RESOLVE_INTERVAL).await;
            let found = tokio::net::lookup_host(&self.address).await;
            if found.is_ok_and(|mut addresses| addresses.next().is_some()) {
                return;
            }
        }
    }

    /// Returns `master@ip:port`, the libprocess name of this master.
    pub fn pid(&self) -> String {
        format!("master@{}:{}", self.ip, self.port)
    }

    /// Builds a `MasterInfo` with a new ID, so that IDs generated in one term never recur in
    /// another.
    pub fn master_info(&self) -> MasterInfo {
        let capability = |kind: master_info::capability::Type| master_info::Capability {
            r#type: Some(kind as i32),
        };
        MasterInfo {
            id: uuid::Uuid::new_v4().to_string(),
            ip: ip_number(self.ip),
            port: u32::from(self.port),
            pid: Some(self.pid()),
            hostname: Some(self.hostname.clone()),
            version: Some(MESOS_VERSION.to_owned()),
            address: Some(Address {
                hostname: Some(self.hostname.clone()),
                ip: Some(self.ip.to_string()),
                port: i32::from(self.port),
            }),
            domain: self.domain.clone(),
            // Advertise only what old clients know. The JSON codec of mesos-go rejects newer names
            // such as QUOTA_V2.
            capabilities: vec![capability(master_info::capability::Type::AgentUpdate)],
        }
    }
}

/// Returns the address as Mesos stores it: network byte order read as a native integer of a
/// little-endian machine (Mesos: src/master/master.cpp, constructor). An IPv6 address has no such
/// number.
fn ip_number(ip: IpAddr) -> u32 {
    match ip {
        IpAddr::V4(ip) => u32::from_le_bytes(ip.octets()),
        IpAddr::V6(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ip_number_is_in_network_order() {
        assert_eq!(
            ip_number(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 5))),
            83_886_090
        );
    }

    #[test]
    fn every_leadership_has_its_own_id() {
        let config = MasterConfig::default();
        let member = MemberInfo::new(&config, config.listen);
        let (first, second) = (member.master_info(), member.master_info());
        assert_ne!(first.id, second.id);
        assert_eq!(first.pid.as_deref(), Some("master@127.0.0.1:5050"));
        assert_eq!(first.hostname.as_deref(), Some("localhost"));
    }
}

//! The names and addresses of this master, as clients see them: `MasterInfo` and pid.

use std::net::{IpAddr, SocketAddr};

use caprock_process::hostname;
use caprock_process::own_address::Own;
use caprock_process::version::MESOS_VERSION;
use caprock_proto::mesos::v1::{Address, DomainInfo, MasterInfo, master_info};

use crate::config::{MasterConfig, MemberId};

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
}

/// Returns the facts that decide which IP address this master publishes.
pub fn own_address(config: &MasterConfig) -> Own {
    Own {
        advertised: config.advertised_address(),
        bound: config.listen,
        masters: config.quorum.values().cloned().collect(),
    }
}

impl MemberInfo {
    /// Determines the names of a member that publishes this address.
    pub fn new(config: &MasterConfig, published: SocketAddr) -> Self {
        let address = config.advertised_address();
        let hostname = config.hostname.clone().unwrap_or_else(|| {
            let named = hostname::named_address(&address);
            named
                .rsplit_once(':')
                .map_or(named.clone(), |(host, _)| host.to_owned())
        });
        Self {
            id: config.id,
            address,
            ip: published.ip(),
            port: published.port(),
            hostname,
            domain: config.domain.clone(),
        }
    }

    /// Returns `master@ip:port`, the libprocess name of this master.
    pub fn pid(&self) -> String {
        format!("master@{}:{}", self.ip, self.port)
    }

    /// Builds a `MasterInfo` with a new ID, so that IDs generated in one leadership never recur
    /// in another.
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
    use std::net::Ipv4Addr;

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

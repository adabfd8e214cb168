//! The built-in network: one bridge that all agents on a host share. Its subnet is configured, or
//! chosen so that it overlaps with no route.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use ipnet::Ipv4Net;
use procfs::net::{RouteEntries, RouteEntry};
use procfs::{FromRead, ProcResult};
use serde_json::json;

use crate::configuration::{Configuration, object, port_mapper};
use crate::error::Error;
use crate::request::BRIDGE;
use crate::uplink::{self, Uplink};

/// Candidate subnets: private ranges that other container engines do not use first.
const SUBNETS: [&str; 8] = [
    "172.26.0.0/16",
    "172.27.0.0/16",
    "172.28.0.0/16",
    "172.29.0.0/16",
    "10.126.0.0/16",
    "10.127.0.0/16",
    "192.168.224.0/20",
    "192.168.240.0/20",
];

/// All plugins since 0.8 support this version, and the bridge needs nothing from a later one.
const CNI_VERSION: &str = "0.4.0";
/// Shorter prefixes are default routes, such as the two halves that a VPN adds.
const PREFIX_MIN: u8 = 8;
/// A route with a shorter prefix is too wide for a LAN, even if it has no gateway.
const LAN_PREFIX_MIN: u8 = 13;

/// The settings of the bridge.
#[derive(Debug, Clone)]
pub struct Bridge {
    /// Name of its interface on the host.
    pub device: String,
    /// If `None`, a free subnet is chosen.
    pub subnet: Option<Ipv4Net>,
    /// Directory of address leases. All agents on a host share it, and a reboot clears it.
    pub leases_dir: PathBuf,
    /// Addresses that containers must reach, such as those of masters. The subnet excludes them.
    pub reachable: Vec<IpAddr>,
}

impl Default for Bridge {
    fn default() -> Self {
        Self {
            device: "caprock0".into(),
            subnet: None,
            leases_dir: "/run/caprock/leases".into(),
            reachable: Vec::new(),
        }
    }
}

/// An entry of the routing table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Route {
    pub device: String,
    pub subnet: Ipv4Net,
    pub gateway: Option<Ipv4Addr>,
}

impl Route {
    /// Returns whether this route leads to remote networks, and a route for `subnet` would win.
    fn summarizes(&self, subnet: Ipv4Net) -> bool {
        let length = self.subnet.prefix_len();
        length < subnet.prefix_len() && (self.gateway.is_some() || length < LAN_PREFIX_MIN)
    }

    /// Returns whether this is the route of a container that has a link of its own.
    pub fn leads_to_container(&self) -> bool {
        self.subnet.prefix_len() == 32 && self.device.starts_with("veth")
    }
}

impl Bridge {
    /// Builds the CNI configuration. It includes the `firewall` plugin if that is installed,
    /// because Docker sets the FORWARD policy to DROP. A closed container gets a link of its own
    /// instead of a port of the bridge; see [`crate::teams`].
    pub(crate) fn configuration(
        &self,
        name_servers: &[IpAddr],
        has_firewall: bool,
        maps_ports: bool,
        is_closed: bool,
    ) -> Result<Configuration, Error> {
        let routes = routes().map_err(Error::Routes)?;
        let subnet = self.choose(&routes, name_servers)?;
        let ipam = json!({
            "type": "host-local",
            "ranges": [[{"subnet": subnet.to_string()}]],
            "routes": [{"dst": "0.0.0.0/0"}],
            "dataDir": self.leases_dir,
        });
        let mut link = object(if is_closed {
            json!({"type": "ptp", "ipMasq": true, "ipam": ipam})
        } else {
            json!({
                "type": "bridge",
                "bridge": self.device,
                "isGateway": true,
                "ipMasq": true,
                "hairpinMode": true,
                "ipam": ipam,
            })
        });
        let uplink = Uplink::find(&routes, &self.device);
        let known = self.reachable.iter().chain(name_servers);
        if let Some(mtu) = uplink::mtu(uplink.as_ref(), known) {
            link.insert("mtu".into(), mtu.into());
        }
        let mut plugins = vec![link];
        if maps_ports {
            plugins.push(port_mapper());
        }
        if has_firewall {
            plugins.push(object(json!({"type": "firewall", "backend": "iptables"})));
        }
        Ok(Configuration {
            name: BRIDGE.into(),
            version: Some(CNI_VERSION.into()),
            plugins,
        })
    }

    /// Chooses the subnet. An existing bridge keeps its subnet, because containers may be using it.
    pub(crate) fn choose(
        &self,
        routes: &[Route],
        name_servers: &[IpAddr],
    ) -> Result<Ipv4Net, Error> {
        let (own, others): (Vec<&Route>, Vec<&Route>) = routes
            .iter()
            .filter(|route| route.subnet.prefix_len() >= PREFIX_MIN && !route.leads_to_container())
            .partition(|route| route.device == self.device);
        if let Some(route) = own.first() {
            return match self.subnet {
                Some(configured) if configured.trunc() != route.subnet => {
                    Err(Error::BridgeSubnet {
                        device: self.device.clone(),
                        actual: route.subnet,
                        configured,
                    })
                }
                _ => Ok(route.subnet),
            };
        }
        let has_known = |subnet: &Ipv4Net| {
            let mut known = self.reachable.iter().chain(name_servers);
            known.any(|address| matches!(address, IpAddr::V4(address) if subnet.contains(address)))
        };
        let overlapping = |subnet: &Ipv4Net| {
            // Only the operator knows which part of a wide route is unused.
            let is_unused = self.subnet.is_some() && !has_known(subnet);
            let overlaps = |other: &Ipv4Net| subnet.contains(other) || other.contains(subnet);
            others
                .iter()
                .find(|it| overlaps(&it.subnet) && !(is_unused && it.summarizes(*subnet)))
        };
        if let Some(subnet) = self.subnet {
            let subnet = subnet.trunc();
            return match overlapping(&subnet) {
                Some(route) => Err(Error::SubnetOverlap {
                    subnet,
                    route: route.subnet,
                    device: route.device.clone(),
                }),
                None => Ok(subnet),
            };
        }
        let mut subnets = SUBNETS.iter().filter_map(|subnet| subnet.parse().ok());
        subnets
            .find(|subnet| overlapping(subnet).is_none() && !has_known(subnet))
            .ok_or(Error::NoFreeSubnet(&SUBNETS))
    }
}

/// Reads the routes of this thread's network namespace.
pub(crate) fn routes() -> ProcResult<Vec<Route>> {
    let entries = RouteEntries::from_file("/proc/thread-self/net/route")?;
    Ok(entries.0.into_iter().filter_map(route).collect())
}

fn route(entry: RouteEntry) -> Option<Route> {
    Some(Route {
        subnet: Ipv4Net::with_netmask(entry.destination, entry.mask).ok()?,
        device: entry.iface,
        gateway: Some(entry.gateway).filter(|it| !it.is_unspecified()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes_of(pairs: &[(&str, &str)]) -> Vec<Route> {
        pairs
            .iter()
            .map(|(device, subnet)| Route {
                device: (*device).into(),
                subnet: subnet.parse().unwrap(),
                gateway: (*device == "eth0").then_some(Ipv4Addr::new(10, 0, 0, 1)),
            })
            .collect()
    }

    fn chosen(bridge: &Bridge, routes: &[(&str, &str)]) -> Result<String, Error> {
        let servers = ["172.29.0.2".parse().unwrap()];
        let subnet = bridge.choose(&routes_of(routes), &servers);
        subnet.map(|subnet| subnet.to_string())
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn kernel_routing_table_is_parsed() {
        let text = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\n\
            eth0\t00000000\t0100000A\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
            caprock0\t00001AAC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n";
        let expected = [("eth0", "0.0.0.0/0"), ("caprock0", "172.26.0.0/16")];
        let entries = RouteEntries::from_read(text.as_bytes()).unwrap().0;
        let routes: Vec<Route> = entries.into_iter().filter_map(route).collect();
        assert_eq!(routes, routes_of(&expected));
    }

    #[test]
    fn chosen_subnet_avoids_routes_masters_and_name_servers() {
        let bridge = Bridge {
            reachable: vec!["172.28.1.1".parse().unwrap()],
            ..Bridge::default()
        };
        let default = ("eth0", "0.0.0.0/0");
        assert_eq!(chosen(&bridge, &[default]).unwrap(), "172.26.0.0/16");
        let halves = [("vpn", "0.0.0.0/1"), ("vpn", "128.0.0.0/1")];
        assert_eq!(chosen(&bridge, &halves).unwrap(), "172.26.0.0/16");
        let closed = ("veth0a1b2c3d", "172.26.0.2/32");
        assert_eq!(chosen(&bridge, &[closed]).unwrap(), "172.26.0.0/16");
        // The first two candidates overlap with routes; the next two contain a master and a name
        // server.
        let taken = [("a", "172.26.3.0/24"), ("b", "172.27.0.0/16")];
        assert_eq!(chosen(&bridge, &taken).unwrap(), "10.126.0.0/16");
        assert_eq!(
            chosen(&bridge, &[("a", "172.16.0.0/12")]).unwrap(),
            "10.126.0.0/16"
        );
        let all = [
            ("a", "172.16.0.0/12"),
            ("b", "10.0.0.0/8"),
            ("c", "192.168.0.0/16"),
        ];
        assert!(
            chosen(&bridge, &all)
                .unwrap_err()
                .to_string()
                .contains("free subnet")
        );
        assert_eq!(
            chosen(&bridge, &[("caprock0", "10.1.0.0/16")]).unwrap(),
            "10.1.0.0/16"
        );
    }

    #[test]
    fn configured_subnet_is_used_unless_it_conflicts() {
        let bridge = Bridge {
            subnet: Some("10.9.0.1/24".parse().unwrap()),
            ..Bridge::default()
        };
        assert_eq!(
            chosen(&bridge, &[("eth0", "0.0.0.0/0")]).unwrap(),
            "10.9.0.0/24"
        );
        let wide = [("vpn", "10.0.0.0/8"), ("eth0", "10.9.0.0/16")];
        assert_eq!(chosen(&bridge, &wide).unwrap(), "10.9.0.0/24");
        for (device, route) in [("lan", "10.9.0.0/16"), ("eth0", "10.9.0.0/24")] {
            let error = chosen(&bridge, &[(device, route)]).unwrap_err().to_string();
            assert!(error.contains(&format!("{route} on {device}")), "{error}");
        }
        let hides_a_master = Bridge {
            reachable: vec!["10.9.0.7".parse().unwrap()],
            ..bridge.clone()
        };
        assert!(chosen(&hides_a_master, &wide).is_err());
        let error = chosen(&bridge, &[("caprock0", "10.1.0.0/16")])
            .unwrap_err()
            .to_string();
        assert!(error.contains("ip link delete caprock0"), "{error}");
    }
}
